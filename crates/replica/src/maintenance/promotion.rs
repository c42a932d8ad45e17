//! Promotes the learners that have joined with a token, once they have caught up.
//!
//! The request for a promotion is a key, so the next leader resumes it. The key is deleted only after the
//! promotion. It has no lease, because catching up may take longer than the token's lifetime.

use super::{Maintainer, is_voter};
use crate::serving::access::Requester;
use crate::serving::requests::{Refused, error};
use crate::serving::runtime::Runtime;
use crate::serving::service::ServiceHost;
use protocol::kv::Delete;
use protocol::proto::client::{self as wire, member_edit::Kind};
use protocol::{Request, Response};
use storage::state::{KeyValue, ScanOptions};

const PREFIX: &str = ".raftkv/promotions";

/// Returns the key that makes the leader promote a learner once it has caught up. Its value is the user
/// in whose name that happens.
#[must_use]
pub fn promotion_key(cluster: &str, learner: u64) -> String {
    format!("{PREFIX}/{cluster}/{learner}")
}

/// Tries each requested promotion once. The leader calls this repeatedly.
pub async fn promote_learners(node: &impl Maintainer, cluster: &str) {
    let prefix = format!("{PREFIX}/{cluster}/");
    let options = ScanOptions {
        start: prefix.clone().into(),
        end: Some(format!("{PREFIX}/{cluster}0").into()),
        limit: Some(raft::MEMBERS_MAX as u64),
        ..ScanOptions::default()
    };
    let reader = node.host().state().reader();
    let scan = move || reader.scan(options).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    for row in node.host().blocking(scan).await.unwrap_or_default() {
        if let Err(refused) = promote(node, &row, &row.key[prefix.len()..]).await {
            tracing::debug!(cause = refused.message, "a new member is not promoted yet");
        }
    }
}

async fn promote(node: &impl Maintainer, row: &KeyValue, id: &[u8]) -> Result<(), Refused> {
    let user = String::from_utf8_lossy(&row.value);
    let call = async |request| {
        let response = node.call_here(Requester::User(&user), request).await;
        if let Response::MemberChange(wire::MemberChangeReply { unsafe_reason: Some(reason), .. }) = response {
            return Err(error(wire::ErrorCode::Unavailable, reason));
        }
        if let Response::Error(refused) = response { Err(Box::new(refused)) } else { Ok(()) }
    };
    let view = node.host().members().view();
    let is_meant = |member: &&wire::Member| member.id.to_string().as_bytes() == id;
    if let Some(learner) = view.members.values().find(is_meant).filter(|it| !is_voter(it)) {
        // The promotion is rejected until the learner has caught up.
        let edits = vec![wire::MemberEdit { kind: Some(Kind::Promote(learner.id)) }];
        call(Request::MemberChange(wire::MemberChangeRequest { edits, dry_run: false })).await?;
        tracing::info!(node = learner.id, name = learner.name, "a new member has caught up and was promoted to voter");
    }
    call(Request::Delete(Delete::key(row.key.clone()).into_wire())).await
}
