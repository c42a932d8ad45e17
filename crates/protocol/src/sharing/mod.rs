//! Shares the resources of a node between its callers (`docs/decisions/0034-fairness.md`).
//!
//! The [`Ledger`] has one tree of accounts, and one row for each [`Resource`]. Slots, bytes and turns are all
//! amounts, which an [`Account`] takes and a [`Reservation`] gives back. Callers that wait take turns in a
//! [`FairQueue`], as the writes on a leader do. Nothing here does I/O or reads a clock.

mod account;
mod book;
mod fair_queue;
mod holder;
mod ledger;
mod plan;
pub(crate) mod source;
#[cfg(test)]
mod tests;
mod waiting;

pub use account::{Account, Reservation, keeping};
pub use fair_queue::{FairQueue, QUANTUM};
pub use holder::{Holder, largest_holder};
pub use ledger::{Ledger, Machine, ShareUsedUp};
pub use plan::{ALLOWANCE_BYTES, CONNECTIONS_MAX, Kind, PASSWORD_HASH_BYTES, Plan, Resource, STALL_TIME_MAX};
pub use source::{CallerKey, Source};
