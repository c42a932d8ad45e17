//! Asks the members of etcd whether they are still fenced, and whether they are still running.

use crate::etcd::changes::Changes;
use crate::etcd::connection::is_denied;
use crate::etcd::migrate::source;
use crate::etcd::{Etcd, EtcdOptions};
use client::Range;
use etcd_api::etcdserverpb::{AlarmRequest, AlarmResponse, AlarmType};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use protocol::migration::cut_over::{Observation, StopCommand};
use protocol::proto::control::Source;
use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};
use tonic::Status;

/// How long one member may take to respond before the next member is asked, or it is asked again.
pub(super) const CALL_TIME_MAX: Duration = Duration::from_secs(1);
/// The same for a question that may need a login first, which both stores make slow on purpose.
const ASK_TIME_MAX: Duration = Duration::from_secs(3);
/// How long an observation waits while etcd is being stopped, and how long it waits otherwise.
const GLANCE_TIME_MAX: Duration = Duration::from_millis(250);
const OBSERVATION_TIME_MAX: Duration = Duration::from_secs(4);
/// How long a member that shuts down gracefully may keep its streams open.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(20);
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The members of one etcd cluster.
pub(crate) struct Members {
    /// Every known way to reach a member.
    pub(super) routes: Vec<Etcd>,
    /// The members that are observed.
    connections: Vec<Etcd>,
    peer_addresses: Vec<String>,
    cluster_id: u64,
    /// The number of members that a majority refers to.
    count: usize,
    /// Whether nodes take over the addresses of members.
    is_taken_over: bool,
    /// Whether a member has shown that it belongs to the cluster.
    has_answered: bool,
    /// The highest revision that any member has reported.
    revision: Arc<AtomicU64>,
    watches: JoinSet<()>,
    /// Whether the watch at each member has ended, by the position of its connection.
    watch_ends: BTreeMap<usize, watch::Receiver<bool>>,
}

/// What a member has applied after a round through etcd's log.
pub(super) struct View {
    member_id: u64,
    revision: u64,
    /// The IDs of all alarms of the type `CORRUPT`.
    pub(super) alarms: Vec<u64>,
}

pub(super) enum Answer {
    View(View),
    /// Something is there, but it has no leader, is slow, or does not admit this client.
    Unclear(Status),
    /// The connection has failed, or another cluster has responded.
    Gone(Status),
}

impl Members {
    pub(crate) fn new(etcd: &Etcd, options: &EtcdOptions, source: &Source) -> Members {
        let connections = source::connections(etcd, options, source);
        Members {
            cluster_id: source.cluster_id,
            count: connections.len(),
            routes: connections.clone(),
            connections,
            peer_addresses: source::peer_addresses(etcd, source),
            is_taken_over: source.members.iter().any(|member| member.successor.is_some()),
            has_answered: false,
            revision: Arc::default(),
            watches: JoinSet::new(),
            watch_ends: BTreeMap::new(),
        }
    }

    /// Keeps one connection for each member that is running now. `voters` is the size of the cluster if
    /// members may already have been stopped for the cut-over.
    pub(crate) async fn keep_running(&mut self, voters: Option<usize>) {
        let survey = self.connections.iter().map(async |member| match self.ask(member).await {
            Answer::View(view) => Some((member.clone(), Some(view.member_id))),
            // A machine that is switched off does not respond either.
            Answer::Unclear(_) => member.target().is_listening(CALL_TIME_MAX).await.then(|| (member.clone(), None)),
            Answer::Gone(_) => None,
        });
        let mut ids = BTreeSet::new();
        let running = join_all(survey).await.into_iter().flatten();
        self.connections = running.filter(|(_, id)| id.is_none_or(|id| ids.insert(id))).map(|(it, _)| it).collect();
        self.count = voters.map_or(0, |voters| voters.min(self.count)).max(self.connections.len());
        self.has_answered = !ids.is_empty();
    }

    pub(crate) fn has_answered(&self) -> bool {
        self.has_answered
    }

    /// Watches all keys at each member. That reveals a write even if etcd is stopped right after it.
    pub(crate) async fn watch(&mut self) {
        // Each watch has a connection of its own. A call that cannot be written to a stopped member
        // would end a shared connection before the last events were read from it.
        let open = async |member: &Etcd| {
            Changes::open(&member.with_timeout(CALL_TIME_MAX).member(member.target().clone()), &Range::all(), 0).await
        };
        for (position, opened) in join_all(self.connections.iter().map(open)).await.into_iter().enumerate() {
            let Ok(mut changes) = opened else { continue };
            let revision = self.revision.clone();
            let (sender, has_ended) = watch::channel(false);
            self.watch_ends.insert(position, has_ended);
            self.watches.spawn(async move {
                while let Ok(response) = changes.next().await {
                    let last = response.events.last().and_then(|event| event.kv.as_ref());
                    revision.fetch_max(last.map_or(0, |kv| kv.mod_revision.unsigned_abs()), Ordering::Relaxed);
                }
                sender.send_replace(true);
            });
        }
    }

    pub(super) async fn observe(&self, fence: u64, command: StopCommand, is_open: bool) -> Observation {
        let is_paused = command != StopCommand::NotStarted && !is_open;
        let ask = async |position| match is_paused {
            true => {
                self.glance(position, if command == StopCommand::Failed { CALL_TIME_MAX } else { GLANCE_TIME_MAX })
                    .await
            }
            false => self.ask_patiently(&self.connections[position]).await,
        };
        let mut answers: FuturesUnordered<_> = (0..self.connections.len()).map(ask).collect();
        let mut is_fenced = None;
        let mut running = self.connections.len();
        // One view is enough, because it has passed through etcd's log.
        while is_fenced.is_none()
            && let Some(answer) = answers.next().await
        {
            match answer {
                Answer::View(view) => {
                    is_fenced = Some(view.alarms.contains(&fence));
                    self.revision.fetch_max(view.revision, Ordering::Relaxed);
                }
                // A node that has taken over does not say who it is to a client that has not logged in.
                Answer::Unclear(status) if is_open && self.is_taken_over && is_denied(&status) => running -= 1,
                Answer::Unclear(_) => {}
                Answer::Gone(_) => running -= 1,
            }
        }
        if !is_paused && running == 0 && command != StopCommand::Running && !self.has_drained().await {
            running = self.count.max(1);
        }
        Observation {
            is_fenced,
            revision: self.revision.load(Ordering::Relaxed),
            members: self.count,
            running,
            command,
        }
    }

    /// Waits for members that have closed their client ports. Such a member still renews leases on the
    /// streams that are open. It ends those streams together with the watches, and closes its peer port last.
    async fn has_drained(&self) -> bool {
        let drained = async {
            join_all(self.watch_ends.values().map(watch_end)).await;
            let is_listening =
                async |address| matches!(timeout(CALL_TIME_MAX, TcpStream::connect(address)).await, Ok(Ok(_)));
            while join_all(self.peer_addresses.iter().map(is_listening)).await.contains(&true) {
                sleep(GLANCE_TIME_MAX).await;
            }
        };
        timeout(DRAIN_TIME_MAX, drained).await.is_ok()
    }

    async fn ask_patiently(&self, member: &Etcd) -> Answer {
        let deadline = Instant::now() + OBSERVATION_TIME_MAX;
        loop {
            match self.ask(member).await {
                Answer::Unclear(status) if status.code() == tonic::Code::Unavailable && Instant::now() < deadline => {
                    sleep(RETRY_PAUSE).await;
                }
                answer @ (Answer::View(_) | Answer::Unclear(_) | Answer::Gone(_)) => return answer,
            }
        }
    }

    /// Asks a member that is being stopped while writes are paused.
    ///
    /// A node may already hold the member's port without serving it, so silence can mean that the member
    /// has stopped. A mistake only opens the cluster early, which is safe because the fence stays.
    async fn glance(&self, position: usize, limit: Duration) -> Answer {
        let member = &self.connections[position];
        let late = || Status::unavailable("no response in time");
        let mut ask = pin!(async {
            // A member responds to a greeting even without a leader.
            let (greeting, answer) = tokio::join!(timeout(limit, member.greet()), timeout(limit, self.ask(member)));
            let is_gone = self.is_taken_over && !matches!(greeting, Ok(Ok(())));
            answer.unwrap_or(if is_gone { Answer::Gone(late()) } else { Answer::Unclear(late()) })
        });
        let Some(watch) = self.watch_ends.get(&position) else { return ask.await };
        let answer = tokio::select! {
            answer = &mut ask => answer,
            // The member has probably exited, so it must respond at once.
            () = watch_end(watch), if self.is_taken_over => timeout(RETRY_PAUSE, ask).await.unwrap_or(Answer::Gone(late())),
        };
        // The last events of the watch may have arrived, but not have been read yet.
        let patience = match answer {
            Answer::View(_) => return answer,
            Answer::Unclear(_) => RETRY_PAUSE,
            Answer::Gone(_) => GLANCE_TIME_MAX,
        };
        let _ = timeout(patience, watch_end(watch)).await;
        answer
    }

    pub(super) async fn ask(&self, member: &Etcd) -> Answer {
        let view = async {
            let response: AlarmResponse = member.call("Maintenance/Alarm", AlarmRequest::default()).await?;
            // Early releases of version 3.4 leave the header empty.
            let header = match response.header.filter(|header| header.cluster_id != 0) {
                Some(header) => header,
                None => member.header(&Range::all(), 0).await?,
            };
            let alarms = response.alarms.iter().filter(|it| it.alarm() == AlarmType::Corrupt).map(|it| it.member_id);
            let view = View {
                member_id: header.member_id,
                revision: header.revision.unsigned_abs(),
                alarms: alarms.collect(),
            };
            Ok((header.cluster_id, view))
        };
        match timeout(ASK_TIME_MAX, view).await.unwrap_or_else(|_| Err(Status::unavailable("no response in time"))) {
            Ok((cluster_id, view)) if cluster_id == self.cluster_id => Answer::View(view),
            Ok(_) => Answer::Gone(Status::unavailable("another cluster responds at this address")),
            Err(status) if has_lost_connection(&status) && !completes_handshake(member).await => Answer::Gone(status),
            Err(status) => Answer::Unclear(status),
        }
    }
}

async fn watch_end(watch: &watch::Receiver<bool>) {
    drop(watch.clone().wait_for(|has_ended| *has_ended).await);
}

/// With TLS 1.3, a member that does not admit a client closes the connection only after the handshake.
async fn completes_handshake(member: &Etcd) -> bool {
    let target = member.target().clone();
    target.has_tls() && matches!(timeout(CALL_TIME_MAX, target.dial(b"h2")).await, Ok(Ok(_)))
}

/// Whether a connection was refused or closed. A timeout or an error of TLS proves nothing.
pub(super) fn has_lost_connection(status: &Status) -> bool {
    let causes = || std::iter::successors(status.source(), |cause| (*cause).source());
    let mut kinds = causes().filter_map(|cause| cause.downcast_ref::<io::Error>()).map(io::Error::kind);
    causes().next().is_some() && !kinds.any(|kind| matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::TimedOut))
}
