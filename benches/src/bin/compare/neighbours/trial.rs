//! The raw results of one neighbour on one store.

use super::Neighbour;
use crate::measurement::Failures;
use crate::results::Store;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The results of one neighbour on one store in one round.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Trial {
    pub(super) neighbour: Neighbour,
    pub(super) store: Store,
    pub(super) quiet: VictimReport,
    pub(super) disturbed: Option<Disturbed>,
    /// Why `disturbed` is missing.
    pub(super) error: Option<String>,
    pub(super) dead_nodes: usize,
    /// The highest resident memory of any node while the neighbour was active.
    pub(super) peak_mib: Option<f64>,
}

/// The measurement with the neighbour.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Disturbed {
    pub(super) victim: VictimReport,
    pub(super) neighbour: NeighbourReport,
}

/// The latency of the victim's puts and gets, from the time at which each was due, and its failures.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct VictimReport {
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) failures: BTreeMap<Harm, Failures>,
}

/// A kind of failure of the victim.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Harm {
    /// A request failed or timed out.
    Request,
    /// The lease of the lock expired, or the client could not renew it in time.
    LostLock,
    /// The watch did not receive the event of an acknowledged put.
    LostEvent,
    /// `/livez` or `/readyz` did not return 200 in time.
    Probe,
    /// A new connection to a node could not be used.
    NewConnection,
    /// A new watch could not be created, or received no event.
    NewWatch,
    /// A second lock with a new lease could not be acquired and released.
    NewLock,
}

/// What the neighbour achieved. For a leak or a delete, `operations` and `seconds` end when the limit
/// is used up or the delete is applied.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct NeighbourReport {
    pub(super) operations: u64,
    pub(super) seconds: f64,
    pub(super) errors: Failures,
}
