//! Delays responses to status requests until there is a new leader.
//!
//! A client whose leader has died needs to learn which node is the next leader. Instead of polling,
//! it sends the latest term that it knows, and each node responds once it knows the leader of a
//! later term.
//!
//! Only status requests wait here, never reads or writes. A waiting status request takes only a few
//! bytes, and it is harmless if the client has disconnected by the time of the response. Each
//! request sets its own timeout. At most [`WAITING_MAX`] requests wait at once, and further
//! requests get an immediate response.

use protocol::proto::client as wire;
use raft::Changed;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// The maximum number of waiting requests.
const WAITING_MAX: usize = 4096;
/// The longest wait, whatever the request asks for.
const WAIT_MAX: Duration = Duration::from_secs(10);

/// Holds status requests until this node knows the leader of a later term.
pub(crate) struct LeaderWait {
    role: watch::Receiver<Option<Changed>>,
    slots: Arc<Semaphore>,
}

impl LeaderWait {
    /// Follows the driver's reports of role, term and leader.
    pub(crate) fn new(role: watch::Receiver<Option<Changed>>) -> LeaderWait {
        LeaderWait { role, slots: Arc::new(Semaphore::new(WAITING_MAX)) }
    }

    /// Returns the future to await before responding, or `None` to respond immediately.
    pub(crate) fn wait(&self, request: wire::StatusRequest) -> Option<impl Future<Output = ()> + Send + use<>> {
        let wire::StatusRequest { wait_ms, term } = request;
        if wait_ms == 0 {
            return None;
        }
        let slot = self.slots.clone().try_acquire_owned().ok()?;
        let mut role = self.role.clone();
        Some(async move {
            let has_new_leader = |role: &Option<Changed>| {
                role.is_some_and(|Changed { leader, term: known, .. }| leader.is_some() && known.0 > term)
            };
            let wait = Duration::from_millis(wait_ms).min(WAIT_MAX);
            // The wait may also time out, or the node may be stopping. The client sees in the
            // status whether there is a new leader.
            let _ = tokio::time::timeout(wait, role.wait_for(has_new_leader)).await;
            drop(slot);
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{NodeId, Role, Term};

    const LONG: u64 = 3_600_000;

    fn changed(term: u64, leader: Option<u64>) -> Option<Changed> {
        Some(Changed { role: Role::Follower, term: Term(term), leader: leader.map(NodeId) })
    }

    #[tokio::test]
    async fn a_request_waits_for_the_leader_of_a_later_term() {
        let (role, changes) = watch::channel(changed(5, Some(1)));
        let leader_wait = LeaderWait::new(changes);
        leader_wait.wait(wire::StatusRequest { wait_ms: LONG, term: 4 }).unwrap().await;
        let mut waiting = std::pin::pin!(leader_wait.wait(wire::StatusRequest { wait_ms: LONG, term: 5 }).unwrap());
        for no_news in [changed(5, None), changed(6, None), changed(5, Some(1))] {
            role.send_replace(no_news);
            let early = tokio::time::timeout(Duration::from_millis(1), waiting.as_mut()).await;
            assert!(early.is_err(), "{no_news:?}");
        }
        role.send_replace(changed(6, Some(2)));
        waiting.await;
    }

    #[tokio::test]
    async fn a_request_waits_no_longer_than_it_asks_for_and_only_if_there_is_room() {
        let (role, changes) = watch::channel(None);
        let leader_wait = LeaderWait::new(changes);
        assert!(leader_wait.wait(wire::StatusRequest::default()).is_none(), "older clients do not ask to wait");
        leader_wait.wait(wire::StatusRequest { wait_ms: 1, term: 0 }).unwrap().await;
        let request = wire::StatusRequest { wait_ms: LONG, term: 0 };
        let mut waiting: Vec<_> = (0..WAITING_MAX).map(|_| leader_wait.wait(request).unwrap()).collect();
        assert!(leader_wait.wait(request).is_none(), "there is no room for more");
        waiting.pop();
        let last = leader_wait.wait(request).unwrap();
        drop(role);
        last.await;
    }
}
