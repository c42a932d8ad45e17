//! The scrub thread, which reads the whole state and the log again and again
//! (`docs/decisions/0041-scrubbing.md`).

use super::space::is_stopped;
use crate::metrics::Metrics;
use crate::metrics::findings::Findings;
use crate::node::inbox::Inbox;
use flume::Receiver;
use replica::consensus::driver::Input;
use replica::consensus::shared_state::SharedState;
use std::convert::Infallible;
use std::ops::ControlFlow::{self, Break, Continue};
use std::sync::Arc;
use std::time::{Duration, Instant};
use storage::state::ScrubPosition;
use storage::wal::LogReader;

/// A node has enough to do just after its start.
const FIRST_DELAY: Duration = Duration::from_secs(60);
const PAUSE_BETWEEN_PASSES: Duration = Duration::from_secs(600);
const STEP_BYTES: usize = 16 << 20;
/// After each step, the thread pauses for this many times as long as the step has taken.
const PAUSE_FACTOR: u32 = 200;
/// A pass that has taken this long continues with shorter pauses, so that it ends within a day even on a slow disk.
const OVERDUE_AFTER: Duration = Duration::from_secs(6 * 3600);
const OVERDUE_PAUSE_FACTOR: u32 = 4;
/// One stalled step must not postpone the rest of the pass.
const PAUSE_MAX: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RETRY_INTERVAL: Duration = Duration::from_secs(3);

/// The data that the scrub thread owns.
pub(crate) struct Scrubber {
    pub(crate) shared: Arc<SharedState>,
    pub(crate) log: LogReader,
    pub(crate) findings: Arc<Findings>,
    pub(crate) driver: Inbox,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) stop: Receiver<Infallible>,
}

impl Scrubber {
    /// Runs until the sender of `stop` is dropped.
    pub(crate) fn run(&self) -> ControlFlow<()> {
        self.pause(FIRST_DELAY)?;
        loop {
            self.scrub_state()?;
            self.scrub_log()?;
            // The driver needs a moment to learn the result.
            self.sleep(RETRY_INTERVAL)?;
            self.pause(PAUSE_BETWEEN_PASSES)?;
        }
    }

    fn scrub_state(&self) -> ControlFlow<()> {
        let began = Instant::now();
        let mut position = ScrubPosition::default();
        let mut has_failed = false;
        while !position.is_at_end() {
            if self.findings.lock().damage().is_some() {
                return Continue(());
            }
            let step_began = Instant::now();
            // The reader is not kept, because a snapshot may replace the state during the pause.
            let step =
                self.metrics.vitals.scrub.during(|| self.shared.reader().engine().scrub(&mut position, STEP_BYTES));
            let is_repeated = std::mem::replace(&mut has_failed, step.is_err());
            match step {
                Ok(()) if position.is_at_end() => {}
                Ok(()) => {
                    let factor = if began.elapsed() < OVERDUE_AFTER { PAUSE_FACTOR } else { OVERDUE_PAUSE_FACTOR };
                    self.pause((factor * step_began.elapsed()).min(PAUSE_MAX))?;
                }
                // The first failure may come from reading the manifest while RocksDB was writing it.
                Err(_) if !is_repeated => self.sleep(POLL_INTERVAL)?,
                Err(error) => {
                    self.findings.record(error.into());
                    self.sleep(RETRY_INTERVAL)?;
                }
            }
        }
        self.findings.record_intact(began);
        Continue(())
    }

    /// Segments that are added meanwhile are left to the next pass, or this pass would never end under load.
    fn scrub_log(&self) -> ControlFlow<()> {
        for segment in self.log.segments() {
            let began = Instant::now();
            if let Err(error) = self.log.scrub(segment).or_else(|_| self.log.scrub(segment)) {
                tracing::error!(?error, "a file of the log cannot be read");
                self.driver.push(Input::LogDamaged);
                break;
            }
            self.pause((PAUSE_FACTOR * began.elapsed()).min(PAUSE_MAX))?;
        }
        Continue(())
    }

    /// Waits, unless something depends on the result of the scrub.
    fn pause(&self, time: Duration) -> ControlFlow<()> {
        let end = Instant::now() + time;
        while !self.is_urgent()
            && let Some(left) = end.checked_duration_since(Instant::now())
        {
            self.sleep(left.min(POLL_INTERVAL))?;
        }
        self.sleep(Duration::ZERO)
    }

    fn is_urgent(&self) -> bool {
        let is_awaited = self.metrics.vitals.of_driver.lock().needs_scrub;
        let found = self.findings.lock();
        found.damage().is_none() && (is_awaited || found.read_error.is_some() || found.shipped_at > found.verified_at)
    }

    fn sleep(&self, time: Duration) -> ControlFlow<()> {
        if is_stopped(&self.stop, time) { Break(()) } else { Continue(()) }
    }
}
