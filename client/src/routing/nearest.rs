//! Chooses the node for writes (`docs/decisions/0045-one-round-trip.md`).
//!
//! A follower forwards a write, and responds one round trip to the leader later. A client beside that follower would
//! need two round trips to write at the leader. For any other client the leader is as fast, and uses less CPU time.
//! A client therefore begins at the node that serves its reads, and compares the distances whenever it refreshes the
//! member list.

use crate::client::Client;
use crate::routing::directory::Address;
use crate::routing::policy::{Purpose, dial_timeout};
use std::time::{Duration, Instant};

/// A smaller difference between two round trips can be the delay of a busy process.
const NOISE: Duration = Duration::from_millis(1);

impl Client {
    /// Directs later writes to the leader, unless the node for reads is much nearer. `leader` is `None` if that
    /// node is the leader.
    pub(crate) async fn choose_node_for_writes(&self, leader: Option<&str>) {
        if !self.directory().has_written() {
            return;
        }
        let own = self.directory().first(Purpose::Read, Instant::now());
        let chosen = match leader {
            Some(leader) if prefers_leader(self.distance(&own).await, self.distance(&leader.into()).await) => leader,
            Some(_) | None => &own,
        };
        self.directory_mut().follow(chosen);
    }

    async fn distance(&self, address: &Address) -> Option<Duration> {
        let connected = self.connection_to(&self.endpoint(address), dial_timeout(0, self.timeout())).await.ok()?;
        Some(connected.connection.round_trip_time())
    }
}

/// Takes the round-trip times to the two nodes, if they can be reached.
fn prefers_leader(follower: Option<Duration>, leader: Option<Duration>) -> bool {
    leader.is_some_and(|leader| follower.is_none_or(|follower| leader <= 2 * follower + NOISE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_distant_or_unreachable_leader_is_avoided() {
        let micros = |time| Some(Duration::from_micros(time));
        for (follower, leader) in [(100, 600), (30_000, 200), (30_000, 31_000)] {
            assert!(prefers_leader(micros(follower), micros(leader)), "{follower} and {leader}");
        }
        assert!(!prefers_leader(micros(200), micros(2_200)));
        assert!(!prefers_leader(micros(30_000), None));
    }
}
