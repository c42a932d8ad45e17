//! Lists, raises and disarms alarms.
//!
//! An alarm that a client raises is replicated, and stays active until a client disarms it. In
//! addition, every node reports `NOSPACE` for the leader for as long as the leader's store is full.

use crate::api::etcd::EtcdApi;
use crate::api::etcd::errors::{status_of, too_many_requests};
use crate::node::status::NodeStatus;
use crate::service::gate::Intent;
use etcd_api::etcdserverpb::alarm_request::AlarmAction;
use etcd_api::etcdserverpb::{AlarmMember, AlarmRequest, AlarmType};
use protocol::proto::client::Header;
use protocol::proto::control;
use protocol::proto::control::request::Kind;
use tonic::Status;

impl EtcdApi {
    /// Returns the alarms that were asked for, or the alarm that was raised or disarmed.
    pub(super) async fn answer_alarm(&self, request: AlarmRequest) -> Result<Vec<AlarmMember>, Status> {
        // An operator who wants to lift etcd's fence must not be told that there is nothing to disarm.
        if self.ticket.state().reader().restrictions().is_cutting_over() {
            return Err(Status::failed_precondition(
                "this is raftkv, whose cut-over has fenced etcd; lift the fence with `raftkv-cli migrate --abort`",
            ));
        }
        let AlarmRequest { member_id, alarm, .. } = request;
        let changed = control::Alarm { member: member_id, kind: alarm };
        let change = match request.action() {
            AlarmAction::Get => return self.list_alarms(request.alarm()).await,
            AlarmAction::Activate => Kind::RaiseAlarm(changed),
            AlarmAction::Deactivate => Kind::DisarmAlarm(changed),
        };
        if request.alarm() == AlarmType::None {
            return self.ticket.part(Intent::Control(&change)).await.map(|_| Vec::new()).map_err(status_of);
        }
        let reply = self.ticket.control(change).await.map_err(status_of)?;
        self.applied(Some(Header { revision: reply.revision, index: reply.index })).await?;
        match (reply.succeeded, request.action()) {
            (true, _) => Ok(vec![AlarmMember { member_id, alarm }]),
            (false, AlarmAction::Activate) => Err(too_many_requests()),
            (false, AlarmAction::Get | AlarmAction::Deactivate) => Ok(Vec::new()),
        }
    }

    /// As in etcd, the member in the request does not matter.
    async fn list_alarms(&self, kind: AlarmType) -> Result<Vec<AlarmMember>, Status> {
        let mut alarms = self.active_alarms(&self.ticket.status().await.map_err(status_of)?).await;
        alarms.retain(|alarm| kind == AlarmType::None || alarm.alarm() == kind);
        Ok(alarms)
    }

    pub(super) async fn active_alarms(&self, status: &NodeStatus) -> Vec<AlarmMember> {
        let restrictions = self.ticket.state().reader().restrictions();
        let raised = restrictions.alarms.iter().map(|it| AlarmMember { member_id: it.member, alarm: it.kind as i32 });
        let mut alarms: Vec<AlarmMember> = raised.collect();
        if let Some(member_id) = self.ticket.full_member(status).await {
            let full = AlarmMember { member_id, alarm: AlarmType::Nospace.into() };
            alarms.retain(|alarm| *alarm != full);
            alarms.push(full);
        }
        alarms
    }
}
