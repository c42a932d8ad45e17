//! The write path from the inbox to the log: admission, batching, proposal and response.
//!
//! All reasons to reject a write *before it enters the log* are checked here, in this order:
//! whether this node is the leader, whether the command's format is in effect, whether there is
//! space (`quota.rs`), and whether the write can complete in time (`scheduler/`). The Raft core decides
//! last; a write that it rejects never enters the log either. A renewal of a lease neither waits nor is
//! rejected because of the load.

pub(super) mod early_renewals;
pub(super) mod forwarding;
pub(super) mod promises;

use super::limits::scheduler::{Admitted, Cost, Demand, Offered};
use super::{Driver, EntryWaiters, Host, ORPHAN_TIMEOUT, WriteRefusal, WriteRequest, WriteWaiter};
use protocol::sharing::CallerKey;
use raft::{Event, Instant, LogIndex, LogPosition, ProposeError, Role, Term};
use std::time::Duration;
use storage::payload::{Command, EncodedCommand, VALUES_IN_MEMORY_MAX};

const OVERLOAD_LOG_INTERVAL: Duration = Duration::from_secs(10);

impl<H: Host> Driver<H> {
    /// Accepts or rejects a write.
    pub(super) fn on_write(&mut self, now: Instant, request: WriteRequest) {
        self.on_write_of(now, request.source.as_ref().map(|source| source.key()), request);
    }

    /// A write without a caller comes from a node itself.
    fn on_write_of(&mut self, now: Instant, caller: Option<CallerKey>, request: WriteRequest) {
        if let Err(refusal) = self.check_write(&request.command) {
            return (request.waiter)(Err(refusal));
        }
        self.follow_wall_clock(now);
        if request.command.is_renewal() {
            return self.add_to_batch(now, request, Cost::default());
        }
        let (bytes, kind) = (request.command.bytes_len() as u64, request.command.work_kind().index());
        match self.scheduler.offer(now, Demand { caller: caller.unwrap_or_default(), bytes, kind }, request) {
            Offered::Admitted(admitted) => self.add_admitted(now, admitted),
            Offered::Queued => {}
            Offered::Refused(request) => self.refuse_for_load(now, request),
        }
    }

    /// Admits queued writes while the window has room, and rejects those that may no longer enter the log.
    pub(super) fn admit_queued(&mut self, now: Instant) {
        if self.scheduler.has_queued() && self.node.status().role != Role::Leader {
            let leader = self.node.status().leader;
            self.scheduler.drain().into_iter().for_each(|it| (it.waiter)(Err(WriteRefusal::NotLeader { leader })));
        }
        while let Some(admitted) = self.scheduler.next(now) {
            match self.check_write(&admitted.write.command) {
                Ok(()) => self.add_admitted(now, admitted),
                Err(refusal) => {
                    self.scheduler.cancel(admitted.cost);
                    (admitted.write.waiter)(Err(refusal));
                }
            }
        }
    }

    pub(super) fn refuse_overdue(&mut self, now: Instant) {
        for request in self.scheduler.tick(now, self.commit_time(now, 1)) {
            self.refuse_for_load(now, request);
        }
    }

    fn add_admitted(&mut self, now: Instant, Admitted { mut write, cost, correction }: Admitted<WriteRequest>) {
        if let Some(correction) = correction {
            let waiter = write.waiter;
            write.waiter = Box::new(move |result| {
                waiter(result.inspect(|applied| correction.record(applied.work)));
            });
        }
        self.add_to_batch(now, write, cost);
    }

    /// Rejects a write that cannot complete in time, and occasionally logs whose write that was.
    fn refuse_for_load(&mut self, now: Instant, request: WriteRequest) {
        if self.overload_logged_at.is_none_or(|at| now.since(at) >= OVERLOAD_LOG_INTERVAL) {
            self.overload_logged_at = Some(now);
            tracing::info!(
                caller = request.source.as_deref().map(tracing::field::display),
                bytes = request.command.bytes_len(),
                "a write was rejected because the cluster is overloaded"
            );
        }
        (request.waiter)(Err(WriteRefusal::Overloaded));
    }

    /// Called when this node has become the leader. No write of an earlier term may enter the log now,
    /// because the follower that forwarded it would send it again.
    pub(super) fn begin_accepting(&mut self, term: Term) {
        assert!(self.batch.is_empty(), "{} commands of an earlier term wait in term {term}", self.batch.count());
        for request in self.scheduler.drain() {
            (request.waiter)(Err(WriteRefusal::NotLeader { leader: None }));
        }
        self.incoming.begin_term(term);
    }

    /// Adds a write to the next entry.
    fn add_to_batch(&mut self, now: Instant, request: WriteRequest, cost: Cost) {
        let WriteRequest { command, mut waiter, .. } = request;
        let bytes = command.bytes_len();
        // An entry is applied as a whole, so the values of all its commands are in memory together.
        let values_in_memory = self.batch_values_in_memory.saturating_add(command.values_in_memory());
        let is_full = self.batch.bytes_len() + bytes > self.sizes.entry_bytes_max
            || values_in_memory > VALUES_IN_MEMORY_MAX
            || !self.scheduler.may_share_entry(self.batch_cost, cost);
        if is_full && !self.batch.is_empty() {
            self.propose_batch(now);
        }
        if command.is_growth() {
            self.space.quota.add_usage(bytes as u64);
        }
        self.batch_cost += cost;
        self.batch_values_in_memory = self.batch_values_in_memory.saturating_add(command.values_in_memory());
        self.batch.append_encoded(&command);
        if command.is_repeatable() {
            self.batch_repeatable.push(self.batch_waiters.len());
        }
        if command.is_renewal() {
            waiter = self.renewals.on_batched(self.batch_waiters.len(), waiter);
        }
        self.batch_waiters.push(waiter);
        if command.ends_entry() {
            self.propose_batch(now);
        }
    }

    /// Whether a write may enter the log, apart from load.
    fn check_write(&self, command: &EncodedCommand) -> Result<(), WriteRefusal> {
        let status = self.node.status();
        if status.role != Role::Leader {
            return Err(WriteRefusal::NotLeader { leader: status.leader });
        }
        self.check_format(command.format()).map_err(WriteRefusal::FormatPending)?;
        self.space.quota.refusal().filter(|_| command.is_growth()).map_or(Ok(()), Err)
    }

    /// Proposes an internal command of the leader as a separate entry. Returns its position, or
    /// `None` if the core rejects it.
    pub(super) fn propose_internal(&mut self, now: Instant, command: &Command<'_>) -> Option<LogPosition> {
        // The next leader decides from the applied state, so nobody waits for this command.
        self.propose_internal_for(now, command, Box::new(|_| {}))
    }

    pub(super) fn propose_internal_for(
        &mut self,
        now: Instant,
        command: &Command<'_>,
        waiter: WriteWaiter,
    ) -> Option<LogPosition> {
        self.propose_separately(now, |driver| {
            driver.batch.push(command);
            driver.batch_waiters.push(waiter);
            driver.propose_batch(now);
        })
    }

    /// Calls `propose` to create a separate entry after the collected writes. Returns the position
    /// of the entry, or `None` if the core rejects it.
    pub(super) fn propose_separately(
        &mut self,
        now: Instant,
        propose: impl FnOnce(&mut Driver<H>),
    ) -> Option<LogPosition> {
        self.propose_batch(now);
        let newest = |driver: &Driver<H>| driver.proposed.back().map(|entry| entry.position);
        let before = newest(self);
        propose(self);
        newest(self).filter(|position| Some(*position) != before)
    }

    /// Proposes the collected writes. The core refuses them if this node is no longer the leader.
    pub(super) fn propose_batch(&mut self, now: Instant) {
        if self.batch.is_empty() {
            return;
        }
        let payload = match self.batch_time(now) {
            Some(time_ms) => self.batch.take_at(time_ms),
            None => self.batch.take(),
        };
        self.step(now, Event::Propose { payload });
        // The core answers a proposal in the same step, and only then.
        assert!(
            self.batch_waiters.is_empty(),
            "{} waiters of a proposal were left without an answer",
            self.batch_waiters.len()
        );
    }

    pub(super) fn on_proposal(&mut self, now: Instant, answer: Result<LogPosition, ProposeError>) {
        let waiters = std::mem::take(&mut self.batch_waiters);
        let repeatable = std::mem::take(&mut self.batch_repeatable);
        let cost = std::mem::take(&mut self.batch_cost);
        self.batch_values_in_memory = 0;
        self.renewals.on_proposal(answer.as_ref().ok().copied());
        match answer {
            Ok(position) => {
                self.forget_replaced(position.index);
                self.proposed.push_back(EntryWaiters { position, proposed_at: now, waiters, repeatable, cost });
            }
            Err(error) => {
                let refusal = match error {
                    ProposeError::NotLeader { leader } => WriteRefusal::NotLeader { leader },
                    ProposeError::Transferring { target } => WriteRefusal::NotLeader { leader: Some(target) },
                    ProposeError::Overloaded => WriteRefusal::Overloaded,
                };
                self.scheduler.cancel(cost);
                for waiter in waiters {
                    waiter(Err(refusal.clone()));
                }
            }
        }
    }

    /// A new entry is proposed at `index`, so anything that this node proposed there in an earlier
    /// term is gone from its log. Another node may still have that entry and commit it, so its
    /// outcome is unknown.
    fn forget_replaced(&mut self, index: LogIndex) {
        while self.proposed.back().is_some_and(|entry| entry.position.index >= index) {
            let entry = self.proposed.pop_back().expect("the back was just looked at");
            self.fail_as_unknown(entry);
        }
    }

    /// A snapshot up to `index` has replaced entries that were waiting to be applied.
    pub(super) fn forget_installed(&mut self, index: LogIndex) {
        while self.proposed.front().is_some_and(|entry| entry.position.index <= index) {
            let entry = self.proposed.pop_front().expect("the front was just looked at");
            self.fail_as_unknown(entry);
        }
    }

    /// Called when this node has lost leadership. Fails the writes that clients can safely retry,
    /// because another node may already be the leader. Other writes keep waiting, since most of
    /// them will still be committed.
    pub(super) fn release_repeatable(&mut self) {
        for entry in &mut self.proposed {
            for position in entry.repeatable.drain(..) {
                let waiter = std::mem::replace(&mut entry.waiters[position], Box::new(|_| {}));
                waiter(Err(WriteRefusal::OutcomeUnknown));
            }
        }
    }

    pub(super) fn fail_orphaned_writes(&mut self, now: Instant) {
        if self.node.status().role == Role::Leader {
            return;
        }
        while self.proposed.front().is_some_and(|entry| now.since(entry.proposed_at) > ORPHAN_TIMEOUT) {
            let entry = self.proposed.pop_front().expect("the front was just looked at");
            self.fail_as_unknown(entry);
        }
    }

    fn fail_as_unknown(&mut self, entry: EntryWaiters) {
        self.scheduler.cancel(entry.cost);
        for waiter in entry.waiters {
            waiter(Err(WriteRefusal::OutcomeUnknown));
        }
    }
}
