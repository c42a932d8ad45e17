//! Decides which backups `--keep` removes.

use super::{Backup, Catalog, periods_of};
use crate::commands::backup::names::BackupName;

/// A backup process can continue its chain for as long as the nodes keep their logs for it.
const RESUMABLE_MS: u64 = 3_600_000;
/// After this time, changes without a full backup no longer belong to an upload in progress.
const UPLOAD_MAX_MS: u64 = 24 * 3_600_000;

impl Catalog {
    /// Returns the backups to remove, so that `good` and the `keep - 1` flawless backups before it remain, and so
    /// does every time since the oldest of them. Other histories are never affected.
    pub(in crate::commands::backup) fn expired(&self, good: &BackupName, keep: usize) -> Vec<&Backup> {
        let found = self
            .histories
            .iter()
            .find_map(|it| Some((it, &it.backups, it.backups.iter().position(|it| it.files.name == *good)?)));
        let Some((history, all, newest)) = found.filter(|(_, all, newest)| all[*newest].flaw().is_none()) else {
            return Vec::new();
        };
        // To a continuous backup, a full backup without a head may be one of its own failed attempts.
        let counts = |position: &usize| {
            all[*position].flaw().is_none() && (all[*position].is_chain() || !all[newest].is_chain())
        };
        let Some(oldest) = (0..=newest).rev().filter(counts).nth(keep - 1) else { return Vec::new() };
        let (older, kept) = all.split_at(oldest);
        let since_ms = kept[0].first_ms();
        let covered = periods_of(kept);
        let last_chain = all.iter().rfind(|backup| backup.head.is_some()).map(|backup| &backup.files.name);
        let is_needed = |backup: &Backup| {
            let last_ms = backup.last_ms() + if Some(&backup.files.name) == last_chain { RESUMABLE_MS } else { 0 };
            let ends = [backup.first_ms().max(since_ms), last_ms];
            let is_covered =
                covered.iter().any(|it| it.is_continuous && ends.iter().all(|ms| it.times_ms.contains(ms)));
            // A chain without a readable head may reach any time, so it stays until a later backup has expired.
            let is_superseded = older.iter().any(|it| {
                (it.head.is_some() || (!it.is_chain() && !backup.files.has_head)) && it.files.name > backup.files.name
            });
            let is_unknown =
                backup.is_chain() && backup.head.is_none() && !is_superseded && !history.is_abandoned_attempt(backup);
            backup.files.has_full && (is_unknown || (backup.head.is_some() && last_ms >= since_ms && !is_covered))
        };
        let is_orphan = |it: &&Backup| {
            it.damage.is_none() && it.files.name.cluster == good.cluster && it.first_ms() + UPLOAD_MAX_MS < since_ms
        };
        older.iter().filter(|backup| !is_needed(backup)).rev().chain(self.strays.iter().filter(is_orphan)).collect()
    }
}
