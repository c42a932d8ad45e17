//! Ranks the callers by their recent writes, so that light callers do not wait behind heavy ones
//! (`docs/decisions/0034-fairness.md`).
//!
//! A caller belongs to three nested *groups*: its name, that name at one address, and one connection. A
//! group is *light* if another group within the same enclosing group has recently written
//! [`LIGHT_FACTOR`] times as much. The wider a caller's light group is, the better is its rank, because a
//! program can multiply its connections more easily than its addresses or its names.
//!
//! Waiting writes enter the log in the order of their ranks. A light caller that makes much use of this
//! soon stops being light, so callers that saturate the cluster together get comparable shares.
//!
//! Callers that write about equally much all have the last rank, and nothing changes for them.

use protocol::internal::CallerKey;
use raft::Instant;
use std::collections::BTreeMap;
use std::time::Duration;

const LIGHT_FACTOR: u64 = 4;
/// A light caller is expected to write again for this long. That covers the renewals of short leases.
const PROTECTION_TIME: Duration = Duration::from_secs(10);
/// Heavy callers rest only this long after a light write, so that a rare write costs them little.
const RESTING_TIME: Duration = Duration::from_secs(1);
/// Beyond this number of groups, new groups count as heavy.
const GROUPS_MAX: usize = 1 << 16;

/// The position of a caller's widest light group. A lower rank is better.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Rank(pub(super) usize);

impl Rank {
    pub(crate) const FIRST: Rank = Rank(0);
    /// The rank of a caller without a light group.
    pub(crate) const LAST: Rank = Rank(CallerKey::LEVELS);
}

/// The recent writes of all callers.
#[derive(Debug, Default)]
pub(crate) struct Ranks {
    groups: BTreeMap<u32, Group>,
    heaviest_name: u64,
    /// For each rank, the number of light connections that are expected to write again.
    protected: [usize; CallerKey::LEVELS],
    /// When a light caller has last written.
    light_written_at: Option<Instant>,
    pub(crate) releases_promoted: u64,
}

#[derive(Debug, Default)]
struct Group {
    weight: u64,
    heaviest_member: u64,
    /// For a connection, the part of `weight` in writes that may release a lock.
    releases: u64,
    /// For a connection, the rank and the time of its last write, if that write was light.
    light: Option<(Rank, Instant)>,
}

impl Ranks {
    /// Records a write, and returns the rank of its caller.
    pub(crate) fn record(&mut self, now: Instant, CallerKey(keys): CallerKey, weight: u64) -> Rank {
        let connection = keys[CallerKey::LEVELS - 1];
        if self.groups.len() >= GROUPS_MAX && !self.groups.contains_key(&connection) {
            return Rank::LAST;
        }
        let (mut rank, mut member_weight, mut was_light) = (Rank::LAST, None, false);
        let mut compare = |level, weight: u64, heaviest: &mut u64| {
            *heaviest = weight.max(*heaviest);
            if weight * LIGHT_FACTOR < *heaviest {
                rank = Rank(level);
            }
        };
        for (level, key) in keys.into_iter().enumerate().rev() {
            let group = self.groups.entry(key).or_default();
            group.weight += weight;
            was_light |= group.light.is_some();
            if let Some(member_weight) = member_weight.replace(group.weight) {
                compare(level + 1, member_weight, &mut group.heaviest_member);
            }
        }
        compare(0, member_weight.unwrap_or(0), &mut self.heaviest_name);
        let light = (rank < Rank::LAST).then_some((rank, now));
        self.light_written_at = light.map(|_| now).or(self.light_written_at);
        if light.is_some() || was_light {
            // A connection that joins a flood is light at first, and must not slow the flood down for longer.
            if let Some((before, _)) = std::mem::replace(&mut self.groups.entry(connection).or_default().light, light) {
                self.protected[before.0] -= 1;
            }
            if light.is_some() {
                self.protected[rank.0] += 1;
            }
        }
        rank
    }

    /// Returns the rank of a recorded write that may release a lock. It overtakes the other writes of a heavy
    /// connection, unless that connection is heavy because of such writes. Nobody must yield to it.
    pub(crate) fn record_release(&mut self, caller: CallerKey, weight: u64, rank: Rank) -> Rank {
        let Some(group) = self.groups.get_mut(&caller.connection()) else { return rank };
        group.releases += weight;
        if rank < Rank::LAST || group.releases * LIGHT_FACTOR >= group.weight {
            return rank;
        }
        self.releases_promoted += 1;
        Rank(Rank::LAST.0 - 1)
    }

    /// Whether the writes of this rank must keep the log short for a lighter caller.
    pub(crate) fn must_yield(&self, rank: Rank) -> bool {
        self.protected[..rank.0].iter().any(|connections| *connections > 0)
    }

    /// Whether the writes of this rank must also rest. Only the last rank does, so that no light caller
    /// rests because of a flood.
    pub(crate) fn must_rest(&self, now: Instant, rank: Rank) -> bool {
        rank == Rank::LAST
            && self.must_yield(rank)
            && self.light_written_at.is_some_and(|at| now.since(at) <= RESTING_TIME)
    }

    /// Lets the past count for a quarter less. The driver calls this twice a second.
    pub(crate) fn decay(&mut self, now: Instant) {
        let decayed = |weight: u64| weight * 3 / 4;
        self.heaviest_name = decayed(self.heaviest_name);
        self.groups.retain(|_, group| {
            group.weight = decayed(group.weight);
            group.releases = decayed(group.releases);
            group.heaviest_member = decayed(group.heaviest_member);
            if let Some((rank, _)) = group.light.take_if(|(_, at)| now.since(*at) > PROTECTION_TIME) {
                self.protected[rank.0] -= 1;
            }
            group.weight > 0 || group.light.is_some()
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Instant = Instant::ORIGIN;

    fn key(name: u32, address: u32, port: u32) -> CallerKey {
        CallerKey([name, 100 * name + address, 1_000_000 * name + 10_000 * address + port])
    }

    #[test]
    fn a_caller_ranks_by_the_widest_group_in_which_it_differs_from_a_flood() {
        let mut ranks = Ranks::default();
        assert_eq!(ranks.record(NOW, key(1, 1, 1), 1_000_000), Rank::LAST);
        assert!(!ranks.must_yield(Rank::LAST), "the flood is alone");
        assert_eq!(ranks.record(NOW, key(1, 1, 2), 100), Rank(2));
        assert!(ranks.must_yield(Rank::LAST) && !ranks.must_yield(Rank(2)));
        assert_eq!(ranks.record(NOW, key(1, 2, 1), 100), Rank(1));
        assert_eq!(ranks.record(NOW, key(2, 1, 1), 100), Rank::FIRST);
        assert!(ranks.must_yield(Rank(1)));
        assert!(ranks.must_rest(NOW, Rank::LAST) && !ranks.must_rest(NOW, Rank(2)));
        assert!(!ranks.must_rest(NOW + 2 * RESTING_TIME, Rank::LAST));
    }

    #[test]
    fn many_connections_do_not_make_a_flood_lighter_than_another_user() {
        let mut ranks = Ranks::default();
        (0..1000).for_each(|port| assert_eq!(ranks.record(NOW, key(1, 1, port), 100), Rank::LAST));
        assert_eq!(ranks.record(NOW, key(2, 1, 1), 10_000), Rank::FIRST);
    }

    #[test]
    fn nobody_yields_to_a_caller_that_has_become_heavy_or_has_left() {
        let mut ranks = Ranks::default();
        ranks.record(NOW, key(1, 1, 1), 1_000_000);
        ranks.record(NOW, key(1, 1, 2), 100);
        assert_eq!(ranks.record(NOW, key(1, 1, 2), 500_000), Rank::LAST);
        ranks.decay(NOW);
        assert!(!ranks.must_yield(Rank::LAST));

        ranks.record(NOW, key(1, 1, 3), 100);
        ranks.decay(NOW + PROTECTION_TIME);
        assert!(ranks.must_yield(Rank::LAST));
        (0..60).for_each(|_| ranks.decay(NOW + PROTECTION_TIME * 2));
        assert!(!ranks.must_yield(Rank::LAST) && ranks.groups.is_empty());
    }
}
