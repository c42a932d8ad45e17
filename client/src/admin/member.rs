//! Membership changes, and their effect on the quorum.

use crate::admin::status::Member;
use crate::client::{Client, unexpected_response};
use crate::error::Error;
use crate::routing::policy::Purpose;
use pki::NodeConfig;
use protocol::proto::client as wire;
use protocol::{Request, Response};

/// One part of a membership change.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MemberEdit {
    /// Adds a member as a learner, which receives the log but does not vote. It gets a new ID,
    /// because IDs are never reused.
    Add(NewMember),
    /// Promotes the learner with this ID to a voter.
    Promote(u64),
    /// Demotes the voter with this ID to a learner.
    Demote(u64),
    /// Permanently removes the member with this ID.
    Remove(u64),
}

/// A member to add.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NewMember {
    /// The member's name, which must be unique.
    pub name: String,
    /// Where the other nodes will reach it: `HOST:PORT`.
    pub peer_address: String,
    /// Where clients will reach it: `HOST:PORT`.
    pub client_address: String,
}

/// A set of members, and how many of them make a majority.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Quorum {
    /// The IDs of the voters.
    pub voters: Vec<u64>,
    /// The members that do not vote.
    pub learners: Vec<u64>,
    /// How many voters make a majority.
    pub needed: u32,
    /// The voters that the leader can reach.
    pub reachable: Vec<u64>,
}

/// The effect of a membership change that was made or is planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberChange {
    /// The quorum before the change.
    pub before: Quorum,
    /// The quorum after it.
    pub after: Quorum,
    /// The log index of the change; `None` if it was not made.
    pub index: Option<u64>,
    /// The IDs of the added members, in the order of the request.
    pub added: Vec<u64>,
}

impl From<wire::Quorum> for Quorum {
    fn from(quorum: wire::Quorum) -> Quorum {
        let wire::Quorum { voters, learners, needed, reachable } = quorum;
        Quorum { voters, learners, needed, reachable }
    }
}

impl MemberEdit {
    fn into_wire(self) -> wire::MemberEdit {
        use wire::member_edit::Kind;
        let kind = match self {
            MemberEdit::Add(NewMember { name, peer_address, client_address }) => {
                Kind::Add(wire::NewMember { name, peer_address, client_address, http_address: None })
            }
            MemberEdit::Promote(id) => Kind::Promote(id),
            MemberEdit::Demote(id) => Kind::Demote(id),
            MemberEdit::Remove(id) => Kind::Remove(id),
        };
        wire::MemberEdit { kind: Some(kind) }
    }
}

impl Client {
    /// Applies the edits as one membership change, and returns when it is committed. With
    /// `dry_run`, nothing is changed.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// use raftkv_client::MemberEdit;
    /// let would = client.change_members(vec![MemberEdit::Remove(3)], true).await?;
    /// println!("{} of {} voters would decide", would.after.needed, would.after.voters.len());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`Error::Unsafe`] if the cluster could not make progress afterwards. After
    /// [`Error::OutcomeUnknown`] the change may have been made, which [`Client::member_list`]
    /// shows. After any other error it was not made.
    pub async fn change_members(&self, edits: Vec<MemberEdit>, dry_run: bool) -> Result<MemberChange, Error> {
        self.edit_members(edits.into_iter().map(MemberEdit::into_wire).collect(), dry_run).await
    }

    /// Sets the addresses of the member `moved.id` to those in `moved`. Unless the member
    /// `is_reachable` at the new addresses already, the other voters must form a majority without
    /// it.
    ///
    /// # Errors
    /// As [`change_members`](Client::change_members).
    pub async fn update_member(&self, moved: Member, is_reachable: bool, dry_run: bool) -> Result<MemberChange, Error> {
        let Member { id, peer_address, client_address, .. } = moved;
        let update = wire::MemberAddresses { id, peer_address, client_address, reachable: is_reachable };
        self.edit_members(vec![wire::MemberEdit { kind: Some(wire::member_edit::Kind::Update(update)) }], dry_run).await
    }

    async fn edit_members(&self, edits: Vec<wire::MemberEdit>, dry_run: bool) -> Result<MemberChange, Error> {
        let request = Request::MemberChange(wire::MemberChangeRequest { edits, dry_run });
        let (address, response) = self.call(Purpose::Write, request).await?;
        let Response::MemberChange(reply) = response else { return Err(unexpected_response(Purpose::Write, &address)) };
        let change = MemberChange {
            before: reply.before.map(Quorum::from).unwrap_or_default(),
            after: reply.after.map(Quorum::from).unwrap_or_default(),
            index: (reply.index != 0).then_some(reply.index),
            added: reply.added,
        };
        match reply.unsafe_reason {
            Some(cause) => Err(Error::Unsafe { endpoint: address.to_string(), cause, change: Box::new(change) }),
            None => Ok(change),
        }
    }

    /// Transfers leadership to the voter with this ID or, by default, to the voter with the most
    /// up-to-date log. Returns the ID of the new leader.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if the target does not respond, did not take over in time, or lost
    /// the election to another node. The transfer is not retried. [`Error::Invalid`] if the target
    /// cannot become the leader. [`Error::OutcomeUnknown`] if leadership may have moved.
    pub async fn transfer_leadership(&self, target: Option<u64>) -> Result<u64, Error> {
        let request = Request::LeaderTransfer(wire::LeaderTransferRequest { target: target.unwrap_or(0) });
        let (address, response) = self.call(Purpose::Write, request).await?;
        let Response::LeaderTransfer(reply) = response else {
            return Err(unexpected_response(Purpose::Write, &address));
        };
        Ok(reply.leader)
    }

    /// Returns the files that the member with this ID needs to start, with its HTTPS port disabled.
    ///
    /// # Errors
    /// Fails if the node is not a member, or if no node responds.
    pub async fn node_config(&self, node: u64) -> Result<NodeConfig, Error> {
        self.request_node_config(node, false).await
    }

    /// Like [`node_config`](Client::node_config), with the HTTPS port on. The node needs a
    /// certificate for it: see [`CertificateAuthority::write_https_node_directory`].
    ///
    /// [`CertificateAuthority::write_https_node_directory`]:
    /// crate::CertificateAuthority::write_https_node_directory
    ///
    /// # Errors
    /// Fails if the node is not a member, or if no node responds.
    pub async fn https_node_config(&self, node: u64) -> Result<NodeConfig, Error> {
        self.request_node_config(node, true).await
    }

    async fn request_node_config(&self, node: u64, https: bool) -> Result<NodeConfig, Error> {
        // The request goes to the leader, which is the first node to know about a new member.
        let request = Request::NodeConfig(wire::NodeConfigRequest { node, https });
        let (address, response) = self.call(Purpose::Write, request).await?;
        let Response::NodeConfig(reply) = response else { return Err(unexpected_response(Purpose::Read, &address)) };
        let files = reply.files.into_iter().map(|wire::NodeFile { path, text }| (path, text)).collect();
        Ok(NodeConfig { cluster: reply.cluster, files })
    }
}
