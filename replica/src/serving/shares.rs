//! Divides a limited number of slots, such as connections or watches, between the callers of a node
//! (`docs/decisions/0033-shared-limits.md`).
//!
//! Below the limit, everybody gets a slot, so a caller that is alone can use the whole limit. Above it
//! lies a *reserve* for the callers that hold few slots.
//!
//! A [`Holder`] belongs to up to three nested *groups*: its name, that name at one address, and one
//! connection from that address. A group is a *minority* if it holds less than half of the slots of the
//! enclosing group. A minority may take a slot of the reserve while it holds fewer such slots than are
//! still free, so each newcomer leaves half of the rest to later ones. A careless program may look like
//! many callers by opening new connections, so the narrower groups reach only a part of the reserve.
//!
//! Invariants: no slot is taken beyond the limit and the reserve. Only groups that hold a slot use memory.
//!
//! Not covered: a slot is never taken away from its holder.

use parking_lot::Mutex;
use protocol::internal::Source;
use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use storage::internal::Owner;

/// The limit is this many times as large as the reserve.
const LIMIT_PER_RESERVE: usize = 4;
/// The quarters of the reserve that a minority can reach, from the widest group to the narrowest.
const REACH_QUARTERS: [usize; 3] = [4, 3, 2];

/// A caller, or a group of callers.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Holder {
    name: Name,
    address: Option<IpAddr>,
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    /// The handshake has not finished.
    Unidentified,
    /// A TCP connection that carries the native protocol, whose handshake happens inside.
    Tunnel,
    Anonymous,
    Known(Arc<str>),
}

impl Holder {
    /// Returns the caller with this name, on the connection from this address.
    #[must_use]
    pub fn on_connection(name: Option<Arc<str>>, address: Option<SocketAddr>) -> Holder {
        Holder {
            name: name.map_or(Name::Anonymous, Name::Known),
            address: address.map(|address| address.ip().to_canonical()),
            port: address.map(|address| address.port()),
        }
    }

    /// Returns the caller of a request. A request without a source comes from a node itself.
    #[must_use]
    pub fn of(source: Option<&Source>) -> Holder {
        Holder::on_connection(source.and_then(Source::name).cloned(), source.and_then(Source::address))
    }

    /// Returns the caller with this name at this address. Use it where the slots are connections.
    #[must_use]
    pub fn at(name: Option<Arc<str>>, address: IpAddr) -> Holder {
        Holder { name: name.map_or(Name::Anonymous, Name::Known), address: Some(address.to_canonical()), port: None }
    }

    /// Returns a caller whose handshake has not finished.
    #[must_use]
    pub fn unidentified(address: IpAddr) -> Holder {
        Holder { name: Name::Unidentified, ..Holder::at(None, address) }
    }

    /// Returns the caller of a tunnel from this address.
    #[must_use]
    pub fn tunnel(address: IpAddr) -> Holder {
        Holder { name: Name::Tunnel, ..Holder::at(None, address) }
    }

    /// Returns the groups of this holder, from the widest to the narrowest.
    fn groups(&self) -> impl Iterator<Item = Holder> {
        let widest = Holder { address: None, port: None, ..self.clone() };
        let at_address = self.address.map(|_| Holder { port: None, ..self.clone() });
        [Some(widest), at_address, self.port.map(|_| self.clone())].into_iter().flatten()
    }
}

impl From<&Owner> for Holder {
    fn from(Owner { name, address, port }: &Owner) -> Holder {
        Holder {
            name: if name.is_empty() { Name::Anonymous } else { Name::Known(name.clone()) },
            address: *address,
            port: *port,
        }
    }
}

/// Returns the name that holds the most, and its count. If one address or one connection has at least half
/// of that, returns the narrower group instead. `groups` must be in ascending order.
pub fn largest_holder(groups: impl Iterator<Item = (Holder, u64)>) -> Option<(Holder, u64)> {
    let (mut largest, mut total): (Option<(Holder, u64)>, u64) = (None, 0);
    for (group, held) in groups {
        let is_larger_name = group.address.is_none() && held > total;
        if is_larger_name || (largest.as_ref().is_some_and(|(known, _)| known.name == group.name) && 2 * held >= total)
        {
            total = total.max(held);
            largest = Some((group, held));
        }
    }
    largest
}

impl fmt::Display for Holder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.name {
            Name::Unidentified => formatter.write_str("a client without a finished handshake")?,
            Name::Tunnel => formatter.write_str("a native client that uses TCP")?,
            Name::Anonymous => formatter.write_str("a client without a name")?,
            // A certificate from another CA may have any characters in its name.
            Name::Known(name) => write!(formatter, "\"{}\"", name.escape_debug())?,
        }
        match (self.address, self.port) {
            (Some(address), Some(port)) => write!(formatter, " at {}", SocketAddr::new(address, port)),
            (Some(address), None) => write!(formatter, " at {address}"),
            (None, _) => Ok(()),
        }
    }
}

/// A limit and its reserve. Clones share the slots.
#[derive(Clone)]
pub struct Pool(Arc<Mutex<Accounts>>);

/// One slot of a pool, which is released when this value is dropped.
pub struct Slot {
    pool: Pool,
    holder: Holder,
    grant: Grant,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Grant {
    Ordinary,
    /// The slot is from the reserve. `level` is the position of the minority among the holder's groups.
    Reserved {
        level: usize,
    },
}

#[derive(Default)]
struct Accounts {
    limit: usize,
    all: Count,
    groups: BTreeMap<Holder, Count>,
    reserved_by_level: [usize; REACH_QUARTERS.len()],
}

#[derive(Clone, Copy, Default)]
struct Count {
    held: usize,
    /// The part of `held` that is from the reserve.
    reserved: usize,
}

impl Pool {
    /// Creates a pool in which a caller that is alone gets `limit` slots.
    #[must_use]
    pub fn new(limit: usize) -> Pool {
        Pool(Arc::new(Mutex::new(Accounts { limit, ..Accounts::default() })))
    }

    /// Returns the highest limit that leaves its reserve within `capacity`.
    #[must_use]
    pub fn limit_within(capacity: usize) -> usize {
        capacity - capacity.div_ceil(LIMIT_PER_RESERVE + 1)
    }

    /// Returns the number of slots that a caller that is alone gets.
    #[must_use]
    pub fn limit(&self) -> usize {
        self.0.lock().limit
    }

    /// Changes the limit, and with it the reserve. Slots that are in use stay with their holders.
    pub fn set_limit(&self, limit: usize) {
        self.0.lock().limit = limit;
    }

    /// Returns the number of slots, including the reserve.
    #[must_use]
    pub fn capacity(&self) -> usize {
        let limit = self.limit();
        limit + limit.div_ceil(LIMIT_PER_RESERVE)
    }

    /// Returns the number of slots in use.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.lock().all.held
    }

    /// Takes a slot, unless the holder has used up its share.
    #[must_use]
    pub fn take(&self, holder: &Holder) -> Option<Slot> {
        let grant = self.0.lock().take(holder)?;
        Some(Slot { pool: self.clone(), holder: holder.clone(), grant })
    }

    /// Returns the [`largest_holder`] of slots.
    #[must_use]
    pub fn largest_holder(&self) -> Option<(Holder, u64)> {
        largest_holder(self.0.lock().groups.iter().map(|(group, count)| (group.clone(), count.held as u64)))
    }
}

impl Slot {
    /// Passes the slot to another holder, unless that holder has used up its share. Returns whether it did.
    #[must_use]
    pub fn pass_to(&mut self, holder: &Holder) -> bool {
        let mut accounts = self.pool.0.lock();
        accounts.remove(&self.holder, self.grant);
        let Some(grant) = accounts.take(holder) else {
            accounts.add(&self.holder, self.grant);
            return false;
        };
        self.holder = holder.clone();
        self.grant = grant;
        true
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.pool.0.lock().remove(&self.holder, self.grant);
    }
}

impl Accounts {
    /// Counts one more slot if the holder may have it.
    fn take(&mut self, holder: &Holder) -> Option<Grant> {
        let grant = if self.all.held < self.limit { Grant::Ordinary } else { self.decide_in_shortage(holder)? };
        self.add(holder, grant);
        Some(grant)
    }

    fn decide_in_shortage(&self, holder: &Holder) -> Option<Grant> {
        let mut enclosing = self.all;
        for (level, group) in holder.groups().enumerate() {
            let count = self.groups.get(&group).copied().unwrap_or_default();
            if 2 * count.held < enclosing.held {
                // Released slots go to the widest groups that need the reserve. Otherwise a caller that
                // replaces its watches would lose all of its ordinary slots to a leak.
                let has_precedence = self.reserved_by_level[..level].iter().all(|reserved| *reserved == 0);
                if has_precedence && self.all.held - self.all.reserved < self.limit {
                    return Some(Grant::Ordinary);
                }
                let reach = (self.limit.div_ceil(LIMIT_PER_RESERVE) * REACH_QUARTERS[level]).div_ceil(4);
                if count.reserved + self.all.reserved < reach {
                    return Some(Grant::Reserved { level });
                }
            }
            enclosing = count;
        }
        None
    }

    fn add(&mut self, holder: &Holder, grant: Grant) {
        self.all.add(grant);
        holder.groups().for_each(|group| self.groups.entry(group).or_default().add(grant));
        if let Grant::Reserved { level } = grant {
            self.reserved_by_level[level] += 1;
        }
    }

    fn remove(&mut self, holder: &Holder, grant: Grant) {
        self.all.remove(grant);
        for group in holder.groups() {
            let count = self.groups.get_mut(&group).expect("every group of a slot's holder is counted");
            count.remove(grant);
            if count.held == 0 {
                self.groups.remove(&group);
            }
        }
        if let Grant::Reserved { level } = grant {
            self.reserved_by_level[level] -= 1;
        }
    }
}

impl Count {
    fn add(&mut self, grant: Grant) {
        self.held += 1;
        self.reserved += usize::from(grant != Grant::Ordinary);
    }

    fn remove(&mut self, grant: Grant) {
        self.held -= 1;
        self.reserved -= usize::from(grant != Grant::Ordinary);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    const LIMIT: usize = 1024;

    fn caller(name: &str, machine: u8, port: u16) -> Holder {
        Holder::on_connection(Some(name.into()), Some(([10, 0, 0, machine], port).into()))
    }

    fn take_all(pool: &Pool, holder: &Holder) -> Vec<Slot> {
        std::iter::from_fn(|| pool.take(holder)).collect()
    }

    #[test]
    fn a_caller_that_is_alone_gets_the_whole_limit_and_no_more() {
        let pool = Pool::new(LIMIT);
        assert_eq!(take_all(&pool, &caller("ann", 1, 1)).len(), LIMIT);
        assert_eq!(pool.used(), 0);
        assert!(pool.0.lock().groups.is_empty());
    }

    #[test]
    fn each_newcomer_leaves_half_of_the_reserve() {
        let pool = Pool::new(LIMIT);
        let taken = ["a", "b", "c", "d"].map(|name| take_all(&pool, &caller(name, 1, 1)));
        assert_eq!(taken.each_ref().map(Vec::len), [LIMIT, 128, 64, 32]);
    }

    #[test]
    fn a_leak_that_looks_like_many_callers_leaves_slots_to_wider_groups() {
        let pool = Pool::new(LIMIT);
        let connections: Vec<_> = (0..2000).flat_map(|port| take_all(&pool, &caller("leaky", 1, port))).collect();
        assert_eq!(connections.len(), LIMIT + 128);
        let machines: Vec<_> = (2..200).flat_map(|machine| take_all(&pool, &caller("leaky", machine, 1))).collect();
        assert_eq!(machines.len(), 64);
        assert_eq!(take_all(&pool, &caller("other", 1, 1)).len(), 32);
    }

    #[test]
    fn a_caller_that_replaces_its_slots_keeps_them_next_to_a_leak() {
        for (name, connections) in [("steady", 1), ("steady", u16::MAX), ("leaky", u16::MAX)] {
            let (pool, steady) = (Pool::new(LIMIT), caller(name, 1, 1));
            let mut kept: Vec<_> = (0..400).map(|_| pool.take(&steady).unwrap()).collect();
            let mut leaked = take_all(&pool, &caller("leaky", 2, 0));
            for round in 0..10_000 {
                kept.remove(0);
                leaked.extend(take_all(&pool, &caller("leaky", 2, round % connections)));
                kept.push(pool.take(&steady).expect("the leak has taken the slots of the steady caller"));
            }
        }
    }

    #[test]
    fn a_handshake_gets_in_and_its_name_decides() {
        let (pool, address) = (Pool::new(LIMIT), IpAddr::from([10, 0, 0, 1]));
        let _leaked = take_all(&pool, &Holder::at(Some("leaky".into()), address));
        let mut slot = pool.take(&Holder::unidentified(address)).unwrap();
        assert!(!slot.pass_to(&Holder::at(Some("leaky".into()), address)));
        assert!(slot.pass_to(&Holder::at(None, address)));
        assert_eq!(pool.used(), LIMIT + 1);
    }

    #[test]
    fn the_largest_holder_is_named_as_precisely_as_possible() {
        let pool = Pool::new(LIMIT);
        let largest = || pool.largest_holder().map(|(holder, held)| format!("{holder}: {held}"));
        assert_eq!(largest(), None);
        let mut slots: Vec<_> = (1..=5).map(|machine| pool.take(&caller("fleet\n", machine, 1))).collect();
        slots.extend((0..4).map(|_| pool.take(&caller("single", 1, 1))));
        assert_eq!(largest().unwrap(), r#""fleet\n": 5"#);
        slots.extend((2..6).map(|port| pool.take(&caller("fleet\n", 2, port))));
        assert_eq!(largest().unwrap(), r#""fleet\n" at 10.0.0.2: 5"#);
        slots.extend((0..6).map(|_| pool.take(&caller("single", 1, 1))));
        assert_eq!(largest().unwrap(), r#""single" at 10.0.0.1:1: 10"#);
    }

    #[test]
    fn a_limit_and_its_reserve_fit_into_the_capacity() {
        assert_eq!(Pool::limit_within(5120), 4096);
        assert!((0..1000).all(|capacity| Pool::new(Pool::limit_within(capacity)).capacity() <= capacity));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn slots_are_bounded_and_none_is_wasted(
            steps in prop::collection::vec((0..6_u8, 0..4_u8, 0..3_u8, 0..3_u16, any::<prop::sample::Index>()), 0..300),
        ) {
            let (pool, mut slots) = (Pool::new(32), Vec::<Slot>::new());
            for (action, name, machine, port, position) in steps {
                let holder = caller(&name.to_string(), machine, port);
                let chosen = (!slots.is_empty()).then(|| position.index(slots.len()));
                match (action, chosen) {
                    (0, Some(chosen)) => drop(slots.swap_remove(chosen)),
                    (1, Some(chosen)) => prop_assert!(slots[chosen].pass_to(&holder) || slots.len() > 32),
                    _ => match pool.take(&holder) {
                        Some(slot) => slots.push(slot),
                        None => prop_assert!(slots.len() >= 32),
                    },
                }
                prop_assert!(pool.used() == slots.len() && slots.len() <= pool.capacity());
            }
        }
    }
}
