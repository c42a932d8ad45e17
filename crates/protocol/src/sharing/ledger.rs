//! Finds the accounts of a node, and reports who uses its limits.

use super::book::Book;
use super::source::{CallerKey, Source};
use super::{Account, Holder, Kind, Plan, Reservation, Resource, largest_holder};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// Unused names and addresses are kept below this number, so that a program that connects for each request keeps its
/// rate and appears in the load.
const ACCOUNTS_KEPT: usize = 4096;

/// What a ledger needs from its process. `()` has enough memory and no log.
pub trait Machine: Send + Sync + 'static {
    /// Whether the measured memory is close to what the kernel allows.
    fn is_short_of_memory(&self) -> bool {
        false
    }

    /// May log a refusal. The message is costly to make.
    fn log_refusal(&self, _message: &dyn Fn() -> String) {}
}

impl Machine for () {}

/// The accounts of a node.
pub struct Ledger {
    book: Arc<Book>,
    /// The accounts, and how many were left after the unused ones were last removed.
    accounts: Mutex<(BTreeMap<Holder, Account>, usize)>,
    /// The account of the node itself.
    own: Source,
    refusals: [AtomicU64; Resource::ALL.len()],
}

/// A caller has used up its share of a limit.
#[derive(Debug, thiserror::Error)]
#[error(
    "this node has reached its limit of {0}, and this client has used up its share; close some of them, or try another node"
)]
pub struct ShareUsedUp(String);

impl Ledger {
    /// Creates a ledger in which nobody holds anything.
    pub fn new(plan: Plan, machine: impl Machine) -> Ledger {
        let book = Arc::new(Book::new(plan, Box::new(machine)));
        Ledger { book, accounts: Mutex::default(), own: Source::new(None, None), refusals: Default::default() }
    }

    /// The limits while there is enough memory.
    pub fn plan(&self) -> &Plan {
        &self.book.plan
    }

    /// Returns the account of a connection, or that of the node itself. Only the first call needs a lookup.
    pub fn account<'a>(&'a self, source: Option<&'a Source>) -> &'a Account {
        let source = source.unwrap_or(&self.own);
        source.account.get_or_init(|| self.open_with_key(&Holder::of(source), source.key()))
    }

    /// Returns the account of a group. It is meant for slots, for which nobody waits.
    pub fn open(&self, holder: &Holder) -> Account {
        self.open_with_key(holder, CallerKey::default())
    }

    /// Returns all accounts in the order of their holders.
    pub fn accounts(&self) -> Vec<Account> {
        self.accounts.lock().0.values().cloned().collect()
    }

    /// Takes one slot.
    ///
    /// # Errors
    /// When the account has used up its share.
    pub fn admit(&self, account: &Account, resource: Resource) -> Result<Reservation, ShareUsedUp> {
        account.try_take(resource, 1).ok_or_else(|| self.refuse(account, resource))
    }

    /// Counts and sometimes logs that an account gets no slot.
    pub fn refuse(&self, account: &Account, resource: Resource) -> ShareUsedUp {
        self.refusals[resource as usize].fetch_add(1, Relaxed);
        let limit = self.limit(resource);
        let cause = if limit < self.plan().limit(resource) { " (lowered because memory is short)" } else { "" };
        let limit = format!("{limit} {}{cause}", resource.description());
        self.book.machine.log_refusal(&|| {
            let largest = self.largest_holder(resource).map(|(largest, held)| format!("; {largest} holds {held}"));
            let largest = largest.unwrap_or_default();
            format!("{} was refused, because the limit of {limit} is reached{largest}", account.holder())
        });
        ShareUsedUp(limit)
    }

    /// The limit that is in effect.
    pub fn limit(&self, resource: Resource) -> usize {
        self.book.limit(resource)
    }

    /// The amount that all accounts hold.
    pub fn used(&self, resource: Resource) -> usize {
        self.book.row(resource).held.load(Relaxed)
    }

    /// The memory that is charged for some kinds of resources.
    pub fn used_bytes(&self, counts: impl Fn(Kind) -> bool) -> usize {
        self.book.bytes(counts)
    }

    /// The number of slots that were refused.
    pub fn refusals(&self, resource: Resource) -> u64 {
        self.refusals[resource as usize].load(Relaxed)
    }

    /// Returns the [`largest_holder`] of a resource.
    pub fn largest_holder(&self, resource: Resource) -> Option<(Holder, u64)> {
        largest_holder(self.accounts().iter().map(|account| (account.holder().clone(), account.held(resource) as u64)))
    }

    fn open_with_key(&self, holder: &Holder, key: CallerKey) -> Account {
        let (accounts, kept) = &mut *self.accounts.lock();
        if accounts.len() >= ACCOUNTS_KEPT.max(2 * *kept) {
            let is_used = |account: &Account| Arc::strong_count(&account.0) > 1;
            accounts.retain(|holder, account| is_used(account) || holder.port.is_none());
            if accounts.values().filter(|account| !is_used(account)).count() >= ACCOUNTS_KEPT {
                accounts.retain(|_, account| is_used(account));
            }
            *kept = accounts.len();
        }
        let mut path = Vec::new();
        for group in holder.groups() {
            let new = |group: &Holder| Account::new(self.book.clone(), group.clone(), key, path.clone());
            path.push(accounts.entry(group).or_insert_with_key(new).clone());
        }
        path.pop().expect("every holder has a name")
    }
}
