//! The kinds of quotas, and how people read them (`docs/operations/quotas.md`).

use crate::formats::{human_bytes, quoted};
use crate::proto::client::{Error, ErrorCode, ErrorReason};
use crate::proto::control::QuotaKind;

/// The maximum number of quotas in a cluster.
pub const QUOTAS_MAX: usize = 1024;
/// The maximum length of a quota's prefix or user name.
pub const QUOTA_SUBJECT_BYTES_MAX: usize = 1024;

impl QuotaKind {
    /// Returns the name in the options and the output of `raftkv-cli quota`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            QuotaKind::Unknown => "unknown",
            QuotaKind::Bytes => "bytes",
            QuotaKind::Keys => "keys",
            QuotaKind::Rate => "rate",
            QuotaKind::Leases => "leases",
            QuotaKind::Watches => "watches",
            QuotaKind::Connections => "connections",
        }
    }

    /// Whether the subject of such a quota is a prefix. Otherwise it is a user.
    #[must_use]
    pub fn is_of_prefix(self) -> bool {
        matches!(self, QuotaKind::Bytes | QuotaKind::Keys)
    }

    /// Formats an amount of this kind.
    #[must_use]
    pub fn show(self, amount: u64) -> String {
        if self == QuotaKind::Bytes { human_bytes(amount) } else { amount.to_string() }
    }

    /// Returns the error for a request that would exceed a quota of this kind.
    #[must_use]
    pub fn exceeded(self, subject: &[u8], max: u64) -> Box<Error> {
        let count = move |one: &str, many: &str| format!("{max} {}", if max == 1 { one } else { many });
        let (subject, max) = (quoted(subject), self.show(max));
        let (cause, remedy) = match self {
            QuotaKind::Bytes => (format!("the keys and values under {subject} may have {max}"), "delete keys"),
            QuotaKind::Keys => (format!("the prefix {subject} may have {}", count("key", "keys")), "delete keys"),
            QuotaKind::Rate => (
                format!("user {subject} may send {} per second to a node", count("request", "requests")),
                "retry later",
            ),
            QuotaKind::Leases => (format!("user {subject} may have {}", count("lease", "leases")), "revoke some"),
            QuotaKind::Watches => {
                (format!("user {subject} may have {} on a node", count("watch", "watches")), "close some")
            }
            QuotaKind::Connections | QuotaKind::Unknown => {
                (format!("user {subject} may have {} on a node", count("connection", "connections")), "close some")
            }
        };
        let is_transient = matches!(self, QuotaKind::Rate | QuotaKind::Connections);
        let code = if is_transient { ErrorCode::Unavailable } else { ErrorCode::TooMany };
        let message = format!("quota exceeded: {cause}; {remedy}, or raise the quota with `raftkv-cli quota set`");
        Box::new(Error::new(code, message).because(ErrorReason::QuotaExceeded))
    }
}
