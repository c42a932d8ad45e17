//! The leader's side of [invitations](pki::invitation): it issues certificates in exchange for a
//! token, and promotes the nodes that joined with a token.
//!
//! The leader first binds a token to the public keys that were presented with the token. Every
//! later step can be retried with those keys, on this leader or on the next leader.

use super::certificates::{host_of, no_issuer};
use crate::node::access_log::AccessLog;
use crate::node::certificates::Certificates;
use crate::provision::REVOCATION_LISTS;
use crate::service::executor::Executor;
use crate::service::gate::Ticket;
use bytes::Bytes;
use pki::invitation::{InvitationRow, InvitedMember, LoginCertificate, NO_JOIN_DURING_ROTATION, record_of};
use pki::revocation::ClientCertificate;
use pki::{Certificate, Holder, LEAF_VALIDITY, PkiError, PublicKey, Validity};
use prost::Message;
use protocol::formats::unix_seconds;
use protocol::proto::admin::{EnrolReply, EnrolRequest};
use protocol::proto::client::member_edit::Kind;
use protocol::proto::client::{self as wire, ErrorCode};
use protocol::proto::control::RecordChange;
use protocol::{Request, Response};
use raft::NodeId;
use replica::consensus::driver::WriteRefusal;
use replica::maintenance::{Maintainer, is_voter, promotion};
use replica::serving::access::Permissions;
use replica::serving::records;
use replica::serving::refusal::Refusal;
use replica::serving::requests::{ReadLevel, write_refused};
use replica::serving::service::ServiceHost;
use std::sync::Arc;
use std::time::{Duration, SystemTime};
use storage::payload::{self, Credential};

const PROMOTION_INTERVAL: Duration = Duration::from_millis(500);

/// Redeems invitation tokens, and promotes the members that joined with a token.
pub(super) struct Invitations {
    pub(super) executor: Arc<Executor>,
    pub(super) access_log: Arc<AccessLog>,
    pub(super) certificates: Arc<Certificates>,
    /// The name of the cluster.
    pub(super) cluster: String,
}

pub(super) async fn enrol(
    invitations: &Invitations,
    ticket: &Ticket,
    request: EnrolRequest,
) -> Result<Vec<u8>, Refusal> {
    let members = invitations.executor.members();
    if !invitations.executor.leads() {
        let refusal = WriteRefusal::NotLeader { leader: invitations.executor.leader() };
        return Err(write_refused(&refusal, &members.view().members).into());
    }
    let mut invitation = Invitation::find(invitations, &request.token).await?;
    let in_use = invitations.certificates.in_use();
    let issuer = in_use.issuer().ok_or_else(|| no_issuer(&in_use))?;
    let invalid = |cause: PkiError| Refusal::new(ErrorCode::Invalid, cause.to_string());
    let certify = |holder, key, lifetime| issuer.certify(&holder, key, Validity::lasting(lifetime)).map_err(invalid);
    let key = PublicKey::from_der(&request.key).map_err(invalid)?;
    let api_key;
    let mut reply = EnrolReply { authorities: in_use.trusted_pem(), ..EnrolReply::default() };
    if let Some(member) = invitation.row.member.clone() {
        if in_use.is_rotating() {
            return Err(Refusal::new(ErrorCode::Permission, NO_JOIN_DURING_ROTATION));
        }
        api_key = PublicKey::from_der(&request.api_key).map_err(invalid)?;
        let is_first = invitation.bind(&[&key, &api_key])?;
        let (id, client_address) =
            invitation.add(member, (request.client_address, request.peer_address), is_first).await?;
        let request = Request::NodeConfig(wire::NodeConfigRequest { node: id, https: true });
        let Response::NodeConfig(config) = invitations.executor.call_own(Permissions::of_node(), request).await? else {
            unreachable!("a request is answered in kind")
        };
        for wire::NodeFile { path, text } in config.files {
            let field = if path == REVOCATION_LISTS { &mut reply.revocation_lists } else { &mut reply.configuration };
            *field = text;
        }
        reply.certificate = certify(Holder::Node(NodeId(id)), &key, in_use.lifetime())?;
        reply.api_certificate = certify(Holder::https(&host_of(&client_address)), &api_key, in_use.lifetime())?;
    } else {
        let lifetime = invitation.row.lifetime_seconds.map_or(LEAF_VALIDITY, Duration::from_secs);
        // A repetition must neither extend a login nor undo its revocation.
        let left =
            |it: &LoginCertificate| Duration::from_secs(it.expires.saturating_sub(unix_seconds(SystemTime::now())));
        let lifetime = invitation.row.certificate.as_ref().map_or(lifetime, left);
        if !invitation.bind(&[&key])? && (lifetime.is_zero() || invitation.is_certificate_revoked()) {
            return Err(unknown_token());
        }
        reply.certificate = certify(Holder::Client(invitation.row.token.name.clone()), &key, lifetime)?;
        invitation.record_certificate(&reply.certificate, lifetime).await?;
    }
    tracing::info!(name = invitation.row.token.name, invited_by = invitation.row.user, "a token was used");
    let details = serde_json::json!({ "name": invitation.row.token.name, "is_node": invitation.row.member.is_some() });
    let address = ticket.caller().source.as_ref().and_then(|source| source.address());
    invitations.access_log.record(Some(&invitation.row.user), address, "issue_certificate", "ok", &details);
    reply.endpoints = members.view().members.values().map(|member| member.client_address.clone()).collect();
    Ok(reply.encode_to_vec())
}

/// The row of a valid token.
struct Invitation<'a> {
    invitations: &'a Invitations,
    name: String,
    /// The value of the record, which must not have changed when the row is stored.
    stored: Bytes,
    row: InvitationRow,
}

impl<'a> Invitation<'a> {
    async fn find(invitations: &'a Invitations, token: &str) -> Result<Invitation<'a>, Refusal> {
        let (id, secret) = pki::token::parse(token).ok_or_else(unknown_token)?;
        let name = record_of(id);
        invitations.executor.service.readable(ReadLevel::Linearizable, None).await?;
        let stored =
            records::list(invitations.executor.host(), &name).await?.remove(&name).ok_or_else(unknown_token)?;
        let row = serde_json::from_slice(&stored).ok().filter(|row: &InvitationRow| {
            row.token.accepts(secret, unix_seconds(SystemTime::now())) && row.cluster == invitations.cluster
        });
        Ok(Invitation { invitations, name, stored, row: row.ok_or_else(unknown_token)? })
    }

    /// Binds the row to these keys in memory, without storing it. Returns whether the token was
    /// unused.
    fn bind(&mut self, keys: &[&PublicKey]) -> Result<bool, Refusal> {
        let hash: String = keys.iter().map(|key| hex::encode(key.sha256())).collect();
        match self.row.used_by.replace(hash.clone()) {
            Some(other) if other != hash => Err(Refusal::new(
                ErrorCode::Permission,
                "the token was used already, and works only once; ask for a new token",
            )),
            before => Ok(before.is_none()),
        }
    }

    fn is_certificate_revoked(&self) -> bool {
        let Some(LoginCertificate { id, issued, .. }) = &self.row.certificate else { return false };
        let id = u64::from_str_radix(id, 16).unwrap_or_default();
        let certificate = payload::Certificate { id, issued: *issued, is_own: true, user: &self.row.token.name };
        let credential = Credential { certificate: Some(certificate), ..Credential::default() };
        self.invitations.executor.host().state().reader().access().accepts(None, &credential).is_err()
    }

    /// Without access control, anybody may have created the token. Its record then stays for as long as the certificate
    /// is valid, so that `auth enable` can list it.
    async fn record_certificate(&mut self, pem: &str, lifetime: Duration) -> Result<(), Refusal> {
        let parsed = Certificate::first(pem).and_then(|it| ClientCertificate::parse(it.der()));
        let ClientCertificate { id, issued, expires, .. } = parsed.expect("this node has just issued the certificate");
        self.row.certificate.get_or_insert(LoginCertificate { id, issued, expires });
        let is_open = !self.invitations.executor.host().state().is_guarded();
        self.store(is_open.then(|| lifetime.max(Duration::from_secs(1)))).await
    }

    async fn store(&mut self, ttl: Option<Duration>) -> Result<(), Refusal> {
        let value = Bytes::from(serde_json::to_vec(&self.row).expect("strings and numbers are always JSON"));
        let expected = Some(std::mem::replace(&mut self.stored, value.clone()));
        if self.write(RecordChange { expected, ..RecordChange::write(self.name.clone(), value, ttl) }).await? {
            return Ok(());
        }
        Err(Refusal::new(ErrorCode::Unavailable, "the token was used or revoked while this request was in progress"))
    }

    async fn write(&self, change: RecordChange) -> Result<bool, Refusal> {
        records::change(self.invitations.executor.host(), &Permissions::of_user(&self.row.user), &change).await
    }

    /// Adds the member as a learner, unless an earlier attempt has added it. Returns its ID and its
    /// client address.
    async fn add(
        &mut self,
        mut member: InvitedMember,
        own_addresses: (String, String),
        is_first: bool,
    ) -> Result<(u64, String), Refusal> {
        let (client_address, peer_address) = member.addresses.get_or_insert(own_addresses).clone();
        if let Some(id) = member.id {
            return Ok((id, client_address));
        }
        let (invitations, user, name) = (self.invitations, self.row.user.clone(), self.row.token.name.clone());
        let new = wire::NewMember { name, peer_address, client_address, http_address: None };
        if is_first {
            // Try a dry run first, so that an address conflict does not consume the token.
            change(invitations, &user, Kind::Add(new.clone()), true).await?;
            self.row.member = Some(member.clone());
            self.store(None).await?;
        }
        let is_same = |it: &wire::Member| !is_voter(it) && it.name == new.name && it.peer_address == new.peer_address;
        let id = match invitations.executor.others().into_iter().find(|it| !is_first && is_same(it)) {
            Some(added) => added.id,
            None => change(invitations, &user, Kind::Add(new.clone()), false).await?[0],
        };
        if member.promote {
            let name = promotion::promotion_record(&self.row.cluster, id);
            self.write(RecordChange::write(name, user.clone(), None)).await?;
        }
        self.row.member = Some(InvitedMember { id: Some(id), ..member });
        self.store(None).await?;
        Ok((id, new.client_address))
    }
}

fn unknown_token() -> Refusal {
    Refusal::new(ErrorCode::Permission, "the token has expired or was revoked; ask for a new token")
}

/// Changes the membership. Returns the IDs of the added members.
async fn change(invitations: &Invitations, user: &str, edit: Kind, dry_run: bool) -> Result<Vec<u64>, Refusal> {
    let change = wire::MemberChangeRequest { edits: vec![wire::MemberEdit { kind: Some(edit) }], dry_run };
    let response = invitations.executor.call_own(Permissions::of_user(user), Request::MemberChange(change)).await?;
    let Response::MemberChange(reply) = response else { unreachable!("a request is answered in kind") };
    reply.unsafe_reason.map_or(Ok(reply.added), |reason| Err(Refusal::new(ErrorCode::Unavailable, reason)))
}

/// Promotes invited learners once they have caught up. Runs until the future is dropped.
pub(super) async fn promote_learners(invitations: Arc<Invitations>) {
    loop {
        tokio::time::sleep(PROMOTION_INTERVAL).await;
        if invitations.executor.leads() {
            promotion::promote_learners(&*invitations.executor, &invitations.cluster).await;
        }
    }
}
