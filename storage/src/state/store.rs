//! The state directory: which database is the current one, and how a node switches to another.
//!
//! ```text
//! state/CURRENT     names the current database, sealed with a checksum
//! state/db-000001/  RocksDB
//! state/incoming/   a snapshot being received
//! ```
//!
//! Only `CURRENT` decides which state is current. It is replaced atomically, so a crash leaves
//! either the old state or the new one, and both are complete. A switch takes these steps: fsync
//! everything in `incoming`; rename `incoming` to the next `db-` number; open the new database;
//! only then change `CURRENT`. A crash before the last step leaves the new database unreferenced,
//! and a crash after it leaves the old database unreferenced. Unreferenced databases are removed
//! when the store is opened, but only *after* the current database was opened successfully. If
//! something is missing or damaged, opening fails and nothing is deleted.
//!
//! A new store is built in `state.creating`, and renamed when it is complete. So a `state`
//! directory without `CURRENT` is always damaged.
//!
//! Caveat: this code does not touch the log. A crash between a switch and the reset of the log
//! leaves a state that is ahead of the log, or a log that conflicts with the state. The code that
//! opens the log and the state must compare their positions. The store also does not notice if the
//! whole directory is missing. In that case, the store creates an empty state, whose applied index
//! is lower than the first index in the log.

use super::engine::EngineError;
use super::engine::rocks::{RocksEngine, RocksOptions};
use super::error::StateError;
use super::machine::{Bootstrap, StateMachine};
use crate::durable::{read_sealed, seal, sync_directory, sync_tree, write_durably};
use crate::private;
use raft::{LogPosition, Membership};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use thiserror::Error;

const CURRENT: &str = "CURRENT";
const CURRENT_TITLE: &str = "raftkv state 1";
const INCOMING: &str = "incoming";
const DATABASE_PREFIX: &str = "db-";

/// The state directory.
#[derive(Debug)]
pub struct StateStore {
    directory: PathBuf,
    options: RocksOptions,
    /// The number of the current database.
    number: u64,
}

/// The contents of a received snapshot, after all its blocks were read and their checksums
/// verified.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IncomingState {
    /// The last applied entry.
    pub position: LogPosition,
    /// The committed membership.
    pub membership: Membership,
    /// The chained hash. Equal on every node at this position.
    pub state_hash: [u8; 16],
    /// The hash over all rows. Equal to that of the checkpoint from which the snapshot was made.
    pub content_hash: [u8; 16],
}

/// Why an operation of the store failed. Nothing was deleted.
#[derive(Debug, Error)]
pub enum StoreError {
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
    /// The state in one of the databases cannot be used.
    #[error("the state in {} cannot be used: {source}", path.display())]
    State {
        /// The database.
        path: PathBuf,
        /// The reason.
        source: StateError,
    },
    /// `CURRENT` is missing or damaged.
    #[error("{} is missing or damaged, so the current state cannot be identified; nothing was deleted; leave this node stopped, do not start it with an empty directory, and see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md", path.display())]
    CurrentDamaged {
        /// The file.
        path: PathBuf,
    },
    /// The database that `CURRENT` names does not exist.
    #[error("the current state {} is missing; nothing was deleted; leave this node stopped, do not start it with an empty directory, and see \"A node has damaged or missing data\" in docs/operations/troubleshooting.md", path.display())]
    DatabaseMissing {
        /// The database.
        path: PathBuf,
    },
    /// No snapshot has been received.
    #[error("there is no received snapshot in {}", path.display())]
    NoIncoming {
        /// The directory for received snapshots.
        path: PathBuf,
    },
    /// The received snapshot is older than the current state.
    #[error("the received snapshot ends at entry {incoming}, but the current state is already at entry {current}")]
    IncomingOlder {
        /// The snapshot's position.
        incoming: LogPosition,
        /// The position of the current state.
        current: LogPosition,
    },
}

impl StateStore {
    /// Opens the store and its current state, or creates both if the directory does not exist. The
    /// parent directory must exist. Removes files left over from a crash, except a snapshot that
    /// was being received.
    pub fn open(
        directory: &Path,
        options: RocksOptions,
        bootstrap: &Bootstrap,
    ) -> Result<(StateStore, StateMachine<RocksEngine>), StoreError> {
        if !exists(directory)? {
            create(directory, &options, bootstrap)?;
        }
        let number = current_number(directory)?;
        let store = StateStore { directory: directory.to_path_buf(), options, number };
        let path = store.database(number);
        if !exists(&path)? {
            return Err(StoreError::DatabaseMissing { path });
        }
        let engine = RocksEngine::open(&path, &options).map_err(StateError::from);
        let machine = engine.and_then(|engine| {
            // The state was initialized when the store was created, so an empty database is damaged
            // rather than new.
            let machine = StateMachine::open_existing(engine)?;
            check_cluster(&machine, &bootstrap.cluster)?;
            Ok(machine)
        });
        let machine = machine.map_err(|source| StoreError::State { path, source })?;
        store.remove_unreferenced()?;
        Ok((store, machine))
    }

    /// Opens the current state, whichever cluster it belongs to, for inspection. Changes nothing,
    /// and shows only flushed data. If a running node removes files meanwhile, this fails.
    pub fn open_read_only(directory: &Path, options: &RocksOptions) -> Result<StateMachine<RocksEngine>, StoreError> {
        let path = database(directory, current_number(directory)?);
        if !exists(&path)? {
            return Err(StoreError::DatabaseMissing { path });
        }
        let engine = RocksEngine::open_read_only(&path, options).map_err(StateError::from);
        engine.and_then(StateMachine::open_existing).map_err(|source| StoreError::State { path, source })
    }

    /// Creates a store with a copy of a closed database, durably. A crash leaves a damaged store,
    /// so the caller builds it under a temporary name.
    pub fn create_from(directory: &Path, original: &Path) -> Result<(), StoreError> {
        let path = database(directory, 1);
        let copy = || {
            private::directory().recursive(true).create(&path)?;
            for entry in fs::read_dir(original)? {
                let entry = entry?;
                fs::copy(entry.path(), path.join(entry.file_name()))?;
            }
            sync_tree(directory)
        };
        copy().map_err(io_error("write", &path))?;
        write_current(directory, 1)
    }

    /// Lets `change` work on a copy of the state, which it must flush, and then makes that copy the
    /// current state. Until then a crash or an error changes nothing.
    pub fn rewrite<T, F: From<StoreError>>(
        mut self,
        machine: StateMachine<RocksEngine>,
        change: impl FnOnce(StateMachine<RocksEngine>) -> Result<T, F>,
    ) -> Result<T, F> {
        let number = self.number + 1;
        let path = self.database(number);
        machine.reader().engine().checkpoint(&path).map_err(StoreError::from)?;
        let changed = change(self.open_renamed(number, &machine)?)?;
        sync_tree(&path).and_then(|()| sync_directory(&self.directory)).map_err(io_error("fsync", &path))?;
        self.set_current(number)?;
        machine.reader().engine().retire();
        Ok(changed)
    }

    /// The directory of the current database.
    #[must_use]
    pub fn current(&self) -> PathBuf {
        self.database(self.number)
    }

    /// Creates an empty directory for a snapshot, and removes any previously received files.
    pub fn prepare_incoming(&self) -> Result<PathBuf, StoreError> {
        let path = self.directory.join(INCOMING);
        remove_if_exists(&path)?;
        private::directory().create(&path).map_err(io_error("create", &path))?;
        sync_directory(&self.directory).map_err(io_error("fsync", &self.directory))?;
        Ok(path)
    }

    /// Returns the directory of a partly received snapshot, even from before a restart, to continue
    /// with it. The receiver must know which files are complete.
    pub fn resume_incoming(&self) -> Result<Option<PathBuf>, StoreError> {
        let path = self.directory.join(INCOMING);
        Ok(exists(&path)?.then_some(path))
    }

    /// Reads the whole received snapshot, and returns its description. Takes as long as reading it
    /// from disk.
    pub fn verify_incoming(&self, cluster: &str) -> Result<IncomingState, StoreError> {
        let path = self.directory.join(INCOMING);
        if !exists(&path)? {
            return Err(StoreError::NoIncoming { path });
        }
        let verify = || {
            let machine = StateMachine::open_existing(RocksEngine::open_read_only(&path, &self.options)?)?;
            check_cluster(&machine, cluster)?;
            Ok(IncomingState {
                position: machine.applied(),
                membership: machine.membership().clone(),
                state_hash: machine.state_hash(),
                content_hash: machine.reader().content_hash()?,
            })
        };
        verify().map_err(|source| StoreError::State { path: path.clone(), source })
    }

    /// Makes the received snapshot the current state, durably, and opens it. Verify it first.
    ///
    /// Afterwards the old state, `machine`, must be dropped, and its readers replaced by those of
    /// the new state. Its files are removed with the last reader. On an error, the old state stays
    /// the current one, and the received snapshot may be gone.
    pub fn switch_to_incoming(
        &mut self,
        machine: &StateMachine<RocksEngine>,
    ) -> Result<StateMachine<RocksEngine>, StoreError> {
        let incoming = self.rename_incoming()?;
        let next = self.open_renamed(incoming, machine)?;
        self.set_current(incoming)?;
        machine.reader().engine().retire();
        Ok(next)
    }

    /// First step of a switch: makes the snapshot durable and renames it to a database, which
    /// `CURRENT` does not name yet.
    fn rename_incoming(&self) -> Result<u64, StoreError> {
        let incoming = self.directory.join(INCOMING);
        if !exists(&incoming)? {
            return Err(StoreError::NoIncoming { path: incoming });
        }
        let number = self.number + 1;
        let path = self.database(number);
        // Remove any leftovers of a failed switch.
        remove_if_exists(&path)?;
        sync_tree(&incoming).map_err(io_error("fsync", &incoming))?;
        fs::rename(&incoming, &path).map_err(io_error("rename", &incoming))?;
        sync_directory(&self.directory).map_err(io_error("fsync", &self.directory))?;
        Ok(number)
    }

    /// Second step: opens the database, and checks its cluster and that it is not older than the
    /// current state.
    fn open_renamed(
        &self,
        number: u64,
        machine: &StateMachine<RocksEngine>,
    ) -> Result<StateMachine<RocksEngine>, StoreError> {
        let path = self.database(number);
        let open = || {
            let next = StateMachine::open_existing(RocksEngine::open(&path, &self.options)?)?;
            check_cluster(&next, machine.cluster())?;
            Ok(next)
        };
        let next = open().map_err(|source| StoreError::State { path: path.clone(), source })?;
        let (incoming, current) = (next.applied(), machine.applied());
        if incoming.index < current.index {
            return Err(StoreError::IncomingOlder { incoming, current });
        }
        Ok(next)
    }

    /// Last step: makes the database the current one.
    fn set_current(&mut self, number: u64) -> Result<(), StoreError> {
        write_current(&self.directory, number)?;
        self.number = number;
        Ok(())
    }

    fn database(&self, number: u64) -> PathBuf {
        database(&self.directory, number)
    }

    fn remove_unreferenced(&self) -> Result<(), StoreError> {
        let current = database_name(self.number);
        for entry in fs::read_dir(&self.directory).map_err(io_error("list", &self.directory))? {
            let entry = entry.map_err(io_error("list", &self.directory))?;
            let name = entry.file_name();
            if name.to_str().is_some_and(|name| name.starts_with(DATABASE_PREFIX) && name != current) {
                tracing::info!(path = %entry.path().display(), "removing an unused state directory");
                remove_if_exists(&entry.path())?;
            }
        }
        Ok(())
    }
}

/// Builds a store under a temporary name, and renames it when it is complete.
fn create(directory: &Path, options: &RocksOptions, bootstrap: &Bootstrap) -> Result<(), StoreError> {
    let creating = directory.with_extension("creating");
    remove_if_exists(&creating)?;
    private::directory().create(&creating).map_err(io_error("create", &creating))?;
    let path = database(&creating, 1);
    let engine = RocksEngine::create(&path, options).map_err(StateError::from);
    let machine = engine.and_then(|engine| StateMachine::open(engine, bootstrap));
    drop(machine.map_err(|source| StoreError::State { path, source })?);
    write_current(&creating, 1)?;
    sync_tree(&creating).map_err(io_error("fsync", &creating))?;
    fs::rename(&creating, directory).map_err(io_error("rename", &creating))?;
    let parent = match directory.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        Some(_) | None => Path::new("."),
    };
    sync_directory(parent).map_err(io_error("fsync", parent))
}

fn check_cluster(machine: &StateMachine<RocksEngine>, expected: &str) -> Result<(), StateError> {
    if machine.cluster() == expected {
        return Ok(());
    }
    Err(StateError::OtherCluster { expected: expected.to_owned(), found: machine.cluster().to_owned() })
}

fn database_name(number: u64) -> String {
    format!("{DATABASE_PREFIX}{number:06}")
}

fn database(directory: &Path, number: u64) -> PathBuf {
    directory.join(database_name(number))
}

fn write_current(directory: &Path, number: u64) -> Result<(), StoreError> {
    let content = seal(&format!("{CURRENT_TITLE}\n{}\n", database_name(number)));
    write_durably(directory, CURRENT, content.as_bytes()).map_err(io_error("write", &directory.join(CURRENT)))
}

pub(super) fn current_number(directory: &Path) -> Result<u64, StoreError> {
    let path = directory.join(CURRENT);
    let text = match read_sealed(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => None,
        Err(error) => return Err(io_error("read", &path)(error)),
    };
    let number = text.as_deref().and_then(|text| {
        let name = text.strip_prefix(CURRENT_TITLE)?.trim();
        name.strip_prefix(DATABASE_PREFIX)?.parse().ok()
    });
    number.ok_or(StoreError::CurrentDamaged { path })
}

fn exists(path: &Path) -> Result<bool, StoreError> {
    path.try_exists().map_err(io_error("look at", path))
}

fn remove_if_exists(path: &Path) -> Result<(), StoreError> {
    match fs::remove_dir_all(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(io_error("remove", path)(error)),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn io_error(operation: &'static str, path: &Path) -> impl FnOnce(io::Error) -> StoreError {
    let path = path.to_path_buf();
    move |source| StoreError::Io { operation, path, source }
}

impl From<EngineError> for StoreError {
    fn from(error: EngineError) -> StoreError {
        let path = match &error {
            EngineError::Rocks { directory, .. } | EngineError::TableMissing { directory, .. } => directory.clone(),
        };
        StoreError::State { path, source: error.into() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{Entry, EntryKind, LogIndex, NodeId, Term};

    fn bootstrap() -> Bootstrap {
        Bootstrap { cluster: "test".to_owned(), membership: Membership::new([NodeId(1)]) }
    }

    fn options() -> RocksOptions {
        RocksOptions { block_cache_bytes: 8 << 20, write_buffer_bytes: 1 << 20, ..RocksOptions::default() }
    }

    fn open(directory: &Path) -> (StateStore, StateMachine<RocksEngine>) {
        StateStore::open(directory, options(), &bootstrap()).unwrap()
    }

    fn advance(machine: &mut StateMachine<RocksEngine>, entries: u64) {
        let first = machine.applied().index.0 + 1;
        let entry = |index| Entry {
            term: Term(1),
            index: LogIndex(index),
            kind: EntryKind::Noop,
            payload: bytes::Bytes::new(),
        };
        let entries: Vec<Entry> = (first..first + entries).map(entry).collect();
        machine.apply_all(&entries, &mut Vec::new()).unwrap();
    }

    /// A store at entry 3 with a received snapshot at entry 8.
    fn store_with_incoming(directory: &Path) -> (StateStore, StateMachine<RocksEngine>) {
        let (store, mut machine) = open(directory);
        advance(&mut machine, 3);
        machine.flush(true).unwrap();
        let incoming = store.prepare_incoming().unwrap();
        fs::remove_dir(&incoming).unwrap();
        machine.checkpoint(&incoming).unwrap();
        let mut newer = StateMachine::open_existing(RocksEngine::open(&incoming, &options()).unwrap()).unwrap();
        advance(&mut newer, 5);
        newer.flush(true).unwrap();
        (store, machine)
    }

    fn databases(directory: &Path) -> Vec<String> {
        let names = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
        let mut names: Vec<String> = names.filter(|name| name != CURRENT).collect();
        names.sort();
        names
    }

    #[test]
    fn a_crash_at_any_step_of_a_switch_leaves_the_old_state_or_the_new_one() {
        // For each number of steps before the crash: the position of the state, and the remaining
        // databases.
        let expected: [(u64, &[&str]); 4] =
            [(3, &["db-000001", "incoming"]), (3, &["db-000001"]), (3, &["db-000001"]), (8, &["db-000002"])];
        for (steps, (applied, names)) in expected.into_iter().enumerate() {
            let parent = tempfile::tempdir().unwrap();
            let directory = parent.path().join("state");
            let (mut store, machine) = store_with_incoming(&directory);
            let mut next = None;
            if steps >= 1 {
                assert_eq!(store.rename_incoming().unwrap(), 2);
            }
            if steps >= 2 {
                next = Some(store.open_renamed(2, &machine).unwrap());
            }
            if steps >= 3 {
                store.set_current(2).unwrap();
            }
            drop((store, machine, next));
            let (_store, reopened) = open(&directory);
            assert_eq!(reopened.applied().index, LogIndex(applied), "after {steps} steps");
            assert_eq!(databases(&directory), names, "after {steps} steps");
        }
    }

    #[test]
    fn switching_works_after_a_crash_and_repeatedly() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("state");
        let (store, machine) = store_with_incoming(&directory);
        store.rename_incoming().unwrap();
        drop((store, machine));
        let (mut store, mut machine) = open(&directory);
        for round in 0..3 {
            let incoming = store.prepare_incoming().unwrap();
            fs::remove_dir(&incoming).unwrap();
            advance(&mut machine, 1);
            machine.checkpoint(&incoming).unwrap();
            machine = store.switch_to_incoming(&machine).unwrap();
            assert_eq!(machine.applied().index, LogIndex(4 + round));
            assert_eq!(databases(&directory).len(), 1);
        }
    }

    #[test]
    fn a_crash_during_creation_does_not_prevent_the_next_one() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("state");
        fs::create_dir_all(parent.path().join("state.creating/db-000001")).unwrap();
        fs::write(parent.path().join("state.creating/db-000001/CURRENT"), "half").unwrap();
        let (_store, machine) = open(&directory);
        assert_eq!(machine.applied(), LogPosition::default());
        assert!(!parent.path().join("state.creating").exists());
    }

    #[test]
    fn nothing_is_deleted_when_something_is_damaged_or_missing() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("state");
        let (store, machine) = store_with_incoming(&directory);
        store.rename_incoming().unwrap();
        drop((store, machine));
        let current = directory.join(CURRENT);
        let good = fs::read(&current).unwrap();
        let refused = || StateStore::open(&directory, options(), &bootstrap()).unwrap_err();

        for bad in [&b""[..], b"garbage", &good[..good.len() - 1], &[&good[..], b"x"].concat()] {
            fs::write(&current, bad).unwrap();
            assert!(matches!(refused(), StoreError::CurrentDamaged { .. }));
        }
        fs::remove_file(&current).unwrap();
        assert!(matches!(refused(), StoreError::CurrentDamaged { .. }));
        write_current(&directory, 7).unwrap();
        assert!(matches!(refused(), StoreError::DatabaseMissing { .. }));
        write_current(&directory, 1).unwrap();
        let manifest = fs::read_dir(directory.join("db-000001")).unwrap().map(|entry| entry.unwrap().path());
        let manifest = manifest.filter(|path| path.to_str().unwrap().contains("MANIFEST")).max().unwrap();
        let bytes = fs::read(&manifest).unwrap();
        fs::remove_file(&manifest).unwrap();
        assert!(matches!(refused(), StoreError::State { .. }));
        assert_eq!(databases(&directory), ["db-000001", "db-000002"]);

        fs::write(&manifest, bytes).unwrap();
        let (_store, machine) = open(&directory);
        assert_eq!(machine.applied().index, LogIndex(3));
    }

    #[test]
    fn another_clusters_state_is_refused() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("state");
        drop(open(&directory));
        let other = Bootstrap { cluster: "other".to_owned(), ..bootstrap() };
        let error = StateStore::open(&directory, options(), &other).unwrap_err();
        assert!(matches!(error, StoreError::State { source: StateError::OtherCluster { .. }, .. }), "{error}");
    }

    #[test]
    fn inspection_shows_the_flushed_state_of_a_running_node() {
        let parent = tempfile::tempdir().unwrap();
        let directory = parent.path().join("state");
        let (_store, mut machine) = open(&directory);
        advance(&mut machine, 4);
        machine.flush(true).unwrap();
        advance(&mut machine, 2);
        let inspected = StateStore::open_read_only(&directory, &options()).unwrap();
        assert_eq!((inspected.applied().index, inspected.cluster()), (LogIndex(4), "test"));
    }
}
