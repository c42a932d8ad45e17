//! The client's side of a watch: a stream of replies that continues until an error.

use crate::client::codec::kind;
use crate::client::connection::REPLY_BYTES_MAX;
use crate::quic::frame::{FrameError, FrameReader};
use bytes::BytesMut;
use prost::Message as _;
use protocol::proto::client as wire;
use std::future::Future;
use std::time::Duration;

/// The maximum total size of events in one revision, previous values included. They are in memory
/// together, because the caller gets a revision as a whole.
pub const REVISION_BYTES_MAX: usize = 1 << 30;

/// Why a watch ended.
#[derive(Debug, Clone, PartialEq, thiserror::Error)]
pub enum WatchError {
    /// The node ended the watch with an error.
    #[error("{}", .0.message)]
    Node(wire::Error),
    /// The stream or the connection ended.
    #[error("the watch was interrupted: {cause}")]
    Broken {
        /// The cause.
        cause: String,
    },
    /// Nothing arrived within the timeout.
    #[error("nothing was received for {} ms", after.as_millis())]
    Silent {
        /// The timeout.
        after: Duration,
    },
}

/// The replies to one watch. Dropping it tells the node to stop.
pub struct WatchStream {
    pub(crate) reader: FrameReader,
}

impl WatchStream {
    /// Returns the next reply. Not cancel-safe: after a `next` that failed or was dropped half-way,
    /// the stream cannot be used.
    ///
    /// A large reply may take any amount of time, provided that some of it arrives every
    /// `silence_max`.
    ///
    /// # Errors
    /// When the node reports an error, the stream breaks, or nothing arrives in time; or when a
    /// revision is larger than [`REVISION_BYTES_MAX`].
    pub async fn next(&mut self, silence_max: Duration) -> Result<wire::WatchReply, WatchError> {
        let (mut events, mut bytes) = (Vec::new(), 0);
        loop {
            let (frame, length) = self.frame(silence_max).await?;
            bytes += length;
            if bytes > REVISION_BYTES_MAX {
                return Err(too_large());
            }
            events.extend(frame.events);
            if !frame.part {
                return Ok(wire::WatchReply { header: frame.header, events, part: false });
            }
        }
    }

    /// Returns the next frame and its length.
    async fn frame(&mut self, silence_max: Duration) -> Result<(wire::WatchReply, usize), WatchError> {
        let envelope = receive_within(silence_max, self.reader.envelope(REPLY_BYTES_MAX)).await?;
        let envelope = envelope.ok_or_else(|| broken("the node ended the stream"))?;
        let length = envelope.length as usize;
        let mut body = BytesMut::with_capacity(length);
        while body.len() < length {
            let piece = receive_within(silence_max, self.reader.piece(length - body.len())).await?;
            body.extend_from_slice(&piece.ok_or_else(|| broken("the node ended the stream in the middle of a reply"))?);
        }
        match envelope.kind {
            kind::WATCH_REPLY => Ok((wire::WatchReply::decode(body.freeze()).map_err(broken)?, length)),
            kind::ERROR => Err(WatchError::Node(wire::Error::decode(body.freeze()).map_err(broken)?)),
            other => Err(broken(format!("unexpected frame kind {other} in a watch"))),
        }
    }
}

async fn receive_within<T>(
    silence_max: Duration,
    data: impl Future<Output = Result<T, FrameError>>,
) -> Result<T, WatchError> {
    match tokio::time::timeout(silence_max, data).await {
        Ok(outcome) => outcome.map_err(|cause| if cause.is_reset_as_unread() { overloaded() } else { broken(cause) }),
        Err(_) => Err(WatchError::Silent { after: silence_max }),
    }
}

/// Returns the error for a stream that the node reset because nothing was read from it for too
/// long.
fn overloaded() -> WatchError {
    let message = "the client stopped reading the watch for too long, so the node ended the watch; resume the watch after the last revision that was received completely";
    WatchError::Node(wire::Error {
        code: wire::ErrorCode::WatchOverloaded.into(),
        message: message.to_owned(),
        ..wire::Error::default()
    })
}

/// Returns the error for an oversized revision. A retry would reach the same revision again.
fn too_large() -> WatchError {
    let message = format!(
        "the watch has reached a revision whose events are larger than {} MiB; read the keys, and watch from the \
         next revision on",
        REVISION_BYTES_MAX >> 20
    );
    WatchError::Node(wire::Error { code: wire::ErrorCode::TooLarge.into(), message, ..wire::Error::default() })
}

fn broken(cause: impl ToString) -> WatchError {
    WatchError::Broken { cause: cause.to_string() }
}
