//! The tags of commands that a follower has forwarded (`docs/decisions/0031-forwarded-batches.md`).
//!
//! A tag has no effect on the state. It lets the follower recognize its command in the log. It takes
//! the place of the session, so a command in a session is wrapped as a whole.

use super::decode::{BatchDecoder, Reader};
use super::encode::length_u32;
use super::{KIND_FORWARDED, KIND_FORWARDED_IN_SESSION};
use bytes::{BufMut, BytesMut};

/// The bytes that begin a command without a session: its length, its kind and two zeros.
const HEADER_BYTES: usize = 21;

/// Identifies a forwarded command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ForwardTag {
    /// A random ID of the process that has forwarded the command.
    pub process: u64,
    /// The number of commands that this process had forwarded before.
    pub number: u64,
}

impl ForwardTag {
    /// Returns the tag of each command in a batch, in order, without decoding the commands.
    pub fn of_batch(payload: &[u8]) -> impl Iterator<Item = Option<ForwardTag>> {
        BatchDecoder::new(payload).undecoded().map(ForwardTag::of)
    }

    /// Returns the tag of a command, whose length is not part of `command`.
    pub(super) fn of(command: &[u8]) -> Option<ForwardTag> {
        let mut reader = Reader { bytes: command };
        reader.u8().ok().filter(|kind| matches!(*kind, KIND_FORWARDED | KIND_FORWARDED_IN_SESSION))?;
        Some(ForwardTag { process: reader.u64().ok()?, number: reader.u64().ok()? })
    }

    /// Appends a whole command without a session, and gives it this tag.
    pub(super) fn put_command(self, out: &mut BytesMut, command: &[u8]) {
        let (header, body) = command.split_at(HEADER_BYTES);
        let [a, b, c, d, kind, ..] = *header else { unreachable!("the header begins with the length and the kind") };
        out.reserve(command.len() + 1);
        out.put_u32(u32::from_be_bytes([a, b, c, d]) + 1);
        out.put_u8(KIND_FORWARDED);
        out.put_u64(self.process);
        out.put_u64(self.number);
        out.put_u8(kind);
        out.put_slice(body);
    }

    /// Appends a whole command in a session, and gives it this tag.
    pub(super) fn put_command_in_session(self, out: &mut BytesMut, command: &[u8]) {
        let inner = &command[size_of::<u32>()..];
        out.reserve(HEADER_BYTES + inner.len());
        out.put_u32(length_u32(HEADER_BYTES - size_of::<u32>() + inner.len()));
        out.put_u8(KIND_FORWARDED_IN_SESSION);
        out.put_u64(self.process);
        out.put_u64(self.number);
        out.put_slice(inner);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::payload::{BatchEncoder, Command, EncodedCommand, Put, SessionCall};

    #[test]
    fn a_forwarded_command_has_the_bytes_of_format_7() {
        let mut batch = BatchEncoder::new();
        let renewal = EncodedCommand::of(&Command::KeepLeaseAlive { id: 3 }, None);
        batch.append_forwarded(&renewal, ForwardTag { process: 9, number: 1 });
        let [process, number, id] = [9_u64, 1, 3].map(u64::to_be_bytes);
        let command = [&26_u32.to_be_bytes()[..], &[16], &process, &number, &[6], &id].concat();
        assert!(batch.take(Some(5)).ends_with(&command));
    }

    #[test]
    fn a_forwarded_command_in_a_session_has_the_bytes_of_format_8() {
        let mut batch = BatchEncoder::new();
        let call = SessionCall { session: 4, sequence: 6, oldest: 5 };
        let revocation = EncodedCommand::of(&Command::RevokeLease { id: 3 }, Some(call));
        batch.append_forwarded(&revocation, ForwardTag { process: 9, number: 1 });
        let [tag, inner] = [&[9_u64, 1][..], &[4, 6, 5, 3]].map(|all| all.iter().flat_map(|it| it.to_be_bytes()));
        let command: Vec<u8> = [0, 0, 0, 50, 18].into_iter().chain(tag).chain([7]).chain(inner).collect();
        let payload = batch.take(Some(5));
        assert!(payload.ends_with(&command));

        let [split] = &EncodedCommand::split(&payload).unwrap()[..] else { panic!("there is one command") };
        let tag = ForwardTag { process: 9, number: 1 };
        assert_eq!((split.tag(), split.session()), (Some(tag), Some(call)));
    }

    #[test]
    fn a_tag_changes_neither_a_command_nor_its_properties() {
        let put = EncodedCommand::of(&Command::Put(Put { previous: true, ..Put::new(b"k", b"v") }), None);
        let commands = [put.clone(), put.as_user("ann"), EncodedCommand::of(&Command::KeepLeaseAlive { id: 3 }, None)];
        let tags = [Some(ForwardTag { process: 0, number: 0 }), Some(ForwardTag { process: 9, number: 1 }), None];
        let (mut plain, mut tagged) = (BatchEncoder::new(), BatchEncoder::new());
        for (command, tag) in commands.iter().zip(tags) {
            plain.append_encoded(command);
            match tag {
                Some(tag) => tagged.append_forwarded(command, tag),
                None => tagged.append_encoded(command),
            }
        }
        let (plain, tagged) = (plain.take(None), tagged.take(Some(5)));
        assert!(BatchDecoder::new(&tagged).eq(BatchDecoder::new(&plain)));
        assert!(ForwardTag::of_batch(&tagged).eq(tags));
        assert_eq!(EncodedCommand::split(&plain).unwrap(), commands);

        let mut again = BatchEncoder::new();
        for ((split, command), tag) in EncodedCommand::split(&tagged).unwrap().iter().zip(&commands).zip(tags) {
            assert_eq!(split.tag(), tag);
            assert_eq!((split.work_kind(), split.is_growth()), (command.work_kind(), command.is_growth()));
            again.append_encoded(split);
        }
        assert_eq!(again.take(Some(5)), tagged);
        for length in 0..tagged.len() {
            assert!(EncodedCommand::split(&tagged.slice(..length)).is_err(), "{length} bytes");
        }
    }
}
