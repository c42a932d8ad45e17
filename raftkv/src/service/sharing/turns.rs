//! Lets callers take turns at work of which only a little may run at a time.
//!
//! A request queues first among the requests of its connection, then among those of its address and of its
//! name, and only then among all requests. Each queue passes only a few requests on, so a caller waits for
//! a few requests of each other caller, however many those have sent.

use parking_lot::Mutex;
use protocol::internal::CallerKey;
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A fair limit on concurrent work.
pub(crate) struct Turns {
    count: usize,
    all: Arc<Semaphore>,
    groups: Mutex<HashMap<u32, Weak<Semaphore>>>,
}

/// Permits the work until it is dropped.
pub(crate) struct Turn(#[expect(dead_code, reason = "the permits are only held")] Vec<OwnedSemaphorePermit>);

impl Turns {
    /// Creates a limit of `count` concurrent turns.
    pub(crate) fn new(count: usize) -> Turns {
        Turns { count, all: Arc::new(Semaphore::new(count)), groups: Mutex::default() }
    }

    pub(crate) async fn take(&self, CallerKey(groups): CallerKey) -> Turn {
        // A wider group passes one more request on, so that one of its members cannot fill it.
        let of_groups = groups.into_iter().rev().zip(self.count..).map(|(group, count)| self.queue_of(group, count));
        let queues: Vec<_> = of_groups.chain([self.all.clone()]).collect();
        let mut permits = Vec::with_capacity(queues.len());
        for queue in queues {
            permits.push(queue.acquire_owned().await.expect("the semaphore is never closed"));
        }
        Turn(permits)
    }

    /// Waits only for the other requests of the same connection.
    pub(crate) async fn take_within_connection(&self, caller: CallerKey) -> Turn {
        let queue = self.queue_of(caller.connection(), self.count);
        Turn(vec![queue.acquire_owned().await.expect("the semaphore is never closed")])
    }

    fn queue_of(&self, group: u32, count: usize) -> Arc<Semaphore> {
        let mut groups = self.groups.lock();
        if let Some(queue) = groups.get(&group).and_then(Weak::upgrade) {
            return queue;
        }
        if groups.len() == groups.capacity() {
            groups.retain(|_, queue| queue.strong_count() > 0);
        }
        let queue = Arc::new(Semaphore::new(count));
        groups.insert(group, Arc::downgrade(&queue));
        queue
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::collections::VecDeque;

    #[tokio::test]
    async fn a_caller_overtakes_the_backlog_of_another() {
        let floods: [fn(u32) -> [u32; 3]; 2] = [|_| [2, 21, 210], |number| [1, 11, 1000 + number]];
        for flood in floods {
            let turns = Turns::new(2);
            let take = |caller| Box::pin(tokio::task::unconstrained(turns.take(CallerKey(caller))));
            let (mut backlog, mut running): (Vec<_>, _) = ((0..100).map(flood).map(take).collect(), VecDeque::new());
            let mut advance = |running: &mut VecDeque<Turn>| {
                backlog.retain_mut(|next| next.now_or_never().map(|turn| running.push_back(turn)).is_none());
            };
            advance(&mut running);
            let (mut own, mut waited_for) = (take([2, 21, 211]), 0);
            while own.as_mut().now_or_never().is_none() {
                assert!(running.len() <= 2 && running.pop_front().is_some());
                advance(&mut running);
                waited_for += 1;
            }
            assert!((1..=3).contains(&waited_for), "{waited_for}");
        }
    }
}
