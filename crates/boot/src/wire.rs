//! Datagrams between members: magic, version, the sender's identity, and at most one message.
//!
//! Numbers are big-endian. Raft tolerates loss, duplication and reordering, so UDP is enough. A
//! datagram always fits in one Ethernet frame: a long append is sent as several short appends.

use crate::entry;
use crate::settings::Identity;
use alloc::vec;
use alloc::vec::Vec;
use bytes::{Buf, BufMut};
use raft::{AppendOutcome, Body, Entry, LogIndex, LogPosition, Message, RepairId, RepairReport, Term};

/// The UDP port for members.
pub const PEER_PORT: u16 = 7421;
/// The maximum size of a datagram.
pub const DATAGRAM_BYTES_MAX: usize = 1472;

/// The last byte is the version.
const MAGIC: &[u8] = b"rkvb\x01";
/// The space for entries in a datagram. The fields before them take at most 81 bytes.
const ENTRIES_BYTES_MAX: usize = DATAGRAM_BYTES_MAX - 96;

/// Returns a datagram without a message, which tells the receiver where the sender is.
pub fn hello(from: &Identity) -> Vec<u8> {
    let mut out = MAGIC.to_vec();
    from.encode(&mut out);
    out
}

/// Returns the datagrams for a message.
pub fn encode(from: &Identity, message: &Message) -> Vec<Vec<u8>> {
    let datagram = |body: &Body| {
        let mut out = hello(from);
        out.put_u64(message.term.0);
        encode_body(body, &mut out);
        out
    };
    let Body::Append { mut previous, commit, read_round, ref entries } = message.body else {
        return vec![datagram(&message.body)];
    };
    let (mut datagrams, mut rest) = (Vec::new(), &entries[..]);
    loop {
        let mut bytes = 0;
        let fits = |entry: &&Entry| {
            bytes += entry::OVERHEAD_BYTES + entry.payload.len();
            bytes <= ENTRIES_BYTES_MAX
        };
        let (part, after) = rest.split_at(rest.iter().take_while(fits).count());
        datagrams.push(datagram(&Body::Append { previous, commit, read_round, entries: part.to_vec() }));
        let Some(last) = part.last().filter(|_| !after.is_empty()) else { return datagrams };
        (previous, rest) = (last.position(), after);
    }
}

/// Returns the sender and the message, or `None` if the datagram is malformed.
pub fn decode(datagram: &[u8]) -> Option<(Identity, Option<Message>)> {
    let input = &mut datagram.strip_prefix(MAGIC)?;
    let from = Identity::decode(input)?;
    if input.is_empty() {
        return Some((from, None));
    }
    let message = Message::new(Term(number(input)?), decode_body(input)?);
    input.is_empty().then_some((from, Some(message)))
}

/// Writes the kind of a message, then its fields as 64-bit numbers, then its entries.
fn encode_body(body: &Body, out: &mut Vec<u8>) {
    let mut put = |kind: u8, fields: &[u64]| {
        out.put_u8(kind);
        fields.iter().for_each(|field| out.put_u64(*field));
    };
    match *body {
        Body::PreVote { last } => put(1, &[last.term.0, last.index.0]),
        Body::PreVoteReply { granted } => put(2, &[granted.into()]),
        Body::Vote { last, transfer } => put(3, &[last.term.0, last.index.0, transfer.into()]),
        Body::VoteReply { granted } => put(4, &[granted.into()]),
        Body::Append { previous, commit, read_round, ref entries } => {
            put(5, &[previous.term.0, previous.index.0, commit.0, read_round]);
            entries.iter().for_each(|entry| entry::encode(entry, out));
        }
        Body::AppendReply { outcome, read_round, repair } => {
            match outcome {
                AppendOutcome::Durable { match_index } => put(6, &[match_index.0, read_round]),
                AppendOutcome::Mismatch { previous, hint } => {
                    put(7, &[previous.0, hint.term.0, hint.index.0, read_round]);
                }
            }
            out.put_u64(repair.is_some().into());
            if let Some(RepairReport { id, done }) = repair {
                out.put_u64(id.0);
                out.put_u64(done.into());
            }
        }
        Body::ReadIndex { request } => put(8, &[request]),
        Body::ReadIndexReply { request, index: Some(index) } => put(9, &[request, index.0]),
        Body::ReadIndexReply { request, index: None } => put(10, &[request]),
        Body::TimeoutNow => put(11, &[]),
        Body::SnapshotOffer { position } => unreachable!("the log is never compacted, but starts at {position}"),
    }
}

fn decode_body(input: &mut &[u8]) -> Option<Body> {
    Some(match input.try_get_u8().ok()? {
        1 => Body::PreVote { last: position(input)? },
        2 => Body::PreVoteReply { granted: flag(input)? },
        3 => Body::Vote { last: position(input)?, transfer: flag(input)? },
        4 => Body::VoteReply { granted: flag(input)? },
        5 => {
            let (previous, commit, read_round) = (position(input)?, index(input)?, number(input)?);
            let mut entries = Vec::new();
            while !input.is_empty() {
                entries.push(entry::decode(LogIndex(previous.index.0 + 1 + entries.len() as u64), input)?);
            }
            Body::Append { previous, commit, read_round, entries }
        }
        6 => append_reply(AppendOutcome::Durable { match_index: index(input)? }, input)?,
        7 => append_reply(AppendOutcome::Mismatch { previous: index(input)?, hint: position(input)? }, input)?,
        8 => Body::ReadIndex { request: number(input)? },
        9 => Body::ReadIndexReply { request: number(input)?, index: Some(index(input)?) },
        10 => Body::ReadIndexReply { request: number(input)?, index: None },
        11 => Body::TimeoutNow,
        _ => return None,
    })
}

fn append_reply(outcome: AppendOutcome, input: &mut &[u8]) -> Option<Body> {
    let read_round = number(input)?;
    let repair =
        if flag(input)? { Some(RepairReport { id: RepairId(number(input)?), done: flag(input)? }) } else { None };
    Some(Body::AppendReply { outcome, read_round, repair })
}

fn number(input: &mut &[u8]) -> Option<u64> {
    input.try_get_u64().ok()
}

fn flag(input: &mut &[u8]) -> Option<bool> {
    number(input).filter(|number| *number <= 1).map(|number| number == 1)
}

/// No log is longer than its disk, so a higher index is malformed.
fn index(input: &mut &[u8]) -> Option<LogIndex> {
    number(input).filter(|index| *index <= crate::log::ENTRIES_MAX).map(LogIndex)
}

fn position(input: &mut &[u8]) -> Option<LogPosition> {
    Some(LogPosition { term: Term(number(input)?), index: index(input)? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::CLUSTER_BYTES_MAX;
    use crate::settings::tests::member;
    use raft::EntryKind;

    const LAST: LogPosition = LogPosition { term: Term(3), index: LogIndex(40) };

    fn append(count: u64, bytes: usize) -> Body {
        let payload = bytes::Bytes::from(vec![7; bytes]);
        let entry =
            |at| Entry { term: Term(4), index: LogIndex(at), kind: EntryKind::Command, payload: payload.clone() };
        Body::Append {
            previous: LAST,
            commit: LogIndex(39),
            read_round: 6,
            entries: (41..41 + count).map(entry).collect(),
        }
    }

    fn messages() -> impl Iterator<Item = Message> {
        let repair = Some(RepairReport { id: RepairId(u64::MAX), done: true });
        let mismatch = AppendOutcome::Mismatch { previous: LogIndex(44), hint: LAST };
        let bodies = [
            Body::PreVote { last: LAST },
            Body::PreVoteReply { granted: true },
            Body::Vote { last: LAST, transfer: true },
            Body::VoteReply { granted: false },
            append(0, 0),
            append(2, 5),
            Body::AppendReply { outcome: AppendOutcome::Durable { match_index: LAST.index }, read_round: 2, repair },
            Body::AppendReply { outcome: mismatch, read_round: 1, repair: None },
            Body::ReadIndex { request: 9 },
            Body::ReadIndexReply { request: 9, index: Some(LAST.index) },
            Body::ReadIndexReply { request: 9, index: None },
            Body::TimeoutNow,
        ];
        bodies.into_iter().map(|body| Message::new(Term(5), body))
    }

    #[test]
    fn every_message_arrives_as_it_was_sent() {
        assert_eq!(decode(&hello(&member(2, 3))), Some((member(2, 3), None)));
        for message in messages() {
            assert_eq!(decode(&encode(&member(2, 3), &message).concat()), Some((member(2, 3), Some(message))));
        }
    }

    #[test]
    fn changed_datagram_is_never_taken_for_the_original() {
        for message in messages() {
            let datagram = encode(&member(2, 3), &message).concat();
            for at in 0..datagram.len() {
                let mut changed = datagram.clone();
                changed[at] ^= 0xff;
                assert_ne!(decode(&changed), decode(&datagram));
                assert_ne!(decode(&datagram[..at]), decode(&datagram));
            }
            assert_eq!(decode(&[&datagram[..], &[0]].concat()), None);
        }
    }

    #[test]
    fn long_append_becomes_consecutive_short_ones() {
        let from = Identity { cluster: "c".repeat(CLUSTER_BYTES_MAX), ..member(1, 3) };
        for (count, bytes) in [(1000, 0), (9, entry::PAYLOAD_BYTES_MAX)] {
            let mut end = LAST;
            for datagram in encode(&from, &Message::new(Term(5), append(count, bytes))) {
                assert!(datagram.len() <= DATAGRAM_BYTES_MAX);
                let body = decode(&datagram).and_then(|it| it.1).expect("a message").body;
                let Body::Append { previous, entries, .. } = body else { panic!("{body:?}") };
                assert_eq!(previous, end);
                end = entries.last().expect("not empty").position();
            }
            assert_eq!(end.index.0, LAST.index.0 + count);
        }
    }
}
