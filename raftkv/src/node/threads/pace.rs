//! Decides whether a kind of work is worth waking a thread for.
//!
//! Waking a thread costs more CPU time than a small job does. A separate thread pays off only if the
//! jobs are slow, or if they follow each other so closely that they could keep a core busy.

use std::time::{Duration, Instant};

/// Work that takes longer than this on average is done by its own thread.
pub(crate) const QUICK: Duration = Duration::from_micros(500);
/// Longer jobs and pauses count as this long, so that a single outlier does not decide.
const SAMPLE_MAX: Duration = Duration::from_millis(2);
/// Each sample has this share in the averages.
const SAMPLES: u32 = 16;

/// Moving averages of how long the recent jobs took, and of the pauses between them.
#[derive(Debug, Default)]
pub(crate) struct Pace {
    job: Duration,
    pause: Duration,
    last_end: Option<Instant>,
}

impl Pace {
    /// Whether the jobs are quick, and leave their thread idle for at least a third of the time.
    pub(crate) fn is_light(&self) -> bool {
        self.job <= QUICK && self.job <= 2 * self.pause
    }

    /// Records a job, wherever it has run.
    pub(crate) fn record(&mut self, began: Instant, ended: Instant) {
        let average = |old: Duration, sample: Duration| (old * (SAMPLES - 1) + sample.min(SAMPLE_MAX)) / SAMPLES;
        self.job = average(self.job, ended.saturating_duration_since(began));
        let pause = self.last_end.replace(ended).map_or(SAMPLE_MAX, |end| began.saturating_duration_since(end));
        self.pause = average(self.pause, pause);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the verdict after series of jobs: their number, and the microseconds of job and pause.
    fn is_light(series: &[(usize, u64, u64)]) -> bool {
        let (mut pace, mut now) = (Pace::default(), Instant::now());
        for (job, pause) in series.iter().flat_map(|(count, job, pause)| vec![(*job, *pause); *count]) {
            let began = now + Duration::from_micros(pause);
            now = began + Duration::from_micros(job);
            pace.record(began, now);
        }
        pace.is_light()
    }

    #[test]
    fn only_quick_jobs_with_pauses_are_light() {
        assert!(is_light(&[(100, 200, 200)]));
        assert!(!is_light(&[(100, 200, 20)]), "these jobs keep a thread busy");
        assert!(!is_light(&[(100, 1000, 100_000)]), "these jobs are slow");
    }

    #[test]
    fn the_verdict_follows_a_lasting_change_but_not_an_outlier() {
        assert!(is_light(&[(100, 200, 1000), (1, 5_000_000, 1000)]));
        assert!(!is_light(&[(100, 200, 1000), (4, 5_000_000, 1000)]));
        assert!(is_light(&[(100, 5000, 0), (40, 200, 1000)]));
    }
}
