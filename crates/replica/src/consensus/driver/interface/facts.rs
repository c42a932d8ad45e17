//! The driver's view of the state.
//!
//! The apply thread owns the state machine. It reports the values in this module to the driver
//! after each job, so later entries may have changed the state by the time the driver uses a value.
//! The values therefore decide when a command is *proposed*, never what the command does.

use storage::state::{Engine, StateMachine, Work};

/// The values of the state machine that the driver needs, as of the last apply job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StateFacts {
    /// The format in effect.
    pub format: u32,
    /// See [`StateMachine::is_new`].
    pub is_new: bool,
    /// The cluster's time in milliseconds since 1970: the greatest of any applied batch. Zero if no
    /// batch carried one.
    pub time_ms: u64,
    /// When the next lease or session is due, in cluster time. `None` if there is none.
    pub next_expiry_ms: Option<u64>,
    /// See [`StateMachine::rewritten_bytes`].
    pub rewritten_bytes: u64,
    /// See [`StateMachine::work`].
    pub work: Work,
}

impl StateFacts {
    /// Reads the values from a state machine.
    #[must_use]
    pub fn of<E: Engine>(machine: &StateMachine<E>) -> StateFacts {
        StateFacts {
            format: machine.format(),
            is_new: machine.is_new(),
            time_ms: machine.time_ms(),
            next_expiry_ms: machine.next_expiry_ms(),
            rewritten_bytes: machine.rewritten_bytes(),
            work: machine.work(),
        }
    }
}
