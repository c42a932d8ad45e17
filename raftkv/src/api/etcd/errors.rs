//! Errors with etcd's exact codes and messages, because clients match on both.

use crate::service::gate::Refusal;
use protocol::proto::client as wire;
use std::error::Error as _;
use std::sync::Arc;
use storage::payload::TransactionError;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};
use wire::ErrorCode;

/// Marks the status of a request that may have been applied, for the JSON gateway.
pub(super) const MAY_BE_APPLIED: &str = "raftkv-may-be-applied";

macro_rules! errors {
    ($($(#[$about:meta])* $name:ident = $code:ident $text:literal;)*) => {
        $($(#[$about])* pub(crate) fn $name() -> Status {
            Status::new(Code::$code, concat!("etcdserver: ", $text))
        })*
    };
}

errors! {
    empty_key = InvalidArgument "key is not provided";
    key_not_found = InvalidArgument "key not found";
    value_provided = InvalidArgument "value is provided";
    lease_provided = InvalidArgument "lease is provided";
    too_many_operations = InvalidArgument "too many operations in txn request";
    duplicate_key = InvalidArgument "duplicate key given in txn request";
    invalid_sort_option = InvalidArgument "invalid sort option";
    request_too_large = InvalidArgument "request is too large";
    future_revision = OutOfRange "mvcc: required revision is a future revision";
    lease_not_found = NotFound "requested lease not found";
    lease_exists = FailedPrecondition "lease already exists";
    lease_ttl_too_large = OutOfRange "too large lease TTL";
    no_space = ResourceExhausted "mvcc: database space exceeded";
    too_many_requests = ResourceExhausted "too many requests";
    root_user_not_found = FailedPrecondition "root user does not exist";
    root_role_not_granted = FailedPrecondition "root user does not have root role";
    user_exists = FailedPrecondition "user name already exists";
    user_empty = InvalidArgument "user name is empty";
    user_not_found = FailedPrecondition "user name not found";
    role_exists = FailedPrecondition "role name already exists";
    role_not_found = FailedPrecondition "role name not found";
    role_empty = InvalidArgument "role name is empty";
    role_not_granted = FailedPrecondition "role is not granted to the user";
    permission_not_given = InvalidArgument "permission not given";
    permission_not_granted = FailedPrecondition "permission is not granted to the role";
    auth_failed = InvalidArgument "authentication failed, invalid user ID or password";
    auth_not_enabled = FailedPrecondition "authentication is not enabled";
    invalid_auth_management = InvalidArgument "invalid auth management";
    invalid_auth_token = Unauthenticated "invalid auth token";
    permission_denied = PermissionDenied "permission denied";
    member_not_found = NotFound "member not found";
    not_a_learner = FailedPrecondition "can only promote a learner member";
    learner_not_ready = FailedPrecondition "can only promote a learner member which is in sync with leader";
    not_enough_started_members = FailedPrecondition "re-configuration failed due to not enough started members";
    not_leader = FailedPrecondition "not leader";
    bad_leader_transferee = FailedPrecondition "bad leader transferee";
    invalid_downgrade_target = InvalidArgument "invalid downgrade target version";
    corrupt = DataLoss "corrupt cluster";
    no_leader = Unavailable "no leader";
    stopped = Unavailable "server stopped";
    timed_out = Unavailable "request timed out";
}

/// The source of the status that [`compacted`] returns, by which [`is_compacted`] recognizes it.
#[derive(Debug, thiserror::Error)]
#[error("etcdserver: mvcc: required revision has been compacted")]
struct Compacted;

pub(crate) fn compacted() -> Status {
    let mut status = Status::out_of_range(Compacted.to_string());
    status.set_source(Arc::new(Compacted));
    status
}

pub(crate) fn is_compacted(status: &Status) -> bool {
    status.source().is_some_and(<dyn std::error::Error>::is::<Compacted>)
}

/// The error for a request that this member has certainly not applied and never will. The Go client
/// sends a write to another member only after an error with exactly this text.
pub(super) fn try_another_member() -> Status {
    Status::unavailable("there is no connection available")
}

/// Returns [`too_many_requests`]. Clients compare its message, so the limit is named in a trailer.
pub(super) fn limit_reached(reason: &str) -> Status {
    let mut status = too_many_requests();
    if let Ok(reason) = reason.parse() {
        status.metadata_mut().insert("raftkv-limit", reason);
    }
    status
}

pub(super) fn outcome_unknown() -> Status {
    let mut status = timed_out();
    status.metadata_mut().insert(MAY_BE_APPLIED, MetadataValue::from_static("true"));
    status
}

/// Converts a service error to the matching etcd error. An error that has no equivalent in etcd
/// keeps its own message.
pub(crate) fn status_of(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Unauthenticated(why) | Refusal::Revoked(why) => Status::unauthenticated(why),
        Refusal::NoCredential => user_empty(),
        Refusal::InvalidLogin => invalid_auth_token(),
        Refusal::Forbidden(why) => Status::permission_denied(why),
        Refusal::Behind | Refusal::Unfit => try_another_member(),
        Refusal::Quota(_) => Status::resource_exhausted(format!("etcdserver: {refusal}")),
        Refusal::ShareUsedUp(_) | Refusal::Overloaded => limit_reached(&refusal.to_string()),
        Refusal::Busy(why) => Status::unavailable(why),
        Refusal::Stopping => stopped(),
        Refusal::Transaction(TransactionError::WritesTwice) => duplicate_key(),
        // A transaction that is nested too deeply for raftkv has more operations than etcd allows
        // at that level.
        Refusal::Transaction(TransactionError::TooDeep) => too_many_operations(),
        Refusal::ResponseLost => outcome_unknown(),
        Refusal::Coded(_) if refusal.is_from_removed_node() => try_another_member(),
        Refusal::Recovering | Refusal::Transaction(_) | Refusal::Coded(_) => status_of_code(&refusal.into_wire()),
    }
}

fn status_of_code(error: &wire::Error) -> Status {
    match error.code() {
        ErrorCode::Compacted => compacted(),
        ErrorCode::FutureRevision => future_revision(),
        ErrorCode::KeyUnknown => key_not_found(),
        ErrorCode::LeaseUnknown => lease_not_found(),
        ErrorCode::LeaseExists => lease_exists(),
        ErrorCode::NoSpace => no_space(),
        ErrorCode::TooMany | ErrorCode::WatchOverloaded => limit_reached(&error.message),
        ErrorCode::TooLarge => request_too_large(),
        ErrorCode::Permission => permission_denied(),
        ErrorCode::Corrupt => corrupt(),
        ErrorCode::NotLeader => no_leader(),
        ErrorCode::OutcomeUnknown | ErrorCode::Timeout => outcome_unknown(),
        ErrorCode::Unavailable => Status::unavailable(format!("etcdserver: {}", error.message)),
        ErrorCode::Unsupported => Status::unimplemented(error.message.clone()),
        ErrorCode::Invalid => Status::invalid_argument(error.message.clone()),
        ErrorCode::Internal | ErrorCode::SessionUnknown | ErrorCode::AnswerForgotten | ErrorCode::NotHandedOver => {
            Status::unknown(error.message.clone())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use replica::consensus::driver::WriteRefusal;

    #[test]
    fn the_errors_that_a_node_sends_have_their_reasons() {
        for (code, message, expected) in [
            (ErrorCode::Unavailable, WriteRefusal::Overloaded.to_string(), too_many_requests()),
            (ErrorCode::Unavailable, WriteRefusal::Stopping.to_string(), stopped()),
            (ErrorCode::Invalid, TransactionError::WritesTwice.to_string(), duplicate_key()),
            (ErrorCode::Invalid, TransactionError::TooDeep.to_string(), too_many_operations()),
        ] {
            let status = status_of(Refusal::decode(protocol::Response::error(code, message)).unwrap_err());
            assert_eq!((status.code(), status.message()), (expected.code(), expected.message()));
        }
    }

    #[test]
    fn a_compacted_revision_is_recognized_by_its_type() {
        assert!(is_compacted(&compacted()));
        assert!(!is_compacted(&Status::out_of_range(compacted().message())));
    }
}
