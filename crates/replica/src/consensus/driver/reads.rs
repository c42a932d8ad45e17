//! Holds reads until their read index is known.

use super::{Driver, Host, ReadRefusal, ReadWaiter};

impl<H: Host> Driver<H> {
    /// Stores the waiters of the next read index under a new token.
    pub(super) fn register_reads(&mut self, reads: Vec<ReadWaiter>) -> u64 {
        self.read_token += 1;
        self.reads_awaiting_index.insert(self.read_token, reads);
        self.read_token
    }

    pub(super) fn on_read_index(&mut self, ready: raft::ReadReady) {
        let Some(waiters) = self.reads_awaiting_index.remove(&ready.token) else { return };
        if ready.index <= self.applied {
            self.host.serve(waiters);
        } else {
            self.reads_awaiting_apply.entry(ready.index).or_default().extend(waiters);
        }
    }

    /// Called when the leader has changed. A read index may have been a promise, and the next leader's log may never
    /// reach it.
    pub(super) fn refuse_uncommitted_reads(&mut self) {
        let status = self.node.status();
        for waiter in self.reads_awaiting_apply.split_off(&status.commit.next()).into_values().flatten() {
            waiter(Err(ReadRefusal::NotLeader { leader: status.leader }));
        }
    }
}
