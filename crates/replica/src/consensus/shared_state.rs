//! The readers' view of the state machine.
//!
//! When the node installs a snapshot, the reader is replaced. Reads in progress finish on the old
//! state, which stays open until they are done.

use parking_lot::RwLock;
use raft::LogPosition;
use std::sync::Arc;
use storage::payload::StoredSettings;
use storage::state::{Engine, RocksEngine, StateMachine, StateReader};

/// The state's position at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Published {
    /// The last entry applied.
    pub applied: LogPosition,
    /// The revision after that entry.
    pub revision: u64,
    /// The state's hash after that entry.
    pub state_hash: [u8; 16],
}

impl Published {
    /// The position of `machine`.
    #[must_use]
    pub fn of<E: Engine>(machine: &StateMachine<E>) -> Published {
        Published { applied: machine.applied(), revision: machine.revision(), state_hash: machine.state_hash() }
    }
}

/// The current state reader, its position and its settings, shared between the apply thread and readers.
pub struct SharedState<E: Engine = RocksEngine>(RwLock<(StateReader<E>, Published, Arc<StoredSettings>)>);

impl<E: Engine> SharedState<E> {
    /// Shares `machine` with readers.
    #[must_use]
    pub fn of(machine: &StateMachine<E>) -> SharedState<E> {
        SharedState(RwLock::new((machine.reader(), Published::of(machine), machine.settings().clone())))
    }

    /// The current reader.
    #[must_use]
    pub fn reader(&self) -> StateReader<E> {
        self.0.read().0.clone()
    }

    /// Whether access control is enabled.
    #[must_use]
    pub fn is_guarded(&self) -> bool {
        self.0.read().0.is_guarded()
    }

    /// See [`StateReader::is_new`].
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.0.read().0.is_new()
    }

    /// Calls `read` with the settings that are stored in the cluster.
    pub fn with_settings<T>(&self, read: impl FnOnce(&StoredSettings) -> T) -> T {
        read(&self.0.read().2)
    }

    /// The current position.
    #[must_use]
    pub fn published(&self) -> Published {
        self.0.read().1
    }

    /// Publishes the position of `machine` after it has applied more entries.
    pub fn publish(&self, machine: &StateMachine<E>) {
        let (_, published, settings) = &mut *self.0.write();
        *published = Published::of(machine);
        settings.clone_from(machine.settings());
    }

    /// Switches readers to `machine`, which has replaced the state.
    pub fn replace(&self, machine: &StateMachine<E>) {
        *self.0.write() = (machine.reader(), Published::of(machine), machine.settings().clone());
    }
}
