//! What a running node has found wrong with its files (`docs/decisions/0041-scrubbing.md`).

use parking_lot::{Mutex, MutexGuard};
use replica::errors::exit::state_is_damaged;
use replica::errors::failure::NodeFailure;
use std::path::PathBuf;
use std::time::Instant;
use storage::state::StateError;

/// Collects the findings of requests, of the scrub and of the check of the files. It never waits for the disk.
#[derive(Default)]
pub(crate) struct Findings(Mutex<Found>);

#[derive(Clone, Default)]
pub(crate) struct Found {
    /// The first corruption. Only a new state or a restart removes it.
    pub(crate) corruption: Option<StateError>,
    /// The corruption that has ended one of the node's threads. Only a restart removes it.
    pub(crate) halt: Option<StateError>,
    pub(crate) missing: Option<PathBuf>,
    /// The latest read that the disk has failed. A later scrub that succeeds removes it.
    pub(crate) read_error: Option<(Instant, String)>,
    pub(crate) unusable_file: Option<String>,
    pub(crate) free_inodes: Option<u64>,
    /// When the latest scrub has begun that found the state intact.
    pub(crate) verified_at: Option<Instant>,
    /// When a snapshot was last requested from this node.
    pub(crate) shipped_at: Option<Instant>,
}

impl Findings {
    pub(crate) fn lock(&self) -> MutexGuard<'_, Found> {
        self.0.lock()
    }

    /// Records a failure to read the state.
    pub(crate) fn record(&self, error: StateError) {
        if matches!(&error, StateError::Engine(cause) if cause.is_out_of_descriptors()) {
            return;
        }
        if !state_is_damaged(&error) {
            return self.record_read_error(error.to_string());
        }
        let mut found = self.lock();
        if found.corruption.is_none() {
            let section = "\"A running node finds damage\" in docs/operations/troubleshooting.md";
            tracing::error!(%error, "this node's state is damaged; see {section}");
            found.corruption = Some(error);
        }
    }

    /// Records that a thread has ended because the state is damaged.
    pub(crate) fn record_halt(&self, error: StateError) {
        self.lock().halt.get_or_insert_with(|| error.clone());
        self.record(error);
    }

    pub(crate) fn record_read_error(&self, error: String) {
        let mut found = self.lock();
        if found.read_error.is_none() {
            tracing::error!(error, "a read from the disk has failed; check the disk and the kernel's log");
        }
        found.read_error = Some((Instant::now(), error));
    }

    /// Records that a scrub has read the whole state.
    pub(crate) fn record_intact(&self, began: Instant) {
        let mut found = self.lock();
        found.verified_at = Some(began);
        if found.read_error.take_if(|(at, _)| *at < began).is_some() {
            tracing::info!("the whole state can be read again");
        }
    }
}

impl Found {
    pub(crate) fn is_readable(&self) -> bool {
        self.first_corruption().is_none() && self.missing.is_none() && self.read_error.is_none()
    }

    /// Describes why the state needs a repair.
    pub(crate) fn damage(&self) -> Option<String> {
        let missing = self.missing.as_ref().map(|file| format!("{} is missing or incomplete", file.display()));
        missing.or_else(|| self.first_corruption().map(ToString::to_string))
    }

    /// Returns the failure with which the node stops in order to be repaired.
    pub(crate) fn failure(&self) -> Option<NodeFailure> {
        let missing = self.missing.clone().map(|file| NodeFailure::Displaced { file });
        missing.or_else(|| self.first_corruption().cloned().map(NodeFailure::State))
    }

    fn first_corruption(&self) -> Option<&StateError> {
        self.corruption.as_ref().or(self.halt.as_ref())
    }
}
