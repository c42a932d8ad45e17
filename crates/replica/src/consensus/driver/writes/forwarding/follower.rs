//! The follower's side: sends commands, and decides when it stops waiting for them.

use super::held::HeldWrites;
use super::pending::{Pending, PendingWrites};
use crate::consensus::driver::{Driver, Host, ORPHAN_TIMEOUT, WriteRefusal, WriteRequest};
use protocol::proto::replica::replica_message::Body;
use protocol::proto::replica::{Declined, ReplicaMessage, Writes};
use raft::{Instant, NodeId, Role, Term};
use std::time::Duration;
use storage::payload::{BatchEncoder, ForwardTag};

/// A follower that has waited this long asks whether a message was lost.
const PROBE_AFTER: Duration = Duration::from_millis(250);
/// How long a follower waits for a delete that may cover millions of keys.
const LARGE_DELETE_TIMEOUT: Duration = Duration::from_secs(70);
/// The age of the state that is tolerated, however short the election timeout is.
const AGE_TOLERATED: Duration = Duration::from_secs(1);
/// The same for renewals. A lease must not expire because this node is slow to apply entries.
const RENEWAL_AGE_MAX: Duration = Duration::from_millis(400);

/// The writes that this node forwards.
pub(in crate::consensus::driver) struct Outgoing {
    /// The writes that are collected for the next batch.
    unsent: Vec<WriteRequest>,
    held: HeldWrites,
    batch: BatchEncoder,
    /// The keys of the callers of the commands in the batch.
    callers: Vec<u32>,
    next_number: u64,
    /// Whether a renewal may be among the pending writes.
    has_renewals: bool,
    pending: PendingWrites,
    /// When this node was last found to be busy with one long apply job.
    stalled_at: Option<Instant>,
}

impl Outgoing {
    /// `process` must be a random number.
    pub(in crate::consensus::driver) fn new(process: u64) -> Outgoing {
        Outgoing {
            unsent: Vec::new(),
            held: HeldWrites::default(),
            batch: BatchEncoder::new(),
            callers: Vec::new(),
            next_number: 0,
            has_renewals: false,
            pending: PendingWrites::new(process),
            stalled_at: None,
        }
    }

    /// Returns when to look again whether the link has room for the held writes.
    pub(in crate::consensus::driver) fn due(&self) -> Option<Instant> {
        self.held.due
    }

    /// Returns the writes that an apply job must look for, if there are any.
    pub(in crate::consensus::driver) fn pending(&self) -> Option<PendingWrites> {
        (!self.pending.lock().is_empty()).then(|| self.pending.clone())
    }

    /// Reports an unknown outcome for the pending writes that meet the condition.
    fn give_up(&self, mut condition: impl FnMut(&Pending) -> bool) {
        let abandoned: Vec<_> = self.pending.lock().extract_if(.., |_, pending| condition(pending)).collect();
        for (_, Pending { request, .. }) in abandoned {
            (request.waiter)(Err(WriteRefusal::OutcomeUnknown));
        }
    }

    /// Stops waiting for renewals, which their callers can safely send again.
    pub(in crate::consensus::driver) fn release_renewals(&mut self) {
        if std::mem::take(&mut self.has_renewals) {
            self.give_up(|pending| pending.request.command.is_renewal());
        }
    }

    /// Stops waiting for all writes, because this node will not apply the entries that may contain them.
    pub(in crate::consensus::driver) fn forget_all(&self) {
        self.give_up(|_| true);
    }

    pub(in crate::consensus::driver) fn close(&mut self) {
        self.held.release(Instant::ORIGIN, usize::MAX, &mut self.unsent);
        self.unsent.drain(..).for_each(|request| (request.waiter)(Err(WriteRefusal::Stopping)));
        self.forget_all();
    }
}

impl<H: Host> Driver<H> {
    /// Accepts a write that may be forwarded.
    pub(in crate::consensus::driver) fn on_forwardable(&mut self, now: Instant, request: WriteRequest) {
        let is_renewal_at_risk = request.command.is_renewal() && !self.is_current(now, RENEWAL_AGE_MAX);
        if self.node.status().role == Role::Leader || is_renewal_at_risk {
            return self.on_write(now, request);
        }
        if self.outgoing.held.due.is_some() && !request.command.is_renewal() {
            return self.outgoing.held.hold(now, request, self.sizes.queue_bytes_max);
        }
        self.outgoing.unsent.push(request);
    }

    /// Sends the collected writes.
    pub(in crate::consensus::driver) fn forward_collected(&mut self, now: Instant) {
        if self.outgoing.has_renewals && !self.is_current(now, RENEWAL_AGE_MAX) {
            self.outgoing.release_renewals();
        }
        if self.outgoing.unsent.is_empty() && self.outgoing.due().is_none_or(|due| due > now) {
            return;
        }
        let mut unsent = std::mem::take(&mut self.outgoing.unsent);
        let target = self.forwarding_target(now);
        let room = |(leader, _)| self.sizes.entry_bytes_max.saturating_sub(self.host.unsent_bytes(leader));
        self.outgoing.held.release(now, target.map_or(usize::MAX, room), &mut unsent);
        let Some((leader, term)) = target else {
            return unsent.into_iter().for_each(|request| self.on_write(now, request));
        };
        self.outgoing.has_renewals |= unsent.iter().any(|request| request.command.is_renewal());
        let mut unsent = unsent.into_iter().peekable();
        while unsent.peek().is_some() {
            let Outgoing { batch, callers, next_number, pending, .. } = &mut self.outgoing;
            let (first, bytes_max) = (*next_number, self.sizes.entry_bytes_max);
            while let Some(request) = unsent
                .next_if(|request| batch.is_empty() || batch.bytes_len() + request.command.bytes_len() <= bytes_max)
            {
                batch.append_forwarded(&request.command, ForwardTag { process: pending.process, number: *next_number });
                callers.extend(request.source.as_ref().map(|source| source.key()).unwrap_or_default().0);
                pending.lock().insert(*next_number, Pending { request, term, sent_at: now });
                *next_number += 1;
            }
            if !self.send_writes(leader, term, first) {
                self.refuse_forwarded(term, first, self.outgoing.next_number);
            }
        }
    }

    /// Returns the leader and its term, if this node can expect to apply the leader's next entries soon.
    fn forwarding_target(&self, now: Instant) -> Option<(NodeId, Term)> {
        let status = self.node.status();
        let is_ready = status.role == Role::Follower && self.keeps_up(now) && !status.installing_snapshot;
        status.leader.filter(|_| is_ready).map(|leader| (leader, status.term))
    }

    fn keeps_up(&self, now: Instant) -> bool {
        self.is_current(now, self.config.election_timeout.max(AGE_TOLERATED))
    }

    fn is_current(&self, now: Instant, age_max: Duration) -> bool {
        self.freshness.fresh_at().is_some_and(|at| now.since(at) <= age_max)
    }

    /// Sends the batch, which may be empty. Returns false if it was certainly not sent.
    fn send_writes(&mut self, leader: NodeId, term: Term, first: u64) -> bool {
        let limits_digest = self.settings.limits_digest;
        let Outgoing { batch, callers, pending, .. } = &mut self.outgoing;
        let writes = Writes {
            process: pending.process,
            first,
            oldest: pending.lock().first_key_value().map_or(first, |(number, _)| *number),
            limits_digest,
            batch: if batch.is_empty() { bytes::Bytes::new() } else { batch.take(None) },
            callers: std::mem::take(callers),
        };
        self.host.send_to_replica(leader, ReplicaMessage { term: term.0, body: Some(Body::Writes(writes)) })
    }

    pub(in crate::consensus::driver) fn on_declined(&self, term: Term, declined: &Declined) {
        if declined.process == self.outgoing.pending.process {
            declined.numbers.iter().for_each(|numbers| self.refuse_forwarded(term, numbers.first, numbers.end));
        }
    }

    /// Refuses the writes with these numbers that were sent in `term`. They are certainly not in the log.
    fn refuse_forwarded(&self, term: Term, first: u64, end: u64) {
        let is_in_term = |_: &u64, pending: &mut Pending| pending.term == term;
        let refused: Vec<_> = self.outgoing.pending.lock().extract_if(first..end.max(first), is_in_term).collect();
        refused.into_iter().for_each(|(_, pending)| self.refuse_unapplied(pending));
    }

    /// Refuses the writes of terms that have ended without them. Every entry of such a term precedes the
    /// last applied entry, so the apply thread would have found these writes.
    pub(in crate::consensus::driver) fn refuse_outdated(&self) {
        let applied = self.node.log().term(self.applying.applied());
        // Terms never decrease from one number to the next.
        let next = || {
            let mut pending = self.outgoing.pending.lock();
            pending.first_entry().filter(|oldest| Some(oldest.get().term) < applied).map(|oldest| oldest.remove())
        };
        std::iter::from_fn(next).for_each(|pending| self.refuse_unapplied(pending));
    }

    /// Only the caller knows whether its client still waits, so only the caller may send a write again.
    fn refuse_unapplied(&self, pending: Pending) {
        let status = self.node.status();
        let leader = status.leader.filter(|leader| *leader != status.id);
        (pending.request.waiter)(Err(WriteRefusal::NotLeader { leader }));
    }

    /// Gives up on the writes that have waited too long, and asks the leader about the others.
    pub(in crate::consensus::driver) fn check_forwarded(&mut self, now: Instant) {
        if self.stall_begins().is_some_and(|begins| begins <= now) {
            self.outgoing.stalled_at = Some(now);
        }
        self.outgoing.held.refuse_overdue(now);
        if !self.keeps_up(now) {
            // Their clients can learn the outcome from a node that works better.
            self.outgoing.give_up(|pending| pending.request.command.is_repeatable());
        }
        // Every write that follows a large delete waits for it too.
        let was_stalled = self.outgoing.stalled_at.is_some_and(|at| now.since(at) <= ORPHAN_TIMEOUT);
        self.outgoing.give_up(|pending| {
            let is_slow = was_stalled || pending.request.command.ends_entry();
            now.since(pending.sent_at) > if is_slow { LARGE_DELETE_TIMEOUT } else { ORPHAN_TIMEOUT }
        });
        let Some((leader, term)) = self.forwarding_target(now) else { return };
        let is_late = |pending: &Pending| pending.term == term && now.since(pending.sent_at) >= PROBE_AFTER;
        if self.outgoing.pending.lock().values().any(is_late) {
            // The next check repeats a probe that is not sent.
            self.send_writes(leader, term, self.outgoing.next_number);
        }
    }
}
