//! The header in sector 0: the member that owns the disk, its term and vote, and the end of its
//! log.

use crate::disk::{DiskError, SECTOR_BYTES};
use crate::settings::Identity;
use bytes::{Buf, BufMut};
use raft::{HardState, LogIndex, NodeId, RepairId, Term};

pub(super) const MAGIC: &[u8] = b"raftkv-boot";
const VERSION: u8 = 1;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) owner: Identity,
    pub(super) hard_state: HardState,
    /// Set from the loss of a disk until the end of the repair.
    pub(super) repair: Option<RepairId>,
    /// The log is committed at least up to here.
    pub(super) applied: LogIndex,
    pub(super) last: LogIndex,
    /// The checksum of the entry at `last`, which covers all entries.
    pub(super) last_checksum: u32,
}

impl Header {
    pub(super) fn encode(&self) -> [u8; SECTOR_BYTES] {
        let mut sector = [0; SECTOR_BYTES];
        let mut out = &mut sector[..];
        out.put_slice(MAGIC);
        out.put_u8(VERSION);
        self.owner.encode(&mut out);
        out.put_u64(self.hard_state.term.0);
        for value in [self.hard_state.vote.map(|it| it.0), self.repair.map(|it| it.0)] {
            out.put_u8(value.is_some().into());
            out.put_u64(value.unwrap_or(0));
        }
        out.put_u64(self.applied.0);
        out.put_u64(self.last.0);
        out.put_u32(self.last_checksum);
        super::seal(&mut sector, 0);
        sector
    }

    pub(super) fn decode(sector: &[u8]) -> Result<Header, DiskError> {
        let rest = sector.strip_prefix(MAGIC).ok_or(DiskError::Foreign)?;
        super::verify(sector, 0).ok_or(DiskError::Damaged { sector: 0 })?;
        if rest[0] != VERSION {
            return Err(DiskError::OtherFormat { version: rest[0] });
        }
        let mut input = &rest[1..];
        let owner = Identity::decode(&mut input).ok_or(DiskError::Damaged { sector: 0 })?;
        let term = Term(input.get_u64());
        let [vote, repair] = [(); 2].map(|()| (input.get_u8() != 0).then_some(input.get_u64()));
        let header = Header {
            owner,
            hard_state: HardState { term, vote: vote.map(NodeId) },
            repair: repair.map(RepairId),
            applied: LogIndex(input.get_u64()),
            last: LogIndex(input.get_u64()),
            last_checksum: input.get_u32(),
        };
        let is_possible = header.applied <= header.last && header.last.0 <= super::ENTRIES_MAX;
        is_possible.then_some(header).ok_or(DiskError::Damaged { sector: 0 })
    }
}
