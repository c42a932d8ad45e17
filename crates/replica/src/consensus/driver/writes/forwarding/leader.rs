//! The leader's side: accepts each number at most once, and reports the numbers that it declines.

use crate::consensus::driver::{Driver, Host, WriteRefusal, WriteRequest};
use parking_lot::Mutex;
use protocol::proto::replica::replica_message::Body;
use protocol::proto::replica::{Declined, Numbers, ReplicaMessage, Writes};
use protocol::sharing::{CallerKey, Source};
use raft::{Instant, NodeId, Term};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use storage::payload::{EncodedCommand, ForwardTag};

/// What this node has received in the last term in which it was the leader.
#[derive(Default)]
pub(in crate::consensus::driver) struct Incoming {
    term: Option<Term>,
    senders: BTreeMap<u64, Sender>,
    /// The commands that were refused since the last report. Their waiters add them.
    refused: Arc<Mutex<Vec<ForwardTag>>>,
}

/// One process of a follower.
struct Sender {
    node: NodeId,
    source: Arc<Source>,
    /// Every lower number has been accepted or declined.
    next: u64,
    /// The declined numbers that the follower may still wait for.
    declined: VecDeque<Numbers>,
    /// How many of the newest ranges in `declined` must be sent.
    unreported: usize,
}

impl Sender {
    fn decline(&mut self, first: u64, end: u64) {
        match self.declined.back_mut() {
            _ if first >= end => {}
            Some(last) if last.end == first && self.unreported > 0 => last.end = end,
            Some(_) | None => {
                self.declined.push_back(Numbers { first, end });
                self.unreported += 1;
            }
        }
    }
}

impl Incoming {
    /// Starts with no commands, because this node has become the leader in `term`.
    pub(in crate::consensus::driver) fn begin_term(&mut self, term: Term) {
        assert!(self.term < Some(term), "this node has become the leader in term {term} after {:?}", self.term);
        *self = Incoming { term: Some(term), ..Incoming::default() };
    }
}

impl<H: Host> Driver<H> {
    pub(in crate::consensus::driver) fn on_forwarded(
        &mut self,
        now: Instant,
        from: NodeId,
        term: Term,
        writes: &Writes,
    ) {
        // This process has no record of that term. It cannot even decline the commands, because it or an
        // earlier process may have proposed them.
        if self.incoming.term != Some(term) {
            return;
        }
        let Writes { process, first, oldest, limits_digest, .. } = *writes;
        let Some((commands, end)) = commands_of(writes) else {
            return tracing::warn!(peer = %from, "a follower has forwarded a malformed batch");
        };
        let has_same_limits = limits_digest == self.settings.limits_digest;
        let senders = &mut self.incoming.senders;
        if senders.len() >= self.sizes.senders_max && !senders.contains_key(&process) {
            return self.send_declined(from, term, process, vec![Numbers { first: oldest, end }]);
        }
        if !has_same_limits && !senders.contains_key(&process) {
            tracing::info!(
                peer = %from,
                "a follower has other limits than this leader, so forwarding its writes costs more; if this lasts, give all nodes the same `api.delete_keys_max`, and set the limits with `raftkv-cli settings set`"
            );
        }
        let new = || Sender {
            node: from,
            source: Arc::new(Source::new(Some(format!("node {from}").into()), None)),
            next: oldest,
            declined: VecDeque::new(),
            unreported: 0,
        };
        let sender = senders.entry(process).or_insert_with(new);
        if first < sender.next {
            return;
        }
        while sender.declined.pop_front_if(|numbers| numbers.end <= oldest).is_some() {}
        if commands.is_empty() {
            sender.unreported = sender.declined.len();
        }
        // The follower has checked the commands against its own limits, so these must equal the leader's.
        // A member that is being removed may never apply the entry.
        let is_acceptable = has_same_limits && self.node.status().membership.contains(from) && !self.is_draining;
        let missed = std::mem::replace(&mut sender.next, end);
        sender.decline(missed, if is_acceptable { first } else { end });
        let source = sender.source.clone();
        let mut callers = writes.callers.as_chunks().0.iter().copied().map(CallerKey);
        for (command, number) in commands.into_iter().zip(first..).filter(|_| is_acceptable) {
            let refused = self.incoming.refused.clone();
            let waiter = Box::new(move |result: Result<_, WriteRefusal>| {
                if result.is_err_and(|refusal| refusal != WriteRefusal::OutcomeUnknown) {
                    refused.lock().push(ForwardTag { process, number });
                }
            });
            let caller = callers.next().filter(|caller| *caller != CallerKey::default()).unwrap_or(source.key());
            self.on_write_of(now, Some(caller), WriteRequest { command, source: Some(source.clone()), waiter });
        }
        self.report_declined_to(process);
    }

    /// Tells the followers about the commands that were refused since the last call.
    pub(in crate::consensus::driver) fn report_declined(&mut self) {
        let refused = std::mem::take(&mut *self.incoming.refused.lock());
        for ForwardTag { process, number } in &refused {
            self.incoming.senders.get_mut(process).expect("senders are never removed").decline(*number, number + 1);
        }
        refused.iter().for_each(|tag| self.report_declined_to(tag.process));
    }

    fn report_declined_to(&mut self, process: u64) {
        let term = self.incoming.term.expect("only a leader has senders");
        let Sender { node, declined, unreported, .. } =
            self.incoming.senders.get_mut(&process).expect("senders are never removed");
        let numbers: Vec<_> = declined.iter().rev().take(std::mem::take(unreported)).copied().collect();
        declined.drain(..declined.len().saturating_sub(self.sizes.declined_max));
        if !numbers.is_empty() {
            let node = *node;
            self.send_declined(node, term, process, numbers);
        }
    }

    fn send_declined(&mut self, to: NodeId, term: Term, process: u64, numbers: Vec<Numbers>) {
        let body = Some(Body::Declined(Declined { process, numbers }));
        // The follower asks again if this message is lost.
        self.host.send_to_replica(to, ReplicaMessage { term: term.0, body });
    }
}

/// Returns the commands of a message and the number after the last of them, unless it is malformed.
fn commands_of(writes: &Writes) -> Option<(Vec<EncodedCommand>, u64)> {
    let commands = if writes.batch.is_empty() { Vec::new() } else { EncodedCommand::split(&writes.batch).ok()? };
    let end = writes.first.checked_add(commands.len() as u64)?;
    let tags = (writes.first..end).map(|number| Some(ForwardTag { process: writes.process, number }));
    commands.iter().map(EncodedCommand::tag).eq(tags).then_some((commands, end))
}
