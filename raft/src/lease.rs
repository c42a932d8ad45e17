//! Reads from the leader's lease (thesis §6.4.1). Lease reads have to be enabled explicitly,
//! because they rely on clocks.
//!
//! A voter that hears from its leader ignores other candidates for an election timeout. Therefore,
//! if a quorum heard from the leader at `t`, no other leader can be elected before `t` plus an
//! election timeout, by the voters' clocks. The leader's lease starts at the moment at which the
//! leader *sent* the heartbeat that was acknowledged, and lasts only three quarters of an election
//! timeout. This margin allows for clocks of different speeds.
//!
//! Three cases would break this guarantee, and each is excluded:
//! - A restarted voter has forgotten when it heard from a leader. With leases on, it grants no vote
//!   during its first election timeout.
//! - A voter that learns of a higher term forgets its leader. With leases on, it still remembers
//!   when it last heard from that leader.
//! - Voters do not ignore a candidate in an election that the leader itself requested
//!   (thesis §3.10). Therefore, once a leader has told another node to start an election, the
//!   leader serves no more lease reads in its term, even if the leadership transfer fails: the
//!   message may still be in transit.
//!
//! If the election timeout changes while the group runs, voters use different timeouts for a while.
//! The lease then follows from the lowest of them, which the caller has to provide ([`Timing`]).
//!
//! A leader that was paused compares its lease with the time of the current step, so it notices
//! that the lease has expired. The only danger that remains is a clock that stands still while
//! other clocks run.

#[cfg(doc)]
use crate::config::Timing;
use crate::state::Core;
use crate::{Instant, leader::Leader};
use alloc::collections::VecDeque;
use core::time::Duration;

/// The number of rounds whose send time is remembered. A lease never depends on older rounds.
const ROUNDS_MAX: usize = 64;

/// The times at which the newest rounds were sent, and whether the lease is void.
#[derive(Debug, Clone)]
pub(crate) struct Lease {
    rounds: VecDeque<(u64, Instant)>,
    void: bool,
}

impl Lease {
    pub(crate) fn new() -> Lease {
        Lease { rounds: VecDeque::with_capacity(ROUNDS_MAX), void: false }
    }

    /// Records that round `number` is being sent.
    pub(crate) fn round_sent(&mut self, number: u64, now: Instant) {
        if self.rounds.len() == ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.rounds.push_back((number, now));
    }

    /// Gives up the lease for the rest of this term, because another node was told to start an
    /// election.
    pub(crate) fn give_up(&mut self) {
        self.void = true;
    }

    /// Returns when the newest round up to `number` was sent.
    fn sent_at(&self, number: u64) -> Option<Instant> {
        let after = self.rounds.partition_point(|(round, _)| *round <= number);
        after.checked_sub(1).map(|position| self.rounds[position].1)
    }
}

/// Returns how long a leader may rely on an acknowledged heartbeat.
fn duration(election_timeout: Duration) -> Duration {
    election_timeout / 4 * 3
}

impl Leader {
    /// Returns whether no other node can lead at the moment, if clocks can be trusted.
    pub(crate) fn has_lease(&self, core: &Core) -> bool {
        if !core.config.lease_reads || self.lease.void || self.transfer_target().is_some() || !core.knows_commit() {
            return false;
        }
        let duration = duration(core.election_timeout_min);
        core.membership().has_quorum(|id| {
            id == core.id()
                || self.progress(id).filter(|progress| progress.counts()).is_some_and(|progress| {
                    let sent_at = self.lease.sent_at(progress.read_round);
                    sent_at.is_some_and(|sent_at| core.now.since(sent_at) < duration)
                })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lease_counts_from_when_the_round_was_sent() {
        let mut lease = Lease::new();
        assert_eq!(lease.sent_at(5), None);
        lease.round_sent(1, Instant::from_nanos(10));
        lease.round_sent(3, Instant::from_nanos(30));
        assert_eq!(lease.sent_at(0), None);
        assert_eq!(lease.sent_at(2), Some(Instant::from_nanos(10)));
        assert_eq!(lease.sent_at(9), Some(Instant::from_nanos(30)));
    }

    #[test]
    fn old_rounds_are_forgotten() {
        let mut lease = Lease::new();
        for number in 1..=ROUNDS_MAX as u64 + 1 {
            lease.round_sent(number, Instant::from_nanos(number));
        }
        assert_eq!(lease.sent_at(1), None);
        assert_eq!(lease.sent_at(2), Some(Instant::from_nanos(2)));
    }
}
