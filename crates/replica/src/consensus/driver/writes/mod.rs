//! The write path from the inbox to the log: admission, batching, proposal and response.
//!
//! All reasons to reject a write *before it enters the log* are checked here, in this order:
//! whether this node is the leader, whether there is space (`quota.rs`), and whether the write can complete
//! in time (`scheduler/`). The Raft core decides last; a write that it rejects never enters the log either.
//! All writes wait for the raise of an old format (`format.rs`). Apart from that, a renewal of a lease
//! neither waits nor is rejected because of the load.

pub(super) mod early_renewals;
pub(super) mod forwarding;
pub(super) mod promises;
pub(super) mod proposals;

use super::limits::scheduler::{Admitted, Cost, Demand, Offered};
use super::{Driver, Host, WriteRefusal, WriteRequest, WriteWaiter};
use protocol::sharing::CallerKey;
use raft::{Event, Instant, LogPosition, ProposeError, Role, Term};
use std::time::Duration;
use storage::payload::{Command, EncodedCommand};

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
        if request.command.is_renewal() && !self.awaits_raise() {
            return self.add_to_batch(now, request, Cost::default());
        }
        let (bytes, kind) = (request.command.bytes_len() as u64, request.command.work_kind().index());
        let demand = Demand { caller: caller.unwrap_or_default(), bytes, kind };
        let offered = if self.awaits_raise() {
            self.scheduler.enqueue(demand, request)
        } else {
            self.scheduler.offer(now, demand, request)
        };
        match offered {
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
        while !self.awaits_raise()
            && let Some(admitted) = self.scheduler.next(now)
        {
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
        assert_eq!(self.proposals.collected(), 0, "commands of an earlier term wait in term {term}");
        for request in self.scheduler.drain() {
            (request.waiter)(Err(WriteRefusal::NotLeader { leader: None }));
        }
        self.incoming.begin_term(term);
    }

    /// Adds a write to the next entry.
    fn add_to_batch(&mut self, now: Instant, request: WriteRequest, cost: Cost) {
        let WriteRequest { command, mut waiter, .. } = request;
        if !self.proposals.has_room_for(&command, self.sizes.entry_bytes_max)
            || !self.scheduler.may_share_entry(self.proposals.collected_cost(), cost)
        {
            self.propose_batch(now);
        }
        if command.is_growth() {
            self.space.quota.add_usage(command.bytes_len() as u64);
        }
        if command.is_renewal() {
            waiter = self.renewals.on_batched(self.proposals.collected(), waiter);
        }
        self.proposals.collect(&command, cost, waiter);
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
        self.space.quota.refusal().filter(|_| command.is_growth()).map_or(Ok(()), Err)
    }

    /// Proposes an internal command of the leader as a separate entry. Returns its position, or
    /// `None` if it is rejected. Most such commands need no waiter, because the next leader decides from the applied state.
    pub(super) fn propose_internal(
        &mut self,
        now: Instant,
        command: &Command<'_>,
        waiter: Option<WriteWaiter>,
    ) -> Option<LogPosition> {
        let waiter = waiter.unwrap_or_else(|| Box::new(|_| {}));
        self.propose_separately(now, |driver| {
            driver.proposals.collect_internal(command, false, waiter);
            driver.propose_batch(now);
        })
    }

    /// Calls [`propose_entry`](Self::propose_entry), unless the raise of the format must come first.
    pub(super) fn propose_separately(
        &mut self,
        now: Instant,
        propose: impl FnOnce(&mut Driver<H>),
    ) -> Option<LogPosition> {
        if self.awaits_raise() { None } else { self.propose_entry(now, propose) }
    }

    /// Calls `propose` to create a separate entry after the collected writes. Returns the position
    /// of the entry, or `None` if the core rejects it.
    pub(super) fn propose_entry(&mut self, now: Instant, propose: impl FnOnce(&mut Driver<H>)) -> Option<LogPosition> {
        self.propose_batch(now);
        let before = self.proposals.newest();
        propose(self);
        self.proposals.newest().filter(|position| Some(*position) != before)
    }

    /// Proposes the collected writes. The core refuses them if this node is no longer the leader.
    pub(super) fn propose_batch(&mut self, now: Instant) {
        if self.proposals.collected() == 0 {
            return;
        }
        self.clock.advance(now);
        let payload = self.proposals.take_payload(self.clock.time_ms());
        self.step(now, Event::Propose { payload });
        assert_eq!(self.proposals.collected(), 0, "the core responds to a proposal in the same step");
    }

    pub(super) fn on_proposal(&mut self, now: Instant, answer: Result<LogPosition, ProposeError>) {
        self.renewals.on_proposal(answer.as_ref().ok().copied());
        let given_up = match answer {
            Ok(position) => self.proposals.on_accepted(now, position),
            Err(error) => self.proposals.on_rejected(&match error {
                ProposeError::NotLeader { leader } => WriteRefusal::NotLeader { leader },
                ProposeError::Transferring { target } => WriteRefusal::NotLeader { leader: Some(target) },
                ProposeError::Overloaded => WriteRefusal::Overloaded,
            }),
        };
        self.scheduler.cancel(given_up);
    }

    pub(super) fn fail_orphaned_writes(&mut self, now: Instant) {
        if self.node.status().role != Role::Leader {
            self.scheduler.cancel(self.proposals.fail_orphans(now));
        }
    }
}
