//! The checks of one run. The world (the simulator's event loop) reports all events to these
//! checks.

use crate::check::audit::Votes;
use crate::check::{Ending, History, OperationId, Reference, Safety, watch};
use crate::clients::Reply;
use crate::counters::Counters;
use crate::environment::schedule::Time;
use crate::model::Model;
use crate::settings::Settings;
use crate::workload::ClientRequest;
use client::Error;
use protocol::proto::client as wire;
use raft::{Entry, LogIndex, LogPosition, Membership, Role, Term};
use replica::consensus::driver::WriteRequest;
use storage::state::{MemoryEngine, Outcome, StateReader};

/// The history, reference and safety checkers of one run.
pub(crate) struct Checks {
    history: History,
    reference: Reference,
    safety: Safety,
    pub(crate) votes: Votes,
}

impl Checks {
    pub(crate) fn new(settings: &Settings) -> Checks {
        Checks {
            history: History::new(settings.ages_hold()),
            reference: Reference::new(crate::settings::CLUSTER, settings.founding_membership(), settings.thresholds),
            safety: Safety::default(),
            votes: Votes::default(),
        }
    }

    pub(crate) fn invoked(&mut self, client: usize, now: Time, ask: &ClientRequest) -> OperationId {
        self.history.invoke(client, now, ask)
    }

    /// Records a node's attempt at a client's write; see [`History::sent_in_session`].
    pub(crate) fn sent_in_session(&mut self, operation: OperationId, session: Option<wire::SessionCall>) -> bool {
        self.history.sent_in_session(operation, session)
    }

    pub(crate) fn answered(&mut self, operation: OperationId, now: Time, reply: &Reply) {
        self.history.done(operation, now, Ending::Answered(Box::new(reply.clone())));
    }

    pub(crate) fn failed(&mut self, operation: OperationId, now: Time, error: &Error) {
        let outcome = if error.is_certainly_not_applied() { Ending::Refused } else { Ending::Unknown };
        self.history.done(operation, now, outcome);
    }

    pub(crate) fn applied(&mut self, now: Time, node: usize, term: Term, entries: &[Entry], state_hash: [u8; 16]) {
        self.reference.applied(now, node, term, entries, state_hash);
    }

    /// Checks a node's state after a start or a received snapshot.
    pub(crate) fn state(&self, node: usize, position: LogPosition, state_hash: [u8; 16]) {
        self.reference.check_state(node, position, state_hash);
    }

    /// The state after the newest entry that any node has applied.
    pub(crate) fn model(&self) -> &Model {
        &self.reference.model
    }

    /// The reference state after the same entry.
    pub(crate) fn reader(&self) -> StateReader<MemoryEngine> {
        self.reference.reader()
    }

    /// The newest membership that any node has applied.
    pub(crate) fn membership(&self) -> &Membership {
        self.reference.membership()
    }

    /// The newest entry that any node has applied.
    pub(crate) fn applied_last(&self) -> LogIndex {
        self.reference.last()
    }

    /// Returns the latest applied membership and all later memberships in any log.
    pub(crate) fn memberships(&self) -> Vec<Membership> {
        let mut memberships = vec![self.membership().clone()];
        memberships.extend(self.safety.memberships_after(self.reference.last()).cloned());
        memberships
    }

    /// Checks the entries that a node writes to its log, after `previous` if that is known.
    pub(crate) fn written(&mut self, node: usize, previous: Option<LogPosition>, entries: &[Entry]) {
        self.safety.written(node, previous, entries);
    }

    /// Records a write that is about to reach the driver of this core.
    pub(crate) fn receives(&mut self, core: &raft::Node, request: &mut WriteRequest, may_overflow: bool) {
        let status = core.status();
        if status.role == Role::Leader {
            let after = LogPosition { term: status.term, index: status.log_last };
            self.reference.renewals.received(after, request, may_overflow);
        }
    }

    pub(crate) fn proposed(&mut self, since: Time, entries: &[Entry]) {
        self.reference.times.proposed(since, entries);
    }

    pub(crate) fn is_committed(&self, entry: &Entry) -> bool {
        self.reference.has(entry)
    }

    pub(crate) fn check_times(&self, settings: &Settings, counters: &mut Counters) {
        self.reference.times.check(&self.reader(), settings.wrong_clocks(), counters);
    }

    pub(crate) fn stepped(&mut self, node: usize, generation: u64, core: &raft::Node) {
        self.safety.stepped(node, generation, core, &self.reference);
    }

    /// Counts the effects of the log's entries.
    pub(crate) fn count(&self, counters: &mut Counters) {
        let done = &self.reference.model.done;
        let compacted = done.iter().filter(|done| matches!(done.outcome, Outcome::Compacted { .. })).count();
        // At least this many compactions were proposed by a leader automatically.
        let automatic = compacted.saturating_sub(self.history.compactions_requested());
        counters.add("space: automatic compaction", automatic as u64);
        counters
            .add("session: a retry got the cached response", done.iter().filter(|done| done.repeats).count() as u64);
        counters.merge(&self.reference.counters);
    }

    /// Checks a reply to a watcher that has all events before revision `first`. Returns how many
    /// events have previous values.
    pub(crate) fn watch_notified(&self, request: &wire::WatchRequest, first: u64, reply: &wire::WatchReply) -> usize {
        watch::check_reply(&self.reference.model, request, first, reply)
    }

    /// Checks a compaction error. The watcher needs revision `first`, and the error says that the
    /// revisions before `compacted` are compacted.
    pub(crate) fn check_compacted(&self, first: u64, compacted: u64) {
        // The changes of a copied revision may be missing, although its keys can be read.
        let copied = self.model().restrictions.migration.as_ref().map_or(0, |migration| migration.copied_revision);
        let known = self.model().compacted().max(copied + 1);
        assert!(
            first < compacted && compacted <= known,
            "a watch from revision {first} got a compaction error for {compacted}; the compacted revision is {known}"
        );
    }

    /// Whether a watch that has received all events before revision `next` is still missing events.
    pub(crate) fn is_missing_events(&self, request: &wire::WatchRequest, next: u64) -> bool {
        watch::is_missing_events(&self.reference.model, request, next)
    }

    /// Verifies the history at the end of the run. Returns the number of operations that got a
    /// response.
    pub(crate) fn finish(self) -> usize {
        let answered = self.history.answered();
        self.history.verify(&self.reference);
        answered
    }
}
