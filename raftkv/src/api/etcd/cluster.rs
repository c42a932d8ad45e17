//! The `Cluster` service.

use super::EtcdApi;
use super::call::{is_error, reply};
use super::errors::{learner_not_ready, member_not_found, not_a_learner, not_enough_started_members, status_of};
use etcd_api::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse, MemberPromoteRequest,
    MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse,
};
use protocol::internal::control::Source;
use replica::internal::migration::{inherited_urls, source};
use replica::internal::requests::ReadLevel;
use storage::internal::MigrationPhase;
use tonic::Status;
use transport::proto::client as wire;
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
        let taken_over = self.port_after_migration.filter(|_| restrictions.phase() == Some(MigrationPhase::Finished));
        let source = taken_over.and_then(|_| source(&restrictions)).unwrap_or_default();
        let view = self.ticket.members().view();
        view.members.values().map(|member| self.member(member, taken_over.or(self.api_port), &source)).collect()
    }

    /// Converts a member to etcd's form. This API usually listens on the client address, but over
    /// TCP. If this node uses a different port, the other members are assumed to use that port too.
    /// A member that has taken over from etcd keeps etcd's URLs, which etcd's certificate covers.
    fn member(&self, member: &wire::Member, port: Option<u16>, source: &Source) -> Member {
        let scheme = if self.is_plaintext { "http" } else { "https" };
        let client_url = match port.zip(member.client_address.rsplit_once(':')) {
            Some((port, (host, _))) => format!("{scheme}://{host}:{port}"),
            None => format!("{scheme}://{}", member.client_address),
        };
        Member {
            id: member.id,
            name: member.name.clone(),
            peer_ur_ls: vec![format!("https://{}", member.peer_address)],
            client_ur_ls: inherited_urls(source, member).unwrap_or_else(|| vec![client_url]),
            is_learner: member.kind == "learner",
        }
    }

    fn find_member(&self, id: u64) -> Result<Member, Status> {
        self.members().into_iter().find(|member| member.id == id).ok_or_else(member_not_found)
    }

    async fn change(&self, edit: Kind) -> Result<(), Status> {
        let is_promotion = matches!(edit, Kind::Promote(_));
        let edits = vec![wire::MemberEdit { kind: Some(edit) }];
        let change = wire::MemberChangeRequest { edits, dry_run: false };
        let response = self.call(transport::Request::MemberChange(change)).await;
        // A lagging learner may catch up soon, so the client can retry.
        if is_promotion && is_error(&response, ErrorCode::Unavailable) {
            return Err(learner_not_ready());
        }
        let reply = reply!(response, MemberChange)?;
        if reply.unsafe_reason.is_some() { Err(not_enough_started_members()) } else { Ok(()) }
    }
}
