//! The `Cluster` service.

use super::EtcdApi;
use super::call::{is_error, reply};
use super::errors::{learner_not_ready, member_not_found, not_a_learner, not_enough_started_members, status_of};
use crate::config::listeners::{Listener, Plaintext};
use etcd_api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use protocol::proto::client as wire;
use replica::cluster::migration::{inherited_urls, source};
use replica::serving::requests::ReadLevel;
use std::net::IpAddr;
use storage::state::MigrationPhase;
use tonic::Status;
use wire::ErrorCode;
use wire::member_edit::Kind;

impl EtcdApi {
    /// Not supported: a new member needs a name, two addresses and certificates, and etcd's request
    /// has no fields for them.
    pub(super) async fn member_add(&self, _: MemberAddRequest) -> Result<MemberAddResponse, Status> {
        Err(Status::unimplemented("add members with `raftkv-cli member add`, which also creates their certificates"))
    }

    pub(super) async fn member_update(&self, _: MemberUpdateRequest) -> Result<MemberUpdateResponse, Status> {
        Err(Status::unimplemented("a member has two addresses; change them with `raftkv-cli member update`"))
    }

    pub(super) async fn member_remove(&self, request: MemberRemoveRequest) -> Result<MemberRemoveResponse, Status> {
        let id = request.id;
        if !self.find_member(id)?.is_learner && self.members().iter().all(|member| member.id == id || member.is_learner)
        {
            return Err(not_enough_started_members());
        }
        self.change(Kind::Remove(id)).await?;
        let members = self.members().into_iter().filter(|member| member.id != id).collect();
        Ok(MemberRemoveResponse { header: Some(self.header(0)), members })
    }

    pub(super) async fn member_promote(&self, request: MemberPromoteRequest) -> Result<MemberPromoteResponse, Status> {
        let id = request.id;
        if !self.find_member(id)?.is_learner {
            return Err(not_a_learner());
        }
        self.change(Kind::Promote(id)).await?;
        let mut members = self.members();
        members.iter_mut().filter(|member| member.id == id).for_each(|member| member.is_learner = false);
        Ok(MemberPromoteResponse { header: Some(self.header(0)), members })
    }

    pub(super) async fn member_list(&self, request: MemberListRequest) -> Result<MemberListResponse, Status> {
        if request.linearizable {
            self.ticket.readable(ReadLevel::Linearizable).await.map_err(status_of)?;
        }
        Ok(MemberListResponse { header: Some(self.header(0)), members: self.members() })
    }

    pub(super) fn members(&self) -> Vec<Member> {
        let restrictions = self.ticket.state().reader().restrictions();
        let listeners = self.ticket.listeners();
        let is_migrated = restrictions.phase() == Some(MigrationPhase::Finished);
        // A node with no further listener cannot have taken over, and the other members are assumed to be like it.
        let source =
            (is_migrated && listeners.all.len() > 1).then(|| source(&restrictions)).flatten().unwrap_or_default();
        let ports: Vec<u16> = listeners.all.iter().map(|listener| listener.address.port()).collect();
        let convert = |member: &wire::Member| Member {
            id: member.id,
            name: member.name.clone(),
            peer_ur_ls: vec![format!("https://{}", member.peer_address)],
            // etcd's certificate may cover only the URLs that etcd had.
            client_ur_ls: (listeners.urls_of(member.id).or_else(|| inherited_urls(&source, member, &ports)))
                .unwrap_or_else(|| vec![self.default_url(member, &listeners.all, is_migrated)]),
            is_learner: member.kind == "learner",
        };
        self.ticket.members().view().members.values().map(convert).collect()
    }

    /// This API usually listens on the client address, but over TCP. If this node uses a different port, the other
    /// members are assumed to use that port too.
    fn default_url(&self, member: &wire::Member, listeners: &[Listener], is_migrated: bool) -> String {
        let (host, native_port) = member.client_address.rsplit_once(':').unwrap_or((&member.client_address, ""));
        let is_local =
            host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback());
        let is_taken_over =
            |it: &&Listener| is_migrated && it.is_after_migration && (is_local || !it.address.ip().is_loopback());
        let listener = listeners.iter().find(is_taken_over).unwrap_or(&listeners[0]);
        let scheme = if self.is_plaintext && listener.plaintext != Plaintext::Refused { "http" } else { "https" };
        match listener.address.port() {
            port if port == self.native_port && !listener.is_after_migration => {
                format!("{scheme}://{host}:{native_port}")
            }
            port => format!("{scheme}://{host}:{port}"),
        }
    }

    fn find_member(&self, id: u64) -> Result<Member, Status> {
        self.members().into_iter().find(|member| member.id == id).ok_or_else(member_not_found)
    }

    async fn change(&self, edit: Kind) -> Result<(), Status> {
        let is_promotion = matches!(edit, Kind::Promote(_));
        let edits = vec![wire::MemberEdit { kind: Some(edit) }];
        let change = wire::MemberChangeRequest { edits, dry_run: false };
        let response = self.call(protocol::Request::MemberChange(change)).await;
        // A lagging learner may catch up soon, so the client can retry.
        if is_promotion && is_error(&response, ErrorCode::Unavailable) {
            return Err(learner_not_ready());
        }
        let reply = reply!(response, MemberChange)?;
        if reply.unsafe_reason.is_some() { Err(not_enough_started_members()) } else { Ok(()) }
    }
}
