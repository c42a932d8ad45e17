//! Moves the writes from etcd to this cluster, without losing any that etcd has acknowledged.
//!
//! etcd is *fenced* with its alarm `CORRUPT`. The alarm is an entry in etcd's log, and every member
//! refuses all later puts, deletes, transactions and expiries of leases, even after a restart. Reads,
//! watches and keep-alives still work. Disarming the alarm undoes the fence.

use super::transfer::Transfer;
use super::verify::{self, Verified};
use super::{Plan, Preflight, access};
use crate::etcd::Etcd;
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::process::interrupt;
use etcd_api::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType, StatusRequest, StatusResponse};
use futures_util::future::join_all;
use std::process::Stdio;
use std::time::Duration;
use tokio::time::{Instant, timeout};

/// The member for which the alarm is raised: "raftkv" in ASCII. It tells a fence from a real alarm.
pub(super) const FENCE_MEMBER: u64 = 0x7261_6674_6b76;
/// etcd is fenced only once catching up takes no longer than this.
const CATCH_UP_TIME_MAX: Duration = Duration::from_millis(500);
const CATCH_UP_ATTEMPTS_MAX: u32 = 20;
/// If the last changes take longer to copy, the fence is lifted. Programs typically give up their
/// leadership after ten seconds without a write.
const FENCED_TIME_MAX: Duration = Duration::from_secs(5);
/// How long lifting the fence waits for this cluster, whose failure may be the reason to lift it.
const OWNER_CHECK_TIME_MAX: Duration = Duration::from_secs(1);
/// A comparison that took no longer than this is repeated while etcd is fenced.
const REPEATED_COMPARISON_MAX: Duration = Duration::from_millis(250);

/// Returns the last comparison, and the time from fencing etcd until this cluster was open.
pub(super) async fn cut_over(
    transfer: &mut Transfer,
    verified: Verified,
    stop_command: Option<&str>,
    plan: &Plan,
    preflight: &Preflight,
) -> Result<(Verified, Duration), Failure> {
    let access_revision = unless_interrupted(approach(transfer, plan, &preflight.users)).await?;
    let began = Instant::now();
    print_stderr(
        "fencing etcd; if this command is killed, run it again, or undo the fence with `etcdctl alarm disarm`",
    );
    let late = |_| Err(Failure::new(Code::Unavailable, "the last changes could not be copied in time"));
    let copied = timeout(FENCED_TIME_MAX, copy_last_changes(transfer, verified, access_revision, &preflight.users));
    let verified = match unless_interrupted(async { copied.await.unwrap_or_else(late) }).await {
        Ok(verified) => verified,
        // An earlier cut-over may have succeeded, so only the operator can decide to lift its fence.
        Err(failure) if preflight.is_fenced => return Err(still_fenced(failure)),
        Err(failure) => return Err(lift_fence(transfer, failure).await),
    };
    if let Some(command) = stop_command {
        // The fence stays after a failure, because parts of the command may still stop etcd later.
        stop_etcd(command).await.map_err(still_fenced)?;
    }
    transfer.destination.finish().await.map_err(|failure| {
        let cause = format!("{}; this cluster has all of etcd's writes, and etcd stays fenced", failure.cause);
        Failure { cause, ..failure }.with_next("raftkv-cli migrate --finish")
    })?;
    let pause = began.elapsed();
    if stop_command.is_none() || is_still_running(&transfer.etcd, preflight.cluster_id).await {
        print_stderr("etcd stays fenced. Stop all its members now, because they still serve reads of the old data.");
    }
    Ok((verified, pause))
}

/// Whether a member of etcd still responds. A node of this cluster may have taken over its address.
async fn is_still_running(etcd: &Etcd, cluster_id: u64) -> bool {
    let members = etcd.targets().map(async |target| {
        let status = etcd.at(target.clone()).call::<_, StatusResponse>("Maintenance/Status", StatusRequest {}).await;
        status.is_ok_and(|status| status.header.is_some_and(|header| header.cluster_id == cluster_id))
    });
    join_all(members).await.contains(&true)
}

async fn unless_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::select! {
        outcome = work => outcome,
        Ok(()) = interrupt::interrupted() => Err(Failure::new(Code::Interrupted, "interrupted before the cut-over")),
    }
}

/// Does everything that can be done before the fence. Returns etcd's revision of users and roles.
async fn approach(transfer: &mut Transfer, plan: &Plan, users: &[String]) -> Result<u64, Failure> {
    let (client, etcd) = (transfer.destination.client.clone(), transfer.etcd.clone());
    let access_revision = transfer.follow_during(access::copy(&client, &etcd, users)).await??;
    if !plan.allow_missing_passwords {
        access::check_passwords(&client, &etcd).await?;
    }
    for _ in 0..CATCH_UP_ATTEMPTS_MAX {
        let began = Instant::now();
        transfer.catch_up().await?;
        transfer.synchronize_leases().await?;
        if began.elapsed() <= CATCH_UP_TIME_MAX {
            return Ok(access_revision);
        }
    }
    Err(Failure::new(Code::Unavailable, "this cluster does not keep up with etcd's writes, so etcd was not fenced")
        .with_next("run the command again at a time with less load, on a machine that is close to both clusters"))
}

async fn copy_last_changes(
    transfer: &mut Transfer,
    verified: Verified,
    access_revision: u64,
    users: &[String],
) -> Result<Verified, Failure> {
    let (client, etcd) = (transfer.destination.client.clone(), transfer.etcd.clone());
    set_fence(&etcd, AlarmAction::Activate).await?;
    transfer.catch_up().await?;
    transfer.synchronize_leases().await?;
    // The alarm does not keep users and roles from being changed.
    if access::status(&etcd).await?.revision != access_revision {
        access::copy(&client, &etcd, users).await?;
    }
    let revision = transfer.destination.revision();
    let verified = if verified.revision < revision && verified.duration <= REPEATED_COMPARISON_MAX {
        verify::compare(&client, &etcd, &transfer.range, revision).await?
    } else {
        verified
    };
    if transfer.latest_revision().await? != revision {
        let failure = Failure::new(Code::Unsafe, "etcd has accepted a write although it was fenced");
        return Err(failure.with_next("stop the program that disarms etcd's alarms, and run the command again"));
    }
    Ok(verified)
}

async fn stop_etcd(command: &str) -> Result<(), Failure> {
    let mut shell = tokio::process::Command::new("sh");
    let status = shell.args(["-c", command]).stdin(Stdio::null()).stdout(std::io::stderr()).status().await;
    match status.map_err(|cause| Failure::io("cannot run the command of --stop-etcd", &cause))? {
        status if status.success() => Ok(()),
        status => Err(Failure::other(format!("the command of --stop-etcd has failed ({status})"))),
    }
}

async fn set_fence(etcd: &Etcd, action: AlarmAction) -> Result<(), Failure> {
    let request = AlarmRequest { action: action.into(), member_id: FENCE_MEMBER, alarm: AlarmType::Corrupt.into() };
    let response = etcd.call::<_, AlarmResponse>("Maintenance/Alarm", request).await;
    response.map(drop).map_err(|status| etcd.failure(&status))
}

/// Returns the failure, with what has become of the fence.
async fn lift_fence(transfer: &mut Transfer, failure: Failure) -> Failure {
    // A process that has taken over relies on the same fence.
    if let Ok(Err(replaced)) = timeout(OWNER_CHECK_TIME_MAX, transfer.destination.check_owner()).await
        && replaced.code == Code::PreconditionFailed
    {
        return Failure { cause: format!("{}, so etcd stays fenced", replaced.cause), ..replaced };
    }
    if set_fence(&transfer.etcd.with_patience(FENCED_TIME_MAX), AlarmAction::Deactivate).await.is_err() {
        return still_fenced(failure);
    }
    let cause = format!("{}; etcd accepts writes again, and this cluster stays closed", failure.cause);
    let next = failure.next.clone().unwrap_or_else(|| "run the command again".to_owned());
    Failure { cause, ..failure }.with_next(next)
}

fn still_fenced(failure: Failure) -> Failure {
    let cause = format!("{}; etcd is still fenced, and this cluster stays closed", failure.cause);
    Failure { cause, ..failure }.with_next(
        "start etcd if it is stopped; then run the command again, or return to etcd with `etcdctl alarm disarm`",
    )
}
