//! The frame reader and the decoders of the client protocol, for the fuzz targets in `tests/fuzz/`.

use crate::client::codec::Framed;
use crate::quic::frame::{ChunkSource, Frame, FrameReader};
use bytes::{Bytes, BytesMut};
use futures_util::FutureExt;
use protocol::{Request, Response};
use quinn::ReadError;

const BODY_BYTES_MAX: usize = 1 << 16;

/// A frame and the messages that it decodes to.
#[derive(Debug, PartialEq)]
pub struct Decoded {
    /// The bytes after the envelope.
    pub body: Bytes,
    /// Set if the frame is a valid request.
    pub request: Option<Request>,
    /// Set if the frame is a valid response.
    pub response: Option<Response>,
}

/// Returns the frames up to the first error, from a stream that arrives in pieces of this size.
pub fn decode(stream: Bytes, piece_bytes: usize) -> Vec<Decoded> {
    let mut reader = FrameReader::new(Pieces { stream, piece_bytes });
    let frames = std::iter::from_fn(|| reader.next(BODY_BYTES_MAX).now_or_never()?.ok()?);
    let decode = |frame: Frame| Decoded {
        body: frame.body.clone(),
        request: Request::decode(frame.clone()).ok(),
        response: Response::decode(frame).ok(),
    };
    frames.map(decode).collect()
}

/// Returns a stream with a frame for each request and each response.
pub fn encode(requests: &[Request], responses: &[Response]) -> Bytes {
    let mut stream = BytesMut::new();
    requests.iter().for_each(|request| request.encode(&mut stream, 1));
    responses.iter().for_each(|response| response.encode(&mut stream, 1));
    stream.freeze()
}

struct Pieces {
    stream: Bytes,
    piece_bytes: usize,
}

impl ChunkSource for Pieces {
    async fn chunks(&mut self, into: &mut [Bytes]) -> Result<Option<usize>, ReadError> {
        into[0] = self.stream.split_to(self.piece_bytes.min(self.stream.len()));
        Ok((!into[0].is_empty()).then_some(1))
    }
}
