//! The measurement of one cell of the results table: one kind of operation with a given number of
//! clients.

use load::Timings;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The operations that failed. Failures during the warm-up count as well, because they show that the store
/// was not ready yet.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Failures {
    pub(crate) count: u64,
    pub(crate) first: Option<String>,
}

impl Failures {
    pub(crate) fn add(&mut self, failure: &anyhow::Error) {
        self.count += 1;
        self.first.get_or_insert_with(|| format!("{failure:#}"));
    }
}

/// The CPU time used during the window, summed over threads and cores.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CpuUse {
    /// The time used by the store's processes.
    pub(crate) store: Duration,
    /// The time used by this program.
    pub(crate) generator: Duration,
    /// The time used by everything on the machine, including the store and this program.
    pub(crate) machine: Duration,
}

impl CpuUse {
    /// Returns the CPU time that neither the store nor this program used: that of other programs
    /// and of the kernel's own threads.
    pub(crate) fn elsewhere(&self) -> Duration {
        self.machine.saturating_sub(self.store + self.generator)
    }
}

/// The results of one cell.
pub(crate) struct Measurement {
    pub(crate) timings: Timings,
    pub(crate) failures: Failures,
    pub(crate) measured: Duration,
    pub(crate) cpu: CpuUse,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_used_elsewhere_is_never_negative() {
        let second = Duration::from_secs(1);
        let cpu = CpuUse { store: second, generator: second, machine: 3 * second };
        assert_eq!(cpu.elsewhere(), second);
        assert_eq!(CpuUse { machine: second, ..cpu }.elsewhere(), Duration::ZERO);
    }
}
