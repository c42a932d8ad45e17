//! Monitors the size of the state, and reclaims the disk space of compacted data. The space thread
//! does the monitoring, and the reclaim thread does the reclaiming. They are separate threads
//! because one step of reclaiming can take a long time.
//!
//! The space thread samples the size once a second. It reports the sample to the driver (`quota.rs`
//! and `compaction.rs` in `crates/replica/src/consensus/driver/limits/`), and tells RocksDB whether to throttle RocksDB
//! compactions. A scan *pins* its revision, which keeps the data of that revision from being
//! reclaimed. If disk space is low, the space thread releases the pins on revisions that have been
//! compacted, because writes take priority over scans. The reclaim thread runs the reclaimer's
//! steps and pauses between them.
//!
//! The space thread also detects failed RocksDB flushes and compactions. The next write would
//! report such a failure, but an idle node would keep running with a broken disk.

use crate::metrics::Metrics;
use crate::metrics::findings::Findings;
use crate::metrics::vitals::HistoryTimes;
use crate::node::failure::FailureReporter;
use crate::node::inbox::Inbox;
use flume::{Receiver, RecvTimeoutError};
use replica::consensus::driver::{Input, SpaceSample};
use replica::consensus::shared_state::SharedState;
use replica::errors::failure::NodeFailure;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};
use storage::state::{Reclaimed, Reclaimer, StateError, StateReader};

/// The interval between samples, and the longest pause of the reclaim thread.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);
/// The delay between the reclaimers of nodes with consecutive IDs. The nodes notice a compaction
/// within a second of each other, and a flush takes less than a second.
const STAGGER_STEP: Duration = Duration::from_secs(2);
/// The delays repeat after this many nodes.
const STAGGER_SLOTS: u64 = 8;

/// How long this node waits after a compaction before it frees space.
pub(crate) fn reclaim_delay(node: u64) -> Duration {
    STAGGER_STEP * u32::try_from(node % STAGGER_SLOTS).unwrap_or(0)
}

/// Runs the space thread until the sender of `stop` is dropped. RocksDB compactions then run at
/// full speed, so that a reclaim step in progress finishes soon.
pub(crate) fn run(
    shared: &Arc<SharedState>,
    quota_bytes: impl Fn() -> Option<u64>,
    stop: &Receiver<Infallible>,
    driver: &Inbox,
    failures: &FailureReporter,
    metrics: &Metrics,
) {
    let mut background_errors = 0;
    loop {
        driver.push(sample_history(&shared.reader(), metrics));
        match sample(shared, quota_bytes(), &mut background_errors, metrics) {
            Ok(sample) => driver.push(Input::Space(sample)),
            Err(error) => return failures.report(NodeFailure::State(error)),
        }
        if is_stopped(stop, SAMPLE_INTERVAL) {
            return shared.reader().hurry_merges();
        }
    }
}

/// Runs the reclaim thread until the sender of `stop` is dropped. For `turn`, see
/// [`Reclaimer::new`].
pub(crate) fn reclaim(
    shared: &Arc<SharedState>,
    turn: Duration,
    stop: &Receiver<Infallible>,
    findings: &Findings,
    failures: &FailureReporter,
    metrics: &Metrics,
) {
    let mut reclaimer = Reclaimer::new(Instant::now(), turn);
    let mut held = None;
    loop {
        // Gets the reader for each step, because a snapshot may replace the state during the pause.
        let (reader, began) = (shared.reader(), Instant::now());
        // A RocksDB compaction that meets the damage would keep the node from applying entries until its repair.
        let is_readable = findings.lock().is_readable();
        let step = if is_readable { reclaimer.step(&reader, began) } else { Ok(Reclaimed::Later) };
        let rest = match step {
            Ok(Reclaimed::Nothing | Reclaimed::Later) => SAMPLE_INTERVAL,
            Ok(Reclaimed::Step { rest }) => {
                metrics.reclaim_seconds.observe_since(began);
                rest.min(SAMPLE_INTERVAL)
            }
            Err(error) => return failures.report(NodeFailure::State(error)),
        };
        log_pin_change(&mut held, &reader);
        drop(reader);
        if is_stopped(stop, rest) {
            return;
        }
    }
}

/// Logs when a scan starts and stops pinning compacted data.
fn log_pin_change(noted: &mut Option<u64>, reader: &StateReader) {
    let held = reader.pinned_revision();
    if held == *noted {
        return;
    }
    *noted = held;
    match held {
        Some(revision) => {
            let compacted = reader.compacted_revision();
            tracing::info!(
                revision,
                compacted,
                "a compaction has overtaken a scan; the revisions that the scan reads are kept until the scan finishes"
            );
        }
        None => tracing::info!("compacted revisions are no longer kept for scans"),
    }
}

/// Waits, and returns whether the other end of `stop` was dropped.
pub(super) fn is_stopped(stop: &Receiver<Infallible>, wait: Duration) -> bool {
    match stop.recv_timeout(wait) {
        Ok(never) => never,
        Err(RecvTimeoutError::Timeout) => false,
        Err(RecvTimeoutError::Disconnected) => true,
    }
}

/// Samples the size of the state. `background_errors` holds the error count of the previous sample.
fn sample(
    shared: &SharedState,
    quota_bytes: Option<u64>,
    background_errors: &mut u64,
    metrics: &Metrics,
) -> Result<SpaceSample, StateError> {
    let reader = shared.reader();
    let statistics = reader.statistics()?;
    if statistics.is_behind() {
        metrics.rocksdb_stalled_seconds.inc_by(SAMPLE_INTERVAL.as_secs());
    }
    if statistics.background_errors > 0 {
        reader.check_background_work()?;
    }
    if statistics.background_errors > *background_errors {
        let failures = statistics.background_errors;
        tracing::warn!(failures, "a RocksDB flush or compaction failed and will be retried; check the free disk space");
    }
    *background_errors = statistics.background_errors;
    let bytes = statistics.disk_bytes + statistics.memtable_bytes;
    if is_low_on_space(bytes, quota_bytes) || metrics.vitals.disk.lock().need.is_some() {
        reader.hurry_merges();
        reader.end_overtaken_pins();
    } else {
        reader.pace_merges(&statistics);
    }
    Ok(SpaceSample { bytes, revision: reader.revision(), compacted: reader.compacted_revision() })
}

/// Failed reads are left to the scrub, which reports them without stopping the node.
fn sample_history(reader: &StateReader, metrics: &Metrics) -> Input {
    let compacted = reader.compacted_revision();
    if let Ok(timeline) = reader.timeline() {
        let oldest = timeline.oldest().ok().flatten().map(|oldest| (compacted, oldest.time_ms));
        *metrics.vitals.history.lock() = HistoryTimes { oldest, offset_ms: timeline.offset_ms() };
    }
    let is_short = metrics.vitals.of_driver.lock().is_short_of_space;
    let size = is_short.then(|| reader.history_size().ok()).flatten();
    Input::History(reader.restrictions().past.holds.clone(), size.unwrap_or_default())
}

/// Whether writes are rejected for lack of space, or soon will be. The threshold is 90% of the
/// quota.
fn is_low_on_space(bytes: u64, quota_bytes: Option<u64>) -> bool {
    quota_bytes.is_some_and(|quota| bytes >= quota - quota / 10)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::clock::Clock;
    use raft::{Membership, NodeId};
    use replica::errors::exit::CORRUPTION;
    use std::fs;
    use std::os::unix::fs::FileExt;
    use storage::state::{Batch, Bootstrap, Engine, RocksOptions, StateStore, Table};

    /// Nothing is written after the failure, so no write can report it.
    #[tokio::test]
    async fn a_merge_that_fails_stops_an_idle_node() {
        let folder = tempfile::tempdir().unwrap();
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::new([NodeId(1)]) };
        let (store, machine) =
            StateStore::open(&folder.path().join("state"), RocksOptions::default(), &bootstrap).unwrap();
        let reader = machine.reader();
        // RocksDB compacts a table once it has eight files. Seven are corrupted before the last
        // file is written.
        for file in 0..8u8 {
            if file == 7 {
                damage_tables(&store.current());
            }
            let mut batch = reader.engine().batch(1 << 16);
            for row in 0..1000u32 {
                batch.put(Table::Current, &row.to_be_bytes(), &[file; 40]);
            }
            reader.engine().write(batch).unwrap();
            // The compaction may fail before the last flush returns, which makes that flush fail
            // too.
            let flushed = reader.engine().flush(true);
            assert!(file == 7 || flushed.is_ok(), "{flushed:?}");
        }
        let shared = Arc::new(SharedState::of(&machine));
        let inbox = Inbox::default();
        let (failures, mut failed) = FailureReporter::new();
        let (stop, stopped) = flume::unbounded();
        let thread = std::thread::spawn(move || {
            run(&shared, || None, &stopped, &inbox, &failures, &Metrics::new(Clock::start(), 0))
        });
        let failure = tokio::time::timeout(Duration::from_secs(60), failed.recv()).await;
        drop(stop);
        thread.join().unwrap();
        let failure = failure.expect("the failure is noticed").unwrap();
        assert_eq!(failure.exit_status(), CORRUPTION, "{failure}");
        assert!(reader.statistics().unwrap().background_errors > 0);
    }

    /// Overwrites the rows of every table file, and leaves its index alone.
    fn damage_tables(database: &std::path::Path) {
        for entry in fs::read_dir(database).unwrap() {
            let path = entry.unwrap().path();
            if path.extension().is_some_and(|extension| extension == "sst") {
                fs::OpenOptions::new().write(true).open(path).unwrap().write_all_at(&[0x55; 64], 16).unwrap();
            }
        }
    }

    #[test]
    fn room_is_short_at_nine_tenths_of_the_quota() {
        assert!(!is_low_on_space(u64::MAX, None));
        assert!(!is_low_on_space(899, Some(1000)) && is_low_on_space(900, Some(1000)));
        assert!(is_low_on_space(0, Some(0)));
    }

    #[test]
    fn neighbours_have_turns_of_their_own() {
        let turns: Vec<Duration> = (1..=7).map(reclaim_delay).collect();
        assert!(turns.windows(2).all(|pair| pair[1] - pair[0] == STAGGER_STEP), "{turns:?}");
        assert_eq!((reclaim_delay(8), reclaim_delay(u64::MAX)), (Duration::ZERO, 7 * STAGGER_STEP));
    }
}
