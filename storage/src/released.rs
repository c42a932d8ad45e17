//! Deprecated aliases for names from the first release. Programs that use them still compile, with
//! a warning that gives the new name.

use std::time::Duration;

use crate::payload::{Command, EncodedCommand, VALUES_IN_MEMORY_MAX, WorkKind};
use crate::state::{Engine, EngineError, PIN_TIME_MAX, ReadBudget, StateMachine, StateReader};

#[doc(hidden)]
#[deprecated(note = "renamed to `VALUES_IN_MEMORY_MAX`")]
pub const VALUES_HELD_MAX: u32 = VALUES_IN_MEMORY_MAX;

#[doc(hidden)]
#[deprecated(note = "renamed to `PIN_TIME_MAX`")]
pub const HOLD_TIME_MAX: Duration = PIN_TIME_MAX;

#[doc(hidden)]
#[deprecated(note = "renamed to `ReadBudget`")]
pub type Patience = ReadBudget;

#[doc(hidden)]
impl Command<'_> {
    #[deprecated(note = "renamed to `values_in_memory`")]
    #[must_use]
    pub fn values_held(&self) -> u32 {
        self.values_in_memory()
    }
}

#[doc(hidden)]
impl EncodedCommand {
    #[deprecated(note = "renamed to `values_in_memory`")]
    #[must_use]
    pub fn values_held(&self) -> u32 {
        self.values_in_memory()
    }
}

#[doc(hidden)]
impl WorkKind {
    #[deprecated(note = "renamed to `KnownCost`")]
    #[allow(non_upper_case_globals, reason = "it was a variant")]
    pub const Told: WorkKind = WorkKind::KnownCost;

    #[deprecated(note = "renamed to `UNKNOWN_COST`")]
    pub const UNTOLD: [WorkKind; 3] = WorkKind::UNKNOWN_COST;

    #[deprecated(note = "renamed to `index`")]
    #[must_use]
    pub fn place(self) -> Option<usize> {
        self.index()
    }
}

#[doc(hidden)]
impl EngineError {
    #[deprecated(note = "renamed to `is_over_budget`")]
    #[must_use]
    pub fn is_impatience(&self) -> bool {
        self.is_over_budget()
    }
}

#[doc(hidden)]
impl<E: Engine> StateMachine<E> {
    #[deprecated(note = "renamed to `rewritten_bytes`")]
    #[must_use]
    pub fn put_again_bytes(&self) -> u64 {
        self.rewritten_bytes()
    }
}

#[doc(hidden)]
impl<E: Engine> StateReader<E> {
    #[deprecated(note = "renamed to `with_budget`")]
    #[must_use]
    pub fn with_patience(self, patience: ReadBudget) -> StateReader<E> {
        self.with_budget(patience)
    }

    #[deprecated(note = "renamed to `pinned_revision`")]
    #[must_use]
    pub fn held_revision(&self) -> Option<u64> {
        self.pinned_revision()
    }

    #[deprecated(note = "renamed to `end_overtaken_pins`")]
    pub fn end_overtaken_holds(&self) {
        self.end_overtaken_pins();
    }
}
