//! The leader's audit task. Writes never wait for it.
//!
//! The task's decisions depend only on the applied state, so the next leader can resume wherever
//! the current leader stops.

use super::Auditor;
use super::requests::{cosign, endorse, public_key};
use super::{WAIT_TIMEOUT, change_settings, propose, read_log, settings};
use crate::service::readable;
use anyhow::{Context, anyhow, ensure};
use futures_util::StreamExt;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use proof::tree::Subtrees;
use proof::{Checkpoint, Cosignature, Endorsement, MemberKey, MemberSignature, PUBLIC_KEY_BYTES};
use prost::Message;
use raft::NodeId;
use replica::internal::driver::AuditEdit;
use replica::internal::requests::{ReadLevel, Refused};
use std::sync::Arc;
use std::time::Duration;
use storage::state::AuditRecord;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use transport::proto::admin::{self as wire, audit_request::Kind, request};
use transport::proto::client::Member;

/// Receipts that are requested within this time share a checkpoint.
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(50);
/// How often the leader looks for keys and endorsements that are still missing.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(250);
/// How often the leader asks all members for their keys even if no key is missing.
const KEYS_INTERVAL: Duration = Duration::from_secs(5);
/// How often a node checks whether it is the leader and auditing is on.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);
/// How many of the newest key sets can still be endorsed.
const ENDORSED_SETS_MAX: u64 = 16;

/// Runs the leader's audit task until the future is dropped.
pub(in crate::maintenance) async fn lead(auditor: Arc<Auditor>) {
    // The loops run concurrently, so that an unresponsive member does not delay checkpoints.
    tokio::join!(make_checkpoints(&auditor), commit_keys(&auditor), endorse_key_sets(&auditor));
}

/// Returns the checkpoint interval if this node is the leader and auditing is on.
async fn interval(auditor: &Auditor) -> Option<Duration> {
    if !auditor.peers.leads() {
        return None;
    }
    settings(auditor).await.ok()??.interval_ms.map(Duration::from_millis)
}

/// Pauses briefly, and then waits until this node is the leader and auditing is on. A membership
/// change ends the pause immediately, because a voter that is needed for an endorsement may be the
/// next member to be removed.
async fn wait_for_next_round(auditor: &Auditor, changes: &mut watch::Receiver<()>) {
    let mut pause = MEMBERS_INTERVAL;
    loop {
        if timeout(pause, changes.changed()).await.is_ok() && auditor.peers.leads() {
            let _caught_up = timeout(WAIT_TIMEOUT, readable(&auditor.service, ReadLevel::Linearizable, None)).await;
        }
        if interval(auditor).await.is_some() {
            return;
        }
        pause = IDLE_INTERVAL;
    }
}

async fn make_checkpoints(auditor: &Auditor) {
    let (mut last, mut tick, mut is_failing) = (Instant::now(), Instant::now(), false);
    loop {
        let is_requested =
            timeout_at(tick + IDLE_INTERVAL, auditor.audit.checkpoint_requested.notified()).await.is_ok();
        tick = Instant::now();
        let Some(interval) = interval(auditor).await else { continue };
        if !is_requested && !is_failing && tick < last + interval {
            continue;
        }
        sleep_until(last + CHECKPOINT_PAUSE).await;
        tick = Instant::now();
        last = tick;
        let made = checkpoint(auditor).await;
        if let Err(cause) = &made
            && !is_failing
        {
            tracing::warn!(cause = format!("{cause:#}"), "cannot create a checkpoint; retrying");
        }
        is_failing = made.is_err();
    }
}

/// Collects signatures for a new checkpoint if the tree has grown.
pub(super) async fn checkpoint(auditor: &Auditor) -> anyhow::Result<()> {
    if read_log(auditor, |log| Ok(log.has_news())).await.map_err(refused)? {
        propose(auditor, AuditRecord::Seal).await.map_err(refused)?;
    }
    let unsigned = read_log(auditor, |log| {
        let size = log.sealed();
        (size > log.signed()).then(|| Ok((size, log.root(size)?, log.key_set_at(size)?))).transpose()
    });
    let Some((size, root, set)) = unsigned.await.map_err(refused)? else { return Ok(()) };
    let mut checkpoint = Checkpoint { cluster: auditor.audit.cluster.clone(), size, root, signatures: Vec::new() };
    let (request, mut causes) = (sign_request(auditor, size), Vec::new());
    let ask = async |voter: MemberKey| {
        let signature = ask::<Cosignature>(auditor, voter.node, Kind::Cosign(request), cosign(auditor, request)).await;
        (voter, signature)
    };
    let mut answers: FuturesUnordered<_> = set.voters.iter().cloned().map(ask).collect();
    while checkpoint.signatures.len() < set.majority() {
        let (voter, answer) = answers.next().await.with_context(|| causes.join("; "))?;
        let verified = answer.and_then(|signature| {
            let signer =
                checkpoint.verify_one(&signature, &voter).map_err(|_| anyhow!("it signed a different tree"))?;
            signer.map(|_| signature).context("it signed with a different key")
        });
        match verified {
            Ok(signature) => checkpoint.signatures.push(signature),
            Err(cause) => causes.push(format!("node {}: {cause:#}", voter.node)),
        }
    }
    drop(answers);
    checkpoint.signatures.sort_by(|a, b| a.name.cmp(&b.name));
    let text = checkpoint.to_string();
    propose(auditor, AuditRecord::Checkpoint { size, text: text.as_bytes() }).await.map(drop).map_err(refused)
}

/// Keeps the members' keys in the membership up to date.
async fn commit_keys(auditor: &Arc<Auditor>) {
    let (mut asked, mut changes) = (None::<Instant>, auditor.audit.changes.subscribe());
    loop {
        wait_for_next_round(auditor, &mut changes).await;
        let Ok(Some(known)) = settings(auditor).await else { continue };
        // A member under repair may have lost its key with its log.
        let may_need_key = |member: &Member| member.under_repair || known.key_of(NodeId(member.id)).is_none();
        let is_due = asked.is_none_or(|asked| asked.elapsed() >= KEYS_INTERVAL);
        if !is_due && !auditor.peers.members.view().members.values().any(may_need_key) {
            continue;
        }
        asked = Some(Instant::now());
        let keys = public_keys(auditor).await.into_iter().filter_map(|(_, key)| key.ok());
        let new: Vec<MemberKey> = keys.filter(|it| known.key_of(NodeId(it.node)) != Some(&it.key)).collect();
        if !new.is_empty() {
            let nodes: Vec<u64> = new.iter().map(|member| member.node).collect();
            match change_settings(auditor, AuditEdit { keys: new, ..AuditEdit::default() }).await {
                Ok(()) => tracing::info!(?nodes, "new signing keys were committed"),
                Err(_) => asked = None,
            }
        }
    }
}

/// Asks every member for its public key.
pub(super) async fn public_keys(auditor: &Arc<Auditor>) -> Vec<(Member, anyhow::Result<MemberKey>)> {
    let key_of = async |node: u64| {
        let own = async { public_key(auditor.clone()).await.map(|bytes| wire::AuditBytes { bytes }) };
        let key = ask(auditor, node, Kind::PublicKey(wire::Empty {}), own).await?.bytes;
        ensure!(key.len() == PUBLIC_KEY_BYTES, "its response is not a public key");
        Ok(MemberKey { node, key })
    };
    let members: Vec<Member> = auditor.peers.members.view().members.values().cloned().collect();
    let nodes: Vec<u64> = members.iter().map(|member| member.id).collect();
    members.into_iter().zip(join_all(nodes.into_iter().map(key_of)).await).collect()
}

async fn endorse_key_sets(auditor: &Auditor) {
    let mut changes = auditor.audit.changes.subscribe();
    loop {
        wait_for_next_round(auditor, &mut changes).await;
        let unendorsed = read_log(auditor, |log| {
            let mut numbers = Vec::new();
            for number in log.key_sets().saturating_sub(ENDORSED_SETS_MAX).max(1)..log.key_sets() {
                numbers.extend(log.endorsement(number)?.is_none().then_some(number));
            }
            Ok(numbers)
        });
        let numbers = unendorsed.await.unwrap_or_default();
        let endorsed = join_all(numbers.into_iter().map(|number| endorse_key_set(auditor, number))).await;
        for cause in endorsed.into_iter().filter_map(Result::err) {
            tracing::debug!(cause = format!("{cause:#}"), "a key set is not endorsed yet");
        }
    }
}

async fn endorse_key_set(auditor: &Auditor, number: u64) -> anyhow::Result<()> {
    let sets = read_log(auditor, move |log| Ok((log.key_set(number - 1)?, log.key_set(number)?)));
    let ((before, next), request) = (sets.await.map_err(refused)?, sign_request(auditor, number));
    let settings = settings(auditor).await.map_err(refused)?.context("auditing is off")?;
    let view = auditor.peers.members.view();
    let can_sign = |voter: &&MemberKey| {
        view.members.contains_key(&NodeId(voter.node)) && settings.key_of(NodeId(voter.node)) == Some(&voter.key)
    };
    let nodes: Vec<u64> = before.voters.iter().filter(can_sign).map(|voter| voter.node).collect();
    ensure!(nodes.len() >= before.endorsers_needed(), "too few of the previous voters remain");
    let sign = async |node: u64| {
        let own = async { endorse(auditor, request).await.map(|bytes| wire::AuditBytes { bytes }) };
        Some(MemberSignature { node, signature: ask(auditor, node, Kind::Endorse(request), own).await.ok()?.bytes })
    };
    let (mut answers, mut endorsement) =
        (nodes.into_iter().map(sign).collect::<FuturesUnordered<_>>(), Endorsement::default());
    while let Err(too_few) = before.verify_next(&auditor.audit.cluster, &next, &endorsement) {
        endorsement.signatures.extend(answers.next().await.ok_or(too_few)?);
    }
    drop(answers);
    let signatures = endorsement.encode_to_vec();
    propose(auditor, AuditRecord::Endorsement { key_set: number, signatures: &signatures })
        .await
        .map(drop)
        .map_err(refused)
}

fn sign_request(auditor: &Auditor, number: u64) -> wire::SignRequest {
    wire::SignRequest { number, index: auditor.state.published().applied.index.0 }
}

/// Sends a request to a member. If the member is this node, `own` produces the reply.
async fn ask<Reply: Message + Default>(
    auditor: &Auditor,
    node: u64,
    kind: Kind,
    own: impl Future<Output = Result<Reply, Refused>>,
) -> anyhow::Result<Reply> {
    if node == auditor.peers.members.own().0 {
        return own.await.map_err(refused);
    }
    let member = auditor.peers.members.view().members.get(&NodeId(node)).cloned().context("it is not a member")?;
    let request = request::Kind::Audit(wire::AuditRequest { kind: Some(kind) });
    timeout(WAIT_TIMEOUT, auditor.peers.ask(&member, request)).await.map_err(|_| anyhow!("it does not respond"))?
}

#[expect(clippy::boxed_local, reason = "errors of the service are boxed")]
fn refused(refused: Refused) -> anyhow::Error {
    anyhow::Error::msg(refused.message)
}
