//! Snapshots of etcd. `crates/backup/src/etcd/` describes their layout.

mod builder;

use backup::{EtcdError, EtcdSnapshot};
use builder::{Builder, seal};
use std::io::Write;

/// Checks the input as a file, and again with its checksums added. Whatever is read from it must be in
/// order, and must not be larger than the file.
pub fn check(input: &[u8]) {
    for file in [input, &seal(input)] {
        // Most inputs are rejected here, without touching the disk.
        if EtcdSnapshot::is_start(file) {
            let read = read(file);
            assert!(!matches!(read, Err(EtcdError::Io(_))), "a read has left the file: {read:?}");
        }
    }
}

/// Returns the number of changes.
fn read(bytes: &[u8]) -> Result<usize, EtcdError> {
    let mut file = tempfile::tempfile()?;
    file.write_all(bytes)?;
    let snapshot = EtcdSnapshot::open(file, |_| {})?;
    let others = [snapshot.access().map(drop), snapshot.leases().map(drop), snapshot.alarms().map(drop)];
    let mut changes = snapshot.changes()?;
    let mut revisions = Vec::new();
    let mut total = 0;
    while let Some((change, location)) = changes.read()? {
        revisions.push(change.mod_revision);
        total += change.key.len() + change.value.len();
        if change.version != 0 {
            assert_eq!(snapshot.put_at(location)?, change);
        }
    }
    assert!(revisions.is_sorted() && total <= bytes.len(), "{total} bytes in the revisions {revisions:?}");
    others.into_iter().collect::<Result<(), _>>().map(|()| revisions.len())
}

/// Returns databases without their checksums: an empty one, and one with inline buckets, two levels of
/// branches and overflow pages.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let mut full = Builder::default();
    for revision in 2..18 {
        full.put(revision, &format!("key/{}", revision % 5), "value", 0);
    }
    full.put(18, "large", &"x".repeat(700), 7).delete(19, "key/1").schedule_compaction(4).lease(7, 60);
    full.user("ann", "$2a$04$", "app").role("app", "key/", "key0").row("alarm", *b"\x08\x01\x10\x02", "");
    full.row("auth", "authEnabled", [1]).row("auth", "authRevision", 5_u64.to_be_bytes());
    full.row("meta", "storageVersion", "3.6.0");
    vec![Builder::default().database(), full.database()]
}

#[cfg(test)]
mod tests {
    use super::builder::PAGE_BYTES;
    use super::*;

    fn error_of(file: &[u8]) -> String {
        read(file).unwrap_err().to_string()
    }

    #[test]
    fn added_checksums_are_those_of_a_snapshot() {
        let counts: Vec<usize> = samples().iter().map(|sample| read(&seal(sample)).unwrap()).collect();
        assert_eq!(counts, [0, 18]);
    }

    #[test]
    fn a_changed_or_missing_byte_is_found() {
        let whole = seal(&samples()[0]);
        for at in 0..whole.len() {
            let mut changed = whole.clone();
            changed[at] ^= 1 << (at % 8);
            assert!(read(&changed).unwrap_err().is_damage(), "byte {at}");
            let expected = if at == whole.len() - 32 { "without the checksum" } else { "truncated" };
            assert!(error_of(&whole[..at]).contains(expected), "{at} bytes");
        }
    }

    #[test]
    fn pages_that_do_not_form_a_tree_are_refused() {
        let database = samples().remove(1);
        let branch = database.chunks(PAGE_BYTES).position(|page| page[8] == 1).unwrap();
        let first_child = database[branch * PAGE_BYTES + 24];
        // The offsets are those of the first and second child, of the overflow pages, and of the count.
        for (offset, byte, cause) in [
            (24, branch as u8, "do not form a tree"),
            (24, 0xff, "does not exist"),
            (24, 1, "does not exist"),
            (40, first_child, "out of order"),
            (15, 0xff, "header of a page"),
            (11, 0xff, "neither a branch nor a leaf"),
        ] {
            let mut changed = database.clone();
            changed[branch * PAGE_BYTES + offset] = byte;
            let error = error_of(&seal(&changed));
            assert!(error.contains(cause), "{offset}: {error}");
        }
    }
}
