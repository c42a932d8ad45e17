//! Handles all client requests, whichever protocol they arrive on.
//!
//! Each API translates between its own messages and the types [`Request`] and [`Response`], and the
//! gate passes the requests to a [`Service`]. So limits, read levels, errors and replies are
//! the same for every API.
//!
//! Writes go to the driver with a *waiter*, a callback that responds to the client. Linearizable
//! reads ask the driver for a read index first; stale reads are served immediately. Nothing here
//! blocks, reads a clock or starts a task: that is up to the [`ServiceHost`].
//!
//! Scans and watches stream many responses, so the host runs them with
//! [`ScanReplies`](crate::serving::requests::ScanReplies) and the [watch table](crate::serving::watch).

use crate::serving::refusal::Refusal;
use protocol::sharing::Reservation;

use crate::cluster::members::{Members, Standing};
use crate::consensus::driver::{Input, ReadRefusal, ReadWaiter, WriteOutcome, WriteRefusal, WriteRequest};
use crate::consensus::shared_state::SharedState;
use crate::serving::access::Permissions;
use crate::serving::requests::capacity::{Capacity, has_ttl, puts_with_ttl};
use crate::serving::requests::{
    self, Query, ReadLevel, Refused, RequestLimits, Write, change_input, check_asked, check_state, first_answer,
    get_reply, transfer_input, write_reply,
};
use crate::serving::{access_change, login};
use futures_channel::oneshot;
use protocol::proto::client as wire;
use protocol::sharing::Source;
use protocol::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use storage::payload::{Owner, SessionCall};
use storage::state::{Access, Engine, Outcome, ReadError, Right, StateReader};
use wire::ErrorCode;

/// Sends the response to one request. If it is dropped without sending, the client learns that the
/// node has abandoned the request.
pub trait Answer: Send + Sized + 'static {
    /// Sends the outcome. A large response comes with the memory that is reserved for it. Must not block.
    fn respond(self, outcome: Result<Response, Refusal>, memory: Option<Reservation>);
    /// Returns a function that tells whether the client still waits. It is called during long work,
    /// from other threads.
    fn interest(&self) -> Interest;
    /// Returns the caller, by which the cluster shares its capacity.
    fn source(&self) -> Option<Arc<Source>>;

    /// Responds with a small response, which may be an error.
    fn send(self, response: Response) {
        let Response::Error(error) = response else { return self.respond(Ok(response), None) };
        self.refuse(Box::new(error));
    }

    /// Responds with an error.
    fn refuse(self, refusal: impl Into<Refusal>) {
        self.respond(Err(refusal.into()), None);
    }
}

/// A response up to this size needs no reserved memory.
pub const SMALL_RESPONSE_BYTES_MAX: usize = 8 << 10;

/// See [`Answer::interest`].
pub type Interest = Arc<dyn Fn() -> bool + Send + Sync>;

/// The node that hosts the service. None of these methods may block.
pub trait ServiceHost: Send + Sync + 'static {
    /// The storage engine of the state.
    type Engine: Engine;

    /// Hands an input to the driver.
    fn submit(&self, input: Input);
    /// Calls `read` with `Ok` soon, on a thread that may wait for the disk.
    fn serve(&self, read: ReadWaiter);
    /// The state in use.
    fn state(&self) -> &SharedState<Self::Engine>;
    /// The maximum possible age of the state. `None` if no leader was heard from since the start.
    fn age(&self) -> Option<Duration>;
    /// Whether the state may have been older at the start than what this node had served before.
    /// See [`ShutdownNote`](crate::disk::shutdown_note::ShutdownNote).
    fn has_gone_back(&self) -> bool;

    /// Whether the driver has decided that clients must use other nodes.
    fn is_unfit(&self) -> bool;

    /// The members.
    fn members(&self) -> &Arc<Members>;
    /// Whether this node knows that it was removed from the cluster. A removed node no longer
    /// serves reads from its state.
    fn is_removed(&self) -> bool {
        self.members().view().standing == Standing::Removed
    }
    /// Calls `then` once the node has had time to learn whether it was removed while it was down.
    /// Only a node that has just started waits for that.
    fn when_settled(&self, then: impl FnOnce() + Send + 'static);
    /// Returns the time by the clock that dates certificates, in milliseconds since 1970.
    fn wall_clock_ms(&self) -> u64;
    /// Calls `then` once the wall clock shows this time, which is at most a second away.
    fn at_wall_clock(&self, time_ms: u64, then: impl FnOnce() + Send + 'static);
    /// Reports a failed read. If stored data is damaged, the host must stop the node, because its
    /// state can no longer be trusted.
    fn read_failed(&self, cause: ReadError);
    /// Executes a potentially slow query of this sender. Called when the state may be read.
    fn answer_query(&self, query: Query, sender: Permissions, answer: impl Answer);
    /// Whether the next get of this client should go to [`answer_large_get`](ServiceHost::answer_large_get)
    /// without being read first.
    fn expects_large_get(&self, answer: &impl Answer) -> bool;

    /// Responds to a get whose value is probably large. The host may drop the response and `read` it later.
    fn answer_large_get(
        &self,
        response: Option<Response>,
        read: impl Fn() -> Response + Send + Sync + 'static,
        answer: impl Answer,
    );

    /// Responds with the node's status. The request may ask to wait for a new leader first.
    fn answer_status(&self, request: wire::StatusRequest, answer: impl Answer);
    /// The files that a new member starts with.
    fn node_config(&self, request: wire::NodeConfigRequest) -> Response;
    /// Hashes a password, which takes a while, and calls `then` on some thread.
    fn hash_password(&self, password: String, then: impl FnOnce(Result<String, Refused>) + Send + 'static);
    /// Calls `then` with whether the password matches the hash. If there is no hash, the result is
    /// false after the same delay.
    fn check_password(
        &self,
        password: String,
        hash: Option<String>,
        then: impl FnOnce(Result<bool, Refused>) + Send + 'static,
    );
}

type WriteInput = fn(WriteRequest) -> Input;

/// Validates client requests, and passes them to the driver or serves them from the state.
pub struct Service<H> {
    limits: RequestLimits,
    delete_keys_max: u32,
    capacity: Capacity,
    host: Arc<H>,
}

impl<H: ServiceHost> Service<H> {
    /// Creates a service that enforces `limits` on all requests, unless others are set in the cluster. It
    /// refuses the writes that exceed the node's `capacity`.
    pub fn new(limits: RequestLimits, capacity: Capacity, host: Arc<H>) -> Service<H> {
        Service { limits, delete_keys_max: requests::KEYS_MAX, capacity, host }
    }

    /// Returns a service for the same node, in which one request may delete this many keys.
    #[must_use]
    pub fn with_delete_keys_max(&self, delete_keys_max: u32) -> Service<H> {
        Service { delete_keys_max, host: self.host.clone(), ..*self }
    }

    /// Returns the node that hosts the service.
    pub fn host(&self) -> &Arc<H> {
        &self.host
    }

    /// The limits on requests that are in effect.
    #[must_use]
    pub fn limits(&self) -> RequestLimits {
        self.limits.in_effect(self.host.state())
    }

    /// Handles one request. The response goes to `answer`, at once or later, from any thread.
    pub fn call(&self, sender: Permissions, request: Request, answer: impl Answer) {
        self.dispatch(sender, request, answer, Input::Write);
    }

    /// Like [`call`](Service::call), but a follower forwards a write to the leader if it can, and responds
    /// once it has applied that write itself.
    pub fn call_or_forward(&self, sender: Permissions, request: Request, answer: impl Answer) {
        self.dispatch(sender, request, answer, Input::ForwardableWrite);
    }

    /// `input` makes the input for a command on keys, leases or sessions.
    fn dispatch(&self, sender: Permissions, request: Request, answer: impl Answer, input: WriteInput) {
        let limits = self.limits();
        match request {
            Request::Put(request) => {
                self.write_within_capacity(has_ttl(&request), sender, limits.put(&request), answer, input)
            }
            Request::Delete(request) => {
                self.write(sender, limits.delete(self.delete_keys_max, &request), answer, input)
            }
            Request::Transaction(request) => {
                let keys_max = self.delete_keys_max.min(self.capacity.transaction_delete_keys_max);
                match limits.transaction_write(keys_max, &request) {
                    Err(refusal) => answer.refuse(refusal),
                    Ok(None) => self.run_query(sender, Query::Transaction(request), answer),
                    Ok(Some(write)) => {
                        let has_ttl = request.transaction.as_ref().is_some_and(puts_with_ttl);
                        self.write_within_capacity(has_ttl, sender, Ok(write), answer, input);
                    }
                }
            }
            Request::LeaseGrant(request) => {
                self.write(sender, self.owned(limits.lease_grant(&request), &answer), answer, input)
            }
            Request::LeaseKeepAlive(request) => self.write(sender, limits.lease_keep_alive(request), answer, input),
            Request::LeaseRevoke(request) => self.write(sender, limits.lease_revoke(&request), answer, input),
            Request::LeaseShow(request) => self.run_query(sender, Query::LeaseShow(request), answer),
            Request::LeaseList(request) => self.run_query(sender, Query::LeaseList(request), answer),
            Request::SessionOpen(request) => {
                self.write(sender, self.owned(limits.session_open(request), &answer), answer, input);
            }
            Request::SessionClose(request) => self.write(sender, limits.session_close(request), answer, input),
            // The state machine treats a compaction without a user as the leader's own, and checks no
            // permission. A follower may not know yet that access control is enabled.
            Request::Compact(request) => self.write(sender, limits.compact(request), answer, Input::Write),
            Request::Get(request) => self.gets(sender, std::iter::once((request, answer))),
            Request::MemberChange(request) => self.if_admin(sender, answer, move |host, answer| {
                change_input(request, host.members().clone(), answer).into_iter().for_each(|input| host.submit(input));
            }),
            Request::LeaderTransfer(request) => self.if_admin(sender, answer, move |host, answer| {
                host.submit(transfer_input(&request, host.members().clone(), answer));
            }),
            Request::NodeConfig(request) => {
                self.if_admin(sender, answer, move |host, answer| answer.send(host.node_config(request)));
            }
            // Status needs no permission, because every client uses it to find the leader.
            Request::Status(request) => self.host.answer_status(request, answer),
            Request::AccessShow(request) => {
                self.run_query(sender, Query::AccessShow(request), answer);
            }
            Request::AccessChange(request) => {
                access_change::begin(&self.host, limits, sender, request, answer);
            }
        }
    }

    /// Checks both ends of a range.
    ///
    /// # Errors
    /// When either end is too long.
    pub fn check_range(&self, range: &wire::KeyRange) -> Result<(), Refused> {
        let limits = self.limits();
        limits.check_key(&range.start, true)?;
        range.end.as_ref().map_or(Ok(()), |end| limits.check_key(end, true))
    }

    /// Calls `then` with `Ok` once the state is as fresh as requested, or with the reason why the
    /// read is refused.
    pub fn when_readable(
        &self,
        level: ReadLevel,
        revision_min: Option<u64>,
        then: impl FnOnce(Result<(), Refusal>) + Send + 'static,
    ) {
        self.read(level, move |host, allowed| {
            then(allowed.and_then(|()| Ok(check_state(level, revision_min, host.state().reader().revision())?)));
        });
    }

    /// Like [`when_readable`](Service::when_readable), as a future. The wait begins with this call.
    pub fn readable(
        &self,
        level: ReadLevel,
        revision_min: Option<u64>,
    ) -> impl Future<Output = Result<(), Refusal>> + Send + use<H> {
        let (sender, allowed) = oneshot::channel();
        // The caller may have stopped waiting.
        self.when_readable(level, revision_min, move |allowed| drop(sender.send(allowed)));
        async { allowed.await.unwrap_or(Err(Refusal::Stopping)) }
    }

    /// Makes the caller the owner of the lease or the session that a write creates.
    fn owned(&self, write: Result<Write, Refused>, answer: &impl Answer) -> Result<Write, Refused> {
        let Some(source) = answer.source() else {
            return write;
        };
        let owner = Owner::new(source.name().cloned().unwrap_or_default(), source.address());
        write.map(|write| Write { command: write.command.owned_by(&owner), ..write })
    }

    fn write_within_capacity(
        &self,
        has_ttl: bool,
        sender: Permissions,
        write: Result<Write, Refused>,
        answer: impl Answer,
        input: WriteInput,
    ) {
        let check = || self.host.state().reader().with_usage(|usage| self.capacity.check_keys_with_ttl(usage));
        if has_ttl
            && let Ok(Write { command, asked }) = &write
            && let Err(refused) = check()
        {
            return refuse_unless_applied(&self.host, command.session(), sender, *asked, refused.into(), answer);
        }
        self.write(sender, write, answer, input);
    }

    fn write(&self, sender: Permissions, write: Result<Write, Refused>, answer: impl Answer, input: WriteInput) {
        let sign = |Write { command, asked }| Ok((sender.sign(&self.host.state().reader(), command)?, asked));
        let (command, asked) = match write.and_then(sign) {
            Ok(signed) => signed,
            Err(error) => return answer.refuse(error),
        };
        let (call, host) = (command.session(), self.host.clone());
        let source = answer.source();
        let waiter = Box::new(move |result: Result<WriteOutcome, WriteRefusal>| {
            let refusal = match result {
                Ok(WriteOutcome { outcome: outcome @ Outcome::QuotaExceeded { .. }, .. }) => {
                    return answer.refuse(Refusal::Quota(requests::outcome_refused(&outcome, asked)));
                }
                Ok(outcome) => return answer.send(write_reply(outcome, asked)),
                Err(refusal) => refusal,
            };
            let lacks_space = matches!(refusal, WriteRefusal::OverQuota { .. } | WriteRefusal::DiskFull { .. });
            let refused = write_refused(&*host, &refusal);
            refuse_unless_applied(&host, call.filter(|_| lacks_space), sender, asked, refused, answer);
        });
        self.host.submit(input(WriteRequest { command, source, waiter }));
    }

    fn run_query(&self, sender: Permissions, query: Query, answer: impl Answer) {
        let level = match query.level() {
            Ok(level) => level,
            Err(error) => return answer.refuse(error),
        };
        self.read(level, move |host, allowed| match allowed {
            Ok(()) => host.answer_query(query, sender, answer),
            Err(refusal) => answer.refuse(refusal),
        });
    }

    /// Like [`call`](Service::call) for each get. Consecutive gets with the same read level share a
    /// waiter.
    pub fn gets(&self, sender: Permissions, gets: impl Iterator<Item = (wire::GetRequest, impl Answer)>) {
        let (least, most) = gets.size_hint();
        let mut together = Vec::with_capacity(most.unwrap_or(least));
        let mut their_level = ReadLevel::Linearizable;
        let limits = self.limits();
        for (request, answer) in gets {
            let level = limits
                .check_key(&request.key, false)
                .and_then(|()| check_asked(request.revision))
                .and_then(|()| ReadLevel::of(request.level(), request.age_ms_max));
            match level {
                Ok(level) if level == their_level || together.is_empty() => their_level = level,
                Ok(level) => {
                    self.get(sender.clone(), std::mem::replace(&mut their_level, level), std::mem::take(&mut together))
                }
                Err(error) => {
                    answer.refuse(error);
                    continue;
                }
            }
            together.push((request, answer));
        }
        if !together.is_empty() {
            self.get(sender, their_level, together);
        }
    }

    fn get(&self, sender: Permissions, level: ReadLevel, gets: Vec<(wire::GetRequest, impl Answer)>) {
        self.read(level, move |host, allowed| {
            let reader = host.state().reader();
            for (request, answer) in gets {
                let check = |()| Ok(check_state(level, request.revision_min, reader.revision())?);
                if let Err(refusal) = allowed.clone().and_then(check) {
                    answer.refuse(refusal);
                    continue;
                }
                let response =
                    (!host.expects_large_get(&answer)).then(|| read_key(&**host, &reader, &sender, &request));
                match response {
                    Some(response) if !has_large_value(&response) => answer.send(response),
                    response => {
                        // The request must not keep the buffer of its connection while it waits.
                        let request = wire::GetRequest { key: request.key.to_vec().into(), ..request };
                        let (later, sender) = (host.clone(), sender.clone());
                        let read = move || read_key(&*later, &later.state().reader(), &sender, &request);
                        host.answer_large_get(response, read, answer);
                    }
                }
            }
        });
    }

    /// Calls `then` if the sender may administer the cluster.
    fn if_admin<A: Answer>(&self, sender: Permissions, answer: A, then: impl FnOnce(&H, A) + Send + 'static) {
        if !self.host.state().is_guarded() && !is_replaying(&*self.host) {
            return then(&self.host, answer);
        }
        self.read(ReadLevel::Linearizable, move |host, allowed| {
            match allowed.and_then(|()| Ok(sender.check(&host.state().reader(), Access::may_govern)?)) {
                Ok(()) => then(host, answer),
                Err(refusal) => answer.refuse(refusal),
            }
        });
    }

    /// Checks a user's password against a state that includes all acknowledged writes. Calls `then`
    /// with a token, which [`login::verify`] accepts on every member. `now_ms` is the
    /// wall clock time.
    pub fn log_in(
        &self,
        user: String,
        password: String,
        now_ms: u64,
        then: impl FnOnce(Result<String, Refusal>) + Send + 'static,
    ) {
        self.read(ReadLevel::Linearizable, move |host, allowed| {
            if let Err(refused) = allowed {
                return then(Err(refused));
            }
            let access = host.state().reader().access();
            let hash = access.user(&user).and_then(|user| user.password.clone());
            host.check_password(password, hash, move |is_right| {
                then(is_right.map_err(Refusal::Coded).and_then(|is_right| {
                    let token = if is_right { login::token(&access, &user, now_ms) } else { None };
                    token.ok_or_else(|| Refusal::new(ErrorCode::Permission, "the user or the password is wrong"))
                }));
            });
        });
    }

    /// Calls `then` once the state is as fresh as requested, or with a refusal.
    fn read(&self, level: ReadLevel, then: impl FnOnce(&Arc<H>, Result<(), Refusal>) + Send + 'static) {
        let host = self.host.clone();
        let waiter: ReadWaiter = Box::new(move |allowed| then(&host, allowed.map_err(|it| read_refused(&*host, it))));
        match level {
            ReadLevel::Linearizable => self.host.submit(Input::Read(waiter)),
            ReadLevel::Lease => self.host.submit(Input::LeaseRead(waiter)),
            ReadLevel::Stale { age_max } => {
                let host = self.host.clone();
                self.host.when_settled(move || read_stale(&*host, age_max, waiter));
            }
        }
    }
}

fn read_key<H: ServiceHost>(
    host: &H,
    reader: &StateReader<H::Engine>,
    sender: &Permissions,
    request: &wire::GetRequest,
) -> Response {
    let may = |access: &Access, user: &str| access.may_use(user, Right::Read, &request.key);
    let read = || get_reply(reader, request).map_err(|cause| read_failed(host, cause));
    let reply = requests::check_complete(reader).and_then(|()| sender.read(reader, may, read));
    reply.map_or_else(|refused| Response::Error(*refused), Response::Get)
}

fn has_large_value(response: &Response) -> bool {
    matches!(response, Response::Get(wire::GetReply { kv: Some(kv), .. }) if kv.value.len() > SMALL_RESPONSE_BYTES_MAX)
}

fn read_stale(host: &impl ServiceHost, age_max: Option<Duration>, waiter: ReadWaiter) {
    if host.is_removed() {
        return waiter(Err(ReadRefusal::NotLeader { leader: None }));
    }
    let age = host.age();
    if is_replaying(host) || age_max.is_some_and(|age_max| age.is_none_or(|age| age > age_max)) {
        return waiter(Err(ReadRefusal::TooOld { age }));
    }
    host.serve(waiter);
}

/// Whether the node still waits for a leader to bring its state back to where it was, or to decide about the access
/// control of a new cluster. A known age proves that it has applied everything that was committed at its start.
pub(crate) fn is_replaying(host: &impl ServiceHost) -> bool {
    (host.has_gone_back() && host.age().is_none()) || host.state().is_new()
}

/// Returns the error for the client whose read was refused. A removed node knows no leader, so the
/// error names the removal instead.
pub(crate) fn read_refused(host: &impl ServiceHost, refusal: ReadRefusal) -> Refusal {
    match refusal {
        ReadRefusal::NotLeader { leader: None } if host.is_removed() => requests::removed(host.members().own()).into(),
        ReadRefusal::TooOld { age: None } if host.has_gone_back() => Refusal::Recovering,
        ReadRefusal::Stopping => Refusal::Stopping,
        ReadRefusal::NotLeader { .. } | ReadRefusal::TooOld { .. } => {
            requests::read_refused(refusal, &host.members().view().members).into()
        }
    }
}

/// Returns the error for the client whose write was refused.
#[expect(clippy::wildcard_enum_match_arm, reason = "the codes of the other errors are enough")]
pub(crate) fn write_refused(host: &impl ServiceHost, refusal: &WriteRefusal) -> Refusal {
    match refusal {
        WriteRefusal::NotLeader { leader: None } if host.is_removed() => requests::removed(host.members().own()).into(),
        WriteRefusal::Overloaded => Refusal::Overloaded,
        WriteRefusal::Stopping => Refusal::Stopping,
        _ => requests::write_refused(refusal, &host.members().view().members).into(),
    }
}

/// If the write was applied before, this retry needs no space. It gets the original response.
fn refuse_unless_applied<H: ServiceHost>(
    host: &Arc<H>,
    call: Option<SessionCall>,
    sender: Permissions,
    asked: requests::Asked,
    refused: Refusal,
    answer: impl Answer,
) {
    let Some(call) = call else { return answer.refuse(refused) };
    let reader = host.clone();
    host.serve(Box::new(move |_| {
        answer.send(match first_answer(&reader.state().reader(), call, &sender, asked) {
            Ok(first) => first.unwrap_or_else(|| refused.into()),
            Err(cause) => Response::Error(*read_failed(&*reader, cause)),
        });
    }));
}

/// Reports a failed read to the host, and returns the error for the client.
pub fn read_failed(host: &impl ServiceHost, cause: ReadError) -> Refused {
    let refused = requests::read_failed(&cause);
    host.read_failed(cause);
    refused
}
