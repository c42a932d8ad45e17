//! Handles audit requests (`protocol/proto/admin.proto`).
//!
//! The members' public keys, votes, checkpoints and consistency proofs reveal nothing about the
//! data, so every client may read them. To get the receipt for a write, a client needs permission
//! to read the key that was written.

use super::Auditor;
use super::leader::{checkpoint, public_keys};
use super::{WAIT_TIMEOUT, change_settings, propose, read, read_log, refuse_read, settings, wait_until_applied};
use crate::maintenance::access::check_root;
use crate::node::blocking::blocking;
use crate::service::readable;
use bytes::Bytes;
use proof::tree::{BLOCK_LEAVES, Subtrees};
use proof::{Attestation, Checkpoint, Cosignature, SignedVote, Signer, SigningKey};
use prost::Message;
use protocol::audit::{INTERVAL_MAX, INTERVAL_MIN};
use protocol::internal::formats::unix_seconds;
use raft::LogIndex;
use replica::internal::access::Requester;
use replica::internal::driver::AuditEdit;
use replica::internal::requests::{ReadLevel, Refused, check_asked, error};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, SystemTime};
use storage::state::{Access, AuditRecord, PendingReceipt, Right};
use tokio::time::timeout;
use transport::proto::admin::{self as wire, audit_request::Kind};
use transport::proto::client::ErrorCode;
use transport::{Identity, Subject};

/// The maximum number of key sets in one reply.
const KEY_SETS_MAX: usize = 64;

pub(in crate::maintenance) async fn answer(
    auditor: Arc<Auditor>,
    client: &Identity,
    request: Kind,
) -> Result<Vec<u8>, Refused> {
    if matches!(request, Kind::PublicKey(_) | Kind::Cosign(_) | Kind::Endorse(_)) {
        auditor.peers.member(client)?;
    }
    let wrapped = |bytes: Bytes| wire::AuditBytes { bytes }.encode_to_vec();
    Ok(match request {
        Kind::KeySets(first) => key_sets(&auditor, first).await?.encode_to_vec(),
        Kind::Report(query) => report(&auditor, query).await?.encode_to_vec(),
        Kind::Consistency(sizes) => wrapped(consistency_proof(&auditor, sizes).await?),
        Kind::Attest(request) => wrapped(receipt(&auditor, client, request).await?),
        Kind::Enable(interval_ms) => set_auditing(&auditor, client, Some(interval_ms)).await.map(|()| Vec::new())?,
        Kind::Disable(_) => set_auditing(&auditor, client, None).await.map(|()| Vec::new())?,
        Kind::PublicKey(_) => wrapped(public_key(auditor).await?),
        Kind::Cosign(request) => cosign(&auditor, request).await?.encode_to_vec(),
        Kind::Endorse(request) => wrapped(endorse(&auditor, request).await?),
    })
}

async fn key_sets(auditor: &Auditor, first: u64) -> Result<wire::KeySets, Refused> {
    let (cluster, on) = (auditor.audit.cluster.clone(), settings(auditor).await?.is_some());
    read(auditor, move |reader| {
        let mut reply = wire::KeySets { cluster, on, total: 0, sets: Vec::new() };
        let Some(log) = reader.audit_log()? else { return Ok(reply) };
        reply.total = log.key_sets();
        for number in (first..reply.total).take(KEY_SETS_MAX) {
            let (key_set, endorsement) = (log.key_set(number)?.encode_to_vec().into(), log.endorsement(number)?);
            reply.sets.push(wire::EndorsedKeySet { key_set, endorsement: endorsement.unwrap_or_default() });
        }
        Ok(reply)
    })
    .await
}

async fn report(auditor: &Auditor, query: wire::AuditQuery) -> Result<wire::AuditReport, Refused> {
    // A node without a leader still responds, because it may hold the evidence.
    let caught_up = timeout(WAIT_TIMEOUT / 2, readable(&auditor.service, ReadLevel::Linearizable, None)).await;
    let (votes_version, votes) = auditor.audit.votes.unless_known(query.votes_version);
    let mut report = wire::AuditReport {
        cluster: auditor.audit.cluster.clone(),
        on: settings(auditor).await?.is_some(),
        current: matches!(caught_up, Ok(Ok(()))),
        votes: votes.iter().map(SignedVote::encode).collect(),
        votes_version,
        ..wire::AuditReport::default()
    };
    read(auditor, move |reader| {
        if let Some(log) = reader.audit_log()? {
            report.checkpoint = log.checkpoint()?.as_ref().map(Checkpoint::to_string);
            report.elections = log.elections_after(query.term)?.iter().map(|it| it.encode_to_vec().into()).collect();
        }
        // The key sets are counted last, so that they include the set that signed the checkpoint.
        report.key_sets = reader.audit_log()?.map_or(0, |log| log.key_sets());
        Ok(report)
    })
    .await
}

fn is_sealed(size: u64, sealed: u64) -> bool {
    size.is_multiple_of(BLOCK_LEAVES) && (1..=sealed).contains(&size)
}

fn unsealed(size: u64) -> Refused {
    error(ErrorCode::Unavailable, format!("this node has no checkpoint with a tree of size {size}"))
}

async fn consistency_proof(auditor: &Auditor, wire::TreeSizes { old, new }: wire::TreeSizes) -> Result<Bytes, Refused> {
    let proof = read_log(auditor, move |log| {
        (is_sealed(old, new) && is_sealed(new, log.sealed())).then(|| log.consistency_proof(old, new)).transpose()
    });
    Ok(proof.await?.ok_or_else(|| unsealed(old))?.into_flattened().into())
}

/// Returns the text of a receipt, or empty bytes if the key does not exist.
async fn receipt(auditor: &Auditor, client: &Identity, request: wire::Attest) -> Result<Bytes, Refused> {
    let full = |_| error(ErrorCode::Unavailable, "too many receipt requests are in progress");
    let _receipt_permit = auditor.audit.receipts.try_acquire().map_err(full)?;
    let Some(pending) = attest(auditor, client, request).await? else { return Ok(Bytes::new()) };
    auditor.audit.checkpoint_requested.notify_one();
    let signed = async {
        loop {
            let (applied, pending) = (auditor.state.published().applied.index, pending.clone());
            if let Some(receipt) = read_log(auditor, move |log| log.receipt(&pending)).await? {
                return Ok(receipt.to_string().into());
            }
            auditor.applied.reached(applied.next()).await;
            // Under load, most entries are not checkpoints, so do not check after every entry.
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let unsigned =
        |_| Err(error(ErrorCode::Unavailable, "the checkpoint was not signed by a majority of the voters in time"));
    timeout(WAIT_TIMEOUT, signed).await.unwrap_or_else(unsigned)
}

async fn attest(
    auditor: &Auditor,
    client: &Identity,
    request: wire::Attest,
) -> Result<Option<PendingReceipt>, Refused> {
    let (wire::Attest { key, revision }, service) = (request, &auditor.service);
    service.limits().check_key(&key, false).and_then(|()| check_asked(revision))?;
    let _attest_permit = auditor.audit.attesting.acquire().await;
    readable(service, ReadLevel::Linearizable, None).await?;
    // The revision is chosen before the permission check, so that data written after a revocation
    // is never revealed.
    let revision = revision.unwrap_or_else(|| auditor.state.reader().revision());
    let asked = key.clone();
    let found = read(auditor, move |reader| Ok(reader.get_for_attestation(&asked, revision))).await?;
    let requester = match &client.subject {
        Subject::Client(user) => Requester::User(user),
        Subject::Node(_) => auditor.peers.member(client).map(|_| Requester::Node)?,
    };
    let may_read = |access: &Access, user: &str| access.may_use(user, Right::Read, &key);
    service.permissions(requester).check(&auditor.state.reader(), may_read)?;
    if settings(auditor).await?.is_none() {
        return Err(error(ErrorCode::Invalid, "auditing is off; enable it with `raftkv-cli audit enable`"));
    }
    let found = found.map_err(|cause| refuse_read(auditor, cause))?;
    let Some(written) = found.map(|pair| pair.mod_revision) else { return Ok(None) };
    if auditor.reporter.ask_driver().await.is_some_and(|status| status.is_full) {
        return Err(error(ErrorCode::NoSpace, "the store is full, and a receipt needs additional space"));
    }
    let index = propose(auditor, AuditRecord::Attest { key: &key, revision }).await?;
    let is_asked_for = |pending: &PendingReceipt| {
        Attestation::in_leaf(&pending.leaf).is_some_and(|it| it.key == key && it.revision == written)
    };
    let pending = read_log(auditor, move |log| log.attestation(index)).await?.filter(is_asked_for);
    pending.map(Some).ok_or_else(|| error(ErrorCode::Unavailable, "the leader or the key changed during the request"))
}

async fn set_auditing(auditor: &Arc<Auditor>, client: &Identity, interval_ms: Option<u64>) -> Result<(), Refused> {
    readable(&auditor.service, ReadLevel::Linearizable, None).await?;
    check_root(&auditor.service, client)?;
    if interval_ms.is_some_and(|ms| !(INTERVAL_MIN..=INTERVAL_MAX).contains(&Duration::from_millis(ms))) {
        let message = format!("the checkpoint interval must be from {INTERVAL_MIN:?} to {INTERVAL_MAX:?}");
        return Err(error(ErrorCode::Invalid, message));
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
        for (member, key) in public_keys(auditor).await {
            let cause = |cause| {
                format!("auditing needs a key from every member, but {} did not provide a key: {cause:#}", member.name)
            };
            keys.push(key.map_err(|error| self::error(ErrorCode::Unavailable, cause(error)))?);
        }
    }
    let secret = Bytes::copy_from_slice(&rand::random::<[u8; 32]>());
    change_settings(auditor, AuditEdit { interval_ms: Some(interval_ms), keys, secret }).await?;
    auditor.audit.checkpoint_requested.notify_one();
    Ok(())
}

pub(super) async fn public_key(auditor: Arc<Auditor>) -> Result<Bytes, Refused> {
    let key = blocking(move || auditor.audit.key.existing_or_new().map(SigningKey::public_key)).await;
    key.map_err(|cause| error(ErrorCode::Unavailable, format!("its signing key cannot be written: {cause}")))
}

fn own_key(auditor: &Auditor) -> Result<&SigningKey, Refused> {
    auditor.audit.key.existing().ok_or_else(|| error(ErrorCode::Unavailable, "this node has no signing key"))
}

/// Signs the root that this node has computed itself. The applied entries are durable in this
/// node's log.
pub(super) async fn cosign(auditor: &Auditor, request: wire::SignRequest) -> Result<Cosignature, Refused> {
    wait_until_applied(auditor, LogIndex(request.index)).await?;
    let size = request.number;
    let root = read_log(auditor, move |log| is_sealed(size, log.sealed()).then(|| log.root(size)).transpose());
    let root = root.await?.ok_or_else(|| unsealed(size))?;
    // A timestamp asserts that this is the largest tree, so an older tree is signed without a
    // timestamp.
    let is_largest = auditor.audit.signed_max.fetch_max(size, Ordering::Relaxed) <= size;
    let signer =
        Signer { node: auditor.peers.members.own().0, time: is_largest.then(|| unix_seconds(SystemTime::now())) };
    let checkpoint = Checkpoint { cluster: auditor.audit.cluster.clone(), size, root, signatures: Vec::new() };
    Ok(checkpoint.cosign(signer, own_key(auditor)?))
}

/// Signs the statement that, in this node's own state, a key set succeeds the previous key set.
pub(super) async fn endorse(auditor: &Auditor, request: wire::SignRequest) -> Result<Bytes, Refused> {
    wait_until_applied(auditor, LogIndex(request.index)).await?;
    let number = request.number;
    let sets = read_log(auditor, move |log| {
        (1..log.key_sets()).contains(&number).then(|| Ok((log.key_set(number - 1)?, log.key_set(number)?))).transpose()
    });
    let (before, next) = sets.await?.ok_or_else(|| error(ErrorCode::Unavailable, "this node has no such key set"))?;
    Ok(before.endorse(&auditor.audit.cluster, &next, own_key(auditor)?))
}
