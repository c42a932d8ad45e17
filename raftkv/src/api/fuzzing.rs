//! Exposes the filter for HTTP/2's `:authority` to the fuzz targets in `tests/fuzz/`.

use crate::api::http::connection::authority::AuthorityFilter;
use futures_util::FutureExt;
use tokio::io::AsyncReadExt;

/// The result of [`filter_authorities`].
pub struct Filtered {
    /// The bytes that the HTTP/2 server reads.
    pub bytes: Vec<u8>,
    /// The largest size of the filter's buffers between two reads.
    pub buffered_bytes_max: usize,
}

/// Filters the bytes of a connection, which are read in pieces of at most this size.
#[must_use]
pub fn filter_authorities(connection: &[u8], piece_bytes: usize) -> Filtered {
    let mut filter = AuthorityFilter::new(connection);
    let mut filtered = Filtered { bytes: Vec::new(), buffered_bytes_max: 0 };
    let mut piece = vec![0; piece_bytes];
    loop {
        let read = filter.read(&mut piece).now_or_never().and_then(Result::ok);
        let read_bytes = read.expect("reading a slice neither waits nor fails");
        filtered.buffered_bytes_max = filtered.buffered_bytes_max.max(filter.buffered_bytes());
        if read_bytes == 0 {
            return filtered;
        }
        filtered.bytes.extend_from_slice(&piece[..read_bytes]);
    }
}
