//! The limits on writes that follow from a node's memory (`docs/operations/sizing.md`).
//!
//! The state machine cannot enforce them, because its outcomes must be the same on every node. The node that
//! receives a request does, so the writes that are already in the log may exceed a limit a little.

use super::{Refused, error};
use protocol::proto::client as wire;
use storage::state::Usage;

/// What the memory of a node can hold.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Capacity {
    /// The most keys that a transaction may delete. It needs more memory for them than a plain delete.
    pub transaction_delete_keys_max: u32,
    /// The most keys with a time to live. Each of them has a lease in memory.
    pub keys_with_ttl_max: u64,
}

impl Capacity {
    /// Only the other limits apply.
    pub const UNLIMITED: Capacity = Capacity { transaction_delete_keys_max: u32::MAX, keys_with_ttl_max: u64::MAX };

    pub(crate) fn check_keys_with_ttl(&self, usage: &Usage) -> Result<(), Refused> {
        let max = self.keys_with_ttl_max;
        if usage.keys_with_ttl() < max {
            return Ok(());
        }
        let message = format!(
            "this node has memory for {max} keys with a TTL, and no more are allowed; delete some, bind many keys to \
             one lease, or give the nodes more memory"
        );
        Err(error(wire::ErrorCode::TooMany, message))
    }
}

pub(crate) fn has_ttl(put: &wire::PutRequest) -> bool {
    matches!(put.lease, Some(wire::put_request::Lease::TtlMs(_)))
}

/// Whether any branch has such a put. The decoder has limited the depth.
pub(crate) fn puts_with_ttl(transaction: &wire::Transaction) -> bool {
    transaction.success.iter().chain(&transaction.failure).any(|operation| match &operation.kind {
        Some(wire::operation::Kind::Put(put)) => matches!(put.lease, Some(wire::put_request::Lease::TtlMs(_))),
        Some(wire::operation::Kind::Transaction(inner)) => puts_with_ttl(inner),
        Some(_) | None => false,
    })
}
