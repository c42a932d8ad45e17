//! The disk thread, which watches the free space and checks that the disk still accepts writes.
//!
//! It tells the driver how much room there is above the reserve (`crates/replica/src/disk/reserve.rs`).
//! The thread also keeps the ballast at its size (`config/volume/ballast.rs`).

use super::space::is_stopped;
use crate::config::log_retained_mib_max;
use crate::config::volume::DataVolume;
use crate::config::volume::ballast::is_out_of_space;
use crate::metrics::Metrics;
use crate::metrics::vitals::DiskCondition;
use crate::node::inbox::Inbox;
use flume::Receiver;
use replica::consensus::driver::Input;
use replica::consensus::shared_state::SharedState;
use replica::disk::reserve::{DiskUsage, FileSizes, Room, working_bytes};
use rustix::fs::{Mode, OFlags};
use std::convert::Infallible;
use std::fs::{self, File};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::{Duration, Instant};

const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// Without writes to the log, a hanging disk is found by a small write at this interval.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// How long a full store must not change before the node tests whether its quota was raised. The test
/// may take all remaining space for a moment.
const QUIET_TIME: Duration = Duration::from_secs(5);

/// The data that the disk thread owns.
pub(crate) struct DiskThread {
    pub(crate) volume: DataVolume,
    pub(crate) segment_bytes: u64,
    /// The configured reserve, which replaces the derived reserve.
    pub(crate) reserve_bytes: Option<u64>,
    pub(crate) shared: Arc<SharedState>,
    pub(crate) driver: Inbox,
    pub(crate) metrics: Arc<Metrics>,
}

impl DiskThread {
    /// Runs until the sender of `stop` is dropped.
    pub(crate) fn run(self, stop: &Receiver<Infallible>) {
        let vitals = &self.metrics.vitals;
        let mut unchanged = (0, Instant::now());
        loop {
            self.check_space();
            self.follow_found_limit(&mut unchanged);
            if is_stopped(stop, CHECK_INTERVAL) {
                return;
            }
            if vitals.log.has_begun_within(PROBE_INTERVAL) {
                vitals.disk.lock().error = None;
            } else if !vitals.probe.has_begun_within(PROBE_INTERVAL) {
                // A full disk is reported as such, and the log has space of its own.
                let error = vitals.probe.during(|| self.probe()).err().filter(|it| !is_out_of_space(it));
                vitals.disk.lock().error = error.map(|error| error.to_string());
            }
        }
    }

    fn check_space(&self) {
        let before = self.metrics.vitals.disk.lock().clone();
        let room = self.measure(before.room_bytes == Some(0));
        let room_bytes = room.map(|room| room.bytes);
        let now = DiskCondition { room_bytes, need: room.and_then(|room| room.need), error: before.error.clone() };
        match (before.room_bytes == Some(0), room_bytes == Some(0)) {
            (false, true) => tracing::warn!(
                "only the reserve is left on the disk: writes that add data are refused; compact, delete keys, or \
                 add disk space"
            ),
            (true, false) => tracing::info!(room_bytes, "the disk has space again: writes that add data are accepted"),
            (false, false) if now.need.is_some() && before.need.is_none() => {
                tracing::warn!(room_bytes, "the disk is filling up; compact, delete keys, or add disk space");
            }
            (true, true) | (false, false) => {}
        }
        *self.metrics.vitals.disk.lock() = now;
        self.driver.push(Input::OwnDiskRoom(room_bytes));
    }

    /// Adapts to a hidden limit, and looks for more space while that limit stops writes. `unchanged`
    /// holds the free space, and the time since which it has been the same.
    fn follow_found_limit(&self, unchanged: &mut (u64, Instant)) {
        let Some(limit) = self.volume.found_limit() else { return };
        self.driver.push(Input::RetainLog(log_retained_mib_max(limit) << 20));
        let free_mib = self.volume.space_for("state").map_or(0, |space| space.free_bytes >> 20);
        if free_mib != unchanged.0 || self.metrics.vitals.disk.lock().need.is_none() {
            *unchanged = (free_mib, Instant::now());
        } else if unchanged.1.elapsed() >= QUIET_TIME {
            self.volume.check_found_limit(2 * self.segment_bytes + working_bytes(limit));
            unchanged.1 = Instant::now();
        }
    }

    /// The ballast gives way when space runs short, so that the reserve is really free. A part of it
    /// remains for the next start, in case another program fills the disk.
    fn fit_ballast(&self, state_bytes: u64, room: u64, working: u64) {
        let about_half = |bytes: u64| bytes.checked_ilog2().map_or(0, |power| (1 << power) / 2);
        let fitting = about_half(room);
        let kept = self.volume.ballast_bytes().min(about_half(working));
        let wanted = self.volume.wanted_ballast_bytes(self.segment_bytes, state_bytes);
        self.volume.resize_ballast(wanted.min(fitting.max(kept)));
    }

    /// Returns the room, or `None` if there is no reserve.
    fn measure(&self, was_full: bool) -> Option<Room> {
        if self.reserve_bytes == Some(0) {
            return None;
        }
        let (of_state, of_log) = (self.volume.space_for("state")?, self.volume.space_for("wal")?);
        let reader = self.shared.reader();
        // The space thread reports a database that fails.
        let statistics = reader.statistics().unwrap_or_default();
        let usage = DiskUsage {
            of_state,
            of_log,
            has_limit: self.volume.has_limit(),
            reserve_bytes: self.reserve_bytes,
            stored_bytes: statistics.disk_bytes,
            unflushed_bytes: statistics.memtable_bytes,
        };
        let room = usage.room(was_full, || FileSizes {
            current_bytes: reader.current_bytes().unwrap_or(0),
            directory_bytes: reader.directory_bytes().unwrap_or(0),
        });
        let state_bytes = usage.stored_bytes + usage.unflushed_bytes;
        self.fit_ballast(state_bytes, room.of_state_bytes, usage.working_bytes(of_state));
        Some(room)
    }

    /// Writes durably to a file without a name, next to the log if the file system allows that.
    fn probe(&self) -> io::Result<()> {
        let flags = OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC;
        let mut file = match rustix::fs::open(self.volume.data_dir().join("wal"), flags, Mode::WUSR) {
            Ok(unnamed) => File::from(unnamed),
            Err(_) => {
                let path = self.volume.data_dir().join("probe.tmp");
                File::create(&path).and_then(|file| fs::remove_file(&path).map(|()| file))?
            }
        };
        let began = Instant::now();
        file.write_all(b"probe")?;
        file.sync_data().inspect(|()| self.metrics.vitals.sync_times.record(began))
    }
}
