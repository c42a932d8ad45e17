//! The leader's steps. Writes never wait for them.
//!
//! Each step depends only on the applied state, so the next leader can resume wherever the current
//! leader stops.

use super::signing::{cosign, endorse, public_key};
use super::{Auditor, WAIT_TIMEOUT, change_settings, propose, read_log, settings, unavailable};
use crate::consensus::driver::AuditEdit;
use crate::serving::refusal::Refusal;
use crate::serving::runtime::timeout;
use crate::serving::service::ServiceHost;
use bytes::Bytes;
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use proof::tree::Subtrees;
use proof::{Checkpoint, Endorsement, MemberKey, MemberSignature, PUBLIC_KEY_BYTES};
use prost::Message;
use protocol::audit::{INTERVAL_MAX, INTERVAL_MIN};
use protocol::proto::admin::{self as wire, audit_request::Kind, request};
use protocol::proto::client::{ErrorCode, Member};
use raft::NodeId;
use std::time::Duration;
use storage::state::{AuditRecord, AuditSettings};

/// How many of the newest key sets can still be endorsed.
const ENDORSED_SETS_MAX: u64 = 16;

/// Sets the checkpoint interval, or switches auditing off. `secret` must be random. The caller must have
/// waited for a linearizable read, and checked the sender's permission.
///
/// # Errors
/// When the interval is out of range, a member provides no key, or the change is refused.
pub async fn set_auditing(auditor: &impl Auditor, interval_ms: Option<u64>, secret: Bytes) -> Result<(), Refusal> {
    if interval_ms.is_some_and(|ms| !(INTERVAL_MIN..=INTERVAL_MAX).contains(&Duration::from_millis(ms))) {
        let message = format!("the checkpoint interval must be from {INTERVAL_MIN:?} to {INTERVAL_MAX:?}");
        return Err(Refusal::new(ErrorCode::Invalid, message));
    }
    if settings(auditor).await?.and_then(|settings| settings.interval_ms) == interval_ms {
        return Ok(());
    }
    let mut keys = Vec::new();
    if interval_ms.is_none() {
        // A final checkpoint covers the last writes. Errors are ignored, because a signing failure
        // must not keep auditing on.
        let _made = checkpoint(auditor).await;
    } else {
        for (Member { name, .. }, key) in public_keys(auditor).await {
            keys.push(key.map_err(|cause| {
                unavailable(format!(
                    "auditing needs a key from every member, but {name} did not provide a key: {cause}"
                ))
            })?);
        }
    }
    change_settings(auditor, AuditEdit { interval_ms: Some(interval_ms), keys, secret }).await
}

/// Collects signatures for a new checkpoint if the tree has grown.
///
/// # Errors
/// When too few voters sign, or this node is not the leader.
pub async fn checkpoint(auditor: &impl Auditor) -> Result<(), Refusal> {
    if read_log(auditor, |log| Ok(log.has_news())).await? {
        propose(auditor, AuditRecord::Seal).await?;
    }
    let unsigned = read_log(auditor, |log| {
        let size = log.sealed();
        (size > log.signed()).then(|| Ok((size, log.root(size)?, log.key_set_at(size)?))).transpose()
    });
    let Some((size, root, set)) = unsigned.await? else { return Ok(()) };
    let mut checkpoint = Checkpoint { cluster: auditor.key().cluster().to_owned(), size, root, signatures: Vec::new() };
    let request = sign_request(auditor, size);
    let mut answers = FuturesUnordered::new();
    for voter in &set.voters {
        let signature = ask(auditor, voter.node, Kind::Cosign(request), cosign(auditor, request));
        answers.push(async move { (voter, signature.await) });
    }
    let mut causes = Vec::new();
    while checkpoint.signatures.len() < set.majority() {
        let (voter, answer) = answers.next().await.ok_or_else(|| unavailable(causes.join("; ")))?;
        let verified = answer.and_then(|signature| match checkpoint.verify_one(&signature, voter) {
            Ok(Some(_)) => Ok(signature),
            Ok(None) => Err("it signed with a different key".to_owned()),
            Err(_) => Err("it signed a different tree".to_owned()),
        });
        match verified {
            Ok(signature) => checkpoint.signatures.push(signature),
            Err(cause) => causes.push(format!("node {}: {cause}", voter.node)),
        }
    }
    drop(answers);
    checkpoint.signatures.sort_by(|a, b| a.name.cmp(&b.name));
    let text = checkpoint.to_string();
    propose(auditor, AuditRecord::Checkpoint { size, text: text.as_bytes() }).await.map(drop)
}

/// Asks every member for its public key, and commits the keys that differ from the `known` keys.
///
/// # Errors
/// When the change is refused.
pub async fn commit_keys(auditor: &impl Auditor, known: &AuditSettings) -> Result<(), Refusal> {
    let keys = public_keys(auditor).await.into_iter().filter_map(|(_, key)| key.ok());
    let new: Vec<MemberKey> = keys.filter(|it| known.key_of(NodeId(it.node)) != Some(&it.key)).collect();
    if !new.is_empty() {
        let nodes: Vec<u64> = new.iter().map(|member| member.node).collect();
        change_settings(auditor, AuditEdit { keys: new, ..AuditEdit::default() }).await?;
        tracing::info!(?nodes, "new signing keys were committed");
    }
    Ok(())
}

/// Collects the endorsements that are still missing.
pub async fn endorse_key_sets(auditor: &impl Auditor) {
    let unendorsed = read_log(auditor, |log| {
        let mut numbers = Vec::new();
        for number in log.key_sets().saturating_sub(ENDORSED_SETS_MAX).max(1)..log.key_sets() {
            numbers.extend(log.endorsement(number)?.is_none().then_some(number));
        }
        Ok(numbers)
    });
    let numbers = unendorsed.await.unwrap_or_default();
    let endorsed = join_all(numbers.into_iter().map(|number| endorse_key_set(auditor, number))).await;
    for refused in endorsed.into_iter().filter_map(Result::err) {
        tracing::debug!(cause = %refused, "a key set is not endorsed yet");
    }
}

async fn endorse_key_set(auditor: &impl Auditor, number: u64) -> Result<(), Refusal> {
    let (before, next) = read_log(auditor, move |log| Ok((log.key_set(number - 1)?, log.key_set(number)?))).await?;
    let request = sign_request(auditor, number);
    let settings = settings(auditor).await?.ok_or_else(|| unavailable("auditing is off"))?;
    let view = auditor.host().members().view();
    let mut answers = FuturesUnordered::new();
    for MemberKey { node, key } in before.voters.iter().cloned() {
        if view.members.contains_key(&NodeId(node)) && settings.key_of(NodeId(node)) == Some(&key) {
            let signature = ask(auditor, node, Kind::Endorse(request), endorse(auditor, request));
            answers.push(async move { Some(MemberSignature { node, signature: signature.await.ok()?.bytes }) });
        }
    }
    if answers.len() < before.endorsers_needed() {
        return Err(unavailable("too few of the previous voters remain"));
    }
    let mut endorsement = Endorsement::default();
    while let Err(too_few) = before.verify_next(auditor.key().cluster(), &next, &endorsement) {
        endorsement.signatures.extend(answers.next().await.ok_or_else(|| unavailable(too_few.to_string()))?);
    }
    drop(answers);
    let signatures = endorsement.encode_to_vec();
    propose(auditor, AuditRecord::Endorsement { key_set: number, signatures: &signatures }).await.map(drop)
}

async fn public_keys(auditor: &impl Auditor) -> Vec<(Member, Result<MemberKey, String>)> {
    let members: Vec<Member> = auditor.host().members().view().members.values().cloned().collect();
    join_all(members.into_iter().map(|member| async move {
        let key = match ask(auditor, member.id, Kind::PublicKey(wire::Empty {}), public_key(auditor)).await {
            Ok(reply) if reply.bytes.len() == PUBLIC_KEY_BYTES => Ok(MemberKey { node: member.id, key: reply.bytes }),
            Ok(_) => Err("its response is not a public key".to_owned()),
            Err(cause) => Err(cause),
        };
        (member, key)
    }))
    .await
}

fn sign_request(auditor: &impl Auditor, number: u64) -> wire::SignRequest {
    wire::SignRequest { number, index: auditor.host().state().published().applied.index.0 }
}

/// Sends a request to a member. If the member is this node, `own` produces the reply.
async fn ask<Reply: Message + Default>(
    auditor: &impl Auditor,
    node: u64,
    kind: Kind,
    own: impl Future<Output = Result<Reply, Refusal>>,
) -> Result<Reply, String> {
    let members = auditor.host().members();
    if node == members.own().0 {
        return own.await.map_err(|refused| refused.to_string());
    }
    let member = members.view().members.get(&NodeId(node)).cloned().ok_or("it is not a member")?;
    let request = request::Kind::Audit(wire::AuditRequest { kind: Some(kind) });
    let reply = crate::maintenance::ask(auditor.node(), &member, request);
    timeout(auditor.host(), WAIT_TIMEOUT, reply).await.ok_or("it does not respond")?
}
