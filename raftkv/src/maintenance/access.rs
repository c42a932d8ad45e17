//! The permission check and the access log for maintenance requests that expose or change the whole cluster.

use super::peers::member_of;
use crate::service::ServerHost;
use crate::service::access_records::PendingRecord;
use replica::internal::access::Requester;
use replica::internal::requests::Refused;
use replica::internal::service::Service;
use storage::state::Access;
use transport::{Identity, Subject};

/// Accepts members and users with the role `root`.
pub(crate) fn check_root(service: &Service<ServerHost>, client: &Identity) -> Result<(), Refused> {
    let host = service.host();
    let Subject::Client(user) = &client.subject else { return member_of(&host.members, client).map(drop) };
    service.permissions(Requester::User(user)).check(&host.shared.reader(), Access::may_govern)
}

/// Starts the record of a client's request. The requests that members send each other are not logged.
pub(crate) fn pending_record(
    service: &Service<ServerHost>,
    client: &Identity,
    action: &'static str,
    details: Option<serde_json::Value>,
) -> Option<Box<PendingRecord>> {
    let (host, Subject::Client(user)) = (service.host(), &client.subject) else { return None };
    PendingRecord::new(&host.access_log, host.shared.is_guarded(), Requester::User(user), action, details)
}
