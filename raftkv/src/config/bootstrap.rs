//! `[bootstrap]`: how a new cluster is told from a node that has lost its disk.

use replica::startup::incarnation::Bootstrap;
use serde::{Deserialize, Serialize, Serializer};

/// The section `[bootstrap]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct BootstrapConfig {
    /// The mode that `raftkv start` uses. A program that embeds a node passes it to
    /// [`Node::start`](crate::Node::start).
    #[serde(serialize_with = "serialize_mode", deserialize_with = "Mode::deserialize")]
    pub mode: Bootstrap,
}

impl BootstrapConfig {
    /// A generated file has the section only if it is needed.
    pub(super) fn is_default(&self) -> bool {
        *self == BootstrapConfig::default()
    }
}

#[derive(Deserialize)]
#[serde(remote = "Bootstrap", rename_all = "lowercase")]
enum Mode {
    Marker,
    Unanimous,
}

fn serialize_mode<S: Serializer>(mode: &Bootstrap, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(if *mode == Bootstrap::Unanimous { "unanimous" } else { "marker" })
}
