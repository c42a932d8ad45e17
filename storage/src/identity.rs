//! The data directory: the identity of its owner, and a lock against a second process.
//!
//! `IDENTITY` names the cluster and the node that everything in the directory belongs to. Any other
//! node refuses the directory. The file is written before anything else when the directory is first
//! used, and never changes. `LOCK` is locked (flock) for as long as the process runs. The kernel
//! releases the lock no matter how the process exits, so the lock is never stale.
//!
//! If the directory contains data but no `IDENTITY`, it is rejected and gets no new identity.
//! Otherwise a node could come back under its old ID with the state of another node, or with no
//! state, and contradict its earlier votes and acknowledgements.

use crate::durable::{read_sealed, seal, sync_directory, write_durably};
use crate::private;
use raft::NodeId;
use rustix::fs::{FlockOperation, flock};
use std::fmt::Write as _;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use thiserror::Error;

/// The version of the data directory's layout that this program writes and reads.
pub const DIRECTORY_FORMAT: u32 = 1;

const IDENTITY: &str = "IDENTITY";
const LOCK: &str = "LOCK";
/// How long to wait for the lock, because [`DataDirectory::check_unused`] takes it for a moment.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);
const LOCK_POLL_INTERVAL: Duration = Duration::from_millis(10);
const TITLE: &str = "raftkv data directory";
/// Names that must not exist in a directory without `IDENTITY`.
const DATA_NAMES: [&str; 3] = ["state", "log", "wal"];

/// The owner of a data directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's name, on one line.
    pub cluster: String,
    /// The node.
    pub node: NodeId,
}

/// A data directory that is locked for this process. Dropping it releases the lock.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    identity: Identity,
    /// Holds the lock.
    _lock: File,
}

/// Why the data directory cannot be used.
#[derive(Debug, Error)]
pub enum DirectoryError {
    /// An operation on the file system failed.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The operation that failed.
        operation: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The error of the operating system.
        source: io::Error,
    },
    /// Another process is using the directory.
    #[error("the data directory {} is in use by {}: stop it first, or choose another directory", path.display(), describe_holder(*holder))]
    InUse {
        /// The directory.
        path: PathBuf,
        /// The ID of the other process, if it is known.
        holder: Option<u32>,
    },
    /// The directory already has an identity.
    #[error("the data directory {} has already been set up", path.display())]
    AlreadyCreated {
        /// The directory.
        path: PathBuf,
    },
    /// The directory has no identity.
    #[error("the data directory {} has not been set up", path.display())]
    NotCreated {
        /// The directory.
        path: PathBuf,
    },
    /// There is data, but no identity.
    #[error("{} exists, but the identity file {} is missing, so the owner of the data is unknown; nothing was changed; keep the directory, and see \"If the identity file is damaged or missing\" in docs/operations/troubleshooting.md", found.display(), identity.display())]
    IdentityMissing {
        /// The missing file.
        identity: PathBuf,
        /// The data.
        found: PathBuf,
    },
    /// The identity file is damaged.
    #[error("the identity file {} is damaged; nothing was changed; keep the directory, and see \"If the identity file is damaged or missing\" in docs/operations/troubleshooting.md", path.display())]
    Damaged {
        /// The file.
        path: PathBuf,
    },
    /// The directory has an unknown format.
    #[error("the data directory {} has format version {found}, but this program supports version {known}: run the version of raftkv that wrote it", path.display())]
    UnknownFormat {
        /// The directory.
        path: PathBuf,
        /// The version found.
        found: u32,
        /// The version that this program knows.
        known: u32,
    },
    /// The directory belongs to another cluster.
    #[error("the data directory {} belongs to cluster {found:?}, not to {expected:?}: check the data directory and the certificate in the configuration", path.display())]
    OtherCluster {
        /// The directory.
        path: PathBuf,
        /// The expected cluster.
        expected: String,
        /// The cluster found.
        found: String,
    },
    /// The directory belongs to another node.
    #[error("the data directory {} belongs to node {found}, not to node {expected}: check the data directory and the certificate in the configuration", path.display())]
    OtherNode {
        /// The directory.
        path: PathBuf,
        /// The expected node.
        expected: NodeId,
        /// The node found.
        found: NodeId,
    },
    /// The cluster's name does not fit on one line.
    #[error("the cluster name {cluster:?} is empty or contains control characters")]
    ClusterName {
        /// The name.
        cluster: String,
    },
}

impl DataDirectory {
    /// Initializes a new data directory, and creates it if it does not exist. Its parent must
    /// exist.
    pub fn create(path: &Path, identity: &Identity) -> Result<DataDirectory, DirectoryError> {
        let lock = lock(path)?;
        if identity_path_exists(path)? {
            return Err(DirectoryError::AlreadyCreated { path: path.to_path_buf() });
        }
        DataDirectory::set_up(path, identity, lock)
    }

    /// Opens a directory that must belong to `expected`.
    pub fn open(path: &Path, expected: &Identity) -> Result<DataDirectory, DirectoryError> {
        if !identity_path_exists(path)? {
            return Err(missing_identity(path));
        }
        let lock = lock(path)?;
        DataDirectory::open_locked(path, expected, lock)
    }

    /// Opens a directory that must belong to `expected`, or initializes it if it has never been
    /// used.
    pub fn open_or_create(path: &Path, expected: &Identity) -> Result<DataDirectory, DirectoryError> {
        let lock = lock(path)?;
        if identity_path_exists(path)? {
            DataDirectory::open_locked(path, expected, lock)
        } else {
            DataDirectory::set_up(path, expected, lock)
        }
    }

    /// Reads the owner of a directory without locking the directory.
    pub fn identity_of(path: &Path) -> Result<Identity, DirectoryError> {
        if identity_path_exists(path)? { read_identity(path) } else { Err(missing_identity(path)) }
    }

    /// Fails with [`DirectoryError::InUse`] if a process is using the directory. Changes nothing.
    pub fn check_unused(path: &Path) -> Result<(), DirectoryError> {
        let file_path = path.join(LOCK);
        match File::open(&file_path) {
            // Dropping the file releases the lock.
            Ok(file) => try_lock(&file, FlockOperation::NonBlockingLockShared, path),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(io_error("open", &file_path)(error)),
        }
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The owner.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    fn set_up(path: &Path, identity: &Identity, lock: File) -> Result<DataDirectory, DirectoryError> {
        if identity.cluster.is_empty() || identity.cluster.contains(char::is_control) {
            return Err(DirectoryError::ClusterName { cluster: identity.cluster.clone() });
        }
        if let missing @ DirectoryError::IdentityMissing { .. } = missing_identity(path) {
            return Err(missing);
        }
        write_durably(path, IDENTITY, encode(identity).as_bytes()).map_err(io_error("write", &path.join(IDENTITY)))?;
        Ok(DataDirectory { path: path.to_path_buf(), identity: identity.clone(), _lock: lock })
    }

    fn open_locked(path: &Path, expected: &Identity, lock: File) -> Result<DataDirectory, DirectoryError> {
        let found = read_identity(path)?;
        let path = path.to_path_buf();
        if found.cluster != expected.cluster {
            let (expected, found) = (expected.cluster.clone(), found.cluster);
            return Err(DirectoryError::OtherCluster { path, expected, found });
        }
        if found.node != expected.node {
            return Err(DirectoryError::OtherNode { path, expected: expected.node, found: found.node });
        }
        Ok(DataDirectory { path, identity: found, _lock: lock })
    }
}

fn encode(identity: &Identity) -> String {
    let mut text = format!("{TITLE}\nformat = {DIRECTORY_FORMAT}\n");
    write!(text, "cluster = {}\nnode = {}\n", identity.cluster, identity.node)
        .expect("writing to a string cannot fail");
    seal(&text)
}

fn read_identity(path: &Path) -> Result<Identity, DirectoryError> {
    let file = path.join(IDENTITY);
    let text = read_sealed(&file).map_err(io_error("read", &file))?;
    let text = text.as_deref().and_then(|text| text.strip_prefix(TITLE)?.strip_prefix('\n'));
    let mut lines = text.unwrap_or_default().lines();
    let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(" = ").map(str::to_owned);
    let mut parse = || {
        let format = field("format")?.parse::<u32>().ok()?;
        if format != DIRECTORY_FORMAT {
            return Some(Err(format));
        }
        let cluster = field("cluster")?;
        let node = NodeId(field("node")?.parse().ok()?);
        Some(Ok(Identity { cluster, node }))
    };
    match parse() {
        Some(Ok(identity)) => Ok(identity),
        Some(Err(found)) => {
            Err(DirectoryError::UnknownFormat { path: path.to_path_buf(), found, known: DIRECTORY_FORMAT })
        }
        None => Err(DirectoryError::Damaged { path: file }),
    }
}

/// Takes the lock, and writes this process's ID to the file, so that other processes can name it in
/// their error message.
fn lock(path: &Path) -> Result<File, DirectoryError> {
    if !path.try_exists().map_err(io_error("look at", path))? {
        private::directory().create(path).map_err(io_error("create", path))?;
        if let Some(parent) = path.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            sync_directory(parent).map_err(io_error("fsync", parent))?;
        }
    }
    let file_path = path.join(LOCK);
    let mut options = OpenOptions::new();
    options.read(true).write(true).create(true).truncate(false);
    let mut file = options.open(&file_path).map_err(io_error("open", &file_path))?;
    let deadline = Instant::now() + LOCK_TIMEOUT;
    loop {
        match try_lock(&file, FlockOperation::NonBlockingLockExclusive, path) {
            Err(DirectoryError::InUse { .. }) if Instant::now() < deadline => std::thread::sleep(LOCK_POLL_INTERVAL),
            locked => break locked?,
        }
    }
    let mut write_id = || {
        file.set_len(0)?;
        file.rewind()?;
        file.write_all(format!("{}\n", std::process::id()).as_bytes())
    };
    write_id().map_err(io_error("write", &file_path))?;
    Ok(file)
}

fn try_lock(mut file: &File, operation: FlockOperation, path: &Path) -> Result<(), DirectoryError> {
    match flock(file, operation) {
        Ok(()) => Ok(()),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let mut text = String::new();
            // The holder may not have written its ID yet. Then the file is empty or incomplete.
            let read = file.rewind().and_then(|()| file.read_to_string(&mut text));
            let holder = read.ok().and_then(|_| text.trim().parse().ok());
            Err(DirectoryError::InUse { path: path.to_path_buf(), holder })
        }
        Err(error) => Err(io_error("lock", &path.join(LOCK))(error.into())),
    }
}

fn describe_holder(holder: Option<u32>) -> String {
    holder.map_or_else(|| "another process".to_owned(), |id| format!("process {id}"))
}

fn identity_path_exists(path: &Path) -> Result<bool, DirectoryError> {
    let file = path.join(IDENTITY);
    file.try_exists().map_err(io_error("look at", &file))
}

fn missing_identity(path: &Path) -> DirectoryError {
    let found = DATA_NAMES.iter().map(|name| path.join(name)).find(|found| holds_data(found));
    match found {
        Some(found) => DirectoryError::IdentityMissing { identity: path.join(IDENTITY), found },
        None => DirectoryError::NotCreated { path: path.to_path_buf() },
    }
}

/// A directory `wal` without files is the mount point of a separate disk for the log.
fn holds_data(path: &Path) -> bool {
    let is_folder = |entry: io::Result<fs::DirEntry>| entry.and_then(|it| it.file_type()).is_ok_and(|it| it.is_dir());
    let is_mount_point = path.ends_with("wal") && fs::read_dir(path).is_ok_and(|mut entries| entries.all(is_folder));
    path.exists() && !is_mount_point
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> DirectoryError {
    let path = path.to_path_buf();
    move |source| DirectoryError::Io { operation, path, source }
}
