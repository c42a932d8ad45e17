//! The totals of all accounts, and the rule that decides who gets an amount.
//!
//! Below the limit, everybody gets what it asks for, so a caller that is alone can use the whole limit. Above the
//! limit lies a *reserve*. An account is a *minority* if it holds less than half of what its parent holds. A minority
//! may use the reserve while it holds less of it than is still free, so each newcomer leaves half of the rest to later
//! ones. This is the dynamic threshold with which network switches share their buffers.
//!
//! While memory is short, each limit drops to its present use, so only the reserves can grow. If the sum still
//! reaches two thirds of the memory, each limit drops to its floor. The floors fit into the last third.

use super::source::CallerKey;
use super::waiting::Waiters;
use super::{Account, Kind, Machine, Plan, Resource};
use parking_lot::Mutex;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::atomic::{AtomicBool, AtomicUsize};

/// The quarters of the reserve that a name, an address and a connection can reach. A program can multiply its
/// connections more easily than its addresses, and its addresses more easily than its names.
const REACH_QUARTERS: [usize; CallerKey::LEVELS] = [4, 3, 2];

pub(super) struct Book {
    pub(super) plan: Plan,
    pub(super) machine: Box<dyn Machine>,
    rows: [Row; Resource::ALL.len()],
}

/// The state of one resource.
#[derive(Default)]
pub(super) struct Row {
    floor: usize,
    pub(super) held: AtomicUsize,
    /// The parts of `held` that minorities have taken from the reserve, by their level in the tree.
    pub(super) reserved: [AtomicUsize; CallerKey::LEVELS],
    pub(super) has_waiters: AtomicBool,
    pub(super) waiters: Mutex<Waiters>,
}

/// Where an amount comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Grant {
    Ordinary,
    Reserved { level: u8 },
}

impl Row {
    pub(super) fn reserved_above(&self, level: usize) -> usize {
        self.reserved[..level].iter().map(|amount| amount.load(Relaxed)).sum()
    }
}

impl Book {
    pub(super) fn new(plan: Plan, machine: Box<dyn Machine>) -> Book {
        Book {
            plan,
            machine,
            rows: Resource::ALL.map(|resource| Row { floor: plan.floor(resource), ..Row::default() }),
        }
    }

    pub(super) fn row(&self, resource: Resource) -> &Row {
        &self.rows[resource as usize]
    }

    /// Returns the memory that is charged for some kinds of resources.
    pub(super) fn bytes(&self, counts: impl Fn(Kind) -> bool) -> usize {
        let resources = Resource::ALL.into_iter().filter(|resource| resource.is_summed() && counts(resource.kind()));
        resources.map(|resource| self.row(resource).held.load(Relaxed) * resource.unit_bytes()).sum()
    }

    /// Returns the limit that is in effect.
    pub(super) fn limit(&self, resource: Resource) -> usize {
        let row = self.row(resource);
        let sum = self.bytes(|_| true);
        if sum >= self.plan.memory / 3 * 2 {
            return row.floor;
        }
        // A burst of requests passes, so it must not cost a client its watch.
        let is_over_plan = if resource.kind() == Kind::Lasting {
            self.bytes(|kind| kind == Kind::Lasting) >= self.plan.lasting_bytes()
        } else {
            sum >= self.plan.sum_bytes()
        };
        if !is_over_plan && !self.machine.is_short_of_memory() {
            return self.plan.limit(resource);
        }
        let ordinary = row.held.load(Relaxed).saturating_sub(row.reserved_above(CallerKey::LEVELS));
        // A refused connection, watch or lock is worse than a request that has to wait, so they keep more.
        let least = if matches!(resource.kind(), Kind::Lasting | Kind::Calls) { 4 * row.floor } else { row.floor };
        ordinary.max(least).min(self.plan.limit(resource))
    }

    /// Adds an amount to the total if the account may have it. Out of turn, it can only come from the reserve.
    pub(super) fn grant(&self, account: &Account, resource: Resource, amount: usize, has_turn: bool) -> Option<Grant> {
        let row = self.row(resource);
        let is_allowed = || resource.kind() == Kind::Bytes && account.held(resource) + amount <= self.plan.allowance;
        let mut grant = Grant::Ordinary;
        let add = |held: usize| {
            let is_plentiful = (has_turn && held + amount <= row.floor) || amount == 0 || is_allowed();
            grant =
                if is_plentiful { Grant::Ordinary } else { self.decide(account, resource, amount, held, has_turn)? };
            Some(held + amount)
        };
        row.held.try_update(SeqCst, SeqCst, add).ok().map(|_| grant)
    }

    fn decide(
        &self,
        account: &Account,
        resource: Resource,
        amount: usize,
        held: usize,
        has_turn: bool,
    ) -> Option<Grant> {
        let row = self.row(resource);
        let limit = self.limit(resource);
        // An amount of any size fits while half of the limit is free, because a busy row is never empty.
        if has_turn && limit > 0 && held + amount.min(limit.div_ceil(2)) <= limit {
            return Some(Grant::Ordinary);
        }
        let reserved = row.reserved_above(CallerKey::LEVELS);
        let mut enclosing = held;
        for (level, group) in (0..).zip(account.path()) {
            let own = group.held(resource);
            if 2 * own < enclosing {
                // Released amounts go to the widest minorities. Otherwise a caller that replaces its watches would
                // lose all of its ordinary slots to a leak.
                if has_turn && row.reserved_above(level.into()) == 0 && held + amount <= limit + reserved {
                    return Some(Grant::Ordinary);
                }
                let reach = (self.plan.reserve(resource, limit) * REACH_QUARTERS[usize::from(level)]).div_ceil(4);
                if group.reserved(resource) + reserved.max(held.saturating_sub(limit)) + amount <= reach {
                    return Some(Grant::Reserved { level });
                }
            }
            enclosing = own;
        }
        None
    }
}
