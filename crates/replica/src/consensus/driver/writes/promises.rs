//! Sends and receives promises, with which a follower's own sync completes a commit
//! (`docs/decisions/0045-one-round-trip.md`).
//!
//! A follower may serve a promised entry before the leader knows of its commit. The leader's commit index therefore
//! describes the cluster only as of the first promise beyond that index, and the age of a state counts from then.

use crate::consensus::driver::{Driver, Host};
use protocol::proto::replica::ReplicaMessage;
use protocol::proto::replica::replica_message::Body;
use raft::{Event, Instant, LogIndex, Promise};
use std::collections::VecDeque;

/// When this leader has first promised each index that it has not committed, in ascending order.
#[derive(Default)]
pub(in crate::consensus::driver) struct OpenPromises(VecDeque<(LogIndex, Instant)>);

impl OpenPromises {
    /// Returns when an entry after `commit` was first promised.
    pub(in crate::consensus::driver) fn first_beyond(&self, commit: LogIndex) -> Option<Instant> {
        self.0.iter().find(|(index, _)| *index > commit).map(|(_, at)| *at)
    }

    pub(in crate::consensus::driver) fn on_committed(&mut self, commit: LogIndex) {
        while self.0.pop_front_if(|(index, _)| *index <= commit).is_some() {}
    }
}

impl<H: Host> Driver<H> {
    pub(in crate::consensus::driver) fn send_promises(&mut self, now: Instant) {
        while let Some((to, Promise { term, index })) = self.node.next_promise() {
            if self.promises.0.back().is_none_or(|(last, _)| *last < index) {
                self.promises.0.push_back((index, now));
            }
            // If the promise is lost, the next append or heartbeat carries the commit index.
            self.host.send_to_replica(to, ReplicaMessage { term: term.0, body: Some(Body::Promised(index.0)) });
        }
    }

    pub(in crate::consensus::driver) fn on_promise(&mut self, now: Instant, promise: Promise) {
        self.node.on_promise(promise);
        self.step(now, Event::Wake);
    }
}
