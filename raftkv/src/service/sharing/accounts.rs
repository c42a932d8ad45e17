//! Counts the connections, the watches and the requests of each caller, and enforces the quotas on them.
//!
//! An *account* belongs to one name at one IP address. The [`Source`] of a connection refers to its
//! account, so a request needs no lookup. Members have no accounts, because the node to which a client is
//! connected has already counted the requests that it forwards.
//!
//! The limits on connections bound the number of accounts in use. The others are removed as the table grows.

use parking_lot::Mutex;
use protocol::internal::Source;
use protocol::internal::control::{Quota, QuotaKind, Quotas};
use replica::internal::gate::Refusal;
use replica::internal::shared_state::SharedState;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use storage::internal::QuotaKind as StoredKind;
use tokio::time::{sleep, timeout};

/// Accounts without connections are kept below this number, so that a program that connects for each
/// request keeps its rate and appears in the load.
const ACCOUNTS_KEPT: usize = 4096;
/// A caller that is refused usually tries again at once, so only some refusals are logged.
const LOG_INTERVAL: Duration = Duration::from_secs(5);
/// A user that has been idle may send the requests of this time at once.
const BURST_TIME: Duration = Duration::from_secs(1);
/// How long a request may wait for the rate of its user.
const RATE_WAIT_MAX: Duration = Duration::from_secs(30);

/// The name and the address of an account.
pub(super) type AccountId = (Option<Arc<str>>, Option<IpAddr>);
/// A kind of quota, the name of its user, and its maximum.
type UserQuota<'s> = (QuotaKind, &'s str, u64);

/// The accounts of a node.
pub(crate) struct Accounts {
    state: Arc<SharedState>,
    table: Mutex<Table>,
    /// When a refusal was last logged.
    logged_at: Arc<Mutex<Option<Instant>>>,
}

#[derive(Default)]
struct Table {
    accounts: HashMap<AccountId, Arc<Account>>,
    users: HashMap<Option<Arc<str>>, Weak<User>>,
    /// The number of accounts that were left after the last removal.
    in_use: usize,
}

/// What the quotas count for all accounts with one name.
#[derive(Default)]
struct User {
    held: Held,
    /// The time up to which the user has used up its rate.
    paid_until: Mutex<Option<Instant>>,
    /// The requests that wait for the rate lock this in turn, and each of them holds a reference.
    queue: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Default)]
pub(super) struct Held {
    pub(super) connections: AtomicU64,
    pub(super) watches: AtomicU64,
}

/// The use of a node by one name at one address. `load.rs` resets and reads the traffic.
pub(super) struct Account {
    user: Arc<User>,
    logged_at: Arc<Mutex<Option<Instant>>>,
    pub(super) held: Held,
    pub(super) requests: AtomicU64,
    pub(super) bytes_in: AtomicU64,
    pub(super) bytes_out: AtomicU64,
    pub(super) refusals: AtomicU64,
}

/// A connection or a watch, which counts until this value is dropped.
pub(crate) struct Counted {
    account: Arc<Account>,
    counter: fn(&Held) -> &AtomicU64,
}

impl Drop for Counted {
    fn drop(&mut self) {
        (self.counter)(&self.account.held).fetch_sub(1, Relaxed);
        (self.counter)(&self.account.user.held).fetch_sub(1, Relaxed);
    }
}

impl User {
    /// Charges a request, or returns the time until the rate allows it.
    fn pay(&self, per_second: u64, burst: Duration) -> Result<(), Duration> {
        let (now, mut paid_until) = (Instant::now(), self.paid_until.lock());
        let next = paid_until.unwrap_or(now).max(now) + Duration::from_nanos(1_000_000_000 / per_second.max(1));
        if next > now + burst {
            return Err(next - (now + burst));
        }
        *paid_until = Some(next);
        Ok(())
    }
}

/// Returns the account of a client's connection.
pub(super) fn account_of(source: Option<&Arc<Source>>) -> Option<&Arc<Account>> {
    source?.attachment().map(|connection: &Counted| &connection.account)
}

/// Counts and sometimes logs a refusal because of a limit of this node.
pub(crate) fn note_limit(source: Option<&Arc<Source>>, reason: &str) {
    source.zip(account_of(source)).inspect(|(source, account)| account.refuse(source, reason));
}

impl Account {
    fn refuse(&self, source: &Source, reason: &str) {
        self.refusals.fetch_add(1, Relaxed);
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!("{source} was refused: {reason}");
        }
    }
}

impl Accounts {
    pub(crate) fn new(state: Arc<SharedState>) -> Accounts {
        Accounts { state, table: Mutex::default(), logged_at: Arc::default() }
    }

    /// Counts a connection for as long as its source exists.
    pub(crate) fn connect(&self, source: &Source) -> Result<(), Refusal> {
        let account = self.account((source.name().cloned(), source.address().map(|address| address.ip())));
        // Root must be able to connect in order to change the quota.
        let is_root =
            source.name().is_some_and(|name| self.state.is_guarded() && self.state.reader().access().is_root(name));
        let quota = self.quota(QuotaKind::Connections, source).filter(|_| !is_root);
        let counted = count(&account, |held| &held.connections, quota);
        counted
            .map(|counted| source.attach(counted))
            .inspect_err(|refused| account.refuse(source, &refused.to_string()))
    }

    /// Counts a watch.
    pub(crate) fn watch(&self, source: Option<&Arc<Source>>) -> Result<Option<Counted>, Refusal> {
        let Some((source, account)) = source.zip(account_of(source)) else { return Ok(None) };
        count(account, |held| &held.watches, self.quota(QuotaKind::Watches, source)).map(Some)
    }

    /// Charges a request to the rate of its user. A request that may release a lock can overdraw the rate, so
    /// that the user's other requests do not keep it from doing so.
    pub(crate) fn charge(&self, source: Option<&Arc<Source>>, may_overdraw: bool) -> Result<(), Refusal> {
        let Some((user, quota @ (.., rate))) = self.rate_of(source) else { return Ok(()) };
        let has_turn = may_overdraw || Arc::strong_count(&user.queue) == 1;
        let burst = if may_overdraw { 2 * BURST_TIME } else { BURST_TIME };
        if has_turn && user.pay(rate, burst).is_ok() { Ok(()) } else { Err(exceeded(quota)) }
    }

    /// Waits until the rate allows a request. It is charged only then, so a request whose client leaves costs nothing.
    pub(crate) async fn charge_in_turn(&self, source: Option<&Arc<Source>>) -> Result<(), Refusal> {
        let Some((user, quota @ (.., rate))) = self.rate_of(source) else { return Ok(()) };
        let is_full = Arc::strong_count(&user.queue) as u64 > rate.saturating_mul(RATE_WAIT_MAX.as_secs());
        let paid = async {
            let _turn = user.queue.clone().lock_owned().await;
            while let Some(Err(wait)) = self.rate_of(source).map(|(_, (.., rate))| user.pay(rate, BURST_TIME)) {
                sleep(wait).await;
            }
        };
        if is_full || timeout(RATE_WAIT_MAX, paid).await.is_err() { Err(exceeded(quota)) } else { Ok(()) }
    }

    fn rate_of<'s>(&self, source: Option<&'s Arc<Source>>) -> Option<(&'s User, UserQuota<'s>)> {
        let quota = self.quota(QuotaKind::Rate, source?)?;
        Some((&account_of(source)?.user, quota))
    }

    /// Lists all quotas with their use.
    pub(crate) fn quotas(&self) -> Quotas {
        let (stored, reader) = (self.state.with_settings(|settings| settings.quotas.clone()), self.state.reader());
        let describe = |(StoredKind(number), subject, max): (_, &bytes::Bytes, _)| {
            let name = String::from_utf8_lossy(subject);
            let size = || reader.with_usage(|usage| usage.prefixes.size(subject)).unwrap_or_default();
            let held = |counter: fn(&Held) -> &AtomicU64| {
                let user = self.table.lock().users.get(&Some(name.as_ref().into())).and_then(Weak::upgrade);
                user.map_or(0, |user| counter(&user.held).load(Relaxed))
            };
            let used = match QuotaKind::try_from(i32::from(number)).unwrap_or_default() {
                QuotaKind::Bytes => Some(size().bytes.cast_unsigned()),
                QuotaKind::Keys => Some(size().keys.cast_unsigned()),
                QuotaKind::Leases => Some(reader.with_usage(|usage| usage.leases.held_by(&name))),
                QuotaKind::Watches => Some(held(|held| &held.watches)),
                QuotaKind::Connections => Some(held(|held| &held.connections)),
                QuotaKind::Rate | QuotaKind::Unknown => None,
            };
            Quota { kind: number.into(), subject: subject.clone(), max: Some(max), used }
        };
        Quotas { quotas: stored.iter().map(describe).collect() }
    }

    pub(super) fn all(&self) -> Vec<(AccountId, Arc<Account>)> {
        self.table.lock().accounts.iter().map(|(id, account)| (id.clone(), account.clone())).collect()
    }

    fn quota<'s>(&self, kind: QuotaKind, source: &'s Source) -> Option<UserQuota<'s>> {
        let name = source.name()?;
        let max = self.state.with_settings(|settings| settings.quotas.max(StoredKind(kind as u8), name.as_bytes()))?;
        Some((kind, name, max))
    }

    fn account(&self, id: AccountId) -> Arc<Account> {
        let Table { accounts, users, in_use } = &mut *self.table.lock();
        if accounts.len() >= ACCOUNTS_KEPT.max(2 * *in_use) {
            accounts.retain(|_, account| Arc::strong_count(account) > 1);
            users.retain(|_, user| user.strong_count() > 0);
            *in_use = accounts.len();
        }
        let new = |(name, _): &AccountId| {
            let user = users.get(name).and_then(Weak::upgrade).unwrap_or_default();
            users.insert(name.clone(), Arc::downgrade(&user));
            let (held, requests, bytes_in, bytes_out, refusals) = Default::default();
            Arc::new(Account { user, logged_at: self.logged_at.clone(), held, requests, bytes_in, bytes_out, refusals })
        };
        accounts.entry(id).or_insert_with_key(new).clone()
    }
}

fn count(
    account: &Arc<Account>,
    counter: fn(&Held) -> &AtomicU64,
    quota: Option<UserQuota<'_>>,
) -> Result<Counted, Refusal> {
    let add = |held| quota.is_none_or(|(.., max)| held < max).then_some(held + 1);
    if let (Err(_), Some(quota)) = (counter(&account.user.held).fetch_update(Relaxed, Relaxed, add), quota) {
        return Err(exceeded(quota));
    }
    counter(&account.held).fetch_add(1, Relaxed);
    Ok(Counted { account: account.clone(), counter })
}

fn exceeded((kind, name, max): UserQuota<'_>) -> Refusal {
    Refusal::Quota(kind.exceeded(name.as_bytes(), max))
}
