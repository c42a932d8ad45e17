//! The filter that removes an invalid `:authority` from an HTTP/2 connection.
//!
//! An input is a script (`script.rs`) for a client. The bytes before and after the filter are compared
//! by a reader (`reader.rs`) that shares no code with the filter.

mod reader;
mod script;

use raftkv::fuzzing::filter_authorities;
pub use script::samples;

/// The filter holds one header block of up to twelve frames, in a buffer that grows by doubling.
const BUFFERED_BYTES_MAX: usize = 2 * (12 * (9 + reader::PAYLOAD_BYTES_MAX) + PIECE_BYTES_MAX);
const PIECE_BYTES_MAX: usize = 1 << 14;

/// Checks that the filter removes the invalid authorities and changes nothing else, that its memory
/// is bounded, and that the sizes of the reads make no difference.
pub fn check(input: &[u8]) {
    let Some((&piece_bytes, script)) = input.split_first() else { return };
    let sent = script::run(script);
    let filtered = filter_authorities(&sent, PIECE_BYTES_MAX);
    let in_small_pieces = filter_authorities(&sent, 1 + usize::from(piece_bytes));
    assert!(filtered.bytes == in_small_pieces.bytes, "the result depends on the sizes of the reads");
    let buffered_bytes = filtered.buffered_bytes_max.max(in_small_pieces.buffered_bytes_max);
    assert!(buffered_bytes <= BUFFERED_BYTES_MAX, "the filter holds {buffered_bytes} bytes");
    assert!(filtered.bytes.len() <= sent.len(), "{} bytes grew to {}", sent.len(), filtered.bytes.len());

    // Nothing is promised from the first violation of the protocol on.
    let mut expected = reader::read(&sent);
    if expected.remove_invalid_authorities() == 0 {
        assert!(filtered.bytes.starts_with(&sent[..expected.valid_bytes]), "valid frames were changed");
    }
    let received = reader::read(&filtered.bytes);
    for (position, item) in expected.items.iter().enumerate() {
        assert_eq!(received.items.get(position), Some(item), "item {position}");
    }
    if expected.valid_bytes == sent.len() {
        assert_eq!((received.items.len(), received.valid_bytes), (expected.items.len(), filtered.bytes.len()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_samples_are_valid_and_have_invalid_authorities() {
        for (number, sample) in samples().iter().enumerate() {
            let sent = script::run(&sample[1..]);
            let mut connection = reader::read(&sent);
            assert_eq!(connection.valid_bytes, sent.len(), "sample {number}");
            assert!(connection.remove_invalid_authorities() > 0, "sample {number}");
        }
    }

    #[test]
    fn a_header_block_without_an_end_is_not_held() {
        let frame = |kind| script::frame(kind, 0, 1, &[0x82; reader::PAYLOAD_BYTES_MAX]);
        let sent = [reader::PREFACE, &frame(reader::HEADERS), &frame(reader::CONTINUATION).repeat(100)].concat();
        let filtered = filter_authorities(&sent, 100);
        assert!(filtered.bytes == sent);
        assert!(filtered.buffered_bytes_max <= BUFFERED_BYTES_MAX, "{}", filtered.buffered_bytes_max);
    }
}
