//! Deficit round robin over the nested groups of callers: names, addresses and connections.
//!
//! The members of a group take turns. Each turn gives a member [`QUANTUM`] of credit, and lasts until its items have
//! used that up. An item may overdraw the credit, and its member then misses turns until it has repaid the debt. A
//! large item therefore does not wait longer than a small one, but its successor does.
//!
//! Invariants: the items of one connection stay in order. Only members with items or with debts take memory.

use super::source::CallerKey;
use std::collections::{BTreeMap, VecDeque};

/// It holds a batch of small writes, and takes a few milliseconds on a slow link.
pub const QUANTUM: u64 = 64 << 10;

/// The whole queue, or one of its groups. A connection has items, and every other group has members.
pub struct FairQueue<T> {
    items: VecDeque<(u64, T)>,
    members: BTreeMap<u32, FairQueue<T>>,
    /// The members, beginning with the one whose turn it is.
    turns: VecDeque<u32>,
    weight: u64,
    /// How much this group has used of its turn.
    used: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> FairQueue<T> {
        FairQueue { items: VecDeque::new(), members: BTreeMap::new(), turns: VecDeque::new(), weight: 0, used: 0 }
    }
}

impl<T> FairQueue<T> {
    /// The sum of the weights with which the items were added.
    pub fn weight(&self) -> u64 {
        self.weight
    }

    /// Returns the weight of a connection's items, and its equal share of `total`.
    pub fn standing(&self, CallerKey(path): CallerKey, total: u64) -> (u64, u64) {
        let (mut group, mut share) = (self, total);
        for key in path {
            let member = group.members.get(&key);
            share /= (group.members.len() + usize::from(member.is_none())) as u64;
            let Some(member) = member else { return (0, share) };
            group = member;
        }
        (group.weight, share)
    }

    /// Whether the queue is too full for this caller. Above `limit`, it takes
    /// only the callers that have no more than an equal share.
    pub fn rejects(&self, caller: CallerKey, limit: u64, weight_max: u64) -> bool {
        let (queued, share) = self.standing(caller, limit);
        self.weight >= if queued > share { limit } else { weight_max }
    }

    /// Adds an item, whose weight must not be zero.
    pub fn push(&mut self, CallerKey(path): CallerKey, weight: u64, item: T) {
        let mut group = self;
        for key in path {
            group.weight += weight;
            group = group.members.entry(key).or_insert_with(|| {
                group.turns.push_back(key);
                FairQueue::default()
            });
        }
        group.weight += weight;
        group.items.push_back((weight, item));
    }

    /// Removes the item whose turn it is. `charge` returns what it costs now, together with the result.
    pub fn pop<R>(&mut self, charge: impl FnOnce(T) -> (u64, R)) -> Option<R> {
        let (_, result) = (self.weight > 0).then(|| self.serve(charge))?;
        // Debts count only while somebody waits.
        if self.weight == 0 {
            *self = FairQueue::default();
        }
        Some(result)
    }

    /// Moves the oldest items of each connection in a group to `removed`, as long as they meet a condition.
    pub fn remove_while(&mut self, group: &[u32], condition: &mut impl FnMut(&T) -> bool, removed: &mut Vec<T>) {
        while let Some((weight, item)) = self.items.pop_front_if(|(_, item)| condition(item)) {
            self.weight -= weight;
            removed.push(item);
        }
        let (keys, rest) = group.split_first().map_or((0..=u32::MAX, group), |(key, rest)| (*key..=*key, rest));
        for (_, member) in self.members.range_mut(keys) {
            self.weight -= member.weight;
            member.remove_while(rest, condition, removed);
            self.weight += member.weight;
        }
        if self.weight == 0 {
            *self = FairQueue { used: self.used, ..FairQueue::default() };
        }
    }

    /// Returns the weight with which the item was added and its charge, and the result of `charge`.
    fn serve<R>(&mut self, charge: impl FnOnce(T) -> (u64, R)) -> ([u64; 2], R) {
        let ([weight, cost], result) = if let Some((weight, item)) = self.items.pop_front() {
            let (cost, result) = charge(item);
            ([weight, cost], result)
        } else {
            self.next_member().serve(charge)
        };
        self.weight -= weight;
        self.used += cost;
        ([weight, cost], result)
    }

    fn next_member(&mut self) -> &mut FairQueue<T> {
        loop {
            let key = *self.turns.front().expect("a group with weight has items or members");
            let member = self.members.get_mut(&key).expect("only members have turns");
            if member.used >= QUANTUM {
                member.used -= QUANTUM;
                self.turns.rotate_left(1);
            } else if member.weight == 0 {
                self.members.remove(&key);
                self.turns.pop_front();
            } else {
                return self.members.get_mut(&key).expect("it was just found");
            }
        }
    }
}
