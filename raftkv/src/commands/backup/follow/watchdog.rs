//! Reports a backup process that makes no progress. It has its own thread, because the other threads may hang.

use super::feed::Feed;
use crate::commands::backup::names::BackupName;
use crate::commands::tell;
use parking_lot::Mutex;
use protocol::formats::unix_seconds;
use protocol::proto::operations::BackupTrouble;
use std::time::{Duration, Instant, SystemTime};

const INTERVAL: Duration = Duration::from_secs(2);
/// A lack of progress is reported after this time, and then this often.
const PATIENCE: Duration = Duration::from_secs(60);
/// The new full backup may take only seconds, and an operator must still get to see the gap.
const GAP_REPORTED_FOR: Duration = Duration::from_secs(3600);

/// What the backup process has last achieved.
#[derive(Clone)]
pub(super) struct Progress {
    pub(super) feed: Feed,
    /// The chain that can be restored.
    pub(super) chain: Option<BackupName>,
    pub(super) stepped_at: Instant,
    /// When the full backup that is in progress has begun.
    pub(super) full_began_at: Option<Instant>,
    /// The first failure since the last complete full backup.
    pub(super) full_failed_at: Option<Instant>,
    pub(super) gap_found_at: Option<Instant>,
}

/// Runs until the process ends. A full backup counts as failing once the next one is due.
pub(super) fn run(progress: &Mutex<Progress>, full_interval: Duration) {
    let mut told_at = Instant::now();
    loop {
        std::thread::sleep(INTERVAL);
        let Progress { feed, stepped_at, full_began_at, full_failed_at, gap_found_at, .. } = progress.lock().clone();
        let stalled = Some(stepped_at).filter(|at| at.elapsed() >= PATIENCE);
        let long_full = full_began_at.filter(|at| at.elapsed() >= PATIENCE);
        if told_at.elapsed() >= PATIENCE
            && let Some(since) = stalled.or(long_full)
        {
            told_at = Instant::now();
            let what = if stalled.is_some() {
                "warning: no changes have been stored"
            } else {
                "the full backup has been running"
            };
            tell(&format!("{what} for {} s", since.elapsed().as_secs()));
        }
        let seconds = |at: Instant| unix_seconds(SystemTime::now() - at.elapsed());
        let trouble = BackupTrouble {
            failing_since: stalled
                .or(full_failed_at)
                .or(long_full.filter(|at| at.elapsed() >= full_interval))
                .map(seconds),
            gap_found: gap_found_at.filter(|at| at.elapsed() < GAP_REPORTED_FOR).map(seconds),
        };
        if trouble != BackupTrouble::default() {
            feed.report_trouble(trouble);
        }
    }
}
