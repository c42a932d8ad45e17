//! Handles all client requests, whichever protocol they arrive on.

use super::access::{Permissions, Requester};
use super::driver::{Input, ReadWaiter};
use super::members::{Members, Standing};
use super::requests::{self, Query, ReadLevel, Refused, RequestLimits};
use super::shared_state::SharedState;
use crate::consensus::driver::{self, WriteOutcome, WriteRequest};
use crate::serving::refusal::Refusal;
use crate::serving::service as current;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::sync::Arc;
use std::time::Duration;
use storage::internal::{BatchDecoder, BatchEncoder, Command, EncodedCommand, Outcome, Restriction};
use storage::state::{Engine, ReadError};

pub use crate::serving::service::{Answer, Interest};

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
    /// See [`ShutdownNote`](crate::shutdown_note::ShutdownNote).
    fn has_gone_back(&self) -> bool {
        false
    }

    /// The members.
    fn members(&self) -> &Arc<Members>;
    /// Whether this node knows that it was removed from the cluster. A removed node no longer
    /// serves reads from its state.
    fn is_removed(&self) -> bool {
        self.members().view().standing == Standing::Removed
    }
    /// Calls `then` once the node has had time to learn whether it was removed while it was down.
    /// Only a node that has just started waits for that.
    fn when_settled(&self, then: impl FnOnce() + Send + 'static) {
        then();
    }
    /// Reports a failed read. If stored data is damaged, the host must stop the node, because its
    /// state can no longer be trusted.
    fn read_failed(&self, cause: ReadError);
    /// Executes a potentially slow query of this sender. Called when the state may be read.
    fn answer_query(&self, query: Query, sender: Permissions, answer: impl Answer);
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

/// Validates client requests, and passes them to the driver or serves them from the state.
pub struct Service<H>(current::Service<Adapter<H>>);

impl<H: ServiceHost> Service<H> {
    /// Creates a service that enforces `limits` on all requests.
    pub fn new(limits: RequestLimits, host: Arc<H>) -> Service<H> {
        Service(current::Service::new(limits, Arc::new(Adapter(host))))
    }

    /// Returns the node that hosts the service.
    pub fn host(&self) -> &Arc<H> {
        &self.0.host().0
    }

    /// The limits on requests.
    #[must_use]
    pub fn limits(&self) -> &RequestLimits {
        self.0.configured_limits()
    }

    /// The permissions of this requester, for as long as its request lasts.
    #[must_use]
    pub fn permissions(&self, requester: Requester<'_>) -> Permissions {
        self.0.permissions(requester)
    }

    /// Handles one request. The response goes to `answer`, at once or later, from any thread.
    pub fn call(&self, requester: Requester<'_>, request: Request, answer: impl Answer) {
        self.0.call(requester, request, answer);
    }

    /// Checks both ends of a range.
    pub fn check_range(&self, range: &wire::KeyRange) -> Result<(), Refused> {
        self.0.check_range(range)
    }

    /// Calls `then` with `Ok` once the state is as fresh as requested, or with the reason why the
    /// read is refused.
    pub fn when_readable(
        &self,
        level: ReadLevel,
        revision_min: Option<u64>,
        then: impl FnOnce(Result<(), Refused>) + Send + 'static,
    ) {
        self.0.when_readable(level, revision_min, |allowed| then(allowed.map_err(Refusal::into_wire)));
    }

    /// Like [`call`](Service::call) for each get.
    pub fn gets(&self, requester: Requester<'_>, gets: impl Iterator<Item = (wire::GetRequest, impl Answer)>) {
        self.0.gets(requester, gets);
    }

    /// Checks a user's password, and calls `then` with a token. `now_ms` is the wall clock time.
    pub fn log_in(
        &self,
        user: String,
        password: String,
        now_ms: u64,
        then: impl FnOnce(Result<String, Refused>) + Send + 'static,
    ) {
        self.0.log_in(user, password, now_ms, |token| then(token.map_err(Refusal::into_wire)));
    }

    /// Returns the user of this token, if the token was valid at this wall clock time.
    #[must_use]
    pub fn user_of(&self, token: &str, at_ms: u64) -> Option<String> {
        self.0.user_of(token, at_ms)
    }
}

/// Reports a failed read to the host, and returns the error for the client.
pub fn read_failed(host: &impl ServiceHost, cause: ReadError) -> Refused {
    let refused = requests::read_failed(&cause);
    host.read_failed(cause);
    refused
}

struct Adapter<H>(Arc<H>);

impl<H: ServiceHost> current::ServiceHost for Adapter<H> {
    type Engine = H::Engine;

    fn submit(&self, input: driver::Input) {
        let driver::Input::Write(WriteRequest { command, source, waiter }) = input else {
            return self.0.submit(Input::of(input));
        };
        // The released type reports a restriction as outdated access.
        let (host, sent) = (self.0.clone(), command.clone());
        let waiter = Box::new(move |mut result: Result<WriteOutcome, _>| {
            if let Ok(WriteOutcome { outcome: outcome @ Outcome::AccessOutdated { .. }, .. }) = &mut result
                && !changes_access(&sent)
            {
                let restriction = host.state().reader().restrictions().strictest();
                *outcome = Outcome::Restricted(restriction.unwrap_or(Restriction::Migrating));
            }
            waiter(result);
        });
        self.0.submit(Input::of(driver::Input::Write(WriteRequest { command, source, waiter })));
    }

    /// A released host has no wall clock, so the revocation for a deleted user covers no certificate.
    fn wall_clock_ms(&self) -> u64 {
        0
    }

    fn at_wall_clock(&self, _time_ms: u64, then: impl FnOnce() + Send + 'static) {
        then();
    }

    fn serve(&self, read: ReadWaiter) {
        self.0.serve(read);
    }

    fn state(&self) -> &SharedState<Self::Engine> {
        self.0.state()
    }

    fn age(&self) -> Option<Duration> {
        self.0.age()
    }

    fn has_gone_back(&self) -> bool {
        self.0.has_gone_back()
    }

    fn members(&self) -> &Arc<Members> {
        self.0.members()
    }

    fn is_removed(&self) -> bool {
        self.0.is_removed()
    }

    fn when_settled(&self, then: impl FnOnce() + Send + 'static) {
        self.0.when_settled(then);
    }

    fn read_failed(&self, cause: ReadError) {
        self.0.read_failed(cause);
    }

    fn answer_query(&self, query: Query, sender: Permissions, answer: impl Answer) {
        self.0.answer_query(query, sender, answer);
    }

    fn answer_status(&self, request: wire::StatusRequest, answer: impl Answer) {
        self.0.answer_status(request, answer);
    }

    fn node_config(&self, request: wire::NodeConfigRequest) -> Response {
        self.0.node_config(request)
    }

    fn hash_password(&self, password: String, then: impl FnOnce(Result<String, Refused>) + Send + 'static) {
        self.0.hash_password(password, then);
    }

    fn check_password(
        &self,
        password: String,
        hash: Option<String>,
        then: impl FnOnce(Result<bool, Refused>) + Send + 'static,
    ) {
        self.0.check_password(password, hash, then);
    }
}

fn changes_access(command: &EncodedCommand) -> bool {
    let mut batch = BatchEncoder::new();
    batch.append_encoded(command);
    let payload = batch.take();
    let mut items = BatchDecoder::new(&payload).flatten();
    items.any(|item| matches!(item.command, Command::ChangeAccess(_) | Command::DeleteUser { .. }))
}
