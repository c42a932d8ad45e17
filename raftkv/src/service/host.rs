//! Gives the deterministic service of `replica` the threads, timers and clocks of a server.

use super::leader_wait::LeaderWait;
use super::local_node::LocalNode;
use super::long_reads::LongReads;
use super::passwords::Passwords;
use super::records::RequestRecord;
use crate::config::cluster_settings::RecordedSettings;
use crate::config::{Configuration, MemberConfig};
use crate::node::blocking::blocking;
use crate::node::threads::watches::WatchHub;
use crate::node::watch_event::SharedEvent;
use crate::provision::joining_files;
use protocol::Response;
use protocol::proto::client as wire;
use protocol::sharing::{Account, Ledger, Resource};
use raft::NodeId;
use replica::cluster::members::Members;
use replica::consensus::driver::{Input, ReadWaiter};
use replica::consensus::shared_state::SharedState;
use replica::gate::{Caller, GateHost, Intent, Row};
use replica::serving::access::Permissions;
use replica::serving::refusal::Refusal;
use replica::serving::requests::{Query, Refused};
use replica::serving::runtime::Runtime;
use replica::serving::service::{Answer, ServiceHost};
use replica::serving::watch::WatchHost;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use storage::state::{ReadError, RocksEngine};
use wire::ErrorCode;

/// The host of the service. `replica` calls it through its traits.
pub(crate) struct ServerHost {
    node: Arc<LocalNode>,
    /// Delays status requests until there is a new leader.
    leader_wait: LeaderWait,
    /// Executes queries of unknown cost.
    long_reads: Arc<LongReads>,
    passwords: Passwords,
    /// The settings that a new member receives.
    inherited: RecordedSettings,
}

impl ServerHost {
    pub(crate) fn new(config: &Configuration, node: Arc<LocalNode>) -> ServerHost {
        let long_reads = LongReads::new(config.requests(), node.clone());
        ServerHost {
            passwords: Passwords::new(node.ledger.account(None).clone(), node.pressure.clone()),
            leader_wait: LeaderWait::new(node.role.clone()),
            node,
            long_reads: Arc::new(long_reads),
            inherited: RecordedSettings::of(config),
        }
    }
}

impl ServiceHost for ServerHost {
    type Engine = RocksEngine;

    fn submit(&self, input: Input) {
        self.node.inbox.push(input);
    }

    fn serve(&self, read: ReadWaiter) {
        self.node.reads.send(vec![read]);
    }

    fn state(&self) -> &SharedState {
        &self.node.shared
    }

    fn age(&self) -> Option<Duration> {
        self.node.freshness.age()
    }

    fn has_gone_back(&self) -> bool {
        self.node.has_gone_back.load(Ordering::Acquire)
    }

    fn is_unfit(&self) -> bool {
        self.node.is_unfit.load(Ordering::Relaxed)
    }

    fn wall_clock_ms(&self) -> u64 {
        crate::clock::wall_clock_ms()
    }

    fn at_wall_clock(&self, time_ms: u64, then: impl FnOnce() + Send + 'static) {
        let delay = Duration::from_millis(time_ms.saturating_sub(self.wall_clock_ms()).min(1000));
        self.node.runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            then();
        });
    }

    fn members(&self) -> &Arc<Members> {
        &self.node.members
    }

    fn is_removed(&self) -> bool {
        self.node.removal.is_known()
    }

    fn when_settled(&self, then: impl FnOnce() + Send + 'static) {
        if self.node.removal.is_settled() {
            return then();
        }
        let removal = self.node.removal.clone();
        self.node.runtime.spawn(async move {
            removal.settled().await;
            then();
        });
    }

    fn read_failed(&self, cause: ReadError) {
        self.node.read_failed(cause);
    }

    fn answer_query(&self, query: Query, sender: Permissions, answer: impl Answer) {
        self.long_reads.answer(query, sender, answer);
    }

    fn expects_large_get(&self, answer: &impl Answer) -> bool {
        let ledger = &self.node.ledger;
        ledger.account(None).is_contended(Resource::Responses)
            && ledger.account(answer.source().as_deref()).is_queued(Resource::Responses)
    }

    fn answer_large_get(
        &self,
        response: Option<Response>,
        read: impl Fn() -> Response + Send + Sync + 'static,
        answer: impl Answer,
    ) {
        self.long_reads.send_or_repeat(response, answer, move |_| Some(read()));
    }

    fn answer_status(&self, request: wire::StatusRequest, answer: impl Answer) {
        let (reporter, members) = (self.node.reporter.clone(), self.node.members.clone());
        let report = move || {
            reporter.report(Box::new(move |status| {
                let members = members.view().members.values().cloned().collect();
                answer.send(Response::Status(status.into_reply(members)));
            }));
        };
        match self.leader_wait.wait(request) {
            None => report(),
            Some(new_leader) => {
                self.node.runtime.spawn(async move {
                    new_leader.await;
                    report();
                });
            }
        }
    }

    /// The generated configuration lists the current members.
    fn node_config(&self, request: wire::NodeConfigRequest) -> Response {
        let view = self.node.members.view();
        let members: Vec<MemberConfig> = view
            .members
            .values()
            .map(|member| MemberConfig {
                id: member.id,
                name: member.name.clone(),
                peer: member.peer_address.clone(),
                client: member.client_address.clone(),
            })
            .collect();
        match joining_files(&self.inherited, &self.node.inherited(), &members, request.node, request.https) {
            Ok(files) => Response::NodeConfig(wire::NodeConfigReply {
                cluster: self.inherited.cluster.id.clone(),
                files: files.into_iter().map(|(path, text)| wire::NodeFile { path, text }).collect(),
            }),
            Err(cause) => Response::error(ErrorCode::Invalid, format!("{cause:#}")),
        }
    }

    fn hash_password(&self, password: String, then: impl FnOnce(Result<String, Refused>) + Send + 'static) {
        self.node.runtime.spawn(self.passwords.hash(password, then));
    }

    fn check_password(
        &self,
        password: String,
        hash: Option<String>,
        then: impl FnOnce(Result<bool, Refused>) + Send + 'static,
    ) {
        self.node.runtime.spawn(self.passwords.check(password, hash, then));
    }
}

impl GateHost for ServerHost {
    type Record = RequestRecord;

    fn record(&self, caller: &Caller, intent: Intent<'_>, row: &Row) -> RequestRecord {
        RequestRecord::begin(&self.node, caller, intent, row)
    }

    fn charge(&self, caller: &Caller, may_overdraw: bool) -> Result<(), Refusal> {
        self.node.charge(caller.source.as_deref(), may_overdraw)
    }

    async fn charge_in_turn(&self, caller: &Caller) -> Result<(), Refusal> {
        tokio::select! {
            charged = self.node.charge_in_turn(caller.source.as_deref()) => charged,
            // A shutdown must fail no request.
            () = self.node.draining.begun() => Ok(()),
        }
    }

    fn ledger(&self) -> &Ledger {
        &self.node.ledger
    }

    fn cluster(&self) -> &str {
        self.node.reporter.cluster()
    }

    fn leader(&self) -> Result<NodeId, Duration> {
        self.node.leader().ok_or_else(|| self.node.freshness.since_leader_lost())
    }

    fn election_timeout(&self) -> Duration {
        self.node.settings.election_timeout()
    }

    fn note_recovered(&self) {
        self.node.has_gone_back.store(false, Ordering::Release);
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.node.runtime.spawn(task);
    }
}

impl Runtime for ServerHost {
    fn now(&self) -> Duration {
        crate::clock::uptime()
    }

    fn sleep(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    fn blocking<T: Send + 'static>(&self, work: impl FnOnce() -> T + Send + 'static) -> impl Future<Output = T> + Send {
        blocking(work)
    }
}

impl WatchHost for ServerHost {
    type Event = SharedEvent;

    fn watches(&self) -> &Arc<WatchHub> {
        &self.node.watches
    }

    fn count<'e>(&self, to: &Account, events: impl Iterator<Item = &'e SharedEvent>, with_previous: bool) {
        self.node.load.count_events(to, || events.map(|event| event.bytes(with_previous)).sum());
    }

    fn is_draining(&self) -> bool {
        self.node.draining.has_begun()
    }

    fn settled(&self) -> impl Future<Output = ()> + Send {
        self.node.removal.settled()
    }

    fn rejected_by_peer(&self) -> impl Future<Output = ()> + Send {
        self.node.removal.rejected_by_peer()
    }
}
