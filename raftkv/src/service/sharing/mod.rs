//! The server's side of the ledger (`docs/decisions/0034-fairness.md`): what needs a clock, a thread or the kernel.

pub(crate) mod background;
pub(crate) mod connections;
pub(crate) mod load;
pub(crate) mod pressure;
pub(crate) mod rates;
pub(crate) mod usage;
