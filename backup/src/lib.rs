//! Snapshot files: the whole state of a cluster at one revision (`docs/formats.md`).
//!
//! A node cuts a checkpoint into the pieces of such a file with [`Source`]. [`Reader`] checks and
//! unpacks one. The contents of the checkpoint are opaque here, so the command line needs no
//! RocksDB.

#![forbid(unsafe_code)]

mod encryption;
mod error;
mod format;
mod reader;
mod source;

pub use encryption::{Encrypted, Recipients};
pub use error::ReadError;
pub use format::{Contents, Header, StateFile};
pub use reader::Reader;
pub use source::Source;
