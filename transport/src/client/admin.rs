//! Maintenance requests (`crates/protocol/proto/admin.proto`): each request and its reply use a separate
//! stream, so a long request or a large reply delays nothing else.

use crate::client::codec::kind;
use crate::quic::frame::{FrameReader, put_envelope, put_frame};
use bytes::{Bytes, BytesMut};
use prost::Message;
use protocol::proto::client as wire;
use quinn::SendStream;
use std::pin::Pin;

/// A step of a migration may exceed the largest ordinary request by this much.
pub(crate) const STEP_EXCESS_BYTES_MAX: usize = 1 << 20;
/// The maximum size of a reply.
const REPLY_BYTES_MAX: usize = 64 << 20;

/// The encoded reply of a service, or its refusal. The future is dropped if the client disconnects.
pub type AdminReply = Pin<Box<dyn Future<Output = Result<Bytes, Box<wire::Error>>> + Send>>;

/// Why a maintenance request has no reply.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum AdminError {
    /// The node responded with an error.
    #[error("{}", .0.message)]
    Node(Box<wire::Error>),
    /// The stream or the connection ended. The request may have been executed.
    #[error("{0}")]
    Broken(String),
}

pub(crate) fn broken(cause: impl ToString) -> AdminError {
    AdminError::Broken(cause.to_string())
}

/// Returns the reply of a service that does not support maintenance requests.
pub(crate) fn unsupported() -> AdminReply {
    let error = wire::Error::new(wire::ErrorCode::Unsupported, "this node does not accept maintenance requests");
    Box::pin(std::future::ready(Err(Box::new(error))))
}

/// Sends a request as the last frame of a stream, and reads its reply.
pub(crate) async fn exchange(
    mut send: SendStream,
    mut reader: FrameReader,
    request: &impl Message,
) -> Result<Bytes, AdminError> {
    let mut out = BytesMut::new();
    put_frame(&mut out, kind::ADMIN, 1, request);
    send.write_chunk(out.freeze()).await.map_err(broken)?;
    send.finish().map_err(broken)?;
    let frame = reader.next(REPLY_BYTES_MAX).await.map_err(broken)?;
    let frame = frame.ok_or_else(|| broken("the node abandoned the request"))?;
    match frame.kind {
        kind::ADMIN_REPLY => Ok(frame.body),
        kind::ERROR => Err(AdminError::Node(Box::new(wire::Error::decode(frame.body).map_err(broken)?))),
        other => Err(broken(format!("unexpected frame kind {other} in reply to a maintenance request"))),
    }
}

/// Returns the frame of a reply in pieces, so that its body is not copied.
pub(crate) fn reply_frame(request: u64, reply: Result<Bytes, Box<wire::Error>>) -> [Bytes; 2] {
    let (kind, body) = match reply {
        Ok(body) => (kind::ADMIN_REPLY, body),
        Err(error) => (kind::ERROR, error.encode_to_vec().into()),
    };
    let mut envelope = BytesMut::new();
    put_envelope(&mut envelope, body.len(), kind, request);
    [envelope.freeze(), body]
}
