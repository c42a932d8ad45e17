//! Raises and lifts the fence.
//!
//! etcd is *fenced* with its alarm `CORRUPT`. The alarm is an entry in etcd's log, and every member
//! refuses all later puts, deletes, transactions and expiries of leases, even after a restart. Reads,
//! watches and keep-alives still work.

use super::members::{Answer, CALL_TIME_MAX, Members, RETRY_PAUSE, has_lost_connection};
use crate::etcd::Etcd;
use crate::etcd::connection::is_transient;
use crate::failure::{Code, Failure};
use etcd_api::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType, DeleteRangeRequest, DeleteRangeResponse};
use futures_util::future::select_ok;
use protocol::proto::control::Attempt;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::Status;

/// How long the members are asked to lift the fence. etcd may have to elect a leader first.
const LIFT_TIME_MAX: Duration = Duration::from_secs(15);
/// The same for a member that refuses connections, which a service manager may restart.
const RESTART_TIME_MAX: Duration = Duration::from_secs(3);

/// A key that no program has, so that deleting it does no harm if the fence has no effect.
const PROBED_KEY: &[u8] = b".raftkv/";

impl Members {
    /// Lifts the fences of abandoned attempts. Returns whether an alarm still keeps etcd from writing.
    pub(crate) async fn lift(&self, attempt: Attempt) -> Result<bool, Failure> {
        let began = Instant::now();
        let limit = |status: &Status| if has_lost_connection(status) { RESTART_TIME_MAX } else { LIFT_TIME_MAX };
        let lift_through = async |member: &Etcd| loop {
            match self.lift_through(member, attempt).await {
                Err(status) if began.elapsed() >= limit(&status) || !is_transient(&status) => {
                    return Err(member.failure(&status));
                }
                Err(_) => sleep(RETRY_PAUSE).await,
                Ok(has_alarm) => return Ok(has_alarm),
            }
        };
        select_ok(self.routes.iter().map(|member| Box::pin(lift_through(member)))).await.map(|(it, _)| it)
    }

    async fn lift_through(&self, member: &Etcd, attempt: Attempt) -> Result<bool, Status> {
        let alarms = match self.ask(member).await {
            Answer::View(view) => view.alarms,
            Answer::Unclear(status) | Answer::Gone(status) => return Err(status),
        };
        for fence in alarms.iter().filter(|id| attempt.may_lift(**id)) {
            set_alarm(member, AlarmAction::Deactivate, *fence).await?;
        }
        Ok(alarms.iter().any(|id| !attempt.may_lift(*id)))
    }
}

/// Raises the fence, and checks that this version of etcd refuses changes behind it.
pub(super) async fn raise(etcd: &Etcd, fence: u64) -> Result<(), Failure> {
    let etcd = etcd.with_timeout(CALL_TIME_MAX);
    set_alarm(&etcd, AlarmAction::Activate, fence).await.map_err(|status| etcd.failure(&status))?;
    let request = DeleteRangeRequest { key: PROBED_KEY.into(), ..DeleteRangeRequest::default() };
    match etcd.call::<_, DeleteRangeResponse>("KV/DeleteRange", request).await {
        Err(status) if status.message().contains("corrupt cluster") => Ok(()),
        Err(status) => Err(etcd.failure(&status)),
        Ok(_) => Err(Failure::new(Code::Unsafe, "etcd accepts changes although it was fenced")
            .with_next("stop the program that disarms etcd's alarms, and run the command again")),
    }
}

async fn set_alarm(etcd: &Etcd, action: AlarmAction, member_id: u64) -> Result<(), Status> {
    let request = AlarmRequest { action: action.into(), member_id, alarm: AlarmType::Corrupt.into() };
    etcd.call::<_, AlarmResponse>("Maintenance/Alarm", request).await.map(drop)
}
