//! Collects the observations from which each node computes the verdict on the cluster's health.
//!
//! The leader asks all members, and shares what it has learned, so that all nodes show the same
//! verdict. A node that hears nothing from a leader asks the members itself.

use super::peers::Peers;
use crate::clock::wall_clock_ms;
use crate::service::caller::Caller;
use crate::service::health::Health;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use protocol::internal::health::{Observation, assess};
use protocol::internal::operations::request::Kind;
use protocol::internal::operations::{self as wire, Empty, Report};
use raft::NodeId;
use replica::internal::driver::Input;
use replica::internal::requests::Refused;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use transport::proto::client::{Member, StatusReply, StatusRequest};
use transport::{Identity, PeerLinks, Request, Response};

const INTERVAL: Duration = Duration::from_secs(2);
/// The members of a cluster often start together, and would report each other as unreachable.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader's observations are expected at least this often, even if members do not respond.
const SHARED_VALID_FOR: Duration = Duration::from_secs(8);

/// Observes the members.
pub(super) struct Monitor {
    caller: Arc<Caller>,
    peers: Peers,
    health: Arc<Health>,
    /// The leader that has last shared its observations, and when it did.
    shared: Mutex<Option<(NodeId, Instant)>>,
}

impl Monitor {
    pub(super) fn new(caller: Arc<Caller>, peers: Peers, health: Arc<Health>) -> Monitor {
        Monitor { caller, peers, health, shared: Mutex::default() }
    }

    /// Runs until the future is dropped.
    pub(super) async fn run(self: Arc<Self>, links: Arc<PeerLinks>) {
        let mut has_failed_to_forward = false;
        sleep(FIRST_DELAY).await;
        loop {
            *self.health.leader_link_error.lock() = self.caller.leader().and_then(|id| links.dial_error(id));
            self.caller.node().inbox.push(Input::SyncTime(self.health.expected_sync_time()));
            let is_informed = |(leader, at): (NodeId, Instant)| {
                self.caller.leader() == Some(leader) && at.elapsed() < SHARED_VALID_FOR
            };
            if !self.shared.lock().is_some_and(is_informed) {
                self.observe_all().await;
            }
            // A single failure is normal when the leader changes.
            let error = self.check_forwarding().await.err();
            let has_failed_before = std::mem::replace(&mut has_failed_to_forward, error.is_some());
            *self.health.forwarding_error.lock() = error.filter(|_| has_failed_before);
            sleep(INTERVAL).await;
        }
    }

    /// Accepts the observations of the leader.
    pub(super) fn accept(&self, sender: &Identity, all: &[Observation]) -> Result<(), Refused> {
        let sender = NodeId(self.peers.member(sender)?.id);
        if self.caller.leader() == Some(sender) {
            *self.shared.lock() = Some((sender, Instant::now()));
            self.conclude(all);
        }
        Ok(())
    }

    async fn observe_all(&self) {
        let members: Vec<Member> = self.peers.members.view().members.values().cloned().collect();
        let all = join_all(members.into_iter().map(|member| self.observe(member))).await;
        self.conclude(&all);
        if self.peers.leads() {
            let request = Kind::Share(wire::Observations { all: all.clone() });
            let others = all.iter().filter(|one| one.report.is_some()).filter_map(|one| one.member.as_ref());
            let others = others.filter(|member| !self.is_own(member));
            join_all(others.map(|member| self.ask::<Empty>(member, request.clone()))).await;
        }
    }

    fn conclude(&self, all: &[Observation]) {
        let (node, now_ms) = (self.caller.node(), wall_clock_ms());
        let verdict = assess(all, now_ms / 1000);
        if let Some(time) = verdict.last_backup {
            self.health.record_backup(time);
        }
        if let Some(time) = verdict.backed_up_through {
            self.health.record_backed_up(time);
        }
        let others = all.iter().filter(|one| one.is_voter() && !one.member.as_ref().is_some_and(|it| self.is_own(it)));
        let room = others.filter_map(|one| one.report.as_ref()?.disk_room_bytes).min();
        node.inbox.push(Input::OthersDiskRoom(room));
        let is_low = |one: &Observation| one.is_voter() && one.report.as_ref().is_some_and(|report| report.is_disk_low);
        node.inbox.push(Input::DiskLow(all.iter().any(is_low)));
        self.health.history.lock().record(verdict, all, now_ms);
    }

    async fn observe(&self, member: Member) -> Observation {
        let (status, report) = tokio::join!(self.status(&member), self.report(&member));
        Observation {
            address: member.peer_address.clone(),
            member: Some(member),
            failure: status.as_ref().err().cloned().unwrap_or_default(),
            status: status.ok(),
            is_refused: false,
            report,
        }
    }

    async fn status(&self, member: &Member) -> Result<StatusReply, String> {
        if self.is_own(member) {
            let status = timeout(RESPONSE_TIMEOUT, self.caller.node().reporter.ask()).await.ok().flatten();
            let members = self.peers.members.view().members.values().cloned().collect();
            return status.map(|status| status.into_reply(members)).ok_or_else(|| "it reports no status".to_owned());
        }
        let response = self.caller.call_member(member, Request::Status(StatusRequest::default()), RESPONSE_TIMEOUT);
        match response.await {
            Ok(Response::Status(status)) => Ok(status),
            Ok(Response::Error(error)) => Err(error.message),
            Ok(_) => Err("the response does not match the request".to_owned()),
            Err(cause) => Err(format!("unreachable: {cause}")),
        }
    }

    async fn report(&self, member: &Member) -> Option<Report> {
        if self.is_own(member) { self.health.report().await } else { self.ask(member, Kind::Report(Empty {})).await }
    }

    /// Sends a request to the leader in the way in which writes are forwarded.
    async fn check_forwarding(&self) -> Result<(), String> {
        let leader = self.caller.leader().and_then(|id| self.peers.members.view().members.get(&id).cloned());
        match leader.filter(|leader| !self.is_own(leader)) {
            Some(leader) => self.status(&leader).await.map(drop),
            None => Ok(()),
        }
    }

    async fn ask<Reply: Message + Default>(&self, member: &Member, kind: Kind) -> Option<Reply> {
        let connection = self.caller.connection(member, RESPONSE_TIMEOUT).await.ok()?;
        let reply = timeout(RESPONSE_TIMEOUT, connection.maintain(&wire::Request { kind: Some(kind) })).await;
        Reply::decode(reply.ok()?.ok()?).ok()
    }

    fn is_own(&self, member: &Member) -> bool {
        member.id == self.peers.members.own().0
    }
}
