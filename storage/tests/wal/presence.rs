//! Tests that an open log notices when its files are no longer the files in its directory.

use super::support::{run, small_config};
use raft::{LogIndex, LogRange};
use raftkv_storage::wal::{LogError, LogStore, SegmentedLog};
use std::os::unix::fs::FileExt;
use std::process::Command;

#[test]
fn a_log_that_was_deleted_replaced_moved_or_overwritten_is_noticed() {
    for change in [
        "rm -r wal",
        "rm wal/*1.wal",
        "rm wal/high-water",
        "mv wal moved",
        "mv wal moved; touch wal",
        "mv wal moved; mv earlier wal",
        "mv wal moved; cp -a moved wal",
        "cp earlier/* wal/",
        "truncate --size 0 wal/*.wal",
    ] {
        let folder = tempfile::tempdir().unwrap();
        let shell = |script| {
            assert!(Command::new("sh").args(["-ec", script]).current_dir(folder.path()).status().unwrap().success());
        };
        let (mut log, _) = SegmentedLog::open(&folder.path().join("wal"), small_config()).unwrap();
        log.write(&[run(1, 1, 1, 100)]).unwrap();
        shell("cp -a wal earlier");
        log.write(&[run(1, 2, 1, 100)]).unwrap();
        assert_eq!(log.find_displaced().unwrap(), None);
        shell(change);
        log.write(&[run(1, 3, 1, 100)]).unwrap();
        assert!(log.find_displaced().unwrap().is_some(), "{change}");
    }
}

#[test]
fn a_deleted_old_segment_stays_readable_until_it_is_compacted() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = SegmentedLog::open(folder.path(), small_config()).unwrap();
    let writes: Vec<_> = (1..30).map(|index| run(1, index, 1, 5000)).collect();
    writes.chunks(1).for_each(|write| log.write(write).unwrap());
    std::fs::remove_file(folder.path().join("00000000000000000001.wal")).unwrap();
    assert_eq!((log.find_displaced().unwrap(), log.lacks_old_segment()), (None, true));
    let first = writes[0].entries[0].index;
    assert_eq!(log.reader().entries(raft::LogRange { first, last: first }, 0).unwrap(), writes[0].entries);

    log.compact(writes[27].entries[0].position()).unwrap();
    log.write(&[run(1, 30, 1, 5000)]).unwrap();
    assert_eq!((log.find_displaced().unwrap(), log.lacks_old_segment()), (None, false));
    drop(log);
    SegmentedLog::open(folder.path(), small_config()).unwrap();
}

#[test]
fn recycled_segments_are_not_missed() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = SegmentedLog::open(folder.path(), small_config()).unwrap();
    for index in 1..60 {
        let write = run(1, index, 1, 5000);
        let position = write.entries[0].position();
        log.write(&[write]).unwrap();
        if index % 5 == 0 {
            log.compact(position).unwrap();
        }
        if index % 7 < 2 {
            assert_eq!(log.find_displaced().unwrap(), None, "after entry {index}");
        }
    }
}

#[test]
fn a_scrub_finds_damage_in_each_segment_without_stopping_the_log() {
    let folder = tempfile::tempdir().unwrap();
    let (mut log, _) = SegmentedLog::open(folder.path(), small_config()).unwrap();
    (1..30).for_each(|index| log.write(&[run(1, index, 1, 5000)]).unwrap());
    let reader = log.reader().without_poisoning();
    assert!(reader.segments().count() > 2);
    // The offsets are in the first entry, in the header of the file, and in its head record.
    for (segment, offset) in reader.segments().zip([6000, 20, 4150].into_iter().cycle()) {
        reader.scrub(segment).unwrap();
        let file = std::fs::File::options().write(true).open(folder.path().join(format!("{segment:020}.wal")));
        file.unwrap().write_all_at(b"rot", offset).unwrap();
        assert!(matches!(reader.scrub(segment), Err(LogError::Damaged { .. })), "segment {segment}");
    }
    reader.entries(LogRange { first: LogIndex(1), last: LogIndex(1) }, 0).unwrap_err();
    log.write(&[run(1, 30, 1, 100)]).unwrap();
}
