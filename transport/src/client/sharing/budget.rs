//! An amount of memory that callers share fairly (`docs/decisions/0034-fairness.md`).
//!
//! A caller that is alone can reserve the *limit*. The capacity is half as much again, and a caller must
//! leave as much of it free as it holds. What its address and its name hold counts too, but less, so a
//! program gains little by opening more connections. This is the dynamic threshold with which network
//! switches share their buffers.
//!
//! The first half of the limit is handed out without asking who the caller is, so a node that is not short
//! of memory takes no lock.

use bytes::Bytes;
use parking_lot::Mutex;
use protocol::internal::CallerKey;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// The inverse of the weight of each group's memory, from the widest group to the narrowest.
const DIVISORS: [usize; CallerKey::LEVELS] = [4, 4, 2];
/// A connection that holds no more than this needs only free memory, so that no flood blocks its renewals.
const SMALL_BYTES_MAX: usize = 4 << 10;
/// Up to this use, a budget needs no consent, so that ordinary requests always make progress.
const UNASKED_BYTES_MAX: usize = 2 << 20;
/// After this wait, a request of any size may be the only large one without consent. The requests behind it
/// on its connection would otherwise wait forever.
const CONSENT_WAIT_MAX: Duration = Duration::from_millis(500);
/// A release wakes only one waiter, which may be unable to use it. The others try again after this time.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// A shared limit on memory. Clones share the memory.
#[derive(Clone)]
pub struct Budget(Arc<Shared>);

#[derive(Default)]
struct Shared {
    limit: usize,
    /// Up to this use, no caller is recorded.
    plenty: usize,
    capacity: usize,
    used: AtomicUsize,
    /// The bytes of each group that holds any beyond `plenty`.
    groups: Mutex<HashMap<u32, usize>>,
    released: Notify,
    /// The number of callers that wait for `released`.
    waiting: AtomicUsize,
    /// Asks the owner of all budgets whether the process can grow by these bytes.
    grant: Option<Box<dyn Fn(usize) -> bool + Send + Sync>>,
}

/// Memory that counts against its budget until this value is dropped.
pub struct Reservation {
    budget: Budget,
    bytes: usize,
    holder: Option<CallerKey>,
}

impl Budget {
    /// Creates a budget of which a caller that is alone gets `limit` bytes.
    #[must_use]
    pub fn new(limit: usize) -> Budget {
        Budget::within(limit, |_| true)
    }

    /// Like [`new`](Budget::new), but large reservations also need the consent of `grant`.
    #[must_use]
    pub fn within(limit: usize, grant: impl Fn(usize) -> bool + Send + Sync + 'static) -> Budget {
        let (plenty, capacity) = (limit / 2, limit + limit / 2);
        Budget(Arc::new(Shared { limit, plenty, capacity, grant: Some(Box::new(grant)), ..Shared::default() }))
    }

    /// Creates a budget that goes to whoever asks first.
    pub(crate) fn without_reserve(limit: usize) -> Budget {
        Budget(Arc::new(Shared { limit, plenty: limit, capacity: limit, ..Shared::default() }))
    }

    /// Returns the most bytes that all callers together can reserve.
    #[must_use]
    pub fn capacity(&self) -> usize {
        self.0.capacity
    }

    /// Returns the reserved bytes.
    #[must_use]
    pub fn used(&self) -> usize {
        self.0.used.load(Ordering::Relaxed)
    }

    /// Whether at most half of the limit is in use.
    #[must_use]
    pub fn has_plenty(&self) -> bool {
        self.used() <= self.0.plenty
    }

    /// Reserves memory if the caller's share allows it. Anything larger than the limit takes the limit,
    /// because it would never fit otherwise.
    #[must_use]
    pub fn try_take(&self, caller: CallerKey, bytes: usize) -> Option<Reservation> {
        self.try_take_asking_above(caller, bytes, UNASKED_BYTES_MAX)
    }

    fn try_take_asking_above(&self, caller: CallerKey, bytes: usize, unasked_max: usize) -> Option<Reservation> {
        let Shared { limit, plenty, capacity, used, groups, grant, .. } = &*self.0;
        let bytes = bytes.min(*limit);
        let add_up_to = |most: usize| {
            let add = |used: usize| Some(used + bytes).filter(|sum| *sum <= most);
            // A grant counts as use, so it is requested only for bytes that fit.
            let is_allowed = |sum| sum <= unasked_max || grant.as_ref().is_none_or(|grant| grant(bytes));
            (bytes <= SMALL_BYTES_MAX || add(self.used()).is_some_and(is_allowed))
                && used.fetch_update(Ordering::Relaxed, Ordering::Relaxed, add).is_ok()
        };
        if bytes == 0 || add_up_to(*plenty) {
            return Some(Reservation { budget: self.clone(), bytes, holder: None });
        }
        let mut groups = groups.lock();
        let held = caller.0.map(|group| groups.get(&group).copied().unwrap_or(0));
        let is_small = held[CallerKey::LEVELS - 1] + bytes <= SMALL_BYTES_MAX;
        let left_free: usize = if is_small { 0 } else { held.iter().zip(DIVISORS).map(|(held, by)| held / by).sum() };
        add_up_to(capacity.saturating_sub(left_free)).then(|| {
            caller.0.into_iter().for_each(|group| *groups.entry(group).or_default() += bytes);
            Reservation { budget: self.clone(), bytes, holder: Some(caller) }
        })
    }

    /// Reserves memory without any check, in place of a reservation of the same size that has just ended.
    #[must_use]
    pub fn take_again(&self, caller: CallerKey, bytes: usize) -> Reservation {
        let (bytes, mut groups) = (bytes.min(self.0.limit), self.0.groups.lock());
        self.0.used.fetch_add(bytes, Ordering::Relaxed);
        caller.0.into_iter().for_each(|group| *groups.entry(group).or_default() += bytes);
        Reservation { budget: self.clone(), bytes, holder: Some(caller) }
    }

    /// Waits until the caller's share allows these bytes, and reserves them.
    pub async fn take(&self, caller: CallerKey, bytes: usize) -> Reservation {
        match self.try_take(caller, bytes) {
            Some(reservation) => reservation,
            None => Box::pin(self.wait_for(caller, bytes)).await,
        }
    }

    async fn wait_for(&self, caller: CallerKey, bytes: usize) -> Reservation {
        let began = tokio::time::Instant::now();
        let _waiting = Waiting::new(&self.0.waiting);
        loop {
            let unasked_max = UNASKED_BYTES_MAX + if began.elapsed() < CONSENT_WAIT_MAX { 0 } else { bytes };
            if let Some(reservation) = self.try_take_asking_above(caller, bytes, unasked_max) {
                // The release may have been large enough for the next waiter too.
                self.0.released.notify_one();
                return reservation;
            }
            let _woken = tokio::time::timeout(RETRY_INTERVAL, self.0.released.notified()).await;
        }
    }
}

impl Reservation {
    /// Releases all but these bytes.
    pub fn shrink_to(&mut self, bytes: usize) {
        let released = self.bytes.saturating_sub(bytes);
        self.bytes -= released;
        let Shared { used, groups, released: notify, waiting, .. } = &*self.budget.0;
        if let Some(CallerKey(of_holder)) = self.holder {
            let mut groups = groups.lock();
            for group in of_holder {
                let rest = groups.remove(&group).unwrap_or(0) - released;
                groups.extend((rest > 0).then_some((group, rest)));
            }
        }
        used.fetch_sub(released, Ordering::SeqCst);
        if waiting.load(Ordering::SeqCst) > 0 {
            notify.notify_one();
        }
    }
}

/// Counts a waiting caller until it is dropped.
struct Waiting<'a>(&'a AtomicUsize);

impl Waiting<'_> {
    fn new(count: &AtomicUsize) -> Waiting<'_> {
        count.fetch_add(1, Ordering::SeqCst);
        // Either the caller's next attempt sees a release, or that release sees the caller.
        std::sync::atomic::fence(Ordering::SeqCst);
        Waiting(count)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl std::fmt::Debug for Reservation {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("Reservation").field("bytes", &self.bytes).finish_non_exhaustive()
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if self.bytes > 0 {
            self.shrink_to(0);
        }
    }
}

/// Keeps a value until the last clone of the bytes is dropped.
pub fn keeping(bytes: Bytes, value: impl Send + 'static) -> Bytes {
    struct Keeper<T>(Bytes, T);

    impl<T> AsRef<[u8]> for Keeper<T> {
        fn as_ref(&self) -> &[u8] {
            &self.0
        }
    }

    Bytes::from_owner(Keeper(bytes, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use std::pin::pin;

    const MIB: usize = 1 << 20;

    fn take_all(budget: &Budget, caller: impl Fn(u32) -> [u32; 3]) -> Vec<Reservation> {
        (0..).map_while(|turn| budget.try_take(CallerKey(caller(turn)), MIB)).collect()
    }

    #[test]
    fn a_caller_that_is_alone_gets_the_limit_and_leaves_memory_to_others() {
        let budget = Budget::new(64 * MIB);
        let hog = take_all(&budget, |_| [1, 11, 111]);
        assert_eq!(hog.len(), 64);
        assert_eq!(take_all(&budget, |_| [1, 11, 112]).len(), 8, "another connection");
        assert_eq!(take_all(&budget, |_| [2, 21, 211]).len(), 16, "another user");
        drop(hog);
        assert!(budget.used() == 0 && budget.0.groups.lock().is_empty());
    }

    #[test]
    fn a_flood_on_many_connections_blocks_neither_small_requests_nor_other_users() {
        let budget = Budget::new(64 * MIB);
        let _flood = take_all(&budget, |turn| [1, 11, 1000 + turn]);
        assert!(budget.try_take(CallerKey([1, 11, 111]), 200).is_some());
        assert!(budget.try_take(CallerKey([2, 21, 211]), 16 * MIB).is_some());
    }

    #[tokio::test]
    async fn a_request_above_the_limit_waits_for_the_memory_of_shared_bytes() {
        let (budget, caller) = (Budget::new(16 * MIB), CallerKey([1, 11, 111]));
        let held = keeping(vec![0; 10 * MIB].into(), budget.try_take(caller, 10 * MIB).unwrap());
        let (clone, mut large) = (held.slice(1..), pin!(budget.take(caller, 100 * MIB)));
        drop(held);
        assert!(large.as_mut().now_or_never().is_none());
        drop(clone);
        let _reserved = large.await;
        assert_eq!(budget.used(), 16 * MIB);
    }

    #[test]
    fn without_consent_only_small_reservations_and_the_first_bytes_succeed() {
        let (budget, caller) = (Budget::within(100 * MIB, |_| false), CallerKey::default());
        let mut first = budget.try_take(caller, 2 * MIB).unwrap();
        assert!(budget.try_take(caller, MIB).is_none() && budget.try_take(caller, 100).is_some());
        first.shrink_to(100);
        assert!(budget.used() == 100 && budget.try_take(caller, MIB).is_some());
        assert!(budget.try_take(caller, 2 * MIB).is_none());
    }

    #[tokio::test]
    async fn a_large_request_gets_an_empty_budget_in_the_end_and_a_refusal_asks_for_no_consent() {
        let (budget, caller) = (Budget::within(100 * MIB, |_| false), CallerKey::default());
        let _large = budget.take(caller, 50 * MIB).await;
        let full = Budget::within(MIB, |_| panic!("the bytes do not fit"));
        let _all = full.try_take(caller, MIB).unwrap();
        assert!(full.try_take(caller, MIB).is_none());
    }
}
