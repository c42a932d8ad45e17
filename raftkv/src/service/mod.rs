//! The server's side of the [service](replica::internal::service): channels, threads, and everything that
//! only the process knows.

pub(crate) mod access_records;
pub(crate) mod caller;
pub(crate) mod control;
pub(crate) mod draining;
pub(crate) mod health;
pub(crate) mod leader_wait;
pub(crate) mod long_reads;
pub(crate) mod passwords;
pub(crate) mod request_times;
pub(crate) mod runtime;
pub(crate) mod scans;

use crate::clock::Freshness;
use crate::config::{ClusterConfig, MemberConfig, MemoryPlan};
use crate::node::access_log::AccessLog;
use crate::node::applied::AppliedEntries;
use crate::node::certificates::Certificates;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use crate::node::peers::commit_notifications::CommitNotifications;
use crate::node::peers::removal::Removal;
use crate::node::status::StatusReporter;
use crate::node::threads::reads::ReadQueue;
use crate::node::threads::watches::WatchHub;
use crate::provision::joining_files_for;
use crate::service::draining::Draining;
use crate::service::leader_wait::LeaderWait;
use crate::service::long_reads::LongReads;
use crate::service::passwords::Passwords;
use crate::service::request_times::RequestTimes;
use replica::internal::access::Permissions;
use replica::internal::driver::{Input, ReadWaiter};
use replica::internal::failure::NodeFailure;
use replica::internal::members::Members;
use replica::internal::requests::{Query, Refused};
use replica::internal::service::{Answer, ServiceHost};
use replica::internal::shared_state::SharedState;
use std::sync::Arc;
use std::time::Duration;
use storage::state::{ReadError, RocksEngine};
use transport::Response;
use transport::proto::client as wire;
use wire::ErrorCode;

/// The channels, threads and shared state that the server process provides to the service.
pub(crate) struct ServerHost {
    /// The queue to the driver.
    pub(crate) inbox: Inbox,
    /// The queue to the read threads.
    pub(crate) reads: ReadQueue,
    /// The state in use.
    pub(crate) shared: Arc<SharedState>,
    /// The age of the state.
    pub(crate) freshness: Arc<Freshness>,
    /// Whether the state at startup may have been older than what this node had served before.
    pub(crate) has_gone_back: bool,
    /// Limits the number of scans.
    pub(crate) scans: crate::service::scans::ScanSlots,
    /// The watchers.
    pub(crate) watches: Arc<WatchHub>,
    /// Limits the concurrent reads from disk of all watchers.
    pub(crate) watch_reads: Arc<tokio::sync::Semaphore>,
    /// Requests that wait for an entry.
    pub(crate) applied: Arc<AppliedEntries>,
    /// The members.
    pub(crate) members: Arc<Members>,
    /// Whether this node has been removed from the cluster.
    pub(crate) removal: Arc<Removal>,
    /// Whether the node is shutting down.
    pub(crate) draining: Draining,
    /// The node's status.
    pub(crate) reporter: Arc<StatusReporter>,
    /// Delays status requests until there is a new leader.
    pub(crate) leader_wait: LeaderWait,
    /// Tracks which members are waiting for commits.
    pub(crate) commit_notifications: CommitNotifications,
    /// Reports a failure that stops the node.
    pub(crate) failures: FailureReporter,
    /// Executes queries of unknown cost.
    pub(crate) long_reads: Arc<LongReads>,
    /// Hashes and checks passwords.
    pub(crate) passwords: Passwords,
    /// How long requests take.
    pub(crate) request_times: RequestTimes,
    /// The settings that all nodes share.
    pub(crate) cluster: ClusterConfig,
    /// The node's certificates.
    pub(crate) certificates: Arc<Certificates>,
    /// The certificates of clients.
    pub(crate) clients: Arc<ClientCertificates>,
    /// Records changes and denials.
    pub(crate) access_log: Arc<AccessLog>,
    /// The verdict on the cluster's health.
    pub(crate) health: health::Health,
    /// How the node divides its memory.
    pub(crate) memory: MemoryPlan,
    /// The runtime on which scans and watches run.
    pub(crate) runtime: tokio::runtime::Handle,
}

impl ServerHost {
    /// Records an error in the access log if it is a denial.
    pub(crate) fn log_if_denied(&self, user: Option<&str>, action: &str, error: &wire::Error) {
        if error.code() == ErrorCode::Permission {
            self.access_log.denied(user, action, &error.message);
        }
    }

    /// Whether the state may still be older than what this node served before it crashed.
    pub(crate) fn is_replaying(&self) -> bool {
        self.has_gone_back && self.freshness.age().is_none()
    }
}

impl ServiceHost for ServerHost {
    type Engine = RocksEngine;

    fn submit(&self, input: Input) {
        self.inbox.push(input);
    }

    fn serve(&self, read: ReadWaiter) {
        self.reads.send(vec![read]);
    }

    fn state(&self) -> &SharedState {
        &self.shared
    }

    fn age(&self) -> Option<Duration> {
        self.freshness.age()
    }

    fn has_gone_back(&self) -> bool {
        self.has_gone_back
    }

    fn wall_clock_ms(&self) -> u64 {
        crate::clock::wall_clock_ms()
    }

    fn at_wall_clock(&self, time_ms: u64, then: impl FnOnce() + Send + 'static) {
        let delay = Duration::from_millis(time_ms.saturating_sub(self.wall_clock_ms()).min(1000));
        self.runtime.spawn(async move {
            tokio::time::sleep(delay).await;
            then();
        });
    }

    fn members(&self) -> &Arc<Members> {
        &self.members
    }

    fn is_removed(&self) -> bool {
        self.removal.is_known()
    }

    fn when_settled(&self, then: impl FnOnce() + Send + 'static) {
        if self.removal.is_settled() {
            return then();
        }
        let removal = self.removal.clone();
        self.runtime.spawn(async move {
            removal.settled().await;
            then();
        });
    }

    fn read_failed(&self, cause: ReadError) {
        report_damage(cause, &self.failures);
    }

    fn answer_query(&self, query: Query, sender: Permissions, answer: impl Answer) {
        self.long_reads.clone().answer(query, sender, answer);
    }

    fn answer_status(&self, request: wire::StatusRequest, answer: impl Answer) {
        let (reporter, members) = (self.reporter.clone(), self.members.clone());
        let report = move || {
            reporter.report(Box::new(move |status| {
                let members = members.view().members.values().cloned().collect();
                answer.send(Response::Status(status.into_reply(members)));
            }));
        };
        match self.leader_wait.wait(request) {
            None => report(),
            Some(new_leader) => {
                self.runtime.spawn(async move {
                    new_leader.await;
                    report();
                });
            }
        }
    }

    /// The generated configuration lists the current members.
    fn node_config(&self, request: wire::NodeConfigRequest) -> Response {
        let view = self.members.view();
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
        match joining_files_for(&self.cluster, &members, request.node, request.https) {
            Ok(files) => Response::NodeConfig(wire::NodeConfigReply {
                cluster: self.cluster.id.clone(),
                files: files.into_iter().map(|(path, text)| wire::NodeFile { path, text }).collect(),
            }),
            Err(cause) => Response::error(ErrorCode::Invalid, format!("{cause:#}")),
        }
    }

    fn hash_password(&self, password: String, then: impl FnOnce(Result<String, Refused>) + Send + 'static) {
        self.runtime.spawn(self.passwords.hash(password, then));
    }

    fn check_password(
        &self,
        password: String,
        hash: Option<String>,
        then: impl FnOnce(Result<bool, Refused>) + Send + 'static,
    ) {
        self.runtime.spawn(self.passwords.check(password, hash, then));
    }
}

/// Stops the node if a read has found corruption.
pub(crate) fn report_damage(cause: ReadError, failures: &FailureReporter) {
    match cause {
        ReadError::Corrupt(row) => failures.report(NodeFailure::State(row.into())),
        ReadError::Engine(engine) if engine.is_corruption() => failures.report(NodeFailure::State(engine.into())),
        ReadError::Compacted { .. }
        | ReadError::Future { .. }
        | ReadError::TooLarge(_)
        | ReadError::GivenUp
        | ReadError::Engine(_) => {}
    }
}
