//! Lets a node check a peer's data directory when the peer connects. The caller defines the rules.
//!
//! The fields for this check are appended to the fields of `Hello` and `HelloReply`, in the same
//! frames. Older versions skip the appended fields.

use futures_util::future::BoxFuture;
use protocol::Verdict;
use raft::NodeId;
use std::io;

/// Decides whether to accept the peers that connect, and receives their verdicts on this node.
pub trait Introductions: Send + Sync + 'static {
    /// Returns the incarnation ID of this node, if it has one.
    fn incarnation(&self) -> Option<u64>;

    /// Checks a peer before any of its messages is read. After an error the connection is closed.
    fn judge(&self, peer: NodeId, incarnation: Option<u64>) -> BoxFuture<'static, io::Result<Verdict>>;

    /// Receives a peer's verdict on this node. Must not block.
    fn judged(&self, by: NodeId, verdict: Verdict);
}

/// The fields that are appended to `Hello`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct Introduction {
    #[prost(fixed64, optional, tag = "7")]
    pub(crate) incarnation: Option<u64>,
}

/// The fields that are appended to `HelloReply`.
#[derive(Clone, Copy, PartialEq, prost::Message)]
pub(crate) struct IntroductionReply {
    #[prost(bool, tag = "7")]
    is_replaced: bool,
    #[prost(bool, tag = "8")]
    is_new: bool,
}

impl From<Verdict> for IntroductionReply {
    fn from(verdict: Verdict) -> IntroductionReply {
        IntroductionReply { is_replaced: verdict == Verdict::Replaced, is_new: verdict == Verdict::AcceptedByNewNode }
    }
}

impl From<IntroductionReply> for Verdict {
    fn from(reply: IntroductionReply) -> Verdict {
        match reply {
            IntroductionReply { is_replaced: true, .. } => Verdict::Replaced,
            IntroductionReply { is_new: true, .. } => Verdict::AcceptedByNewNode,
            IntroductionReply { .. } => Verdict::Accepted,
        }
    }
}
