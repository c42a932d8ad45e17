//! The invariants that every run must satisfy.
//!
//! - `safety`: the five properties of the Raft paper, checked after every step of every node's Raft
//!   driver.
//! - `reference`: the expected log and state. The first node that applies an entry at an index
//!   defines the expected entry. All other nodes must apply the same entry at that index and have
//!   the same state hash.
//! - `watch`: each watch reply is compared with the model's changes.
//! - `audit`: everything that nodes sign must convince an auditor, and agree with the reference.
//! - `history` and `queries`: at the end, all requests and responses are compared with the log and the model.
//!   Nothing acknowledged is lost, nothing is applied twice, and the history is linearizable.

pub(crate) mod audit;
mod history;
pub(crate) mod queries;
mod reference;
mod renewals;
mod safety;
pub(crate) mod times;
pub(crate) mod watch;

pub(crate) use history::{Ending, History, OperationId};
pub(crate) use reference::Reference;
pub(crate) use safety::Safety;
