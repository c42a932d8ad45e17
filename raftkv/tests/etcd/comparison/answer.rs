//! The responses of both stores in a common form.

use bytes::Bytes;

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Pair {
    pub key: Bytes,
    pub value: Bytes,
    pub create_revision: u64,
    pub mod_revision: u64,
    pub version: u64,
    pub lease: u64,
}

/// The kind of an error. Only kinds are compared, because the messages of the two stores differ.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    Compacted,
    FutureRevision,
    LeaseUnknown,
    LeaseExists,
    KeyUnknown,
    DuplicateKey,
    Invalid,
    NoSpace,
    Corrupt,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    pub pairs: Vec<Pair>,
    pub count: u64,
    pub more: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Done {
    Put { previous: Option<Pair> },
    Deleted { count: u64, previous: Vec<Pair> },
    Read(Found),
    Transaction { succeeded: bool, steps: Vec<Done> },
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    pub deleted: bool,
    /// For a delete: the key, with the revision of the delete as its mod revision.
    pub pair: Pair,
    pub previous: Option<Pair>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Answer {
    /// The store's revision afterwards, and the result.
    Done {
        revision: u64,
        done: Done,
    },
    Compacted,
    /// The lease's time to live in seconds.
    Granted(u64),
    /// The renewed time to live in seconds.
    KeptAlive(u64),
    Revoked {
        revision: u64,
    },
    Lease {
        granted_seconds: u64,
        remaining_seconds: u64,
        keys: Vec<Bytes>,
    },
    /// The IDs of all leases.
    Leases(Vec<u64>),
    Events(Vec<Event>),
    Error(Kind),
}

/// The events of an open watch, as they arrive.
pub type Coming = tokio::sync::mpsc::UnboundedReceiver<Result<Vec<Event>, Kind>>;
