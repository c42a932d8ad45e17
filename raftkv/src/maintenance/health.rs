//! Collects the observations from which each node computes the verdict on the cluster's health.
//!
//! The leader asks all members, and shares what it has learned, so that all nodes show the same
//! verdict. A node that hears nothing from a leader asks the members itself.

use crate::clock::wall_clock_ms;
use crate::node::inbox::Inbox;
use crate::service::executor::Executor;
use crate::service::health::Health;
use crate::service::listeners::Listeners;
use futures_util::future::join_all;
use parking_lot::Mutex;
use prost::Message;
use protocol::health::assess;
use protocol::proto::client::Member;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{self as wire, Empty, Observation, Report};
use raft::NodeId;
use replica::consensus::driver::Input;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use transport::PeerLinks;

const INTERVAL: Duration = Duration::from_secs(2);
const SYMPTOMS_INTERVAL: Duration = Duration::from_millis(500);
/// The members of a cluster often start together, and would report each other as unreachable.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// The leader's observations are expected at least this often, even if members do not respond.
const SHARED_VALID_FOR: Duration = Duration::from_secs(8);

/// Observes the members.
pub(super) struct Monitor {
    pub(super) executor: Arc<Executor>,
    pub(super) health: Arc<Health>,
    pub(super) inbox: Inbox,
    pub(super) listeners: Arc<Listeners>,
    /// The leader that has last shared its observations, and when it did.
    pub(super) shared: Mutex<Option<(NodeId, Instant)>>,
}

impl Monitor {
    /// Runs until the future is dropped.
    pub(super) async fn run(self: Arc<Self>, links: Arc<PeerLinks>) {
        let mut has_failed_to_forward = false;
        sleep(FIRST_DELAY).await;
        loop {
            *self.health.leader_link_error.lock() = self.executor.leader().and_then(|id| links.dial_error(id));
            // A node that cannot send still hears the leader for a while, and must not keep repeating its "ok".
            let valid_for = if has_failed_to_forward { SHARED_VALID_FOR / 2 } else { SHARED_VALID_FOR };
            let is_informed =
                |(leader, at): (NodeId, Instant)| self.executor.leader() == Some(leader) && at.elapsed() < valid_for;
            if !self.shared.lock().is_some_and(is_informed) {
                self.observe_all().await;
            }
            let pause = sleep(INTERVAL);
            // A single failure is normal when the leader changes.
            let error = self.check_forwarding().await.err();
            let has_failed_before = std::mem::replace(&mut has_failed_to_forward, error.is_some());
            *self.health.forwarding_error.lock() = error.filter(|_| has_failed_before);
            pause.await;
        }
    }

    /// Keeps the driver informed about the disk and the links. Runs until the future is dropped.
    pub(super) async fn report_symptoms(self: Arc<Self>, links: Arc<PeerLinks>) {
        loop {
            *self.health.links.lock() = links.in_use();
            self.inbox.push(Input::Symptoms(Box::new(self.health.symptoms())));
            sleep(SYMPTOMS_INTERVAL).await;
        }
    }

    /// Accepts the observations of the leader.
    pub(super) fn accept(&self, sender: NodeId, all: &[Observation]) {
        if self.executor.leader() == Some(sender) {
            *self.shared.lock() = Some((sender, Instant::now()));
            self.conclude(all);
        }
    }

    async fn observe_all(&self) {
        let members: Vec<Member> = self.executor.members().view().members.values().cloned().collect();
        let all = join_all(members.into_iter().map(|member| self.observe(member))).await;
        self.conclude(&all);
        if self.executor.leads() {
            let request = Kind::Share(wire::Observations { all: all.clone() });
            let others = all.iter().filter(|one| one.report.is_some()).filter_map(|one| one.member.as_ref());
            let others = others.filter(|member| !self.is_own(member));
            join_all(others.map(|member| self.ask::<Empty>(member, request.clone()))).await;
        }
    }

    fn conclude(&self, all: &[Observation]) {
        let now_ms = wall_clock_ms();
        let verdict = assess(all, now_ms / 1000);
        if let Some(time) = verdict.last_backup {
            self.health.record_backup(time);
        }
        if let Some(time) = verdict.backed_up_through {
            self.health.record_backed_up(time);
        }
        self.listeners.observe(all);
        let others = all.iter().filter(|one| one.is_voter() && !one.member.as_ref().is_some_and(|it| self.is_own(it)));
        let room = others.filter_map(|one| one.report.as_ref()?.disk_room_bytes).min();
        self.inbox.push(Input::OthersDiskRoom(room));
        let voters = all.iter().filter(|one| one.is_voter()).filter_map(|one| one.report.as_ref());
        self.inbox.push(Input::LowDisks(voters.filter(|it| it.is_disk_low).filter_map(|it| it.disk_need).collect()));
        self.health.history.lock().record(verdict, all, now_ms);
    }

    async fn observe(&self, member: Member) -> Observation {
        let (status, report) = tokio::join!(self.executor.status_of(&member, RESPONSE_TIMEOUT), self.report(&member));
        Observation {
            address: member.peer_address.clone(),
            member: Some(member),
            failure: status.as_ref().err().cloned().unwrap_or_default(),
            status: status.ok(),
            is_refused: false,
            report,
        }
    }

    async fn report(&self, member: &Member) -> Option<Report> {
        if !self.is_own(member) {
            return self.ask(member, Kind::Report(Empty {})).await;
        }
        // If the driver hangs, this node must not keep showing its last verdict.
        timeout(RESPONSE_TIMEOUT, self.health.report()).await.ok()?
    }

    /// Sends a request to the leader in the way in which writes are forwarded.
    async fn check_forwarding(&self) -> Result<(), String> {
        let Some(leader) = self.executor.other_leader() else { return Ok(()) };
        self.executor.status_of(&leader, RESPONSE_TIMEOUT).await.map(drop)
    }

    async fn ask<Reply: Message + Default>(&self, member: &Member, kind: Kind) -> Option<Reply> {
        self.executor.operate(member, kind, RESPONSE_TIMEOUT).await
    }

    fn is_own(&self, member: &Member) -> bool {
        member.id == self.executor.members().own().0
    }
}
