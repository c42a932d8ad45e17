//! Promotes the learners that have joined with a token, once they have caught up.
//!
//! The request for a promotion is a record, so the next leader resumes it. The record is removed only after the
//! promotion. It does not expire, because catching up may take longer than the token's lifetime.

use super::{Maintainer, is_voter};
use crate::serving::access::Permissions;
use crate::serving::records;
use crate::serving::refusal::Refusal;
use crate::serving::service::ServiceHost;
use protocol::proto::client::{self as wire, member_edit::Kind};
use protocol::proto::control::RecordChange;
use protocol::{Request, Response};

const PREFIX: &str = "promotions";

/// Returns the name of the record that makes the leader promote a learner once it has caught up. Its value is the
/// user in whose name that happens.
#[must_use]
pub fn promotion_record(cluster: &str, learner: u64) -> String {
    format!("{PREFIX}/{cluster}/{learner}")
}

/// Tries each requested promotion once. The leader calls this repeatedly.
pub async fn promote_learners(node: &impl Maintainer, cluster: &str) {
    let prefix = format!("{PREFIX}/{cluster}/");
    for (name, user) in records::list(node.host(), &prefix).await.unwrap_or_default() {
        let user = Permissions::of_user(&String::from_utf8_lossy(&user));
        let completed = async {
            promote(node, &user, &name[prefix.len()..]).await?;
            records::change(node.host(), &user, &RecordChange::removal(name.clone())).await
        };
        if let Err(cause) = completed.await {
            tracing::debug!(%cause, "a new member is not promoted yet");
        }
    }
}

async fn promote(node: &impl Maintainer, user: &Permissions, id: &str) -> Result<(), Refusal> {
    let view = node.host().members().view();
    let Some(learner) = view.members.values().find(|it| it.id.to_string() == id && !is_voter(it)) else {
        return Ok(());
    };
    // The promotion is rejected until the learner has caught up.
    let edits = vec![wire::MemberEdit { kind: Some(Kind::Promote(learner.id)) }];
    let request = Request::MemberChange(wire::MemberChangeRequest { edits, dry_run: false });
    let response = Refusal::decode(node.call_here(user.clone(), request).await)?;
    if let Response::MemberChange(wire::MemberChangeReply { unsafe_reason: Some(reason), .. }) = response {
        return Err(Refusal::new(wire::ErrorCode::Unavailable, reason));
    }
    tracing::info!(node = learner.id, name = learner.name, "a new member has caught up and was promoted to voter");
    Ok(())
}
