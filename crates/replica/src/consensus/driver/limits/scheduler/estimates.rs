//! Estimates the work of commands that read ranges, return or rewrite values, or revoke leases.
//!
//! Such a command may have a hundred bytes and take a tenth of a second. A program usually repeats itself, so the
//! estimate follows the last commands of that kind on the same connection, or else from the same name and
//! address. A caller that nobody knows may send one command for free, and its next ones count as expensive until the
//! first is applied.

use protocol::sharing::CallerKey;
use raft::Instant;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

/// The estimate while the first command is in the log. It fills the window of a modest cluster.
const UNKNOWN: u64 = 256 << 10;
/// An estimate rises at once, but falls at most by this factor, because cheap and expensive commands may alternate.
const DECAY: u64 = 4;
/// An estimate that is not used for this time is forgotten, because its connection has probably been closed.
const KEPT_FOR: Duration = Duration::from_secs(30);

/// The estimates of each group for each kind of work, and when they were last used.
#[derive(Default)]
pub(super) struct Estimates(BTreeMap<(u32, usize), (Arc<AtomicU64>, Instant)>);

/// Corrects the estimates when a command has been applied. That happens on another thread than the driver's.
pub(crate) struct Correction([Arc<AtomicU64>; 2]);

impl Estimates {
    pub(super) fn of(&self, caller: CallerKey, kind: usize) -> u64 {
        groups(caller).iter().find_map(|group| self.0.get(&(*group, kind))).map_or(0, |(work, _)| work.load(Relaxed))
    }

    /// Records that a command enters the log.
    pub(super) fn start(&mut self, now: Instant, caller: CallerKey, kind: usize) -> Correction {
        Correction(groups(caller).map(|group| {
            let (work, used_at) = self.0.entry((group, kind)).or_insert_with(|| (Arc::new(UNKNOWN.into()), now));
            *used_at = now;
            work.clone()
        }))
    }

    pub(super) fn forget_unused(&mut self, now: Instant) {
        self.0.retain(|_, (_, used_at)| now.since(*used_at) <= KEPT_FOR);
    }
}

impl Correction {
    pub(crate) fn record(&self, work: u64) {
        for estimate in &self.0 {
            let before = estimate.load(Relaxed);
            estimate.store(if before == UNKNOWN { work } else { work.max(before / DECAY) }, Relaxed);
        }
    }
}

fn groups(CallerKey([_, address, connection]): CallerKey) -> [u32; 2] {
    [connection, address]
}
