//! Reads a file from `etcdctl snapshot save` against etcd 3.4 to 3.7
//! (`docs/decisions/0046-etcd-snapshots.md`).
//!
//! The file is a bbolt database (`pages`), followed by the SHA-256 of that database. These buckets are
//! read. Their values are protobuf messages, and their numbers are big-endian:
//!
//! | bucket | key | value |
//! |---|---|---|
//! | `key` | revision u64, `_`, number within the revision u64, and `t` for a deletion | a key-value pair |
//! | `meta` | `scheduledCompactRev`, `finishedCompactRev`, `storageVersion` | a revision, or a version |
//! | `lease` | the ID | the ID and the time to live |
//! | `alarm` | a member and the kind of its alarm | empty |
//! | `auth`, `authUsers`, `authRoles` | see `access` | |
//!
//! etcd's members and its position in the log have no meaning for another cluster, and are not read.

mod access;
mod error;
mod pages;

pub use access::{EtcdAccess, EtcdPermission, EtcdUser};
pub use error::EtcdError;

use pages::{Database, Entry, Span, Walk};
use prost::Message;
use sha2::{Digest, Sha256};
use std::fs::File;
use std::os::unix::fs::FileExt;

const SECTOR_BYTES: u64 = 512;
const CHECKSUM_BYTES: u64 = 32;
const BLOCK_BYTES: u64 = 1 << 20;
/// Leaves room for later revisions within etcd's signed numbers.
const REVISION_MAX: u64 = 1 << 62;
/// etcd records its storage version from 3.6 on.
const STORAGE_VERSIONS: [&str; 4] = ["3.4.", "3.5.", "3.6.", "3.7."];

/// A snapshot whose checksum is correct.
#[derive(Debug)]
pub struct EtcdSnapshot {
    database: Database,
    checksum: [u8; CHECKSUM_BYTES as usize],
    compacted: u64,
}

/// A put or a deletion.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdChange {
    /// The key. It is empty in the record with which `etcdutl snapshot restore` advances the revision.
    pub key: Vec<u8>,
    /// The value.
    pub value: Vec<u8>,
    /// The revision at which the key was created, or zero for a deletion.
    pub create_revision: u64,
    /// The revision of the change.
    pub mod_revision: u64,
    /// The number of puts since the key was created, or zero for a deletion.
    pub version: u64,
    /// The key's lease, or zero.
    pub lease: i64,
}

/// The location of a put, from which [`EtcdSnapshot::put_at`] reads it again.
pub type EtcdLocation = [u8; 16];

/// A lease. The snapshot may also have its remaining time, which is outdated by the time of a restore.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
#[non_exhaustive]
pub struct EtcdLease {
    /// The ID.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The time to live that was granted.
    #[prost(int64, tag = "2")]
    pub ttl_seconds: i64,
}

impl EtcdSnapshot {
    /// Whether a file that begins with these bytes is a database of etcd. This needs 20 bytes.
    #[must_use]
    pub fn is_start(start: &[u8]) -> bool {
        pages::has_magic(start)
    }

    /// Verifies the checksum. `progress` is called with the number of bytes read so far.
    ///
    /// # Errors
    /// When the file cannot be read, is not a complete snapshot, or is from a newer version of etcd.
    pub fn open(file: File, progress: impl Fn(u64)) -> Result<EtcdSnapshot, EtcdError> {
        let file_bytes = file.metadata()?.len();
        let database_bytes = file_bytes - file_bytes % SECTOR_BYTES;
        let database = Database::open(file, database_bytes)?;
        match file_bytes - database_bytes {
            0 => return Err(EtcdError::WithoutChecksum),
            CHECKSUM_BYTES => {}
            1..CHECKSUM_BYTES => return Err(EtcdError::Truncated),
            _ => return Err(EtcdError::Damaged("it does not end with a checksum")),
        }
        let checksum = verify(database.file(), database_bytes, progress)?;
        if database.bucket("key")?.is_none() || database.bucket("meta")?.is_none() {
            return Err(EtcdError::Damaged("it lacks etcd's buckets"));
        }
        let mut snapshot = EtcdSnapshot { database, checksum, compacted: 0 };
        snapshot.compacted = snapshot.read_meta()?;
        Ok(snapshot)
    }

    /// The SHA-256 of the database.
    #[must_use]
    pub fn checksum(&self) -> &[u8] {
        &self.checksum
    }

    /// The revision of the last compaction, or zero. The changes up to that revision are incomplete, but
    /// applying them in order gives the keys of that revision.
    #[must_use]
    pub fn compacted(&self) -> u64 {
        self.compacted
    }

    /// Returns all changes in the order in which etcd has applied them.
    ///
    /// # Errors
    /// When the file cannot be read, or is invalid.
    pub fn changes(&self) -> Result<EtcdChanges<'_>, EtcdError> {
        Ok(EtcdChanges(self.database.walk(self.database.bucket("key")?)))
    }

    /// Reads a put that [`changes`](Self::changes) has returned.
    ///
    /// # Errors
    /// When the file cannot be read, or has changed.
    pub fn put_at(&self, location: EtcdLocation) -> Result<EtcdChange, EtcdError> {
        let span = Span { offset: leading_number(&location)?, bytes: leading_number(&location[8..])? };
        decode::<Pair>(&self.database.read(span)?)?.into_put()
    }

    /// Returns the leases.
    ///
    /// # Errors
    /// When the file cannot be read, or is invalid.
    pub fn leases(&self) -> Result<Vec<EtcdLease>, EtcdError> {
        let mut leases = Vec::new();
        self.visit("lease", |_, record| decode(record).map(|lease| leases.push(lease)))?;
        Ok(leases)
    }

    /// Returns the names of the active alarms, each of them once.
    ///
    /// # Errors
    /// When the file cannot be read, or is invalid.
    pub fn alarms(&self) -> Result<Vec<&'static str>, EtcdError> {
        let mut names = Vec::new();
        self.visit("alarm", |record, _| {
            let name = match decode::<Alarm>(record)?.kind {
                1 => Some("NOSPACE"),
                2 => Some("CORRUPT"),
                _ => None,
            };
            names.extend(name.filter(|name| !names.contains(name)));
            Ok(())
        })?;
        Ok(names)
    }

    /// Checks the storage version, and returns the revision of the last compaction.
    fn read_meta(&self) -> Result<u64, EtcdError> {
        let mut compacted = 0;
        self.visit("meta", |key, value| {
            match key {
                // etcd refuses older revisions once a compaction is scheduled, and resumes it after a restart.
                b"scheduledCompactRev" | b"finishedCompactRev" => compacted = compacted.max(revision_of(value)?),
                b"storageVersion" if !STORAGE_VERSIONS.iter().any(|known| value.starts_with(known.as_bytes())) => {
                    return Err(EtcdError::Newer(String::from_utf8_lossy(&value[..value.len().min(32)]).into_owned()));
                }
                _ => {}
            }
            Ok(())
        })?;
        Ok(compacted)
    }

    fn visit(
        &self,
        bucket: &str,
        mut visit: impl FnMut(&[u8], &[u8]) -> Result<(), EtcdError>,
    ) -> Result<(), EtcdError> {
        let mut walk = self.database.walk(self.database.bucket(bucket)?);
        while let Some(entry) = walk.next()? {
            visit(&entry.key, &entry.value)?;
        }
        Ok(())
    }
}

/// The changes of a snapshot, of which only one is in memory at a time.
pub struct EtcdChanges<'a>(Walk<'a>);

impl EtcdChanges<'_> {
    /// Returns the next change and its location. Revisions never decrease.
    ///
    /// # Errors
    /// When the file cannot be read, or is invalid.
    pub fn read(&mut self) -> Result<Option<(EtcdChange, EtcdLocation)>, EtcdError> {
        let Some(Entry { key, value, span, .. }) = self.0.next()? else { return Ok(None) };
        let is_deletion = match (key.get(8), key.get(17..)) {
            (Some(b'_'), Some(b"")) => false,
            (Some(b'_'), Some(b"t")) => true,
            _ => return Err(EtcdError::Damaged("a revision is invalid")),
        };
        let mod_revision = revision_of(&key)?;
        let pair: Pair = decode(&value)?;
        let change = if is_deletion || value.is_empty() {
            EtcdChange { key: pair.key, value: Vec::new(), create_revision: 0, mod_revision, version: 0, lease: 0 }
        } else {
            pair.into_put()?
        };
        if change.mod_revision != mod_revision {
            return Err(EtcdError::Damaged("a key is stored under another revision"));
        }
        let location = (u128::from(span.offset) << 64 | u128::from(span.bytes)).to_be_bytes();
        Ok(Some((change, location)))
    }

    /// How many bytes of the file have been read.
    #[must_use]
    pub fn position(&self) -> u64 {
        self.0.visited_bytes()
    }
}

#[derive(Message)]
struct Pair {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(uint64, tag = "2")]
    create_revision: u64,
    #[prost(uint64, tag = "3")]
    mod_revision: u64,
    #[prost(uint64, tag = "4")]
    version: u64,
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
    #[prost(int64, tag = "6")]
    lease: i64,
}

impl Pair {
    fn into_put(self) -> Result<EtcdChange, EtcdError> {
        let Pair { key, create_revision, mod_revision, version, value, lease } = self;
        if key.is_empty() || !(2..=mod_revision).contains(&create_revision) || !(1..=mod_revision).contains(&version) {
            return Err(EtcdError::Damaged("the revisions of a key are invalid"));
        }
        Ok(EtcdChange { key, value, create_revision, mod_revision, version, lease })
    }
}

#[derive(Message)]
struct Alarm {
    #[prost(int32, tag = "2")]
    kind: i32,
}

/// Returns the checksum that follows the database, if it is correct.
fn verify(file: &File, bytes: u64, progress: impl Fn(u64)) -> Result<[u8; CHECKSUM_BYTES as usize], EtcdError> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; bytes.min(BLOCK_BYTES) as usize];
    for offset in (0..bytes).step_by(BLOCK_BYTES as usize) {
        let block = &mut buffer[..(bytes - offset).min(BLOCK_BYTES) as usize];
        file.read_exact_at(block, offset)?;
        hasher.update(&block);
        progress(offset + block.len() as u64);
    }
    let mut stored = [0; CHECKSUM_BYTES as usize];
    file.read_exact_at(&mut stored, bytes)?;
    if hasher.finalize()[..] == stored { Ok(stored) } else { Err(EtcdError::Damaged("its SHA-256 checksum is wrong")) }
}

fn decode<M: Message + Default>(record: &[u8]) -> Result<M, EtcdError> {
    M::decode(record).map_err(|_| EtcdError::Damaged("a record cannot be decoded"))
}

fn leading_number(bytes: &[u8]) -> Result<u64, EtcdError> {
    bytes.first_chunk().map(|number| u64::from_be_bytes(*number)).ok_or(EtcdError::Damaged("a number is too short"))
}

fn revision_of(bytes: &[u8]) -> Result<u64, EtcdError> {
    let revision = leading_number(bytes)?;
    if revision <= REVISION_MAX { Ok(revision) } else { Err(EtcdError::Damaged("a revision is too large")) }
}
