//! Lets a follower's callers take turns while its link to the leader has a backlog.
//!
//! The link delivers in order, so the leader's scheduler cannot help a write that is behind a flood there.
//!
//! Not covered: the bytes that QUIC has already accepted, and the writes that are forwarded as single requests.

use crate::consensus::driver::limits::scheduler::{COMMAND_WORK, QUEUE_TIME};
use crate::consensus::driver::{WriteRefusal, WriteRequest};
use protocol::sharing::FairQueue;
use raft::Instant;
use std::time::Duration;

/// The link does not report when it has room again. At this interval, it can take a gigabyte per second.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Default)]
pub(super) struct HeldWrites {
    queue: FairQueue<(Instant, WriteRequest)>,
    /// When to look at the link again. Writes are held only while this is set.
    pub(super) due: Option<Instant>,
}

impl HeldWrites {
    /// Holds a write, unless the queue is too full for its caller.
    pub(super) fn hold(&mut self, now: Instant, request: WriteRequest, bytes_max: u64) {
        let caller = request.source.as_ref().map(|source| source.key()).unwrap_or_default();
        if self.queue.rejects(caller, bytes_max / 2, bytes_max) {
            return (request.waiter)(Err(WriteRefusal::Overloaded));
        }
        self.queue.push(caller, weight(&request), (now, request));
    }

    /// Passes writes on in turn until they have filled the `room` on the link.
    pub(super) fn release(&mut self, now: Instant, mut room: usize, unsent: &mut Vec<WriteRequest>) {
        room = room.saturating_sub(unsent.iter().map(|request| request.command.bytes_len()).sum());
        while room > 0
            && let Some(request) = self.queue.pop(|(_, it)| (weight(&it), it))
        {
            room = room.saturating_sub(request.command.bytes_len());
            unsent.push(request);
        }
        self.due = (room == 0).then(|| now + POLL_INTERVAL);
    }

    /// Rejects old writes, because their clients may have left. The gate submits the others again.
    pub(super) fn refuse_overdue(&mut self, now: Instant) {
        let mut overdue = Vec::new();
        self.queue.remove_while(&[], &mut |(since, _)| now.since(*since) > QUEUE_TIME, &mut overdue);
        overdue.into_iter().for_each(|(_, request)| (request.waiter)(Err(WriteRefusal::Overloaded)));
    }
}

fn weight(request: &WriteRequest) -> u64 {
    request.command.bytes_len() as u64 + COMMAND_WORK
}
