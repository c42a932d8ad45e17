use super::*;
use crate::settings::tests::member;
use raft::{NodeId, Term};

const LOSS: RepairId = RepairId(77);

fn entry(index: u64, term: u64) -> Entry {
    Entry { term: Term(term), index: LogIndex(index), kind: EntryKind::Command, payload: vec![index as u8; 9].into() }
}

fn open(disk: &mut [u8]) -> Result<(Log<&mut [u8]>, Found), DiskError> {
    Log::open(disk, &member(1, 3), LOSS)
}

fn disk_with(entries: u64) -> Vec<u8> {
    let mut disk = vec![0; DISK_BYTES];
    let mut log = Log::found(&mut disk[..], &member(1, 3)).expect("found");
    log.set_hard_state(HardState { term: Term(1), vote: Some(NodeId(2)) });
    (1..=entries).for_each(|index| log.append(entry(index, 1)));
    log.sync(LogIndex(1)).expect("sync");
    disk
}

/// Records the sectors that are written between flushes.
struct Recorder<'a> {
    disk: &'a mut [u8],
    batches: Vec<Vec<(usize, Vec<u8>)>>,
}

impl Disk for Recorder<'_> {
    fn sectors(&self) -> u64 {
        self.disk.sectors()
    }

    fn read(&mut self, sector: usize, buffer: &mut [u8]) -> Result<(), DiskError> {
        Disk::read(&mut self.disk, sector, buffer)
    }

    fn write(&mut self, sector: usize, bytes: &[u8]) -> Result<(), DiskError> {
        let batch = self.batches.last_mut().expect("one is open");
        batch.extend((sector..).zip(bytes.chunks(SECTOR_BYTES).map(Vec::from)));
        Ok(())
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        self.batches.push(Vec::new());
        Ok(())
    }
}

#[test]
fn entries_and_vote_survive() {
    let mut disk = disk_with(300);
    let (log, found) = open(&mut disk).expect("open");
    let restored = log.restored();
    assert_eq!((found, restored.repair, restored.applied), (Found::Intact, None, LogIndex(1)));
    assert_eq!(restored.hard_state, HardState { term: Term(1), vote: Some(NodeId(2)) });
    assert_eq!(log.entries, (1..=300).map(|index| entry(index, 1)).collect::<Vec<_>>());
}

#[test]
fn power_loss_at_any_moment_is_no_damage() {
    let mut disk = disk_with(3);
    let recorder = Recorder { disk: &mut disk, batches: vec![Vec::new()] };
    let (mut log, _) = Log::open(recorder, &member(1, 3), LOSS).expect("open");
    log.set_hard_state(HardState { term: Term(2), vote: None });
    (2..=4).for_each(|index| log.append(entry(index, 2)));
    log.sync(LogIndex(1)).expect("sync");
    let batches = log.disk.batches;
    assert_eq!(batches.last(), Some(&Vec::new()), "the last write is flushed");
    let mut seen = Vec::new();
    for batch in batches {
        // Any subset of the sectors may have arrived. The last subset is the whole batch.
        let before = disk[..5 * SECTOR_BYTES].to_vec();
        for subset in 0..1 << batch.len() {
            disk[..before.len()].copy_from_slice(&before);
            for (_, (sector, bytes)) in batch.iter().enumerate().filter(|(bit, _)| subset >> bit & 1 == 1) {
                disk[sector * SECTOR_BYTES..][..SECTOR_BYTES].copy_from_slice(bytes);
            }
            let (log, _) = open(&mut disk).expect("no damage");
            seen.push(log.entries.iter().map(|it| it.term.0).collect::<Vec<_>>());
        }
    }
    seen.dedup();
    assert_eq!(seen, [vec![1, 1, 1], vec![1], vec![1, 2, 2, 2]]);
}

#[test]
fn bad_sector_after_the_end_is_a_torn_tail() {
    let mut disk = disk_with(3);
    disk[4 * SECTOR_BYTES..][..100].fill(0xab);
    let (log, found) = open(&mut disk).expect("open");
    assert_eq!((found, log.entries.len()), (Found::TornTail, 3));
}

#[test]
fn changed_byte_up_to_the_last_entry_is_damage() {
    let mut disk = disk_with(2);
    for at in header::MAGIC.len()..3 * SECTOR_BYTES {
        disk[at] ^= 1;
        assert_eq!(open(&mut disk).err(), Some(DiskError::Damaged { sector: at / SECTOR_BYTES }));
        disk[at] ^= 1;
    }
}

#[test]
fn lost_write_is_damage() {
    let mut disk = disk_with(2);
    let old = disk[2 * SECTOR_BYTES..][..SECTOR_BYTES].to_vec();
    let (mut log, _) = open(&mut disk).expect("open");
    log.append(entry(2, 2));
    log.sync(LogIndex(1)).expect("sync");
    disk[2 * SECTOR_BYTES..][..SECTOR_BYTES].copy_from_slice(&old);
    assert_eq!(open(&mut disk).err(), Some(DiskError::Damaged { sector: 2 }));
}

#[test]
fn blank_disk_is_a_loss_until_it_is_repaired() {
    let mut disk = vec![0; DISK_BYTES];
    assert_eq!(Log::open(&mut disk[..], &member(1, 1), LOSS).err(), Some(DiskError::BlankAndAlone));
    assert_eq!(open(&mut disk).expect("open").1, Found::Blank);
    let (mut log, _) = Log::open(&mut disk[..], &member(1, 3), RepairId(78)).expect("open");
    assert_eq!(log.restored().repair, Some(LOSS));
    log.set_repaired();
    log.sync(LogIndex::ZERO).expect("sync");
    assert_eq!(open(&mut disk).expect("open").0.restored().repair, None);
}

#[test]
fn foreign_disks_are_left_alone() {
    // Many file systems begin with an empty sector.
    let mut disk = vec![0; DISK_BYTES];
    disk[DISK_BYTES - 1] = 1;
    let before = disk.clone();
    assert_eq!(open(&mut disk).err(), Some(DiskError::Foreign));
    assert!(disk == before);
    assert_eq!(open(&mut disk[..1024]).err(), Some(DiskError::Small { bytes: 1024 }));
    let mut disk = disk_with(1);
    let error = Log::open(&mut disk[..], &member(2, 3), LOSS).err();
    assert_eq!(error, Some(DiskError::OtherMember { owner: member(1, 3) }));
    disk[header::MAGIC.len()] = 2;
    seal(&mut disk[..SECTOR_BYTES], 0);
    assert_eq!(open(&mut disk).err(), Some(DiskError::OtherFormat { version: 2 }));
}

#[test]
fn log_ends_with_the_disk() {
    let mut disk = disk_with(ENTRIES_MAX);
    let (mut log, _) = open(&mut disk).expect("open");
    log.append(entry(ENTRIES_MAX + 1, 1));
    assert_eq!(log.sync(LogIndex(1)), Err(DiskError::Full));
}
