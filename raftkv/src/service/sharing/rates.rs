//! Enforces the quotas on the requests per second of a user.

use crate::service::local_node::LocalNode;
use parking_lot::Mutex;
use protocol::proto::control::QuotaKind;
use protocol::sharing::Source;
use replica::gate::user_quota;
use replica::serving::refusal::Refusal;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// A user that has been idle may send the requests of this time at once, because the quota is per second.
const BURST_TIME: Duration = Duration::from_secs(1);
/// How long a request may wait for the rate of its user. It bounds the wait of clients without a deadline.
const RATE_WAIT_MAX: Duration = Duration::from_secs(30);

/// The records in the account of a user.
#[derive(Default)]
struct User {
    /// The time up to which the user has used up its rate.
    paid_until: Mutex<Option<Instant>>,
    /// The requests that wait for the rate lock this in turn, and each of them holds a reference.
    queue: Arc<tokio::sync::Mutex<()>>,
}

impl User {
    /// Charges a request, or returns the time until the rate allows it.
    fn pay(&self, per_second: u64, burst: Duration) -> Result<(), Duration> {
        let now = Instant::now();
        let mut paid_until = self.paid_until.lock();
        let next = paid_until.unwrap_or(now).max(now) + Duration::from_nanos(1_000_000_000 / per_second.max(1));
        if next > now + burst {
            return Err(next - (now + burst));
        }
        *paid_until = Some(next);
        Ok(())
    }
}

impl LocalNode {
    /// Charges a request to the rate of its user. A request that may release a lock can overdraw the rate, so
    /// that the user's other requests do not keep it from doing so.
    pub(crate) fn charge(&self, source: Option<&Source>, may_overdraw: bool) -> Result<(), Refusal> {
        let Some((user, rate, exceeded)) = self.rate_of(source) else { return Ok(()) };
        let has_turn = may_overdraw || Arc::strong_count(&user.queue) == 1;
        let burst = if may_overdraw { 2 * BURST_TIME } else { BURST_TIME };
        if has_turn && user.pay(rate, burst).is_ok() { Ok(()) } else { Err(exceeded()) }
    }

    /// Waits until the rate allows a request. It is charged only then, so a request whose client leaves costs nothing.
    pub(crate) async fn charge_in_turn(&self, source: Option<&Source>) -> Result<(), Refusal> {
        let Some((user, rate, exceeded)) = self.rate_of(source) else { return Ok(()) };
        let is_full = Arc::strong_count(&user.queue) as u64 > rate.saturating_mul(RATE_WAIT_MAX.as_secs());
        let pay = || self.rate_of(source).map(|(_, rate, _)| user.pay(rate, BURST_TIME));
        let paid = async {
            let _turn = user.queue.clone().lock_owned().await;
            while let Some(Err(wait)) = pay() {
                sleep(wait).await;
            }
        };
        if is_full || timeout(RATE_WAIT_MAX, paid).await.is_err() { Err(exceeded()) } else { Ok(()) }
    }

    fn rate_of<'s>(&'s self, source: Option<&'s Source>) -> Option<(&'s User, u64, impl FnOnce() -> Refusal)> {
        let (rate, exceeded) = user_quota(&self.shared, QuotaKind::Rate, source?)?;
        Some((self.client_account(source)?.user().records(), rate, exceeded))
    }
}
