//! The permission check and the access log for maintenance requests that expose or change the whole cluster.

use super::peers::member_of;
use crate::service::pipeline::access_records::PendingRecord;
use crate::service::pipeline::{Pipeline, Sender};
use protocol::internal::Source;
use replica::internal::access::Requester;
use replica::internal::requests::Refused;
use std::sync::Arc;
use storage::state::Access;
use transport::{Identity, Subject};

/// Accepts members and users with the role `root`.
pub(crate) fn check_root(pipeline: &Pipeline, client: &Identity) -> Result<(), Refused> {
    let node = pipeline.node();
    let Subject::Client(user) = &client.subject else { return member_of(&node.members, client).map(drop) };
    pipeline.service().check_recovered()?;
    pipeline.service().permissions(Requester::User(user)).check(&node.shared.reader(), Access::may_govern)
}

/// Starts the record of a client's request. The requests that members send each other are not logged.
pub(crate) fn pending_record(
    pipeline: &Pipeline,
    client: &Identity,
    source: &Arc<Source>,
    action: &'static str,
    details: Option<serde_json::Value>,
) -> Option<Box<PendingRecord>> {
    let Subject::Client(user) = &client.subject else { return None };
    PendingRecord::new(
        pipeline.access_log(),
        pipeline.node().shared.is_guarded(),
        Sender { requester: Requester::User(user), source: Some(source) },
        action,
        details,
    )
}
