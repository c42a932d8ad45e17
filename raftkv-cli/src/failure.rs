//! The failure of a command: an exit code for programs and a message for people.

use crate::quoting::quoted;
use client::{AccessError, Error, LeaseLoss, NodeDirectoryError, Reason};
use std::ffi::OsStr;
use std::fmt;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// Follows the advice for a full store.
const FULL_STORE: &str =
    "(reads and deletes still work); see \"Recover from a full store\" in docs/operations/storage.md";

/// The advice after an unknown outcome of a change that is safe to make twice.
pub(crate) const REPEAT: &str = "raftkv-cli status; then repeat the command, which is harmless";

/// The exit codes. They are a stable interface, because scripts depend on them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Code {
    /// The reader closed the output pipe, as `head` does once it has enough lines. The command
    /// exits quietly and successfully.
    BrokenPipe,
    /// Any other failure.
    Other,
    /// Invalid arguments, or a request over a limit.
    Usage,
    /// The key, or the lease, does not exist.
    NotFound,
    /// The write's condition did not hold, or the object to create exists already.
    PreconditionFailed,
    /// No node responded, or the cluster is overloaded. A write was definitely not applied.
    Unavailable,
    /// A write may or may not have been applied.
    OutcomeUnknown,
    /// Missing or rejected certificates, or missing permissions.
    Permission,
    /// The request was rejected because the cluster could not continue to operate afterwards.
    /// Nothing was changed.
    Unsafe,
    /// Corrupt data.
    Corruption,
    /// The command was interrupted by Ctrl-C and has cleaned up.
    Interrupted,
    /// The command to run does not exist.
    CommandNotFound,
    /// The command to run exists, but cannot be run.
    CommandNotExecutable,
    /// The exit code of a command that was run for the caller. That command has printed its own
    /// message.
    ChildExit(u8),
    /// The exit code of a failure that the command's output has already described.
    Reported(u8),
}

impl Code {
    /// Returns the exit code of the process.
    pub(crate) fn number(self) -> u8 {
        match self {
            Code::BrokenPipe => 0,
            Code::Other => 1,
            Code::Usage => 2,
            Code::NotFound => 3,
            Code::PreconditionFailed => 4,
            Code::Unavailable => 5,
            Code::OutcomeUnknown => 6,
            Code::Permission => 7,
            Code::Unsafe => 8,
            Code::Corruption => 9,
            // These three codes match those of a shell.
            Code::CommandNotFound => 127,
            Code::CommandNotExecutable => 126,
            Code::Interrupted => 130,
            Code::ChildExit(code) | Code::Reported(code) => code,
        }
    }

    /// Returns whether the failure is reported by the exit code alone, without a message.
    pub(crate) fn is_quiet(self) -> bool {
        matches!(self, Code::BrokenPipe | Code::ChildExit(_) | Code::Reported(_))
    }
}

/// Why a command failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Failure {
    /// The exit code of the process.
    pub(crate) code: Code,
    /// The error.
    pub(crate) cause: String,
    /// The node that reported the error, or the endpoints that were tried.
    pub(crate) endpoint: Option<String>,
    /// The next step to try.
    pub(crate) next: Option<String>,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error: {}", self.cause)?;
        if let Some(endpoint) = &self.endpoint {
            write!(f, " (endpoint {endpoint})")?;
        }
        if let Some(next) = &self.next {
            write!(f, "\n  try: {next}")?;
        }
        Ok(())
    }
}

impl Failure {
    pub(crate) fn new(code: Code, cause: impl Into<String>) -> Failure {
        Failure { code, cause: cause.into(), endpoint: None, next: None }
    }

    pub(crate) fn other(cause: impl Into<String>) -> Failure {
        Failure::new(Code::Other, cause)
    }

    pub(crate) fn usage(cause: impl Into<String>) -> Failure {
        Failure::new(Code::Usage, cause)
    }

    pub(crate) fn with_next(mut self, next: impl Into<String>) -> Failure {
        self.next = Some(next.into());
        self
    }

    /// Adds the endpoint that reported the error. The endpoint is empty if the client itself
    /// rejected the request.
    pub(crate) fn at(mut self, endpoint: impl Into<String>) -> Failure {
        self.endpoint = Some(endpoint.into()).filter(|endpoint| !endpoint.is_empty());
        self
    }

    /// Creates the failure for an I/O error on a local file or a standard stream.
    pub(crate) fn io(what: &str, cause: &io::Error) -> Failure {
        if cause.kind() == io::ErrorKind::BrokenPipe {
            return Failure::new(Code::BrokenPipe, "the output pipe was closed");
        }
        if pki::small_file::is_too_large(cause) {
            return Failure::usage(format!("{what}: {cause}")).with_next("check the path or the redirection");
        }
        Failure::other(format!("{what}: {cause}")).with_next(next_step_for(cause.kind()))
    }

    /// Creates the failure for an I/O error on a file that was named on the command line. A path
    /// that is missing or is not a regular file is a usage error, like any wrong argument. Other
    /// errors, such as permission or disk errors, are not usage errors.
    pub(crate) fn named_file(path: &Path, cause: &io::Error) -> Failure {
        let failure = Failure::io(&path.display().to_string(), cause);
        let is_wrong_path = matches!(
            cause.kind(),
            io::ErrorKind::NotFound | io::ErrorKind::IsADirectory | io::ErrorKind::NotADirectory
        );
        if is_wrong_path { Failure { code: Code::Usage, ..failure } } else { failure }
    }

    /// Creates the failure for a child command that could not be started.
    pub(crate) fn cannot_run(program: &OsStr, cause: &io::Error) -> Failure {
        let kind = cause.kind();
        let (code, next) = if kind == io::ErrorKind::NotFound && program.as_bytes().contains(&b'/') {
            (Code::CommandNotFound, "check the path, and for a script also the interpreter on its first line")
        } else if kind == io::ErrorKind::NotFound {
            (Code::CommandNotFound, "check the name and $PATH, or give the command's path")
        } else if matches!(kind, io::ErrorKind::WouldBlock | io::ErrorKind::OutOfMemory) {
            // The system has no resources for another process at the moment.
            (Code::Other, next_step_for(kind))
        } else if kind == io::ErrorKind::PermissionDenied {
            (Code::CommandNotExecutable, next_step_for(kind))
        } else {
            (
                Code::CommandNotExecutable,
                "give a program, or a script whose first line is #! and the path of an interpreter",
            )
        };
        Failure::new(code, format!("{}: {cause}", quoted(program))).with_next(next)
    }

    /// Creates the failure for a child command that exited with `code`.
    pub(crate) fn of_child_exit(code: u8) -> Failure {
        Failure::new(Code::ChildExit(code), format!("the command exited with code {code}"))
    }

    /// Creates the failure for a key that does not exist, according to the node at `endpoint`.
    pub(crate) fn key_not_found(key: &OsStr, endpoint: &str) -> Failure {
        let next = if let Some(prefix) = key.as_bytes().strip_suffix(b"*") {
            format!("raftkv-cli scan --prefix {}, because * is not a wildcard", quoted(OsStr::from_bytes(prefix)))
        } else if key.as_bytes().ends_with(b"/") {
            format!("raftkv-cli scan --prefix {}, for the keys that begin with it", quoted(key))
        } else {
            "raftkv-cli scan --keys-only, to see which keys exist".to_owned()
        };
        Failure::new(Code::NotFound, format!("key not found: {}", quoted(key))).at(endpoint).with_next(next)
    }

    /// Creates the failure for a key that did not exist at `revision`.
    pub(crate) fn key_not_found_at(key: &OsStr, revision: u64, endpoint: &str) -> Failure {
        Failure::new(Code::NotFound, format!("key not found at revision {revision}: {}", quoted(key)))
            .at(endpoint)
            .with_next(format!("raftkv-cli scan --keys-only --rev {revision}, to see which keys existed"))
    }

    /// Creates the failure for a lost lease and for the resource that depended on it. The message
    /// names the given `endpoints`, unless this process itself was paused, in which case the
    /// nodes are not the cause.
    pub(crate) fn of_lease_loss(what: &str, loss: &LeaseLoss, endpoints: String) -> Failure {
        let code = match loss {
            LeaseLoss::NotKeptAlive { .. } | LeaseLoss::StoodStill { .. } => Code::Unavailable,
            LeaseLoss::Ended { .. } | LeaseLoss::KeyGone { .. } => Code::NotFound,
        };
        let next = match loss {
            LeaseLoss::NotKeptAlive { .. } => {
                "raftkv-cli status, to see which nodes respond; then retry, with a longer --ttl if the command has that option"
            }
            LeaseLoss::StoodStill { .. } => {
                "find out what paused this process (SIGSTOP, Ctrl-Z, a debugger or a suspended machine), then retry"
            }
            LeaseLoss::Ended { .. } => "raftkv-cli lease list, to see which leases exist; then grant a new lease",
            LeaseLoss::KeyGone { .. } => "find out who wrote or deleted the key, then retry",
        };
        let endpoint = if matches!(loss, LeaseLoss::StoodStill { .. }) { String::new() } else { endpoints };
        Failure::new(code, format!("{what} is lost: {loss}")).at(endpoint).with_next(next)
    }

    /// Creates the failure for a lost position in the queue of a lock or an election. The command
    /// granted the lease for that position itself, so the user does not have to grant a new lease.
    pub(crate) fn of_lost_queue_position(what: &str, loss: &LeaseLoss, endpoints: String) -> Failure {
        let failure = Failure::of_lease_loss(what, loss, endpoints);
        match loss {
            LeaseLoss::Ended { .. } => failure.with_next(
                "find out who revoked the lease, or what prevented this machine from renewing the lease, then retry",
            ),
            LeaseLoss::NotKeptAlive { .. } | LeaseLoss::StoodStill { .. } | LeaseLoss::KeyGone { .. } => failure,
        }
    }

    /// Creates the failure for a read. `flag` is the option that selects the revision.
    pub(crate) fn of_read(error: &Error, flag: &str) -> Failure {
        let failure = Failure::from(error.clone());
        if let Error::CompactedRevision { compacted: Some(oldest), .. } = error {
            return failure.with_next(format!(
                "{flag} {oldest}, the oldest available revision, or omit {flag} to use the latest"
            ));
        }
        if matches!(error, Error::CompactedRevision { .. } | Error::FutureRevision { .. }) {
            return failure.with_next(format!("use an existing revision, or omit {flag} to use the latest"));
        }
        failure
    }

    /// Creates the failure for a watch. After a compaction, the user must learn that the watch has
    /// missed changes that can no longer be read.
    pub(crate) fn of_watch(error: &Error) -> Failure {
        let Error::CompactedRevision { compacted: Some(oldest), .. } = error else {
            return Failure::of_read(error, "--from-rev");
        };
        Failure::from(error.clone()).with_next(format!(
            "raftkv-cli scan, to read the current keys, then watch from the next revision; resuming with --from-rev {oldest}, the oldest available revision, skips all earlier changes"
        ))
    }

    /// Creates the failure for a scan that had already started. The node keeps the scan's revision
    /// readable, but only for a limited time.
    pub(crate) fn of_aborted_scan(error: &Error) -> Failure {
        let failure = Failure::from(error.clone());
        if matches!(error, Error::CompactedRevision { .. }) {
            return failure.with_next(
                "retry; if compaction keeps overtaking the scan, raise `cluster.compact_revisions` or `cluster.compact_age` with `raftkv-cli settings set`; see \"Compaction\" in docs/operations/storage.md",
            );
        }
        failure
    }

    /// Creates the failure for a change that names no key, and that is safe to make twice.
    pub(crate) fn of_repeatable(error: Error) -> Failure {
        if error.is_certainly_not_applied() { error.into() } else { Failure::from(error).with_next(REPEAT) }
    }

    /// Creates the failure for a write to a single key. The suggested next step is to read that
    /// key.
    pub(crate) fn of_write(error: &Error, key: &OsStr) -> Failure {
        let failure = Failure::from(error.clone());
        if matches!(error, Error::PreconditionFailed { existing: None, .. }) {
            failure.with_next("omit the condition, or use --if-absent, to create the key")
        } else if matches!(
            error,
            Error::OutcomeUnknown { .. } | Error::PreconditionFailed { .. } | Error::AnswerForgotten { .. }
        ) {
            failure.with_next(format!("raftkv-cli get --meta {}", quoted(key)))
        } else {
            failure
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        let code = code_of(&error);
        let message = error.to_string();
        if let Some((cause, next)) = split_advice(&error, &message) {
            return Failure::new(code, cause).at(error.endpoint()).with_next(next);
        }
        let next = match error {
            Error::Unavailable { .. } | Error::TimedOut { .. } => {
                "raftkv-cli status, to see which nodes respond; --timeout 30s, to wait longer".to_owned()
            }
            Error::OutcomeUnknown { .. } => "raftkv-cli get KEY --meta, to see whether the write happened".to_owned(),
            Error::Tls { reason: Some(Reason::OutsideValidity), .. } => {
                "check the clocks of both machines; if they are correct, run raftkv-cli cert renew --ca DIR, or get a new certificate from the outside CA if the cluster uses one".to_owned()
            }
            Error::Tls { .. } => {
                ". DIR/env, or --ca, --cert and --key with files issued for this cluster's clients".to_owned()
            }
            Error::Permission { reason: Some(Reason::Revoked), .. } => {
                "raftkv-cli login TOKEN, with a token from raftkv-cli token create NAME --login".to_owned()
            }
            Error::Permission { .. } => {
                "raftkv-cli user show, to see your permissions; or use another client certificate of this cluster (--ca, --cert and --key)"
                    .to_owned()
            }
            Error::PreconditionFailed { .. } => "raftkv-cli get KEY --meta, to see the current state of the key".to_owned(),
            Error::CompactedRevision { compacted: Some(oldest), .. } => {
                format!("use revision {oldest} or later, or omit the revision to read the latest")
            }
            Error::CompactedRevision { compacted: None, .. } => {
                "use a later revision, or omit the revision to read the latest".to_owned()
            }
            Error::FutureRevision { .. } => "use an earlier revision, or omit the revision to read the latest".to_owned(),
            // The client itself has rejected the request, so the nodes' versions do not matter.
            Error::Invalid { .. } if error.endpoint().is_empty() => "correct the request".to_owned(),
            Error::Invalid { .. } => {
                "correct the request; if it looks valid, run raftkv-cli version to compare the client's version with the nodes' versions"
                    .to_owned()
            }
            Error::Unsafe { .. } => "raftkv-cli status, to see which nodes do not respond".to_owned(),
            Error::LeaseUnknown { .. } => {
                "raftkv-cli lease list, to see which leases exist; lease grant TTL, to create a new lease".to_owned()
            }
            Error::KeyUnknown { .. } => "raftkv-cli scan --keys-only, to see which keys exist".to_owned(),
            Error::NoSpace { .. } => {
                format!("free space with raftkv-cli del --prefix PREFIX and raftkv-cli compact REV {FULL_STORE}")
            }
            Error::AnswerForgotten { .. } => "raftkv-cli get KEY --meta, to see whether the write happened".to_owned(),
            Error::SessionUnknown { .. }
            | Error::LeaseExists { .. }
            | Error::TooMany { .. }
            | Error::Unsupported { .. }
            | Error::TooLarge { .. }
            | Error::RangeTooLarge { .. }
            | Error::Internal { .. }
            | Error::Corrupt { .. } => error.next_step().to_owned(),
        };
        Failure::new(code, message).at(error.endpoint()).with_next(next)
    }
}

impl From<AccessError> for Failure {
    fn from(error: AccessError) -> Failure {
        let (code, endpoint, cause, next) = match error {
            // Users and roles do not expire, so a retry cannot succeed.
            AccessError::Request(Error::TooMany { endpoint, cause, .. }) => (
                Code::Usage,
                endpoint,
                cause,
                "revoke or delete what is no longer needed, or grant one prefix instead of many keys; docs/limits.md lists the limits",
            ),
            AccessError::Request(error) => return error.into(),
            AccessError::Unknown { endpoint, cause } => (
                Code::NotFound,
                endpoint,
                cause,
                "raftkv-cli user list and raftkv-cli role list, to see which users and roles exist",
            ),
            AccessError::Exists { endpoint, cause } => (
                Code::PreconditionFailed,
                endpoint,
                cause,
                "raftkv-cli user list and raftkv-cli role list, to see which users and roles exist",
            ),
            AccessError::NoRoot { endpoint, cause } => (
                Code::Unsafe,
                endpoint,
                cause,
                "raftkv-cli user grant NAME root, to give the root role to another user first",
            ),
        };
        Failure::new(code, cause).at(endpoint).with_next(next)
    }
}

/// Splits the message about a limit or a lease into the cause and the next step. The node ends such a
/// message with advice, which general advice would only repeat.
fn split_advice<'a>(error: &Error, message: &'a str) -> Option<(&'a str, String)> {
    let (cause, advice) = message.rsplit_once("; ")?;
    if matches!(error, Error::NoSpace { .. }) {
        return Some((cause, format!("{advice} {FULL_STORE}")));
    }
    if matches!(error, Error::LeaseExists { .. }) {
        return Some((cause, "raftkv-cli lease grant TTL, without --id, to let the cluster choose the ID".to_owned()));
    }
    let is_limit = matches!(error, Error::TooMany { .. }) || error.reason() == Some(Reason::QuotaExceeded);
    is_limit.then(|| (cause, advice.to_owned()))
}

/// Returns the suggested next step after an I/O error on a local file or a standard stream.
fn next_step_for(kind: io::ErrorKind) -> &'static str {
    if kind == io::ErrorKind::NotFound {
        "check the path"
    } else if kind == io::ErrorKind::PermissionDenied {
        "check its owner and mode, and those of the directories above it"
    } else if kind == io::ErrorKind::IsADirectory {
        "this is a directory; give the path of a file"
    } else if kind == io::ErrorKind::NotADirectory {
        "a component of this path is not a directory; give another path"
    } else if matches!(kind, io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        "free some space on that file system, then retry"
    } else {
        "run the command again; if the error persists, check the disk or the program at the other end"
    }
}

fn code_of(error: &Error) -> Code {
    match error {
        // A read that got no response changed nothing, so it counts as unavailable.
        Error::Unavailable { .. } | Error::TimedOut { .. } => Code::Unavailable,
        // The cluster cannot accept the request at the moment, but may accept it later.
        Error::NoSpace { .. } | Error::TooMany { .. } | Error::SessionUnknown { .. } => Code::Unavailable,
        Error::OutcomeUnknown { .. } | Error::AnswerForgotten { .. } => Code::OutcomeUnknown,
        Error::Tls { .. } | Error::Permission { .. } => Code::Permission,
        Error::TooLarge { .. } | Error::RangeTooLarge { .. } | Error::Invalid { .. } | Error::Unsupported { .. } => {
            Code::Usage
        }
        Error::KeyUnknown { .. } | Error::LeaseUnknown { .. } => Code::NotFound,
        Error::PreconditionFailed { .. } | Error::LeaseExists { .. } => Code::PreconditionFailed,
        Error::CompactedRevision { .. } | Error::FutureRevision { .. } | Error::Internal { .. } => Code::Other,
        Error::Unsafe { .. } => Code::Unsafe,
        Error::Corrupt { .. } => Code::Corruption,
    }
}

impl From<NodeDirectoryError> for Failure {
    fn from(error: NodeDirectoryError) -> Failure {
        let next = match &error {
            NodeDirectoryError::UserName(_) => {
                "choose such a name for both the user and the certificate; a user with another name can log in only with a token or a password"
            }
            NodeDirectoryError::Exists { .. } => "--out DIR, with a new or empty directory",
            NodeDirectoryError::Authority { .. } | NodeDirectoryError::OtherCluster { .. } => {
                "--ca-dir DIR, with the directory `ca` that `raftkv init` wrote for this cluster"
            }
            NodeDirectoryError::Unreadable { .. } => {
                "--ca-dir DIR, with the directory `ca` that `raftkv init` wrote (ca.crt and ca.key)"
            }
            NodeDirectoryError::Io { .. } => "--out DIR, on a file system with free space",
            NodeDirectoryError::Path { .. } => "use the same version of raftkv-cli as the nodes",
        };
        let is_usage = matches!(error, NodeDirectoryError::Exists { .. } | NodeDirectoryError::UserName(_));
        let code = if is_usage { Code::Usage } else { Code::Other };
        Failure::new(code, error.to_string()).with_next(next)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use client::routing::policy::{self, Purpose};
    use protocol::proto::client::{self as wire, ErrorCode};
    use protocol::proto::control::QuotaKind;
    use std::time::Duration;
    use transport::ConnectError;

    /// Returns the error of a write that node `n1:1` has refused.
    pub(crate) fn refused(error: wire::Error) -> Error {
        policy::judge(Purpose::Write, "n1:1", policy::Failure::Node(error)).into_error()
    }

    /// Returns the error of a write that node `n1:1` has refused with only a code.
    pub(crate) fn coded(code: ErrorCode) -> Error {
        refused(wire::Error::new(code, "because"))
    }

    /// Returns the error for a node that cannot be reached.
    pub(crate) fn unreachable(address: &str) -> Error {
        policy::connect_error(address, &ConnectError::Unreachable { address: address.into(), reason: "gone".into() })
    }

    #[test]
    fn a_message_names_its_cause_once() {
        let lease = |code, text| refused(wire::Error::new(code, text));
        for (error, wanted) in [
            (unreachable("n1:1"), "unreachable: gone"),
            (lease(ErrorCode::LeaseUnknown, "lease 7 does not exist"), "lease 7 does not exist"),
            (lease(ErrorCode::LeaseExists, "lease 7 already exists; choose another ID"), "lease 7 already exists"),
        ] {
            assert_eq!(Failure::from(error).cause, wanted);
        }
    }

    #[test]
    fn the_advice_of_a_node_about_a_limit_is_the_only_next_step() {
        for (kind, cause, next) in [
            (QuotaKind::Keys, "quota exceeded: the prefix ", "delete keys, or raise"),
            (QuotaKind::Rate, "quota exceeded: user ", "retry later, or raise"),
        ] {
            let failure = Failure::from(refused(*kind.exceeded(b"a; b", 2)));
            assert!(failure.cause.starts_with(cause) && failure.cause.contains("a; b"), "{failure}");
            assert!(failure.next.as_ref().is_some_and(|it| it.starts_with(next)), "{failure}");
        }
        let full = Failure::from(refused(wire::Error::new(ErrorCode::NoSpace, "no disk space; add some")));
        assert_eq!(full.cause, "the store is full: no disk space");
        assert_eq!(full.next, Some(format!("add some {FULL_STORE}")));
        let other = Failure::from(refused(wire::Error::new(ErrorCode::Unavailable, "no leader; wait")));
        assert_eq!(other.cause, "unavailable: no leader; wait");
    }

    #[test]
    fn exit_codes_are_the_contract() {
        let read = |failure| policy::judge(Purpose::Read, "n1:1", failure).into_error();
        let tls = ConnectError::Tls { address: "n1:1".into(), alert: 48, by_peer: true, reason: "because".into() };
        let cases = [
            (read(policy::Failure::Silent(Duration::from_secs(5))), 5),
            (read(policy::Failure::Connect(tls)), 7),
            (read(policy::Failure::Nonsense), 1),
            (
                refused(wire::Error {
                    keys_limit: Some(10),
                    limit: 8,
                    ..wire::Error::new(ErrorCode::TooLarge, "because")
                }),
                2,
            ),
            (coded(ErrorCode::Unavailable), 5),
            (coded(ErrorCode::OutcomeUnknown), 6),
            (coded(ErrorCode::Permission), 7),
            (coded(ErrorCode::TooLarge), 2),
            (coded(ErrorCode::Invalid), 2),
            (coded(ErrorCode::LeaseExists), 4),
            (coded(ErrorCode::LeaseUnknown), 3),
            (coded(ErrorCode::KeyUnknown), 3),
            (coded(ErrorCode::NoSpace), 5),
            (coded(ErrorCode::TooMany), 5),
            (coded(ErrorCode::SessionUnknown), 5),
            (coded(ErrorCode::AnswerForgotten), 6),
            (coded(ErrorCode::Unsupported), 2),
            (coded(ErrorCode::Compacted), 1),
            (coded(ErrorCode::FutureRevision), 1),
            (coded(ErrorCode::Corrupt), 9),
        ];
        for (error, number) in cases {
            let failure = Failure::from(error);
            assert_eq!(failure.code.number(), number, "{failure}");
            let text = failure.to_string();
            assert!(text.starts_with("error: ") && text.contains("(endpoint n1:1)"), "{text}");
            assert!(text.lines().nth(1).is_some_and(|line| line.starts_with("  try: ")), "{text}");
        }
        assert_eq!(Code::NotFound.number(), 3);
        assert_eq!(Code::BrokenPipe.number(), 0);
    }

    #[test]
    fn what_a_command_came_to_is_passed_on() {
        let failure = Failure::of_child_exit(7);
        assert_eq!((failure.code.number(), failure.code.is_quiet()), (7, true));
        let ended = LeaseLoss::Ended { cause: "no lease 7".into() };
        let of_lease_loss = |loss: &LeaseLoss| Failure::of_lease_loss("lease 7", loss, "n1:1".into());
        assert_eq!(of_lease_loss(&ended).code.number(), 3);
        let ttl = Duration::from_secs(10);
        let alone = of_lease_loss(&LeaseLoss::NotKeptAlive { ttl, cause: "unreachable".into() });
        assert_eq!((alone.code.number(), alone.endpoint.as_deref()), (5, Some("n1:1")));
        let stopped = of_lease_loss(&LeaseLoss::StoodStill { ttl, standstill: Duration::from_millis(12_345) });
        assert_eq!(
            (stopped.code.number(), stopped.endpoint),
            (5, None),
            "a local pause is not attributed to an endpoint"
        );
        assert!(stopped.cause.contains("was paused for 12 s"), "{}", stopped.cause);
    }

    #[test]
    fn a_missing_key_names_who_was_asked() {
        let failure = Failure::key_not_found(OsStr::new("a b"), "n1:7420");
        let wanted = "error: key not found: 'a b' (endpoint n1:7420)\n  try: raftkv-cli scan --keys-only, to see which keys exist";
        assert_eq!((failure.code, failure.to_string().as_str()), (Code::NotFound, wanted));
    }

    #[test]
    fn what_the_client_itself_refuses_names_no_endpoint() {
        let invalid = wire::Error::new(ErrorCode::Invalid, "the name of a lock is empty");
        let refused = policy::judge(Purpose::Write, "", policy::Failure::Node(invalid)).into_error();
        let text = Failure::from(refused).to_string();
        assert!(text.contains("the name of a lock is empty") && !text.contains("endpoint"), "{text}");
    }

    #[test]
    fn a_limit_is_in_the_message() {
        let error = refused(wire::Error { limit: 4096, ..wire::Error::new(ErrorCode::TooLarge, "because") });
        assert!(Failure::from(error).to_string().contains("the limit is 4096 bytes"));
    }

    #[test]
    fn an_unknown_write_points_at_its_own_key() {
        let error = coded(ErrorCode::OutcomeUnknown);
        let failure = Failure::of_write(&error, OsStr::new("it's here"));
        assert_eq!(failure.next.as_deref(), Some(r"raftkv-cli get --meta 'it'\''s here'"));
        assert_eq!(Failure::of_write(&error, OsStr::new("-x")).next.as_deref(), Some("raftkv-cli get --meta -- '-x'"));
    }

    #[test]
    fn a_read_of_what_is_gone_or_to_come_points_at_what_is_there() {
        let next = |error: &Error| Failure::of_read(error, "--rev").next.unwrap_or_default();
        let gone = |compacted| refused(wire::Error { compacted, ..wire::Error::new(ErrorCode::Compacted, "because") });
        assert!(next(&gone(Some(7))).starts_with("--rev 7, the oldest"));
        assert!(next(&gone(None)).starts_with("use an existing revision"));
        assert!(next(&coded(ErrorCode::FutureRevision)).contains("omit --rev"));
        assert!(next(&coded(ErrorCode::Unavailable)).contains("status"));
        let broken = Failure::of_aborted_scan(&gone(Some(7))).next.unwrap_or_default();
        assert!(broken.contains("retry") && broken.contains("compact_revisions"), "{broken}");
    }

    #[test]
    fn a_reader_that_left_is_no_failure() {
        let broken = io::Error::from(io::ErrorKind::BrokenPipe);
        assert_eq!(Failure::io("standard output", &broken).code.number(), 0);
        let full = io::Error::from(io::ErrorKind::StorageFull);
        assert_eq!(Failure::io("standard output", &full).code.number(), 1);
    }

    #[test]
    fn a_mistyped_path_is_a_usage_error_and_a_file_that_cannot_be_read_is_none() {
        for (kind, code) in [
            (io::ErrorKind::NotFound, Code::Usage),
            (io::ErrorKind::IsADirectory, Code::Usage),
            (io::ErrorKind::NotADirectory, Code::Usage),
            (io::ErrorKind::PermissionDenied, Code::Other),
            (io::ErrorKind::StorageFull, Code::Other),
            (io::ErrorKind::BrokenPipe, Code::BrokenPipe),
            (io::ErrorKind::Other, Code::Other),
        ] {
            assert_eq!(Failure::named_file(Path::new("/some/file"), &io::Error::from(kind)).code, code, "{kind}");
        }
    }

    #[test]
    fn a_file_that_fails_has_a_next_step() {
        for (kind, wanted) in [
            (io::ErrorKind::NotFound, "check the path"),
            (io::ErrorKind::PermissionDenied, "owner and mode"),
            (io::ErrorKind::IsADirectory, "a directory"),
            (io::ErrorKind::NotADirectory, "another path"),
            (io::ErrorKind::StorageFull, "free some space"),
            (io::ErrorKind::Other, "again"),
        ] {
            let text = Failure::io("/some/file", &io::Error::from(kind)).to_string();
            let next = text.lines().nth(1).unwrap_or_default();
            assert!(text.contains("/some/file") && next.starts_with("  try: ") && next.contains(wanted), "{text}");
        }
    }
}
