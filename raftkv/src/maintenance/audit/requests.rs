//! Handles audit requests (`crates/protocol/proto/admin.proto`).
//!
//! The members' public keys, votes, checkpoints and consistency proofs reveal nothing about the
//! data, so every client may read them. To get the receipt for a write, a client needs permission
//! to read the key that was written.

use super::Auditor;
use crate::service::gate::{Operation, Principal, Ticket};
use bytes::Bytes;
use proof::tree::Subtrees;
use proof::{Checkpoint, SignedVote};
use prost::Message;
use protocol::proto::admin as wire;
use protocol::proto::admin::audit_request::Kind;
use protocol::proto::client::ErrorCode;
use replica::maintenance::Maintainer;
use replica::maintenance::audit::{self, WAIT_TIMEOUT, is_sealed, read, read_log, settings, unsealed};
use replica::serving::access::Permissions;
use replica::serving::refusal::Refusal;
use replica::serving::requests::ReadLevel;
use std::sync::Arc;
use tokio::time::timeout;

/// The maximum number of key sets in one reply.
const KEY_SETS_MAX: usize = 64;

pub(in crate::maintenance) async fn answer(
    auditor: Arc<Auditor>,
    ticket: &Ticket,
    request: Kind,
) -> Result<Vec<u8>, Refusal> {
    let wrapped = |bytes: Bytes| wire::AuditBytes { bytes }.encode_to_vec();
    Ok(match request {
        Kind::KeySets(first) => key_sets(&auditor, first).await?.encode_to_vec(),
        Kind::Report(query) => report(&auditor, query).await?.encode_to_vec(),
        Kind::Consistency(sizes) => wrapped(consistency_proof(&auditor, sizes).await?),
        Kind::Attest(request) => wrapped(receipt(&auditor, ticket, request).await?),
        Kind::Enable(interval_ms) => set_auditing(&auditor, Some(interval_ms)).await.map(|()| Vec::new())?,
        Kind::Disable(_) => set_auditing(&auditor, None).await.map(|()| Vec::new())?,
        Kind::PublicKey(_) => audit::public_key(&*auditor).await?.encode_to_vec(),
        Kind::Cosign(request) => audit::cosign(&*auditor, request).await?.encode_to_vec(),
        Kind::Endorse(request) => audit::endorse(&*auditor, request).await?.encode_to_vec(),
    })
}

async fn key_sets(auditor: &Auditor, first: u64) -> Result<wire::KeySets, Refusal> {
    let (cluster, on) = (auditor.audit.key.cluster().to_owned(), settings(auditor).await?.is_some());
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

async fn report(auditor: &Auditor, query: wire::AuditQuery) -> Result<wire::AuditReport, Refusal> {
    // A node without a leader still responds, because it may hold the evidence.
    let caught_up = timeout(WAIT_TIMEOUT / 2, auditor.executor.service().readable(ReadLevel::Linearizable, None)).await;
    let (votes_version, votes) = auditor.audit.votes.unless_known(query.votes_version);
    let mut report = wire::AuditReport {
        cluster: auditor.audit.key.cluster().to_owned(),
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

async fn consistency_proof(auditor: &Auditor, wire::TreeSizes { old, new }: wire::TreeSizes) -> Result<Bytes, Refusal> {
    let proof = read_log(auditor, move |log| {
        (is_sealed(old, new) && is_sealed(new, log.sealed())).then(|| log.consistency_proof(old, new)).transpose()
    });
    Ok(proof.await?.ok_or_else(|| unsealed(old))?.into_flattened().into())
}

/// Returns the text of a receipt, or empty bytes if the key does not exist.
async fn receipt(auditor: &Auditor, ticket: &Ticket, request: wire::Attest) -> Result<Bytes, Refusal> {
    let full = |_| Refusal::new(ErrorCode::Unavailable, "too many receipt requests are in progress");
    let _receipt_permit = auditor.audit.receipts.try_acquire().map_err(full)?;
    // A member may have every receipt, just as it may have a snapshot.
    let is_member =
        matches!(ticket.caller().principal, Principal::Member(_)) && ticket.admitted.would_permit(Operation::SignAudit);
    let sender = if is_member { Permissions::of_node() } else { ticket.admitted.permissions() };
    let attest_permit = auditor.audit.attesting.acquire().await;
    let Some(pending) = audit::attest(auditor, sender, request).await? else { return Ok(Bytes::new()) };
    drop(attest_permit);
    auditor.audit.checkpoint_requested.notify_one();
    Ok(audit::receipt(auditor, pending).await?.to_string().into())
}

async fn set_auditing(auditor: &Auditor, interval_ms: Option<u64>) -> Result<(), Refusal> {
    audit::set_auditing(auditor, interval_ms, Bytes::copy_from_slice(&rand::random::<[u8; 32]>())).await?;
    auditor.audit.checkpoint_requested.notify_one();
    Ok(())
}
