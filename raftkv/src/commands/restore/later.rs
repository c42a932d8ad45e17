//! Finds out what was revoked after the time that is restored (`docs/decisions/0048-credentials.md`).
//!
//! Only a whole state tells which tokens and passwords were still valid, so the newest backup of the same history is
//! restored into a temporary directory first.

use crate::commands::backup::catalog::{Backup, History};
use crate::commands::backup::chain::read_changes;
use crate::commands::backup::destination::{Destination, concurrently};
use crate::commands::tell;
use anyhow::Context;
use backup::{Inherited, Reader};
use raft::LogIndex;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::state::{KnownCredentials, RocksEngine, RocksOptions, StateMachine, Stop};

/// The backups of a history that may reach further than the restored state.
pub(super) struct LaterBackups {
    pub(super) destination: Arc<Destination>,
    pub(super) history: History,
    pub(super) identity: Option<PathBuf>,
    /// The name of the full backup with which the restore begins, without its suffixes.
    pub(super) restored: String,
    /// Whether the restore applies all changes of that backup.
    pub(super) is_whole: bool,
}

/// The credentials of the newest state that could be read.
pub(super) struct Newest {
    pub(super) credentials: KnownCredentials,
    pub(super) applied: LogIndex,
    pub(super) time_ms: u64,
}

impl LaterBackups {
    /// Returns the restrictions in the files of the node that has taken the newest full backup.
    pub(super) fn inherited(&self) -> Option<Inherited> {
        self.newest_first().find_map(|backup| Some(self.open(backup).ok()?.header().contents.inherited.clone()))
    }

    /// Damage in a later backup may be the very reason for the restore, so it does not prevent the restore.
    pub(super) fn newest(&self, folder: &Path) -> anyhow::Result<Option<Newest>> {
        for backup in self.newest_first() {
            fs::create_dir(folder).with_context(|| format!("cannot create {}", folder.display()))?;
            let read = self.read(backup, folder);
            fs::remove_dir_all(folder).with_context(|| format!("cannot remove {}", folder.display()))?;
            match read {
                Ok(newest) => return Ok(Some(newest)),
                Err(cause) => {
                    tell(&format!("warning: the revocations in {} cannot be read: {cause:#}", backup.files.name.full()))
                }
            }
        }
        Ok(None)
    }

    fn newest_first(&self) -> impl Iterator<Item = &Backup> {
        let restored = self.history.backups.iter().find(|backup| backup.files.name.stem() == self.restored);
        let reach = |backup: &Backup| (backup.last_revision(), backup.last_ms());
        let is_later = |backup: &&Backup| match restored {
            Some(restored) if self.is_whole || !restored.is_chain() => reach(backup) > reach(restored),
            Some(restored) => backup.last_revision() >= restored.files.name.revision,
            None => false,
        };
        let mut later: Vec<_> = self.history.backups.iter().filter(is_later).collect();
        later.sort_by_key(|backup| reach(backup));
        later.into_iter().rev()
    }

    fn open(&self, backup: &Backup) -> anyhow::Result<Reader> {
        Ok(Reader::of(self.destination.reader(&backup.files.name.full())?, self.identity.as_deref())?)
    }

    fn read(&self, backup: &Backup, folder: &Path) -> anyhow::Result<Newest> {
        self.open(backup)?.unpack(folder, |_| {})?;
        let mut machine = StateMachine::open_existing(RocksEngine::open(folder, &RocksOptions::SMALL)?)?;
        let name = &backup.files.name;
        let read =
            |files| concurrently(files, |it| read_changes(&self.destination, name, it, self.identity.as_deref()));
        let time_ms = backup.replay(&self.history, &mut machine, Stop::End, read)?.time_ms;
        Ok(Newest { credentials: machine.reader().known_credentials()?, applied: machine.applied().index, time_ms })
    }
}
