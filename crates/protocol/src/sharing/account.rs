//! What one caller holds.
//!
//! Invariant: a reservation counts in its account, in the ancestors of that account, and in the total.

use super::book::{Book, Grant};
use super::source::CallerKey;
use super::{Holder, Resource};
use bytes::Bytes;
use std::any::Any;
use std::fmt;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};
use std::sync::{Arc, OnceLock};

/// The account of a name, of that name at one address, or of one connection from there. Clones share everything.
#[derive(Clone)]
pub struct Account(pub(super) Arc<Node>);

pub(super) struct Node {
    pub(super) book: Arc<Book>,
    pub(super) key: CallerKey,
    holder: Holder,
    /// The enclosing accounts, beginning with the widest.
    ancestors: Vec<Account>,
    held: [AtomicUsize; Resource::ALL.len()],
    /// The parts of `held` that are from the reserves.
    reserved: [AtomicUsize; Resource::ALL.len()],
    attachment: OnceLock<Box<dyn Any + Send + Sync>>,
}

/// An amount that counts against its account until this value is dropped.
#[derive(Debug)]
pub struct Reservation {
    account: Account,
    resource: Resource,
    amount: usize,
    grant: Grant,
}

impl Account {
    pub(super) fn new(book: Arc<Book>, holder: Holder, key: CallerKey, ancestors: Vec<Account>) -> Account {
        let (held, reserved, attachment) = Default::default();
        Account(Arc::new(Node { book, key, holder, ancestors, held, reserved, attachment }))
    }

    /// Whose account this is.
    #[must_use]
    pub fn holder(&self) -> &Holder {
        &self.0.holder
    }

    /// Returns the accounts from that of the name down to this one.
    pub(super) fn path(&self) -> impl Iterator<Item = &Account> {
        self.0.ancestors.iter().chain([self])
    }

    /// The account of the name, to which quotas apply.
    #[must_use]
    pub fn user(&self) -> &Account {
        self.0.ancestors.first().unwrap_or(self)
    }

    /// The account of the name at its address.
    #[must_use]
    pub fn host(&self) -> &Account {
        self.0.ancestors.get(1).unwrap_or(self)
    }

    /// The amount that this account and its descendants hold.
    #[must_use]
    pub fn held(&self, resource: Resource) -> usize {
        self.0.held[resource as usize].load(Relaxed)
    }

    /// Returns the node's own records about this account. An account has records of only one type.
    #[must_use]
    pub fn records<T: Any + Default + Send + Sync>(&self) -> &T {
        self.0.attachment.get_or_init(|| Box::new(T::default())).downcast_ref().expect("the type is always the same")
    }

    /// Takes an amount, unless the account has used up its share.
    #[must_use]
    pub fn try_take(&self, resource: Resource, amount: usize) -> Option<Reservation> {
        self.ask(resource, amount, !self.is_contended(resource))
    }

    /// Records memory that is in use already. It may exceed the limit, which then admits nothing more.
    #[must_use]
    pub fn charge(&self, resource: Resource, amount: usize) -> Reservation {
        let mut reservation = Reservation { account: self.clone(), resource, amount: 0, grant: Grant::Ordinary };
        reservation.resize(amount);
        reservation
    }

    /// Counts one more, unless the account's user has `max` already.
    #[must_use]
    pub fn count_up_to(&self, resource: Resource, max: u64) -> Option<Reservation> {
        let _one_at_a_time = self.0.book.row(resource).waiters.lock();
        ((self.user().held(resource) as u64) < max).then(|| self.charge(resource, 1))
    }

    pub(super) fn ask(&self, resource: Resource, amount: usize, has_turn: bool) -> Option<Reservation> {
        let grant = self.0.book.grant(self, resource, amount, has_turn)?;
        let reservation = Reservation { account: self.clone(), resource, amount, grant };
        reservation.add_to_accounts(amount);
        Some(reservation)
    }

    pub(super) fn reserved(&self, resource: Resource) -> usize {
        self.0.reserved[resource as usize].load(Relaxed)
    }
}

impl fmt::Debug for Account {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.holder().fmt(formatter)
    }
}

impl Reservation {
    /// The reserved amount.
    #[must_use]
    pub fn amount(&self) -> usize {
        self.amount
    }

    /// Corrects the amount when the real size is known. Like [`Account::charge`], this cannot fail.
    pub fn resize(&mut self, amount: usize) {
        let before = std::mem::replace(&mut self.amount, amount);
        // Atomic additions wrap around, so they also subtract.
        let change = amount.wrapping_sub(before);
        self.add_to_accounts(change);
        let row = self.account.0.book.row(self.resource);
        let total = row.held.fetch_add(change, SeqCst);
        if amount < before && row.has_waiters.load(SeqCst) {
            // Asking all waiters at every release would take quadratic time, so they are asked once the reserve is unused.
            let was_beyond_limit = self.grant != Grant::Ordinary || total > self.account.0.book.limit(self.resource);
            let is_reserve_free = was_beyond_limit
                && row.reserved_above(CallerKey::LEVELS) == 0
                && before - amount > self.account.0.book.plan.allowance;
            row.serve(self.resource, Some(if is_reserve_free { &[] } else { &self.account.0.key.0 }));
        }
    }

    /// Passes the amount to another account, unless that one has used up its share. Returns whether it did.
    #[must_use]
    pub fn pass_to(&mut self, account: &Account) -> bool {
        let amount = self.amount;
        self.resize(0);
        let is_passed = account.try_take(self.resource, amount).map(|passed| *self = passed).is_some();
        self.resize(amount);
        is_passed
    }

    fn add_to_accounts(&self, change: usize) {
        for account in self.account.path() {
            account.0.held[self.resource as usize].fetch_add(change, Relaxed);
        }
        if let Grant::Reserved { level } = self.grant {
            self.account.0.book.row(self.resource).reserved[usize::from(level)].fetch_add(change, Relaxed);
            for account in self.account.path() {
                account.0.reserved[self.resource as usize].fetch_add(change, Relaxed);
            }
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

/// Keeps a value until the last clone of the bytes is dropped.
pub fn keeping(bytes: impl AsRef<[u8]> + Send + 'static, value: impl Send + 'static) -> Bytes {
    struct Keeper<B, T>(B, T);

    impl<B: AsRef<[u8]>, T> AsRef<[u8]> for Keeper<B, T> {
        fn as_ref(&self) -> &[u8] {
            self.0.as_ref()
        }
    }

    Bytes::from_owner(Keeper(bytes, value))
}
