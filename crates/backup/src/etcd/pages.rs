//! Walks the B+trees of a bbolt database, without writing to it or mapping it into memory.
//!
//! The file consists of pages of one size. The first two are *meta pages*, and name the root of a tree
//! whose entries are *buckets*. Each bucket is a tree of its own, or a single leaf that is stored
//! *inline* in its entry. A node of a tree may continue on *overflow pages*. All integers are
//! little-endian:
//!
//! ```text
//! page    ID u64, kind u16, count u16, overflow pages u32, count × element, keys and values
//! meta    magic u32, version u32, page size u32, flags u32, root u64, sequence u64, free list u64,
//!         pages in use u64, transaction u64, FNV-1a of the preceding fields u64
//! branch  position u32, key size u32, child u64
//! leaf    flags u32, position u32, key size u32, value size u32
//! bucket  root u64 (0 if it is inline), sequence u64, the inline page
//! ```
//!
//! The file is not trusted. A walk reads no more pages than the database has, the entries of a leaf
//! must not overlap, and the keys must ascend. Time is therefore linear in the size of the file, even
//! if pages form a cycle. Memory is bounded by [`DEPTH_MAX`] and [`ENTRY_BYTES_MAX`]. The free list is
//! never read, and nested buckets, which etcd does not use, are not entered.

use super::EtcdError;
use std::borrow::Cow;
use std::fs::File;
use std::os::unix::fs::FileExt;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const BRANCH: u16 = 1;
const LEAF: u16 = 2;
const FLAG_BUCKET: u32 = 1;

/// The size of a page's header, of an element, and of a bucket's header.
const HEADER_BYTES: u64 = 16;
const META_BYTES: usize = 80;
const PAGE_BYTES_MIN: u64 = 512;
const PAGE_BYTES_MAX: u64 = 64 << 10;
/// Every branch has at least two children, so a deeper tree would not fit any disk.
const DEPTH_MAX: usize = 40;
/// Twice the largest value that a cluster can be configured to accept.
const ENTRY_BYTES_MAX: u64 = 64 << 20;
/// How much of a node is read at once. The entries beyond that are read one by one.
const BUFFER_BYTES_MAX: u64 = 64 << 10;

/// Whether a file that begins with these bytes is a bbolt database.
pub(super) fn has_magic(start: &[u8]) -> bool {
    start.get(16..20) == Some(&MAGIC.to_le_bytes())
}

/// A part of the file.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) offset: u64,
    pub(super) bytes: u64,
}

/// The root of a tree.
#[derive(Debug, Clone, Copy)]
pub(super) enum Bucket {
    Page(u64),
    Inline(Span),
}

pub(super) struct Entry {
    pub(super) key: Vec<u8>,
    pub(super) value: Vec<u8>,
    /// The location of the value.
    pub(super) span: Span,
    is_bucket: bool,
}

#[derive(Debug)]
pub(super) struct Database {
    file: File,
    meta: Meta,
}

#[derive(Debug, Clone, Copy)]
struct Meta {
    page_bytes: u64,
    root: u64,
    pages: u64,
    transaction: u64,
}

impl Database {
    /// Reads the meta pages, and checks that the first `file_bytes` of the file hold all pages.
    pub(super) fn open(file: File, file_bytes: u64) -> Result<Database, EtcdError> {
        let read = |offset: u64| {
            let mut page = [0; META_BYTES];
            if offset + META_BYTES as u64 > file_bytes {
                return Err(EtcdError::Truncated);
            }
            file.read_exact_at(&mut page, offset)?;
            Meta::parse(&page).ok_or(EtcdError::Damaged("a meta page is invalid"))
        };
        let first = read(0)?;
        let second = read(first.page_bytes)?;
        let meta = if second.transaction > first.transaction { second } else { first };
        if meta.pages > file_bytes / meta.page_bytes {
            return Err(EtcdError::Truncated);
        }
        Ok(Database { file, meta })
    }

    pub(super) fn file(&self) -> &File {
        &self.file
    }

    /// Finds a bucket at the top level.
    pub(super) fn bucket(&self, name: &str) -> Result<Option<Bucket>, EtcdError> {
        let mut walk = self.walk(Some(Bucket::Page(self.meta.root)));
        while let Some(Entry { key, value, span, is_bucket }) = walk.next()? {
            if key != name.as_bytes() {
                continue;
            }
            if !is_bucket || span.bytes < HEADER_BYTES {
                return Err(EtcdError::Damaged("a bucket is invalid"));
            }
            return Ok(Some(match u64_at(&value, 0) {
                0 => Bucket::Inline(Span { offset: span.offset + HEADER_BYTES, bytes: span.bytes - HEADER_BYTES }),
                root => Bucket::Page(root),
            }));
        }
        Ok(None)
    }

    /// Returns the entries of a bucket in the order of their keys. A missing bucket has no entries.
    pub(super) fn walk(&self, root: Option<Bucket>) -> Walk<'_> {
        Walk { database: self, root, path: Vec::new(), visited_bytes: 0, last_key: Vec::new() }
    }

    pub(super) fn read(&self, span: Span) -> Result<Vec<u8>, EtcdError> {
        if span.bytes > ENTRY_BYTES_MAX {
            return Err(EtcdError::Damaged("an entry is larger than 64 MiB"));
        }
        let mut bytes = vec![0; span.bytes as usize];
        self.file.read_exact_at(&mut bytes, span.offset)?;
        Ok(bytes)
    }

    fn node(&self, bucket: Bucket) -> Result<Node, EtcdError> {
        let Meta { page_bytes, pages, .. } = self.meta;
        let mut span = match bucket {
            Bucket::Page(id) if (2..pages).contains(&id) => Span { offset: id * page_bytes, bytes: page_bytes },
            Bucket::Inline(span) if span.bytes >= HEADER_BYTES => span,
            Bucket::Page(_) | Bucket::Inline(_) => return Err(EtcdError::Damaged("a page does not exist")),
        };
        let mut buffer = self.read(Span { bytes: span.bytes.min(BUFFER_BYTES_MAX), ..span })?;
        let kind = u16::from_le_bytes(array_at(&buffer, 8));
        let count = u64::from(u16::from_le_bytes(array_at(&buffer, 10)));
        if let Bucket::Page(id) = bucket {
            let overflow = u32_at(&buffer, 12);
            if u64_at(&buffer, 0) != id || overflow >= pages - id {
                return Err(EtcdError::Damaged("the header of a page is invalid"));
            }
            span.bytes += overflow * page_bytes;
        }
        let elements_end = HEADER_BYTES * (1 + count);
        let is_branch = kind == BRANCH && matches!(bucket, Bucket::Page(_)) && count > 0;
        if !(is_branch || kind == LEAF) || elements_end > span.bytes {
            return Err(EtcdError::Damaged("a page is neither a branch nor a leaf"));
        }
        let wanted = span.bytes.min(BUFFER_BYTES_MAX).max(elements_end);
        if wanted > buffer.len() as u64 {
            buffer = self.read(Span { bytes: wanted, ..span })?;
        }
        Ok(Node { span, buffer, is_branch, count, next: 0, used_bytes: elements_end })
    }
}

impl Meta {
    fn parse(page: &[u8; META_BYTES]) -> Option<Meta> {
        let fnv = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3);
        let page_bytes = u32_at(page, 24);
        let is_valid = has_magic(page)
            && u32_at(page, 20) == u64::from(VERSION)
            && page_bytes.is_power_of_two()
            && (PAGE_BYTES_MIN..=PAGE_BYTES_MAX).contains(&page_bytes)
            && page[16..72].iter().fold(0xcbf2_9ce4_8422_2325, fnv) == u64_at(page, 72);
        is_valid.then(|| Meta {
            page_bytes,
            root: u64_at(page, 32),
            pages: u64_at(page, 56),
            transaction: u64_at(page, 64),
        })
    }
}

/// A branch or a leaf on the path of a walk.
struct Node {
    span: Span,
    /// The start of the node, with at least its header and all elements.
    buffer: Vec<u8>,
    is_branch: bool,
    count: u64,
    /// The number of the next element.
    next: u64,
    /// The end of the previous entry.
    used_bytes: u64,
}

impl Node {
    /// Returns the entry of the element at this position of a leaf.
    fn entry(&mut self, database: &Database, at: usize) -> Result<Entry, EtcdError> {
        let [flags, position, key_bytes, value_bytes] = [0, 4, 8, 12].map(|field| u32_at(&self.buffer, at + field));
        let start = at as u64 + position;
        let end = start + key_bytes + value_bytes;
        if start < self.used_bytes || end > self.span.bytes {
            return Err(EtcdError::Damaged("an entry lies outside of its page, or overlaps another"));
        }
        self.used_bytes = end;
        let read = |start: u64, bytes: u64| match self.buffer.get(start as usize..(start + bytes) as usize) {
            Some(buffered) => Ok(Cow::Borrowed(buffered)),
            None => database.read(Span { offset: self.span.offset + start, bytes }).map(Cow::Owned),
        };
        Ok(Entry {
            key: read(start, key_bytes)?.into_owned(),
            value: read(start + key_bytes, value_bytes)?.into_owned(),
            span: Span { offset: self.span.offset + start + key_bytes, bytes: value_bytes },
            is_bucket: flags & u64::from(FLAG_BUCKET) != 0,
        })
    }
}

/// A depth-first walk through one tree.
pub(super) struct Walk<'a> {
    database: &'a Database,
    /// Present until the walk has begun.
    root: Option<Bucket>,
    path: Vec<Node>,
    visited_bytes: u64,
    /// bbolt has no empty keys, so the initial value precedes all keys.
    last_key: Vec<u8>,
}

impl Walk<'_> {
    pub(super) fn next(&mut self) -> Result<Option<Entry>, EtcdError> {
        if let Some(root) = self.root.take() {
            self.descend(root)?;
        }
        while let Some(node) = self.path.last_mut() {
            if node.next == node.count {
                self.path.pop();
                continue;
            }
            node.next += 1;
            let at = (HEADER_BYTES * node.next) as usize;
            if node.is_branch {
                let child = u64_at(&node.buffer, at + 8);
                self.descend(Bucket::Page(child))?;
                continue;
            }
            let entry = node.entry(self.database, at)?;
            if entry.key <= self.last_key {
                return Err(EtcdError::Damaged("the keys of a bucket are out of order"));
            }
            self.last_key.clone_from(&entry.key);
            return Ok(Some(entry));
        }
        Ok(None)
    }

    /// The size of the nodes that the walk has reached.
    pub(super) fn visited_bytes(&self) -> u64 {
        self.visited_bytes
    }

    fn descend(&mut self, bucket: Bucket) -> Result<(), EtcdError> {
        let node = self.database.node(bucket)?;
        let Meta { page_bytes, pages, .. } = self.database.meta;
        self.visited_bytes += node.span.bytes;
        if self.path.len() == DEPTH_MAX || self.visited_bytes > pages * page_bytes {
            return Err(EtcdError::Damaged("its pages do not form a tree"));
        }
        self.path.push(node);
        Ok(())
    }
}

fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    bytes[at..at + N].try_into().expect("the slice has the length of the array")
}

/// Widens the field, so that sums of such fields cannot overflow.
fn u32_at(bytes: &[u8], at: usize) -> u64 {
    u32::from_le_bytes(array_at(bytes, at)).into()
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(array_at(bytes, at))
}
