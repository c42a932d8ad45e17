//! Ranges of keys.

use crate::proto::client as wire;
use bytes::Bytes;

/// A range of keys, in byte order.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Range {
    /// The first key, inclusive.
    pub start: Bytes,
    /// The end, exclusive. `None` extends the range to the last key.
    pub end: Option<Bytes>,
}

impl Range {
    /// Every key.
    #[must_use]
    pub fn all() -> Range {
        Range::default()
    }

    /// One key.
    pub fn key(key: impl Into<Bytes>) -> Range {
        let start = key.into();
        let end = successor(&start);
        Range { start, end: Some(end) }
    }

    /// Every key that begins with these bytes.
    pub fn prefix(prefix: impl Into<Bytes>) -> Range {
        let start = prefix.into();
        let end = prefix_end(&start);
        Range { start, end }
    }

    /// From `start`, inclusive, to `end`, exclusive.
    pub fn between(start: impl Into<Bytes>, end: impl Into<Bytes>) -> Range {
        Range { start: start.into(), end: Some(end.into()) }
    }

    /// From `start`, inclusive, to the last key.
    pub fn from(start: impl Into<Bytes>) -> Range {
        Range { start: start.into(), end: None }
    }

    /// Whether the range is empty because it ends at or before its start.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= self.start)
    }

    #[doc(hidden)]
    pub fn into_wire(self) -> wire::KeyRange {
        wire::KeyRange { start: self.start, end: self.end }
    }
}

/// The first key after `key`.
pub fn successor(key: &[u8]) -> Bytes {
    let mut next = Vec::with_capacity(key.len() + 1);
    next.extend_from_slice(key);
    next.push(0);
    next.into()
}

/// Returns the first key after all keys that begin with `prefix`, or `None` if there is no such
/// key, as for "" and 0xff 0xff.
fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|byte| *byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_ends_before_the_first_key_that_does_not_have_it() {
        let cases: [(&[u8], Option<&[u8]>); 6] = [
            (b"a", Some(b"b")),
            (b"a/", Some(b"a0")),
            (b"a\xff", Some(b"b")),
            (b"a\xff\xff", Some(b"b")),
            (b"\xff\xff", None),
            (b"", None),
        ];
        for (prefix, end) in cases {
            assert_eq!(Range::prefix(prefix.to_vec()).end.as_deref(), end, "prefix {prefix:?}");
        }
    }

    #[test]
    fn the_range_of_a_key_holds_that_key_alone() {
        let range = Range::key("k");
        assert_eq!((range.start.as_ref(), range.end.as_deref()), (b"k".as_slice(), Some(b"k\0".as_slice())));
    }
}
