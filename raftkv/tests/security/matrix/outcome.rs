//! Sorts the responses of all APIs into a few classes.

use hyper::StatusCode;
use protocol::proto::client::{self as wire, ErrorCode};
use std::fmt;
use tonic::Code;

/// What a response means for the caller. `expected.txt` describes the classes that may be expected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Class {
    Served,
    Partial,
    Failed,
    Denied,
    Unauthenticated,
    Redirected,
    Unavailable,
    /// A limit or a quota was exceeded.
    Limited,
    /// An etcd watch was cancelled for a reason other than access. etcd's clients do not retry it.
    Cancelled,
    /// No complete response arrived.
    Broken,
}

/// A response: its class, and its code and message.
#[derive(Clone)]
pub(super) struct Outcome {
    pub(super) class: Class,
    text: String,
}

/// etcd's message for a call without credentials. Its code is `InvalidArgument`.
const NO_USER: &str = "etcdserver: user name is empty";

/// A write that waits for a leader until its deadline gets one of three errors, by chance. Each pair
/// has a rarer error, and the usual error that replaces it so that recordings can be compared.
const DEADLINE_ERRORS: [(&str, &str); 4] = [
    ("Unavailable etcdserver: no leader has accepted the write in time", ETCD_NO_LEADER),
    ("Unavailable etcdserver: request timed out", ETCD_NO_LEADER),
    ("503 unavailable no leader has accepted the write in time", HTTP_NO_LEADER),
    ("504 outcome_unknown the outcome of the write is unknown: this node has not applied", HTTP_NO_LEADER),
];
const ETCD_NO_LEADER: &str = "Unavailable etcdserver: no leader";
const HTTP_NO_LEADER: &str = "503 unavailable this node is not the leader, and it currently knows of no leader";

impl Outcome {
    pub(super) fn new(class: Class, text: impl fmt::Display) -> Outcome {
        let text = text.to_string();
        let replacement = DEADLINE_ERRORS.iter().find(|(rarer, _)| text.starts_with(rarer));
        Outcome { class, text: replacement.map_or(text, |(_, usual)| (*usual).to_owned()) }
    }

    pub(super) fn served() -> Outcome {
        Outcome::new(Class::Served, "ok")
    }

    pub(super) fn broken(cause: impl fmt::Display) -> Outcome {
        Outcome::new(Class::Broken, cause)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "all other errors come from the operation itself")]
    pub(super) fn of_native(error: &wire::Error) -> Outcome {
        let class = match error.code() {
            ErrorCode::Permission => Class::Denied,
            ErrorCode::NotLeader if error.leader.is_some() => Class::Redirected,
            ErrorCode::NotLeader | ErrorCode::Unavailable | ErrorCode::Timeout => Class::Unavailable,
            ErrorCode::TooMany | ErrorCode::WatchOverloaded => Class::Limited,
            _ => Class::Failed,
        };
        Outcome::new(class, format!("{:?} {}", error.code(), error.message))
    }

    pub(super) fn of_http(status: StatusCode, message: &str) -> Outcome {
        let class = match status.as_u16() {
            200..300 => Class::Served,
            401 => Class::Unauthenticated,
            403 => Class::Denied,
            421 => Class::Redirected,
            503 | 504 => Class::Unavailable,
            429 | 507 => Class::Limited,
            _ => Class::Failed,
        };
        Outcome::new(class, format!("{} {message}", status.as_u16()))
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "all other errors come from the operation itself")]
    pub(super) fn of_etcd(code: Code, message: &str) -> Outcome {
        let class = match code {
            Code::Ok => Class::Served,
            Code::Unauthenticated => Class::Unauthenticated,
            Code::InvalidArgument if message == NO_USER => Class::Unauthenticated,
            Code::PermissionDenied => Class::Denied,
            Code::Unavailable => Class::Unavailable,
            Code::ResourceExhausted => Class::Limited,
            _ => Class::Failed,
        };
        Outcome::new(class, format!("{code:?} {message}"))
    }

    pub(super) fn of_cancelled_watch(reason: &str) -> Outcome {
        let classes = [(NO_USER, Class::Unauthenticated), ("etcdserver: permission denied", Class::Denied)];
        let class = classes.iter().find(|(text, _)| reason.ends_with(text)).map_or(Class::Cancelled, |it| it.1);
        Outcome::new(class, format!("cancelled {reason}"))
    }

    /// Adds the HTTP status with which the JSON gateway has sent this outcome.
    pub(super) fn with_status(self, status: StatusCode) -> Outcome {
        Outcome::new(self.class, format!("{}/{}", status.as_u16(), self.text))
    }
}

/// Replaces each word of the message that has a digit with `#`, because ports, IDs and times differ
/// between runs.
impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = self.text.split_whitespace();
        write!(f, "{:?}: {}", self.class, words.next().unwrap_or_default())?;
        words.try_for_each(|word| write!(f, " {}", if word.bytes().any(|it| it.is_ascii_digit()) { "#" } else { word }))
    }
}
