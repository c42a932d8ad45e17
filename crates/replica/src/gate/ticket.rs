//! The proof that a request has passed the gate.

use super::slots::Slots;
use super::{Caller, Currency, Gate, GateHost, Intent, Operation, Permission, RateClass, Refusal, Repeat, Row};
use crate::serving::access::Permissions;
use crate::serving::service::{Answer, Interest};
use crate::serving::watch::{Watch, WatchHost, WatchSink};
use protocol::proto::client as wire;
use protocol::sharing::{Account, Reservation, Source};
use protocol::{Request, Response};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

/// The entry of one request in the metrics and in the access log.
pub trait Record: Send + Sync + 'static {
    /// Records the outcome. Only the requests of the service have a response.
    fn finish(&self, outcome: Result<Option<&Response>, &Refusal>);
}

/// An admitted request. It holds the request's slot until it is dropped.
pub struct Ticket<H: GateHost> {
    gate: Gate<H>,
    caller: Caller,
    operation: Operation,
    row: Row,
    record: H::Record,
    may_have_written: AtomicBool,
    _slot: Slots,
}

impl<H: GateHost> Gate<H> {
    /// Applies a row to a request, and issues its ticket.
    pub(super) async fn admit(&self, caller: Caller, intent: Intent<'_>, row: Row) -> Result<Ticket<H>, Refusal> {
        let record = self.host().record(&caller, intent, &row);
        let _slot = self.apply_rules(&caller, intent, &row).await.inspect_err(|refusal| record.finish(Err(refusal)))?;
        let gate = Gate(self.0.clone());
        Ok(Ticket { gate, caller, operation: intent.operation(), row, record, may_have_written: false.into(), _slot })
    }
}

impl<H: GateHost> Ticket<H> {
    /// The sender of the request.
    pub fn caller(&self) -> &Caller {
        &self.caller
    }

    /// The account that pays for the request.
    pub fn account(&self) -> &Account {
        self.gate.host().ledger().account(self.caller.source.as_deref())
    }

    /// The identity for which the service checks permissions, here and at the leader.
    pub fn permissions(&self) -> Permissions {
        self.gate.permissions(&self.caller)
    }

    /// The record of the request.
    pub fn record(&self) -> &H::Record {
        &self.record
    }

    /// Admits an operation that is a part of this request. It needs its own permission.
    ///
    /// # Errors
    /// See [`Gate::enter`].
    pub async fn part(&self, intent: Intent<'_>) -> Result<Ticket<H>, Refusal> {
        let row = self.row_of_part(intent);
        let part = self.gate.admit(self.caller.clone(), intent, row).await?;
        self.may_have_written.fetch_or(row.repeat != Repeat::Read, Relaxed);
        Ok(part)
    }

    /// Begins a request of the service under this ticket, and returns its record.
    ///
    /// The request for which the ticket was issued does not pass the gate again. It only pays, because a request that
    /// waited for its rate before it was read would block the other requests on its connection.
    ///
    /// # Errors
    /// See [`Gate::enter`].
    pub async fn begin(&self, request: &Request) -> Result<H::Record, Refusal> {
        let intent = Intent::Request(request);
        let row = self.row_of_part(intent);
        // Access control may have been enabled while the request was read. The service checks the roles itself.
        let needs_name = self.permissions().is_unnamed() && self.gate.is_guarded();
        let is_admitted = intent.operation() == self.operation && row.permission == Permission::Roles;
        if !is_admitted || needs_name || self.gate.needs_leader(self.caller.api, &row) {
            return Ok(Box::pin(self.part(intent)).await?.record);
        }
        let record = self.gate.host().record(&self.caller, intent, &row);
        self.gate.take_on(&self.caller, &row).await.inspect_err(|refusal| record.finish(Err(refusal)))?;
        self.may_have_written.fetch_or(row.repeat != Repeat::Read, Relaxed);
        Ok(record)
    }

    fn row_of_part(&self, intent: Intent<'_>) -> Row {
        let mut row = intent.row();
        // A request pays once, and its rate must not interrupt it after a write. The caller of `Lock` would
        // otherwise lose its place in the queue, or leave a key there that blocks other programs.
        if self.row.rate != RateClass::Parts || (self.may_have_written() && row.rate != RateClass::Free) {
            row.rate = RateClass::Parts;
        }
        if self.row.state == Currency::Current {
            row.state = row.state.min(Currency::Recovered);
        }
        row
    }

    /// Checks the permission again. A stream calls this after it has read a part, and before it sends that part.
    ///
    /// # Errors
    /// When the caller has lost the permission for the operation, or may not read `keys`.
    pub fn check(&self, keys: Option<&wire::KeyRange>) -> Result<(), Refusal> {
        self.gate.check(&self.caller, &self.row, keys)
    }

    /// Whether the present state would permit another operation to the caller.
    pub fn would_permit(&self, operation: Operation) -> bool {
        self.gate.check(&self.caller, &operation.row(), None).is_ok()
    }

    /// Whether a part of this request may have changed something.
    pub fn may_have_written(&self) -> bool {
        self.may_have_written.load(Relaxed)
    }

    /// Returns the refusal for a response that gets no memory. It must not invite the repetition of a write.
    pub fn lose_response(&self) -> Refusal {
        let busy = "this node holds too many responses that clients have not read yet; try another node";
        if self.may_have_written() { Refusal::ResponseLost } else { Refusal::Busy(busy.to_owned()) }
    }

    /// Makes one of several attempts at the request on this node, without recording its outcome.
    pub fn attempt(&self, request: Request, may_forward: bool, answer: impl Answer) {
        self.gate.dispatch(&self.caller, request, may_forward, answer);
    }

    pub(super) fn execute(self, request: Request, answer: impl Answer) {
        self.gate.dispatch(
            &self.caller,
            request,
            self.caller.wants_forwarding(),
            Recorded::<H, _> { record: self.record, answer },
        );
    }
}

impl<H: GateHost + WatchHost> Ticket<H> {
    /// Serves a watch until its client leaves.
    ///
    /// # Errors
    /// Returns any other reason why the watch has ended.
    pub async fn watch(&self, request: wire::WatchRequest, sink: &mut impl WatchSink<H::Event>) -> Result<(), Refusal> {
        let mut watch = Watch::new(&self.gate.0, self.permissions(), self.account().clone(), request)?;
        watch.serve(sink).await.map_or(Ok(()), Err)
    }
}

/// Records the outcome of a request when its response is sent.
pub(super) struct Recorded<H: GateHost, A> {
    pub(super) record: H::Record,
    pub(super) answer: A,
}

impl<H: GateHost, A: Answer> Answer for Recorded<H, A> {
    fn respond(self, outcome: Result<Response, Refusal>, memory: Option<Reservation>) {
        self.record.finish(outcome.as_ref().map(Some));
        self.answer.respond(outcome, memory);
    }

    fn interest(&self) -> Interest {
        self.answer.interest()
    }

    fn source(&self) -> Option<Arc<Source>> {
        self.answer.source()
    }
}
