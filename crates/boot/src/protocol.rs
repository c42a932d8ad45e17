//! The client protocol. It runs over TCP, and each request and each response is one line.

use crate::store::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use bytes::Bytes;
use raft::{LogIndex, NodeId};

/// The TCP port for clients.
pub const CLIENT_PORT: u16 = 7420;
/// The maximum length of a valid request or of a response.
pub const LINE_BYTES_MAX: usize = 512;

/// A client's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Request {
    /// `put KEY VALUE`, or `delete KEY` if there is no value.
    Write {
        /// The key.
        key: Vec<u8>,
        /// The rest of the line.
        value: Option<Vec<u8>>,
    },
    /// `get KEY`, linearizable.
    Get(Vec<u8>),
    /// `status`, as this machine sees it.
    Status,
    /// A line that is refused for this reason.
    Invalid(&'static str),
}

/// The response to a client's request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The write is on the disks of a majority, at this index.
    Written(LogIndex),
    /// The value of the key, if it has one.
    Value(Option<Bytes>),
    /// The state of this machine.
    Status(String),
    /// The write was not applied. The named member is the leader.
    Redirect(NodeId),
    /// The request was certainly not applied, for this reason.
    Refused(&'static str),
    /// The write may have been applied, or may still be.
    Unknown,
}

/// Splits a stream into requests, in bounded memory.
#[derive(Debug, Default)]
pub struct Lines {
    line: Vec<u8>,
}

impl Lines {
    /// Consumes bytes up to the end of a line. Returns the number of bytes consumed and, if the
    /// line is complete, its request.
    pub fn feed(&mut self, bytes: &[u8]) -> (usize, Option<Request>) {
        let end = bytes.iter().position(|byte| *byte == b'\n');
        // The start of a line that is too long is enough to refuse it.
        let remaining = LINE_BYTES_MAX - self.line.len();
        self.line.extend_from_slice(&bytes[..end.unwrap_or(bytes.len()).min(remaining)]);
        let Some(end) = end else { return (bytes.len(), None) };
        let request = parse(self.line.strip_suffix(b"\r").unwrap_or(&self.line));
        self.line.clear();
        (end + 1, Some(request.unwrap_or_else(Request::Invalid)))
    }
}

impl Answer {
    /// Returns the line to send. `address_of` finds the leader for a redirect.
    pub fn encode(&self, address_of: impl FnOnce(NodeId) -> Option<core::net::Ipv4Addr>) -> Vec<u8> {
        let text = match self {
            Answer::Value(Some(value)) => return [b"value ", &value[..], b"\n"].concat(),
            Answer::Value(None) => "absent\n".into(),
            Answer::Written(index) => format!("ok {index}\n"),
            Answer::Status(status) => format!("status {status}\n"),
            Answer::Redirect(leader) => match address_of(*leader) {
                Some(address) => format!("redirect {leader} {address}\n"),
                None => "refused no leader: try again\n".into(),
            },
            Answer::Refused(reason) => format!("refused {reason}\n"),
            Answer::Unknown => "unknown no majority answered in time: the write may still be applied\n".into(),
        };
        text.into_bytes()
    }
}

fn parse(line: &[u8]) -> Result<Request, &'static str> {
    let words: Vec<&[u8]> = line.splitn(3, |byte| *byte == b' ').collect();
    let checked =
        |key: &[u8]| (1..=KEY_BYTES_MAX).contains(&key.len()).then(|| key.to_vec()).ok_or("bad key: use 1 to 64 bytes");
    match words[..] {
        [b"put", _, value] if value.len() > VALUE_BYTES_MAX => Err("bad value: use at most 400 bytes"),
        [b"put", key, value] => Ok(Request::Write { key: checked(key)?, value: Some(value.to_vec()) }),
        [b"delete", key] => Ok(Request::Write { key: checked(key)?, value: None }),
        [b"get", key] => Ok(Request::Get(checked(key)?)),
        [b"status"] => Ok(Request::Status),
        _ => Err("bad request: use put KEY VALUE, get KEY, delete KEY or status"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_may_arrive_in_pieces_or_together() {
        let mut lines = Lines::default();
        assert_eq!(lines.feed(b"put a two"), (9, None));
        let put = Request::Write { key: b"a".into(), value: Some(b"two words".into()) };
        assert_eq!(lines.feed(b" words\r\nget a\n"), (8, Some(put)));
        assert_eq!(lines.feed(b"get a\n"), (6, Some(Request::Get(b"a".into()))));
    }

    #[test]
    fn long_line_is_refused_and_the_next_one_is_served() {
        let mut lines = Lines::default();
        lines.feed(b"put a ");
        lines.feed(&[b'x'; 5000]);
        assert_eq!(lines.line.len(), LINE_BYTES_MAX);
        assert_eq!(lines.feed(b"\n").1, Some(Request::Invalid("bad value: use at most 400 bytes")));
        assert_eq!(lines.feed(b"status\n").1, Some(Request::Status));
    }

    #[test]
    fn limits_are_exact() {
        let put = |key, value| parse(format!("put {} {}", "k".repeat(key), "v".repeat(value)).as_bytes()).is_ok();
        assert_eq!([put(64, 400), put(1, 0), put(65, 1), put(0, 1), put(1, 401)], [true, true, false, false, false]);
        for line in ["", "put a", "get", "get a b", "status now", "GET a"] {
            assert!(parse(line.as_bytes()).is_err(), "{line}");
        }
    }
}
