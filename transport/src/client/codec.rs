//! The frames of the client protocol: one frame kind for each request and each response.

use crate::quic::frame::{ENVELOPE_BYTES, Frame, KIND_AT, put_frame};
use bytes::BytesMut;
use prost::Message as _;
use protocol::proto::client as wire;
use protocol::proto::replica::ForwardedRequest;
use protocol::sharing::Source;
use protocol::{Request, Response};

/// Frame kinds of the client protocol. Requests are odd, replies even.
pub(crate) mod kind {
    pub(crate) const HELLO: u8 = 1;
    pub(crate) const HELLO_REPLY: u8 = 2;
    pub(crate) const ERROR: u8 = 4;
    pub(crate) const PUT: u8 = 5;
    pub(crate) const PUT_REPLY: u8 = 6;
    pub(crate) const DELETE: u8 = 7;
    pub(crate) const DELETE_REPLY: u8 = 8;
    pub(crate) const GET: u8 = 9;
    pub(crate) const GET_REPLY: u8 = 10;
    pub(crate) const SCAN: u8 = 11;
    pub(crate) const SCAN_REPLY: u8 = 12;
    pub(crate) const STATUS: u8 = 13;
    pub(crate) const STATUS_REPLY: u8 = 14;
    pub(crate) const MEMBER_CHANGE: u8 = 15;
    pub(crate) const MEMBER_CHANGE_REPLY: u8 = 16;
    pub(crate) const NODE_CONFIG: u8 = 17;
    pub(crate) const NODE_CONFIG_REPLY: u8 = 18;
    pub(crate) const LEADER_TRANSFER: u8 = 19;
    pub(crate) const LEADER_TRANSFER_REPLY: u8 = 20;
    pub(crate) const TRANSACTION: u8 = 21;
    pub(crate) const TRANSACTION_REPLY: u8 = 22;
    pub(crate) const LEASE_GRANT: u8 = 23;
    pub(crate) const LEASE_GRANT_REPLY: u8 = 24;
    pub(crate) const LEASE_KEEP_ALIVE: u8 = 25;
    pub(crate) const LEASE_KEEP_ALIVE_REPLY: u8 = 26;
    pub(crate) const LEASE_REVOKE: u8 = 27;
    pub(crate) const LEASE_REVOKE_REPLY: u8 = 28;
    pub(crate) const LEASE_SHOW: u8 = 29;
    pub(crate) const LEASE_SHOW_REPLY: u8 = 30;
    pub(crate) const LEASE_LIST: u8 = 31;
    pub(crate) const LEASE_LIST_REPLY: u8 = 32;
    pub(crate) const SESSION_OPEN: u8 = 33;
    pub(crate) const SESSION_OPEN_REPLY: u8 = 34;
    pub(crate) const SESSION_CLOSE: u8 = 35;
    pub(crate) const SESSION_CLOSE_REPLY: u8 = 36;
    pub(crate) const COMPACT: u8 = 37;
    pub(crate) const COMPACT_REPLY: u8 = 38;
    pub(crate) const WATCH: u8 = 39;
    pub(crate) const WATCH_REPLY: u8 = 40;
    pub(crate) const ACCESS_CHANGE: u8 = 41;
    pub(crate) const ACCESS_CHANGE_REPLY: u8 = 42;
    pub(crate) const ACCESS_SHOW: u8 = 43;
    pub(crate) const ACCESS_SHOW_REPLY: u8 = 44;
    /// A request that a member forwards for a user. Its reply is the reply to the enclosed request.
    pub(crate) const OF_USER: u8 = 45;
    pub(crate) const ADMIN: u8 = 47;
    pub(crate) const ADMIN_REPLY: u8 = 48;
    /// The body is a `google.protobuf.StringValue` with the client address of a member.
    pub(crate) const RELAY: u8 = 49;
    pub(crate) const RELAY_REPLY: u8 = 50;
}

/// The request number of the error that ends a drained stream. Requests are numbered from 1.
pub(crate) const DRAINED: u64 = 0;

/// Why a frame is not a valid request or reply.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("unknown frame kind {0}")]
    Kind(u8),
    #[error("the body cannot be decoded: {0}")]
    Decode(#[from] prost::DecodeError),
}

/// Converts between a message and its frame.
pub(crate) trait Framed: Sized {
    fn decode(frame: Frame) -> Result<Self, BodyError>;

    /// Appends the message to `out` as a frame with this request number.
    fn encode(&self, out: &mut BytesMut, request: u64);
}

impl Framed for Request {
    fn decode(frame: Frame) -> Result<Request, BodyError> {
        Ok(match frame.kind {
            kind::PUT => Request::Put(wire::PutRequest::decode(frame.body)?),
            kind::DELETE => Request::Delete(wire::DeleteRequest::decode(frame.body)?),
            kind::GET => Request::Get(wire::GetRequest::decode(frame.body)?),
            kind::STATUS => Request::Status(wire::StatusRequest::decode(frame.body)?),
            kind::MEMBER_CHANGE => Request::MemberChange(wire::MemberChangeRequest::decode(frame.body)?),
            kind::NODE_CONFIG => Request::NodeConfig(wire::NodeConfigRequest::decode(frame.body)?),
            kind::LEADER_TRANSFER => Request::LeaderTransfer(wire::LeaderTransferRequest::decode(frame.body)?),
            kind::TRANSACTION => Request::Transaction(wire::TransactionRequest::decode(frame.body)?),
            kind::LEASE_GRANT => Request::LeaseGrant(wire::LeaseGrantRequest::decode(frame.body)?),
            kind::LEASE_KEEP_ALIVE => Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest::decode(frame.body)?),
            kind::LEASE_REVOKE => Request::LeaseRevoke(wire::LeaseRevokeRequest::decode(frame.body)?),
            kind::LEASE_SHOW => Request::LeaseShow(wire::LeaseShowRequest::decode(frame.body)?),
            kind::LEASE_LIST => Request::LeaseList(wire::LeaseListRequest::decode(frame.body)?),
            kind::SESSION_OPEN => Request::SessionOpen(wire::SessionOpenRequest::decode(frame.body)?),
            kind::SESSION_CLOSE => Request::SessionClose(wire::SessionCloseRequest::decode(frame.body)?),
            kind::COMPACT => Request::Compact(wire::CompactRequest::decode(frame.body)?),
            kind::ACCESS_CHANGE => Request::AccessChange(wire::AccessChangeRequest::decode(frame.body)?),
            kind::ACCESS_SHOW => Request::AccessShow(wire::AccessShowRequest::decode(frame.body)?),
            other => return Err(BodyError::Kind(other)),
        })
    }

    fn encode(&self, out: &mut BytesMut, request: u64) {
        match self {
            Request::Put(body) => put_frame(out, kind::PUT, request, body),
            Request::Delete(body) => put_frame(out, kind::DELETE, request, body),
            Request::Get(body) => put_frame(out, kind::GET, request, body),
            Request::Status(body) => put_frame(out, kind::STATUS, request, body),
            Request::MemberChange(body) => put_frame(out, kind::MEMBER_CHANGE, request, body),
            Request::NodeConfig(body) => put_frame(out, kind::NODE_CONFIG, request, body),
            Request::LeaderTransfer(body) => put_frame(out, kind::LEADER_TRANSFER, request, body),
            Request::Transaction(body) => put_frame(out, kind::TRANSACTION, request, body),
            Request::LeaseGrant(body) => put_frame(out, kind::LEASE_GRANT, request, body),
            Request::LeaseKeepAlive(body) => put_frame(out, kind::LEASE_KEEP_ALIVE, request, body),
            Request::LeaseRevoke(body) => put_frame(out, kind::LEASE_REVOKE, request, body),
            Request::LeaseShow(body) => put_frame(out, kind::LEASE_SHOW, request, body),
            Request::LeaseList(body) => put_frame(out, kind::LEASE_LIST, request, body),
            Request::SessionOpen(body) => put_frame(out, kind::SESSION_OPEN, request, body),
            Request::SessionClose(body) => put_frame(out, kind::SESSION_CLOSE, request, body),
            Request::Compact(body) => put_frame(out, kind::COMPACT, request, body),
            Request::AccessChange(body) => put_frame(out, kind::ACCESS_CHANGE, request, body),
            Request::AccessShow(body) => put_frame(out, kind::ACCESS_SHOW, request, body),
        }
    }
}

/// The client for which a member forwards a request.
#[derive(Clone, Copy)]
pub struct OnBehalf<'a> {
    /// The user whose permissions apply.
    pub user: Option<&'a str>,
    /// The credential with which the client was identified, encoded as in the log.
    pub credential: &'a [u8],
    /// The connection of the client, by which the leader shares its capacity.
    pub caller: Option<&'a Source>,
}

/// Encodes a request that a member forwards for a client.
pub(crate) fn encode_forwarded(message: &Request, client: OnBehalf<'_>, out: &mut BytesMut, request: u64) {
    let mut frame = BytesMut::new();
    message.encode(&mut frame, request);
    let forwarded = ForwardedRequest {
        user: client.user.map(str::to_owned),
        credential: client.credential.to_vec().into(),
        body: frame.split_off(ENVELOPE_BYTES).freeze(),
        kind: frame[KIND_AT].into(),
        caller_name: client.caller.and_then(Source::name).map(ToString::to_string),
        caller_address: client.caller.and_then(Source::address).map(|it| it.to_string()).unwrap_or_default(),
    };
    put_frame(out, kind::OF_USER, request, &forwarded);
}

pub(crate) fn encoded_len(request: &Request) -> usize {
    match request {
        Request::Put(body) => body.encoded_len(),
        Request::Delete(body) => body.encoded_len(),
        Request::Get(body) => body.encoded_len(),
        Request::Status(body) => body.encoded_len(),
        Request::MemberChange(body) => body.encoded_len(),
        Request::NodeConfig(body) => body.encoded_len(),
        Request::LeaderTransfer(body) => body.encoded_len(),
        Request::Transaction(body) => body.encoded_len(),
        Request::LeaseGrant(body) => body.encoded_len(),
        Request::LeaseKeepAlive(body) => body.encoded_len(),
        Request::LeaseRevoke(body) => body.encoded_len(),
        Request::LeaseShow(body) => body.encoded_len(),
        Request::LeaseList(body) => body.encoded_len(),
        Request::SessionOpen(body) => body.encoded_len(),
        Request::SessionClose(body) => body.encoded_len(),
        Request::Compact(body) => body.encoded_len(),
        Request::AccessChange(body) => body.encoded_len(),
        Request::AccessShow(body) => body.encoded_len(),
    }
}

impl Framed for Response {
    fn decode(frame: Frame) -> Result<Response, BodyError> {
        Ok(match frame.kind {
            kind::PUT_REPLY => Response::Put(wire::PutReply::decode(frame.body)?),
            kind::DELETE_REPLY => Response::Delete(wire::DeleteReply::decode(frame.body)?),
            kind::GET_REPLY => Response::Get(wire::GetReply::decode(frame.body)?),
            kind::STATUS_REPLY => Response::Status(wire::StatusReply::decode(frame.body)?),
            kind::MEMBER_CHANGE_REPLY => Response::MemberChange(wire::MemberChangeReply::decode(frame.body)?),
            kind::NODE_CONFIG_REPLY => Response::NodeConfig(wire::NodeConfigReply::decode(frame.body)?),
            kind::LEADER_TRANSFER_REPLY => Response::LeaderTransfer(wire::LeaderTransferReply::decode(frame.body)?),
            kind::TRANSACTION_REPLY => Response::Transaction(wire::TransactionReply::decode(frame.body)?),
            kind::LEASE_GRANT_REPLY => Response::LeaseGrant(wire::LeaseGrantReply::decode(frame.body)?),
            kind::LEASE_KEEP_ALIVE_REPLY => Response::LeaseKeepAlive(wire::LeaseKeepAliveReply::decode(frame.body)?),
            kind::LEASE_REVOKE_REPLY => Response::LeaseRevoke(wire::LeaseRevokeReply::decode(frame.body)?),
            kind::LEASE_SHOW_REPLY => Response::LeaseShow(wire::LeaseShowReply::decode(frame.body)?),
            kind::LEASE_LIST_REPLY => Response::LeaseList(wire::LeaseListReply::decode(frame.body)?),
            kind::SESSION_OPEN_REPLY => Response::SessionOpen(wire::SessionOpenReply::decode(frame.body)?),
            kind::SESSION_CLOSE_REPLY => Response::SessionClose(wire::SessionCloseReply::decode(frame.body)?),
            kind::COMPACT_REPLY => Response::Compact(wire::CompactReply::decode(frame.body)?),
            kind::ACCESS_CHANGE_REPLY => Response::AccessChange(wire::AccessChangeReply::decode(frame.body)?),
            kind::ACCESS_SHOW_REPLY => Response::AccessShow(wire::AccessShowReply::decode(frame.body)?),
            kind::ERROR => Response::Error(wire::Error::decode(frame.body)?),
            other => return Err(BodyError::Kind(other)),
        })
    }

    fn encode(&self, out: &mut BytesMut, request: u64) {
        match self {
            Response::Put(body) => put_frame(out, kind::PUT_REPLY, request, body),
            Response::Delete(body) => put_frame(out, kind::DELETE_REPLY, request, body),
            Response::Get(body) => put_frame(out, kind::GET_REPLY, request, body),
            Response::Status(body) => put_frame(out, kind::STATUS_REPLY, request, body),
            Response::MemberChange(body) => put_frame(out, kind::MEMBER_CHANGE_REPLY, request, body),
            Response::NodeConfig(body) => put_frame(out, kind::NODE_CONFIG_REPLY, request, body),
            Response::LeaderTransfer(body) => put_frame(out, kind::LEADER_TRANSFER_REPLY, request, body),
            Response::Transaction(body) => put_frame(out, kind::TRANSACTION_REPLY, request, body),
            Response::LeaseGrant(body) => put_frame(out, kind::LEASE_GRANT_REPLY, request, body),
            Response::LeaseKeepAlive(body) => put_frame(out, kind::LEASE_KEEP_ALIVE_REPLY, request, body),
            Response::LeaseRevoke(body) => put_frame(out, kind::LEASE_REVOKE_REPLY, request, body),
            Response::LeaseShow(body) => put_frame(out, kind::LEASE_SHOW_REPLY, request, body),
            Response::LeaseList(body) => put_frame(out, kind::LEASE_LIST_REPLY, request, body),
            Response::SessionOpen(body) => put_frame(out, kind::SESSION_OPEN_REPLY, request, body),
            Response::SessionClose(body) => put_frame(out, kind::SESSION_CLOSE_REPLY, request, body),
            Response::Compact(body) => put_frame(out, kind::COMPACT_REPLY, request, body),
            Response::AccessChange(body) => put_frame(out, kind::ACCESS_CHANGE_REPLY, request, body),
            Response::AccessShow(body) => put_frame(out, kind::ACCESS_SHOW_REPLY, request, body),
            Response::Error(body) => put_frame(out, kind::ERROR, request, body),
        }
    }
}
