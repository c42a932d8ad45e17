//! Tests of the simulated disk.

use super::{DiskFault, SimDisk};
use crate::environment::random::Random;
use std::io::{self, IoSlice};
use storage::wal::disk::{Disk, DiskFile};

fn write(file: &dyn DiskFile, bytes: &[u8], offset: u64) {
    file.write_at(&mut [IoSlice::new(bytes)], offset).unwrap();
}

fn read(disk: &SimDisk, name: &str) -> Option<Vec<u8>> {
    let file = disk.open(name).ok()?;
    let mut bytes = vec![0; usize::try_from(file.length().unwrap()).unwrap()];
    file.read_at(&mut bytes, 0).unwrap();
    Some(bytes)
}

#[test]
fn what_is_flushed_survives_a_power_cut_and_what_is_not_may_not() {
    let mut fates = [0; 3];
    for seed in 0..200 {
        let (disk, mut random) = (SimDisk::new(1), Random::new(seed));
        let file = disk.create("file").unwrap();
        write(&*file, &[1; 2048], 0);
        file.sync().unwrap();
        disk.sync_directory().unwrap();
        write(&*file, &[2; 512], 512);
        disk.crash(&mut random);
        let bytes = read(&disk, "file").unwrap();
        assert_eq!((&bytes[..512], &bytes[1024..]), (&[1; 512][..], &[1; 1024][..]), "flushed and not written since");
        let new = bytes[512..1024].iter().take_while(|byte| **byte == 2).count();
        assert!(bytes[512 + new..1024].iter().all(|byte| *byte == 1), "a sector is torn in one place");
        fates[match new {
            0 => 0,
            512 => 1,
            _ => 2,
        }] += 1;
        assert!(file.length().is_err(), "a handle of the former process works");
    }
    assert!(fates.iter().all(|count| *count > 20), "lost, kept, torn: {fates:?}");
}

#[test]
fn a_killed_process_loses_nothing_but_its_handles() {
    let disk = SimDisk::new(1);
    let file = disk.create("file").unwrap();
    write(&*file, b"kept", 0);
    disk.kill();
    assert!(file.sync().is_err());
    assert_eq!(read(&disk, "file").unwrap(), b"kept");
}

#[test]
fn names_survive_a_power_cut_from_the_last_flush_on_in_order() {
    for seed in 0..50 {
        let (disk, mut random) = (SimDisk::new(1), Random::new(seed));
        disk.create("a").unwrap();
        disk.sync_directory().unwrap();
        disk.rename("a", "b").unwrap();
        disk.create("c").unwrap();
        disk.crash(&mut random);
        let names = disk.list().unwrap();
        assert!([vec!["a"], vec!["b"], vec!["b", "c"]].iter().any(|possible| names == *possible), "{names:?}");
    }
}

#[test]
fn a_flush_that_forgets_is_found_out_by_a_power_cut_only() {
    let (disk, mut random) = (SimDisk::new(1), Random::new(5));
    let file = disk.create("file").unwrap();
    write(&*file, &[1; 512], 0);
    file.sync().unwrap();
    disk.sync_directory().unwrap();
    write(&*file, &[2; 512], 0);
    disk.fail_next(DiskFault::SyncForgets);
    assert!(file.sync().is_err());
    file.sync().unwrap();
    assert_eq!(read(&disk, "file").unwrap(), [2; 512], "it is read back");
    disk.crash(&mut random);
    assert_eq!(read(&disk, "file").unwrap(), [1; 512], "it never reached the disk");
}

#[test]
fn power_runs_out_after_so_many_changes() {
    let disk = SimDisk::new(1);
    let file = disk.create("file").unwrap();
    disk.cut_power_after(2);
    write(&*file, b"one", 0);
    file.sync().unwrap();
    assert!(file.sync().is_err() && disk.create("other").is_err() && disk.sync_directory().is_err());
    disk.kill();
    assert!(disk.create("other").is_ok(), "power is back");
}

#[test]
fn a_full_disk_takes_no_more_and_can_be_written_over() {
    let disk = SimDisk::new(1);
    let file = disk.create("file").unwrap();
    write(&*file, &[1; 100], 0);
    disk.set_full(true);
    assert_eq!(disk.create("other").err().map(|error| error.kind()), Some(io::ErrorKind::StorageFull));
    assert!(file.write_at(&mut [IoSlice::new(&[2; 2])], 99).is_err());
    write(&*file, &[2; 100], 0);
}

#[test]
fn rot_hits_one_bit_of_the_file_asked_for() {
    let (disk, mut random) = (SimDisk::new(1), Random::new(5));
    for name in ["a.wal", "b"] {
        let file = disk.create(name).unwrap();
        write(&*file, &[0; 1024], 0);
        file.sync().unwrap();
    }
    disk.sync_directory().unwrap();
    let (name, offset) = disk.rot(&mut random, |name| name.ends_with(".wal")).unwrap();
    let bytes = read(&disk, "a.wal").unwrap();
    assert_eq!((name.as_str(), bytes[usize::try_from(offset).unwrap()].count_ones()), ("a.wal", 1));
    assert_eq!(bytes.iter().map(|byte| byte.count_ones()).sum::<u32>(), 1);
    assert_eq!(read(&disk, "b").unwrap(), [0; 1024]);
}

#[test]
fn a_power_cut_after_a_kill_can_restore_a_removed_file() {
    let mut restored = 0;
    for seed in 0..50 {
        let disk = SimDisk::new(1);
        let file = disk.create("file").unwrap();
        write(&*file, b"flushed", 0);
        file.sync().unwrap();
        disk.remove("file").unwrap();
        disk.kill();
        disk.crash(&mut Random::new(seed));
        if let Some(bytes) = read(&disk, "file") {
            assert_eq!(bytes, b"flushed");
            restored += 1;
        }
    }
    assert!(restored > 0, "no power cut kept the creation and lost the removal");
}

#[test]
fn an_interrupted_write_stores_all_or_a_prefix_of_its_data() {
    let mut whole = 0;
    for seed in 0..100 {
        let disk = SimDisk::new(seed);
        disk.interrupt_after(1);
        let file = disk.create("file").unwrap();
        assert!(!disk.is_interrupted());
        assert!(file.write_at(&mut [IoSlice::new(&[1; 1000])], 0).is_err());
        assert!(disk.is_interrupted() && file.sync().is_err());
        disk.kill();
        whole += usize::from(read(&disk, "file").unwrap() == [1; 1000]);
    }
    assert!((30..70).contains(&whole), "{whole} of 100 writes were stored as a whole");
}

#[test]
fn a_biased_power_cut_sometimes_keeps_or_loses_every_sector() {
    let sectors_kept = |seed| {
        let disk = SimDisk::new(seed);
        let file = disk.create("file").unwrap();
        disk.sync_directory().unwrap();
        write(&*file, &[1; 64 * 512], 0);
        disk.crash_with_bias();
        read(&disk, "file").unwrap().chunks(512).filter(|sector| sector[0] == 1).count()
    };
    let kept: Vec<usize> = (0..50).map(sectors_kept).collect();
    assert!(kept.contains(&0) && kept.contains(&64) && kept.iter().any(|count| (1..64).contains(count)), "{kept:?}");
}

#[test]
fn a_fault_for_one_file_spares_the_others() {
    let disk = SimDisk::new(1);
    let (chosen, other) = (disk.create("chosen").unwrap(), disk.create("other").unwrap());
    disk.fail_next_on("chosen", DiskFault::SyncForgets);
    other.sync().unwrap();
    assert!(chosen.sync().is_err());
    chosen.sync().unwrap();
}
