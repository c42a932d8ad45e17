//! Limits how long a read may take.
//!
//! The size of a range is not known in advance. Nor is it known how many rows the read must skip
//! between two keys, because those rows are deleted or newer than the read's revision. So at each
//! row, the read asks the owner of the budget whether it may continue. If it may not, the read ends
//! with [`ReadError::GivenUp`](crate::state::ReadError::GivenUp).

use std::fmt;
use std::sync::Arc;

/// A limit on how long a read may run, checked for each row that is read.
#[derive(Clone)]
pub struct ReadBudget {
    may_continue: Arc<dyn Fn(u64) -> bool + Send + Sync>,
    is_short: bool,
}

impl ReadBudget {
    /// Creates a budget that lasts as long as `may_continue` returns true. `may_continue` is called
    /// for each row with the number of rows that it counts for; long rows count as several.
    pub fn while_it(may_continue: impl Fn(u64) -> bool + Send + Sync + 'static) -> ReadBudget {
        ReadBudget { may_continue: Arc::new(may_continue), is_short: false }
    }

    /// Also aborts the read if the engine would have to skip thousands of deleted rows or sort
    /// thousands of new rows, because the engine does not consult the budget during that work.
    #[must_use]
    pub fn short(self) -> ReadBudget {
        ReadBudget { is_short: true, ..self }
    }

    pub(crate) fn is_short(&self) -> bool {
        self.is_short
    }

    pub(crate) fn may_continue(&self, rows: u64) -> bool {
        (self.may_continue)(rows)
    }
}

impl fmt::Debug for ReadBudget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ReadBudget").field("is_short", &self.is_short).finish_non_exhaustive()
    }
}
