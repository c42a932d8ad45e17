//! Tests with real processes how mistakes are undone: times, rollbacks, continuous backups and purges.

mod catalog;
pub(crate) mod following;
mod holds;
mod purge;
mod rollback;
mod times;

use protocol::formats::{exact_date, unix_milliseconds};
use std::time::{Duration, SystemTime};

fn now_ms() -> u64 {
    unix_milliseconds(SystemTime::now())
}

/// Returns a time that is clearly after all earlier writes, and clearly before all later ones.
pub(crate) async fn moment() -> String {
    const MARGIN: Duration = Duration::from_secs(1);
    tokio::time::sleep(MARGIN).await;
    let moment = exact_date(now_ms());
    tokio::time::sleep(MARGIN).await;
    moment
}
