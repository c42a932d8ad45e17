//! The apply thread's state machine, together with the readers' view of it.
//!
//! A snapshot is installed in two steps: first the state is replaced, and then the log is made to
//! start after the snapshot. `replica::disk::marker` records that an installation is in progress.

use parking_lot::Mutex;
use raft::LogPosition;
use replica::consensus::driver::StateFacts;
use replica::consensus::shared_state::SharedState;
use replica::disk::marker::InstallIntent;
use replica::errors::failure::InstallError;
use std::sync::Arc;
use storage::state::{StateMachine, StateStore};

/// The state machine, its store and the readers' view, which change together when a snapshot is
/// installed.
pub(crate) struct NodeState {
    machine: StateMachine,
    store: Arc<Mutex<StateStore>>,
    shared: Arc<SharedState>,
    intent: InstallIntent,
}

impl NodeState {
    /// Creates the node's state from its parts.
    pub(crate) fn new(
        machine: StateMachine,
        store: Arc<Mutex<StateStore>>,
        shared: Arc<SharedState>,
        intent: InstallIntent,
    ) -> NodeState {
        NodeState { machine, store, shared, intent }
    }

    /// The state machine.
    pub(crate) fn machine(&mut self) -> &mut StateMachine {
        &mut self.machine
    }

    /// The driver's view of the state.
    pub(crate) fn facts(&self) -> StateFacts {
        StateFacts::of(&self.machine)
    }

    /// The state machine and the readers' view of it.
    pub(crate) fn parts(&mut self) -> (&mut StateMachine, &SharedState) {
        (&mut self.machine, &self.shared)
    }

    /// Durably installs the snapshot that was received and verified. The caller must then reset the
    /// log and call [`InstallIntent::finish`].
    pub(crate) fn switch_to_received(&mut self, position: LogPosition) -> Result<(), InstallError> {
        let begun = self.intent.begin(position);
        begun.map_err(|source| InstallError::Intent { path: self.intent.path(), source })?;
        let mut store = self.store.lock();
        let mut machine = store.switch_to_incoming(&self.machine)?;
        machine.hold_format(self.machine.format_max()).map_err(InstallError::Format)?;
        assert_eq!(machine.applied(), position, "the snapshot switched to is the one that was verified");
        self.shared.replace(&machine);
        self.machine = machine;
        tracing::info!(%position, "the snapshot is in use");
        Ok(())
    }
}
