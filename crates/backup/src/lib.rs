//! Snapshot files: the whole state of a cluster at one revision (`docs/formats.md`).
//!
//! A node uses [`Source`] to turn a RocksDB checkpoint of its state into the header and blocks of a
//! snapshot file. [`Reader`] verifies and unpacks a snapshot file. This crate treats the contents
//! of the checkpoint as opaque, so the command-line client does not need RocksDB.
//!
//! The module `etcd` reads the snapshots of etcd, for `raftkv restore` and `raftkv-cli migrate`.

#![forbid(unsafe_code)]

mod changes;
mod encryption;
mod error;
mod etcd;
mod etcd_trailer;
mod format;
mod lineage;
mod reader;
mod source;

pub use changes::{SEALED_BYTES_MAX, seal, unseal};
pub use encryption::{Encrypted, Recipients};
pub use error::ReadError;
pub use etcd::{
    EtcdAccess, EtcdChange, EtcdChanges, EtcdError, EtcdLease, EtcdLocation, EtcdPermission, EtcdSnapshot, EtcdUser,
};
pub use etcd_trailer::EtcdTrailer;
pub use format::{Contents, Header, Inherited, StateFile};
pub use lineage::Lineage;
pub use reader::Reader;
pub use source::Source;
