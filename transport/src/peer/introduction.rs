//! Lets a node check a peer's data directory and settings when the peer connects. The caller defines the
//! rules for data directories.
//!
//! The fields for these checks are appended to the fields of `Hello` and `HelloReply`, in the same
//! frames. Older versions skip the appended fields.

use futures_util::future::BoxFuture;
use protocol::Verdict;
use protocol::proto::operations::Settings;
use raft::NodeId;
use std::io;

/// The peer protocol assumes that every member supports this format of the log and the state.
pub const FORMAT_MIN: u32 = 8;

/// Decides whether to accept the peers that connect, and receives their verdicts on this node.
pub trait Introductions: Send + Sync + 'static {
    /// Returns the incarnation ID of this node, if it has one.
    fn incarnation(&self) -> Option<u64>;

    /// Checks a peer before any of its messages is read. After an error the connection is closed.
    fn judge(&self, peer: NodeId, incarnation: Option<u64>) -> BoxFuture<'static, io::Result<Verdict>>;

    /// Receives a peer's verdict on this node. Must not block.
    fn judged(&self, by: NodeId, verdict: Verdict);

    /// Returns the settings of this node.
    fn settings(&self) -> Settings;

    /// Receives the settings of a peer that tries to connect. Must not block.
    fn heard_settings(&self, peer: NodeId, settings: &Settings);
}

/// One side of a comparison of settings.
pub(crate) struct Compared<'a> {
    pub(crate) node: u64,
    pub(crate) digest: u64,
    pub(crate) format_max: u32,
    pub(crate) settings: Option<&'a Settings>,
}

/// Checks that the settings of two nodes allow them to connect, and otherwise returns the reason.
pub(crate) fn compare_settings(ours: &Compared<'_>, theirs: &Compared<'_>) -> Result<(), String> {
    const ADVICE: &str = "give every node the same settings, then restart the changed nodes";
    if theirs.format_max < FORMAT_MIN {
        return Err(format!(
            "node {} does not support format {FORMAT_MIN}, which node {} needs: remove node.format_max from its \
             configuration, upgrade it if it is older than version 0.3.0, and restart it",
            theirs.node, ours.node
        ));
    }
    if ours.digest == theirs.digest {
        return Ok(());
    }
    let Some((own, other)) = ours.settings.zip(theirs.settings) else {
        return Err(format!(
            "cluster-wide settings differ (digests {:016x} and {:016x}): {ADVICE}",
            ours.digest, theirs.digest
        ));
    };
    let Some(conflict) = own.conflict(other) else { return Ok(()) };
    let [our_file, their_file] = [ours, theirs].map(|side| format!("the file of node {}", side.node));
    Err(format!("cluster-wide settings differ ({}): {ADVICE}", conflict.describe(&our_file, &their_file)))
}

/// The fields that are appended to `Hello`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Introduction {
    #[prost(fixed64, optional, tag = "7")]
    pub(crate) incarnation: Option<u64>,
    #[prost(message, optional, tag = "9")]
    pub(crate) settings: Option<Settings>,
}

/// The fields that are appended to `HelloReply`.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct IntroductionReply {
    #[prost(bool, tag = "7")]
    is_replaced: bool,
    #[prost(bool, tag = "8")]
    is_new: bool,
    #[prost(message, optional, tag = "9")]
    pub(crate) settings: Option<Settings>,
}

impl IntroductionReply {
    pub(crate) fn new(verdict: Verdict, settings: Option<Settings>) -> IntroductionReply {
        IntroductionReply {
            is_replaced: verdict == Verdict::Replaced,
            is_new: verdict == Verdict::AcceptedByNewNode,
            settings,
        }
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
