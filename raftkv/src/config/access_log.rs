//! `[access_log]`: the record of who changed what, and who was denied.

use serde::{Deserialize, Serialize};
use std::path::PathBuf;

/// The section `[access_log]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct AccessLogConfig {
    /// The file. `None` means `access.log` in the data directory.
    pub path: Option<PathBuf>,
    /// Whether the keys that clients write are logged too. Default false.
    pub writes: bool,
}
