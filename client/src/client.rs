//! The client, which executes each request in as many attempts as the retry policy allows.

use crate::builder::Builder;
use crate::error::{Error, Part};
use crate::kv::outcome::{DeleteOutcome, Found, PutOutcome};
use crate::kv::scan::ScanStream;
use crate::kv::watch::WatchStream;
use crate::kv::watch_task::watch_failure;
use crate::routing::clock::Clock;
use crate::routing::dial::Dial;
use crate::routing::directory::{Address, Directory};
use crate::routing::endpoint::{Connected, Endpoint};
use crate::routing::find_leader::LastFound;
use crate::routing::limits::Excess;
use crate::routing::policy::{self, Failure, Purpose, judge};
use crate::routing::route::Route;
use crate::routing::writing::SharedSession;
use parking_lot::{RwLock, RwLockReadGuard, RwLockWriteGuard};
use protocol::kv::{Delete, Get, Level, Put, Scan, Watch, header};
use protocol::proto::client as wire;
use protocol::{CallError, Request, Response};
use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::time::Instant;
use transport::{ConnectError, Credentials, ScanError};

/// The delay before a client first fetches the member list. A program that sends only one request
/// does not need the list.
const LEARN_AFTER: Duration = Duration::from_secs(1);
/// The interval at which the client refreshes the member list.
const LEARN_EVERY: Duration = Duration::from_secs(30);
/// Nearly all responses arrive within this time.
const USUAL_LATENCY_MAX: Duration = Duration::from_millis(50);

/// A client of one cluster. It is cheap to clone, and clones share their connections and their view
/// of the cluster.
///
/// Every method may be called from many tasks concurrently. Dropping a future stops waiting for the
/// response, but a write that was already sent may still be applied.
#[derive(Clone)]
pub struct Client {
    shared: Arc<Shared>,
}

struct Shared {
    credentials: Credentials,
    timeout: Duration,
    connections: usize,
    directory: RwLock<Directory>,
    endpoints: RwLock<HashMap<Address, Arc<Endpoint>>>,
    learning: AtomicBool,
    last_found: LastFound,
    /// The session that makes writes safe to retry, unless the caller disabled it.
    session: Option<Arc<SharedSession>>,
    /// The clock that times leases and sessions.
    clock: Clock,
}

/// Longer than any caller waits.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// The time limit of a request.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deadline {
    pub(crate) at: Instant,
    /// The total timeout, for error messages.
    total: Duration,
}

impl Deadline {
    /// Returns a deadline this far from now, capped at a century so that no clock overflows.
    pub(crate) fn after(total: Duration) -> Deadline {
        Deadline { at: Instant::now() + total.min(CENTURY), total }
    }

    pub(crate) fn is_over(self) -> bool {
        Instant::now() >= self.at
    }

    pub(crate) fn remaining(self) -> Duration {
        self.at.saturating_duration_since(Instant::now())
    }
}

/// The work of one attempt.
pub(crate) enum Work {
    /// A request with a single response.
    Call(Request),
    /// Open a scan and read its first reply.
    Scan(wire::ScanRequest),
    /// Open a watch and read its first reply.
    Watch(wire::WatchRequest),
}

/// The result of one attempt.
#[expect(
    clippy::large_enum_variant,
    reason = "the large variant is the usual one, and a box would be one more allocation a call"
)]
pub(crate) enum Done {
    Call(Response),
    Scan(Box<OpenScan>),
    Watch(Box<OpenWatch>),
}

/// A scan whose first reply has arrived.
pub(crate) struct OpenScan {
    pub(crate) first: wire::ScanReply,
    pub(crate) stream: transport::ScanStream,
    pub(crate) address: Address,
    /// Keeps the connection open for the stream.
    pub(crate) _connected: Arc<Connected>,
}

/// A watch that a node has started.
pub(crate) struct OpenWatch {
    pub(crate) first: wire::WatchReply,
    pub(crate) stream: transport::WatchStream,
    pub(crate) address: Address,
    /// Keeps the connection open for the stream.
    pub(crate) _connected: Arc<Connected>,
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("directory", &*self.directory()).field("timeout", &self.shared.timeout).finish()
    }
}

impl Client {
    /// Starts to configure a new client.
    #[must_use]
    pub fn builder() -> Builder {
        Builder::default()
    }

    pub(crate) fn new(
        endpoints: Vec<Address>,
        credentials: Credentials,
        timeout: Duration,
        connections: usize,
        session: bool,
        clock: Clock,
    ) -> Client {
        let shared = Shared {
            credentials,
            timeout,
            connections,
            directory: RwLock::new(Directory::new(endpoints)),
            endpoints: RwLock::default(),
            learning: AtomicBool::new(false),
            last_found: LastFound::default(),
            session: session.then(|| Arc::new(SharedSession::new(clock.clone()))),
            clock,
        };
        Client { shared: Arc::new(shared) }
    }

    /// Writes one key. When it returns, the write is durable on a majority of the nodes.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::{Error, Put};
    /// client.put(("color", "green")).await?;
    /// match client.put(Put::new("lock", "me").if_absent()).await {
    ///     Ok(_) => println!("it is mine"),
    ///     Err(Error::PreconditionFailed { existing, .. }) => println!("taken: {existing:?}"),
    ///     Err(other) => return Err(other),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::PreconditionFailed`] if the condition does not hold. After
    /// [`Error::OutcomeUnknown`] the write may have been applied. After any other error it was not.
    pub async fn put(&self, put: impl Into<Put>) -> Result<PutOutcome, Error> {
        let (address, response) = self.write(Request::Put(put.into().into_wire())).await?;
        let Response::Put(reply) = response else { return Err(unexpected_response(Purpose::Write, &address)) };
        let previous = reply.previous.map(Into::into);
        if !reply.succeeded {
            return Err(Error::PreconditionFailed { endpoint: address.to_string(), existing: previous.map(Box::new) });
        }
        let (revision, index) = header(reply.header);
        Ok(PutOutcome { revision, index, previous })
    }

    /// Reads one key.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::{Get, Level};
    /// let found = client.get("color").await?;
    /// println!("{:?} at revision {}", found.kv.map(|kv| kv.value), found.revision);
    /// let nearby = client.get(Get::new("color").level(Level::Stale { age_max: None })).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if no node responds in time, or if the requested revision is compacted or does not
    /// exist yet. A key that does not exist is not an error.
    pub async fn get(&self, get: impl Into<Get>) -> Result<Found, Error> {
        let get = get.into();
        let purpose = read_purpose(get.read_level());
        let (address, response) = self.call(purpose, Request::Get(get.into_wire())).await?;
        let Response::Get(reply) = response else { return Err(unexpected_response(purpose, &address)) };
        Ok(Found { revision: header(reply.header).0, kv: reply.kv.map(Into::into), endpoint: address })
    }

    /// Deletes one key or a range, all at one revision.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::{Delete, Range};
    /// let outcome = client.delete(Delete::range(Range::prefix("session/"))).await?;
    /// println!("{} sessions deleted", outcome.deleted);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The errors of [`Client::put`], and [`Error::RangeTooLarge`] if the range exceeds the limit
    /// for one delete, which a single key never does. It is not an error if no key matches.
    pub async fn delete(&self, delete: Delete) -> Result<DeleteOutcome, Error> {
        let (address, response) = self.write(Request::Delete(delete.into_wire())).await?;
        let Response::Delete(reply) = response else { return Err(unexpected_response(Purpose::Write, &address)) };
        let (revision, index) = header(reply.header);
        let previous = reply.previous.into_iter().map(Into::into).collect();
        Ok(DeleteOutcome { revision, index, deleted: reply.deleted, previous, endpoint: address })
    }

    /// Compacts the store, which discards the history before `revision`. Returns the oldest
    /// revision that can be read afterwards. Each node frees the space in the background. The call
    /// is idempotent.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// let now = client.put(("color", "green")).await?.revision;
    /// let oldest = client.compact(now).await?;
    /// assert!(oldest >= now);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::CompactedRevision`] when a later revision was compacted before this call,
    /// [`Error::FutureRevision`] when the revision does not exist yet.
    pub async fn compact(&self, revision: u64) -> Result<u64, Error> {
        let work = Work::Call(Request::Compact(wire::CompactRequest { revision }));
        // Compacting twice has no further effect.
        let mut route = Route::new(Purpose::RepeatableWrite);
        match self.follow(&mut route, &work, Deadline::after(self.timeout())).await {
            Ok((_, Done::Call(Response::Compact(reply)))) => Ok(reply.compacted),
            Ok((address, _)) => Err(unexpected_response(Purpose::RepeatableWrite, &address)),
            // The history is gone as requested, possibly because of an earlier attempt.
            Err(Error::CompactedRevision { compacted: Some(compacted), .. })
                if compacted == revision || route.doubt().exists() =>
            {
                Ok(compacted)
            }
            // A compaction has no session, so a rejection is never the cached response to an earlier attempt.
            Err(error) => Err(route.doubt().conclude(error)),
        }
    }

    /// Starts to read a range. Keys are streamed on demand, so a range of any size needs little
    /// memory.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::{Range, Scan};
    /// let mut scan = client.scan(Scan::new(Range::prefix("service/"))).await?;
    /// while let Some(kv) = scan.next().await? {
    ///     println!("{:?} = {:?}", kv.key, kv.value);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if no node starts to respond in time, or if the requested revision is compacted or
    /// does not exist yet.
    pub async fn scan(&self, scan: Scan) -> Result<ScanStream, Error> {
        ScanStream::open(self.clone(), scan).await
    }

    /// Starts to watch keys. When it returns, the watch is in place: it delivers every change from
    /// [`WatchStream::first_revision`] on, in order, in batches that never split a revision, and
    /// survives failures of connections and nodes.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::{Range, Watch, WatchEvent};
    /// let mut watch = client.watch(Watch::range(Range::prefix("service/"))).await?;
    /// loop {
    ///     let batch = watch.next().await?;
    ///     for event in batch.events {
    ///         match event {
    ///             WatchEvent::Put { kv, .. } => println!("{:?} is {:?}", kv.key, kv.value),
    ///             WatchEvent::Delete { key, .. } => println!("{key:?} is gone"),
    ///         }
    ///     }
    ///     // Another watch could resume here: .from_revision(batch.revision + 1)
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if no node starts the watch in time, or if the requested revision is compacted.
    pub async fn watch(&self, watch: Watch) -> Result<WatchStream, Error> {
        WatchStream::open(self.clone(), watch).await
    }

    /// The timeout of a request.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.shared.timeout
    }

    /// Sends a request and retries it until it gets a response or the client's timeout expires.
    pub(crate) async fn call(&self, purpose: Purpose, request: Request) -> Result<(Address, Response), Error> {
        self.call_until(purpose, request, Deadline::after(self.shared.timeout)).await
    }

    /// Like `call`, but with an explicit deadline.
    pub(crate) async fn call_until(
        &self,
        purpose: Purpose,
        request: Request,
        deadline: Deadline,
    ) -> Result<(Address, Response), Error> {
        let (address, done) = self.run(purpose, &Work::Call(request), deadline).await?;
        match done {
            Done::Call(response) => Ok((address, response)),
            Done::Scan(_) | Done::Watch(_) => unreachable!("a call returns a response, not a stream"),
        }
    }

    /// The clock that times leases and sessions.
    pub(crate) fn clock(&self) -> &Clock {
        &self.shared.clock
    }

    pub(crate) fn credentials(&self) -> &Credentials {
        &self.shared.credentials
    }

    pub(crate) fn last_found(&self) -> &LastFound {
        &self.shared.last_found
    }

    pub(crate) fn session(&self) -> Option<&Arc<SharedSession>> {
        self.shared.session.as_ref()
    }

    /// Makes attempts until one succeeds, the deadline passes, or an error is not retryable.
    pub(crate) async fn run(
        &self,
        purpose: Purpose,
        work: &Work,
        deadline: Deadline,
    ) -> Result<(Address, Done), Error> {
        self.follow(&mut Route::new(purpose), work, deadline).await
    }

    /// Like [`run`](Client::run), for a caller that examines the route afterwards.
    async fn follow(&self, route: &mut Route, work: &Work, deadline: Deadline) -> Result<(Address, Done), Error> {
        let purpose = route.purpose();
        loop {
            if route.is_too_late(deadline.remaining(), deadline.total) {
                // A caller that repeats the request until its own deadline would otherwise begin
                // the attempt that was just avoided.
                tokio::time::sleep(deadline.remaining()).await;
                return Err(route.give_up(&self.directory(), deadline.total));
            }
            let next = route.next(&self.directory(), std::time::Instant::now());
            let Some(address) = next else {
                let waits_for_leader = route.waits_for_leader();
                let pause = route.end_round(rand::random())?;
                tracing::debug!(
                    round = route.round(),
                    pause_ms = pause.as_millis(),
                    "no node has accepted the request yet"
                );
                tokio::select! {
                    () = tokio::time::sleep(pause.min(deadline.remaining())) => {}
                    leader = Box::pin(self.find_leader(None)), if waits_for_leader => {
                        route.found(&mut self.directory_mut(), &leader);
                    }
                }
                continue;
            };
            let endpoint = self.endpoint(&address);
            match self.attempt(&endpoint, purpose, work, route.round(), deadline).await {
                Ok(done) => {
                    self.record_success(purpose, &address);
                    return Ok((address, done));
                }
                Err(failure) => {
                    tracing::debug!(endpoint = %address, ?failure, "attempt failed");
                    let verdict = judge(purpose, &address, failure);
                    route.failed(&mut self.directory_mut(), &address, verdict, std::time::Instant::now())?;
                }
            }
        }
    }

    /// Makes one attempt on one node. If the connection turns out to be closed, nothing was sent on
    /// it, so the attempt dials once more.
    pub(crate) async fn attempt(
        &self,
        endpoint: &Endpoint,
        purpose: Purpose,
        work: &Work,
        round: u32,
        deadline: Deadline,
    ) -> Result<Done, Failure> {
        let mut redialled = false;
        loop {
            // Rarely used futures are boxed. Otherwise every request would carry and copy a large
            // future.
            let connected = match endpoint.open() {
                Ok(connected) => connected,
                Err(turn) => Box::pin(self.connect(endpoint, turn, purpose, work, round, deadline)).await?,
            };
            self.start_learning();
            let timeout = match round {
                policy::ONLY_ROUND => deadline.remaining(),
                _ => policy::attempt_timeout(purpose, deadline.remaining()),
            };
            // Nodes report progress during long scans, so the timeout applies to each reply.
            let limits = matches!(work, Work::Call(_)).then_some((timeout, deadline));
            let given_up = std::pin::pin!(self.abandoned(&connected, endpoint.address(), purpose, round, limits));
            let outcome = match work {
                Work::Call(request) => call(&connected, request, given_up).await.map(Done::Call),
                Work::Scan(request) => tokio::select! {
                    biased;
                    opened = Box::pin(open_scan(&connected, endpoint.address(), request, timeout, deadline)) => opened,
                    after = given_up => Err(Failure::Silent(after)),
                },
                Work::Watch(request) => tokio::select! {
                    biased;
                    opened = Box::pin(open_watch(&connected, endpoint.address(), request, timeout)) => opened,
                    after = given_up => Err(Failure::Silent(after)),
                },
            };
            match outcome {
                // The connection works but is busy, and a new connection would add to the load.
                Err(failure @ Failure::NotSent(_)) if !connected.connection.is_closed() => return Err(failure),
                Err(Failure::NotSent(_)) if !redialled => {
                    endpoint.discard(&connected);
                    redialled = true;
                }
                Err(failure @ (Failure::NotSent(_) | Failure::Lost(_) | Failure::Silent(_))) => {
                    endpoint.discard(&connected);
                    return Err(failure);
                }
                other => return other,
            }
        }
    }

    /// Connects to a node, unless another node is found to be the leader in the meantime.
    async fn connect(
        &self,
        endpoint: &Endpoint,
        turn: usize,
        purpose: Purpose,
        work: &Work,
        round: u32,
        deadline: Deadline,
    ) -> Result<Arc<Connected>, Failure> {
        let began = Instant::now();
        let dial_timeout =
            (policy::dial_timeout(round, deadline.remaining()) + self.time_for_relay()).min(deadline.remaining());
        // If connecting fails after the request was sent, the unused session expires.
        let early =
            if let (Work::Call(request), Purpose::OpenSession) = (work, purpose) { Some(request) } else { None };
        tokio::select! {
            biased;
            dialled = self.dial(endpoint, turn, dial_timeout, early) => dialled.map_err(Failure::Connect),
            leader = self.find_leader(Some(endpoint.address())), if purpose != Purpose::StaleRead => {
                Err(Failure::LeaderElsewhere { leader: leader.to_string(), after: began.elapsed() })
            }
        }
    }

    #[doc(hidden)]
    #[must_use]
    pub fn configured_endpoints(&self) -> Vec<String> {
        self.shared.directory.read().configured().iter().map(ToString::to_string).collect()
    }

    /// Returns how much longer a dial may take if it has to go through a distant node.
    pub(crate) fn time_for_relay(&self) -> Duration {
        const ROUND_TRIPS: u32 = 8;
        let known = self.shared.endpoints.read();
        let times = known.values().filter_map(|endpoint| Some(endpoint.direct()?.connection.round_trip_time()));
        ROUND_TRIPS * times.max().unwrap_or_default()
    }

    /// Returns an open connection, or dials.
    pub(crate) async fn connection_to(
        &self,
        endpoint: &Endpoint,
        timeout: Duration,
    ) -> Result<Arc<Connected>, ConnectError> {
        match endpoint.open() {
            Ok(connected) => Ok(connected),
            Err(turn) => self.dial(endpoint, turn, timeout, None).await,
        }
    }

    /// Connects a slot of an endpoint.
    async fn dial(
        &self,
        endpoint: &Endpoint,
        turn: usize,
        timeout: Duration,
        early: Option<&Request>,
    ) -> Result<Arc<Connected>, ConnectError> {
        let find_relay = || {
            let known = self.shared.endpoints.read();
            let open: Vec<_> = known.values().filter_map(|other| other.direct()).collect();
            // A random choice keeps one unresponsive node from failing every attempt.
            open.get(rand::random_range(0..open.len().max(1))).cloned()
        };
        endpoint
            .dial(turn, &Dial { credentials: &self.shared.credentials, timeout, early, find_relay: &find_relay })
            .await
    }

    /// Waits until an attempt should be abandoned: once the node is unresponsive, or its response is
    /// overdue by the attempt's timeout and the request's deadline in `limits`. Returns the elapsed time.
    ///
    /// A write that must not be sent twice cannot be retried on another node, so it waits for this
    /// node to recover until another node becomes the leader.
    async fn abandoned(
        &self,
        connected: &Connected,
        address: &Address,
        purpose: Purpose,
        round: u32,
        limits: Option<(Duration, Deadline)>,
    ) -> Duration {
        let began = Instant::now();
        let timeout = limits.map_or(CENTURY, |(timeout, _)| timeout);
        // Most requests complete during this sleep, so they need only one timer.
        tokio::time::sleep_until(began + timeout.min(USUAL_LATENCY_MAX)).await;
        let unresponsive = async {
            connected.connection.unresponsive(policy::silence_timeout(round)).await;
            if purpose == Purpose::Write {
                self.find_leader(Some(address)).await;
            }
        };
        let overdue = async {
            let Some((_, deadline)) = limits else { return std::future::pending().await };
            connected.connection.overdue(began + timeout, deadline.at).await - began
        };
        tokio::select! {
            () = Box::pin(unresponsive) => began.elapsed(),
            after = Box::pin(overdue) => after,
        }
    }

    /// Records a success, which usually changes nothing.
    fn record_success(&self, purpose: Purpose, address: &Address) {
        if !self.directory().is_settled(purpose, address) {
            self.directory_mut().answered(purpose, address, std::time::Instant::now());
        }
    }

    pub(crate) fn endpoint(&self, address: &Address) -> Arc<Endpoint> {
        let known = &self.shared.endpoints;
        if let Some(endpoint) = known.read().get(address) {
            return endpoint.clone();
        }
        let mut known = known.write();
        let connections = self.shared.connections;
        known.entry(address.clone()).or_insert_with(|| Arc::new(Endpoint::new(address.clone(), connections))).clone()
    }

    pub(crate) fn directory(&self) -> RwLockReadGuard<'_, Directory> {
        self.shared.directory.read()
    }

    pub(crate) fn directory_mut(&self) -> RwLockWriteGuard<'_, Directory> {
        self.shared.directory.write()
    }

    /// Records a member list, and closes the connections to nodes that are no longer known.
    pub(crate) fn learn<'a>(&self, client_addresses: impl IntoIterator<Item = &'a str>) {
        let mut directory = self.directory_mut();
        directory.learn(client_addresses);
        let mut endpoints = self.shared.endpoints.write();
        endpoints.retain(|address, _| directory.all().any(|known| known == address));
    }

    /// Tries this node last for a while, because it did not respond.
    pub(crate) fn avoid(&self, address: &Address) {
        self.directory_mut().silent(address, std::time::Instant::now());
    }

    fn start_learning(&self) {
        if !self.shared.learning.load(Ordering::Relaxed) && !self.shared.learning.swap(true, Ordering::Relaxed) {
            tokio::spawn(keep_learning(Learner { shared: Arc::downgrade(&self.shared) }));
        }
    }
}

/// The task that keeps the member list up to date. It stops with its runtime, which the client may
/// outlive. The next request then starts a new task.
struct Learner {
    shared: Weak<Shared>,
}

impl Drop for Learner {
    fn drop(&mut self) {
        if let Some(shared) = self.shared.upgrade() {
            shared.learning.store(false, Ordering::Relaxed);
        }
    }
}

/// Keeps the member list up to date for as long as the client lives, so that the initial endpoints
/// can be replaced.
async fn keep_learning(learner: Learner) {
    let mut pause = LEARN_AFTER;
    loop {
        tokio::time::sleep(pause).await;
        let Some(shared) = learner.shared.upgrade() else { return };
        // After a failure, the list stays unchanged until the next refresh. `status` passes the
        // members to `learn`.
        let client = Client { shared };
        match client.status().await {
            Ok(status) => {
                if let Some(leader) = status.members.iter().find(|member| Some(member.id) == status.leader) {
                    client.choose_node_for_writes((leader.id != status.node).then_some(&leader.client_address)).await;
                }
            }
            Err(error) => tracing::debug!(%error, "cannot fetch the member list"),
        }
        pause = LEARN_EVERY;
    }
}

async fn call(
    connected: &Connected,
    request: &Request,
    given_up: impl Future<Output = Duration>,
) -> Result<Response, Failure> {
    let mut given_up = std::pin::pin!(given_up);
    let excess = connected.limits.read().excess(request);
    if let Some(excess) = excess {
        // The limit may have been raised since the connection was established.
        tokio::select! {
            () = Box::pin(connected.refresh_limits()) => {}
            _ = &mut given_up => return Err(Failure::Excess(excess)),
        }
        if let Some(excess) = connected.limits.read().excess(request) {
            return Err(Failure::Excess(excess));
        }
    }
    match connected.connection.call(request, None, given_up).await {
        // A node abandons a compaction like a read, although it may be in the log.
        Ok(Response::Error(error))
            if matches!(request, Request::Compact(_)) && error.received_reason() == wire::ErrorReason::Abandoned =>
        {
            Err(Failure::Node(wire::Error { code: wire::ErrorCode::OutcomeUnknown.into(), ..error }))
        }
        Ok(Response::Error(error)) => Err(Failure::Node(error)),
        Ok(response) => Ok(response),
        Err(CallError::NotSent { cause }) => Err(Failure::NotSent(cause)),
        Err(CallError::OutcomeUnknown { cause }) => Err(Failure::Lost(cause)),
        Err(CallError::NoAnswer { after }) => Err(Failure::Silent(after)),
        Err(CallError::TooLarge { bytes, limit }) => {
            Err(Failure::Excess(Excess { part: Part::Request, bytes: bytes as u64, limit: limit as u64 }))
        }
    }
}

async fn open_scan(
    connected: &Arc<Connected>,
    address: &Address,
    request: &wire::ScanRequest,
    timeout: Duration,
    deadline: Deadline,
) -> Result<Done, Failure> {
    let (silent, reply_time_max) = (|_| Failure::Silent(timeout), deadline.remaining());
    // A scan is a read, so it is safe to retry. If the connection was closed, the caller dials once
    // more.
    let opened = tokio::time::timeout(timeout, connected.connection.scan(request)).await.map_err(silent)?;
    let mut stream = opened.map_err(|error| scan_failure(error, Failure::NotSent))?;
    let first = loop {
        let since = Instant::now();
        let reply = tokio::select! {
            biased;
            reply = stream.next() => reply,
            due = connected.connection.overdue(since + timeout, since + reply_time_max) => {
                return Err(Failure::Silent(due - since));
            }
        };
        let reply = reply.map_err(|error| scan_failure(error, Failure::Lost))?.ok_or(Failure::Nonsense)?;
        // A reply without a header only reports progress.
        if reply.header.is_some() {
            break reply;
        }
    };
    let connected = connected.clone();
    Ok(Done::Scan(Box::new(OpenScan { first, stream, address: address.clone(), _connected: connected })))
}

async fn open_watch(
    connected: &Arc<Connected>,
    address: &Address,
    request: &wire::WatchRequest,
    timeout: Duration,
) -> Result<Done, Failure> {
    let opening = async {
        // Like a scan, a watch is safe to retry.
        let opened = connected.connection.watch(request).await;
        let mut stream = opened.map_err(|error| watch_failure(error, Failure::NotSent))?;
        let first = stream.next(timeout).await.map_err(|error| watch_failure(error, Failure::Lost))?;
        let connected = connected.clone();
        Ok(Done::Watch(Box::new(OpenWatch { first, stream, address: address.clone(), _connected: connected })))
    };
    tokio::time::timeout(timeout, opening).await.unwrap_or(Err(Failure::Silent(timeout)))
}

pub(crate) fn scan_failure(error: ScanError, broken: impl FnOnce(String) -> Failure) -> Failure {
    match error {
        ScanError::Node(error) => Failure::Node(error),
        ScanError::Broken { cause } => broken(cause),
    }
}

/// Returns the purpose of a read at this level, which determines the nodes that may serve it.
pub(crate) fn read_purpose(level: Level) -> Purpose {
    match level {
        Level::Linearizable => Purpose::Read,
        Level::Lease => Purpose::LeaseRead,
        Level::Stale { .. } => Purpose::StaleRead,
    }
}

/// Returns the error for a response of the wrong type.
pub(crate) fn unexpected_response(purpose: Purpose, address: &Address) -> Error {
    judge(purpose, address, Failure::Nonsense).into_error()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn who_waits_as_long_as_can_be_said_waits() {
        let deadline = Deadline::after(Duration::MAX);
        assert!(!deadline.is_over() && deadline.remaining() > CENTURY / 2);
    }
}
