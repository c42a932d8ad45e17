//! Builds test files in the form of etcd's snapshots, with small pages, and with contents that a real etcd
//! produces only after a fault. The tests of `raftkv restore` include this file too.

use backup::EtcdTrailer;
use std::collections::BTreeMap;

pub(crate) const PAGE_BYTES: usize = 512;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const META: u16 = 4;
/// Few elements in a node give even a small bucket several levels.
const ELEMENTS_MAX: usize = 4;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

/// The contents of a snapshot.
#[derive(Default)]
pub(crate) struct Builder {
    buckets: BTreeMap<&'static str, Rows>,
    /// The create revision and the version of each key.
    keys: BTreeMap<Vec<u8>, (u64, u64)>,
    changes: u64,
}

impl Builder {
    pub(crate) fn row(
        &mut self,
        bucket: &'static str,
        key: impl Into<Vec<u8>>,
        value: impl Into<Vec<u8>>,
    ) -> &mut Self {
        self.buckets.entry(bucket).or_default().insert(key.into(), value.into());
        self
    }

    pub(crate) fn put(&mut self, revision: u64, key: &str, value: &str, lease: i64) -> &mut Self {
        let (created, version) = self.keys.entry(key.into()).or_insert((revision, 0));
        *version += 1;
        let numbers = [number(2, *created), number(3, revision), number(4, *version), number(6, lease.cast_unsigned())];
        self.change(revision, "", [text(1, key), numbers.concat(), text(5, value)].concat())
    }

    pub(crate) fn delete(&mut self, revision: u64, key: &str) -> &mut Self {
        self.keys.remove(key.as_bytes());
        self.change(revision, "t", text(1, key))
    }

    /// Adds a record to the bucket `key`. `mark` is `t` for a deletion.
    pub(crate) fn change(&mut self, revision: u64, mark: &str, record: Vec<u8>) -> &mut Self {
        self.changes += 1;
        let key = [&revision.to_be_bytes()[..], b"_", &self.changes.to_be_bytes(), mark.as_bytes()].concat();
        self.row("key", key, record)
    }

    /// Records a compaction that has not removed anything yet.
    pub(crate) fn schedule_compaction(&mut self, revision: u64) -> &mut Self {
        self.row("meta", "scheduledCompactRev", [&revision.to_be_bytes()[..], b"_", &[0; 8]].concat())
    }

    pub(crate) fn lease(&mut self, id: i64, seconds: u64) -> &mut Self {
        self.row("lease", id.to_be_bytes(), [number(1, id.cast_unsigned()), number(2, seconds)].concat())
    }

    pub(crate) fn user(&mut self, name: &str, hash: &str, role: &str) -> &mut Self {
        self.row("authUsers", name, [text(1, name), text(2, hash), text(3, role)].concat())
    }

    /// Adds a role that may read a range.
    pub(crate) fn role(&mut self, name: &str, key: &str, range_end: &str) -> &mut Self {
        self.row("authRoles", name, [text(1, name), text(2, [text(2, key), text(3, range_end)].concat())].concat())
    }

    /// Returns the database, without the checksum of a snapshot.
    pub(crate) fn database(&self) -> Vec<u8> {
        let mut file = vec![0; 2 * PAGE_BYTES];
        let mut buckets = self.buckets.clone();
        for required in ["key", "meta"] {
            buckets.entry(required).or_default();
        }
        let mut top = Rows::new();
        for (name, rows) in buckets {
            let entries: Vec<_> = rows.iter().collect();
            let value = if rows.len() < ELEMENTS_MAX {
                [vec![0; 16], leaf(&entries, 0)].concat()
            } else {
                [tree(&mut file, &rows, 0), 0].map(u64::to_le_bytes).concat()
            };
            top.insert(name.into(), value);
        }
        let root = tree(&mut file, &top, 1);
        let sizes = [0xED0C_DAED, 2, PAGE_BYTES as u32, 0].map(u32::to_le_bytes).concat();
        let numbers = [root, 0, u64::MAX, (file.len() / PAGE_BYTES) as u64, 1].map(u64::to_le_bytes).concat();
        for id in 0..2 {
            let mut meta = [header(META, 0), sizes.clone(), numbers.clone()].concat();
            meta[0] = id as u8;
            file[id * PAGE_BYTES..][..meta.len()].copy_from_slice(&meta);
        }
        file
    }
}

/// Turns a database with pages of [`PAGE_BYTES`] into a snapshot, by correcting and adding its checksums.
pub(crate) fn seal(database: &[u8]) -> Vec<u8> {
    let mut file = database.to_vec();
    for meta in file.as_chunks_mut::<PAGE_BYTES>().0.iter_mut().take(2) {
        let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let checksum = meta[16..72].iter().fold(0xcbf2_9ce4_8422_2325, fnv);
        meta[72..80].copy_from_slice(&checksum.to_le_bytes());
    }
    let mut trailer = EtcdTrailer::default();
    trailer.update(&file);
    let (padding, checksum) = trailer.finish();
    [file, padding, checksum.to_vec()].concat()
}

/// Appends the nodes of a tree, and returns its root.
fn tree(file: &mut Vec<u8>, rows: &Rows, flags: u32) -> u64 {
    let entries: Vec<_> = rows.iter().collect();
    let mut level: Vec<u64> = entries.chunks(ELEMENTS_MAX).map(|part| append(file, leaf(part, flags))).collect();
    while level.len() > 1 {
        level = level.chunks(ELEMENTS_MAX).map(|children| append(file, branch(children))).collect();
    }
    level[0]
}

fn leaf(entries: &[(&Vec<u8>, &Vec<u8>)], flags: u32) -> Vec<u8> {
    let mut page = header(LEAF, entries.len());
    let mut data = Vec::new();
    for (index, (key, value)) in entries.iter().enumerate() {
        let position = 16 * (entries.len() - index) + data.len();
        page.extend([flags, position as u32, key.len() as u32, value.len() as u32].map(u32::to_le_bytes).concat());
        data.extend([&key[..], value].concat());
    }
    [page, data].concat()
}

/// The keys of a branch are left out, because only a search needs them.
fn branch(children: &[u64]) -> Vec<u8> {
    let elements = children.iter().flat_map(|child| [0, *child]).flat_map(u64::to_le_bytes);
    header(BRANCH, children.len()).into_iter().chain(elements).collect()
}

fn header(kind: u16, count: usize) -> Vec<u8> {
    [0, 0, 0, 0, kind, count as u16, 0, 0].map(u16::to_le_bytes).concat()
}

fn append(file: &mut Vec<u8>, mut node: Vec<u8>) -> u64 {
    let id = (file.len() / PAGE_BYTES) as u64;
    let pages = node.len().div_ceil(PAGE_BYTES);
    node[..8].copy_from_slice(&id.to_le_bytes());
    node[12..16].copy_from_slice(&(pages as u32 - 1).to_le_bytes());
    node.resize(pages * PAGE_BYTES, 0);
    file.extend(node);
    id
}

/// Encodes a numeric field of protobuf.
fn number(field: u8, value: u64) -> Vec<u8> {
    let mut encoded = vec![field << 3];
    prost::encoding::encode_varint(value, &mut encoded);
    encoded
}

fn text(field: u8, value: impl AsRef<[u8]>) -> Vec<u8> {
    let mut encoded = vec![field << 3 | 2];
    prost::encoding::encode_varint(value.as_ref().len() as u64, &mut encoded);
    encoded.extend(value.as_ref());
    encoded
}
