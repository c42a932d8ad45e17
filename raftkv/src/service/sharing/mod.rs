//! The resources that the callers of a node share, and the record of who uses them
//! (`docs/decisions/0034-fairness.md`). The leader's driver shares the log, and the state machine shares
//! the leases and the sessions.

pub(crate) mod accounts;
pub(crate) mod background;
pub(crate) mod connections;
pub(crate) mod limits;
pub(crate) mod load;
pub(crate) mod memory;
pub(crate) mod pressure;
pub(crate) mod responses;
pub(crate) mod turns;
