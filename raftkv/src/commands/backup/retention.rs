//! Removes old backups, with their changes.

use super::chain::Head;
use super::destination::Destination;
use super::names::{BackupName, Stored};
use crate::commands::tell;

/// Removes the backups that [`expired`] selects.
pub(super) fn remove_old(destination: &Destination, good: &BackupName, keep: usize) -> anyhow::Result<()> {
    let all = Stored::list(&destination.list()?);
    for old in expired(&all, good, keep, |name| Head::read(destination, name).ok().map(|head| head.revision)) {
        old.files().try_for_each(|name| destination.remove(&name))?;
        let changes = if old.changes.is_empty() { "" } else { " and its changes" };
        tell(&format!("removed {}{changes}", old.name.full()));
    }
    Ok(())
}

/// Returns the backups to remove, so that `good` and the `keep - 1` full backups before it remain.
///
/// Backups newer than `good` also remain, but do not count toward `keep`, because they have not been verified.
/// If the oldest remaining backup has no changes, so does any chain that reaches its revision, because the
/// times after that backup need the chain. `reach` returns the last revision of a chain.
fn expired<'s>(
    all: &'s [Stored],
    good: &BackupName,
    keep: usize,
    reach: impl Fn(&BackupName) -> Option<u64>,
) -> Vec<&'s Stored> {
    let candidates = || all.iter().filter(|it| it.name.cluster == good.cluster && it.name <= *good);
    let Some(oldest) = candidates().filter(|it| it.has_full).rev().take(keep).last() else { return Vec::new() };
    let is_needed = |it: &Stored| {
        // Changes without any other file may belong to a full backup that is still being stored.
        let is_pending =
            !it.has_full && !it.has_head && !all.iter().any(|later| later.has_head && later.name > it.name);
        is_pending
            || (it.has_head && !oldest.has_head && reach(&it.name).is_none_or(|last| last >= oldest.name.revision))
    };
    candidates().filter(|it| it.name < oldest.name && !is_needed(it)).rev().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn removed(names: &[&str], good: &str, keep: usize, reach: u64) -> Vec<String> {
        let all = Stored::list(&names.iter().map(ToString::to_string).collect::<Vec<_>>());
        let good = Stored::list(&[good.to_owned()]).remove(0).name;
        expired(&all, &good, keep, |_| Some(reach)).into_iter().flat_map(Stored::files).collect()
    }

    #[test]
    fn only_older_backups_of_the_same_cluster_are_removed() {
        let names = [
            "kv_20260103T000000.000Z_9.snapshot",
            "kv_20260102T000000.000Z_100.snapshot.age",
            "kv_20200101T000000.000Z_200.snapshot",
            "kv_20260101T000000.000Z_300.snapshot",
            "other_20250101T000000.000Z_1.snapshot",
            "kv_mine_1.snapshot",
            "notes.txt",
        ];
        assert_eq!(removed(&names, names[2], 1, 0), [names[1], names[0]]);
        assert_eq!(removed(&names, names[2], 2, 0), [names[0]]);
        assert!(removed(&names, names[2], 3, 0).is_empty());
    }

    #[test]
    fn a_chain_stays_while_the_times_after_a_kept_backup_need_it() {
        let mut names = vec![
            "kv_20260101T000000.000Z_5.head",
            "kv_20260101T000000.000Z_5.snapshot.age",
            "kv_20260101T000000.000Z_5.000000000008-000000000020.changes.age",
            "kv_20260102T000000.000Z_10.snapshot",
        ];
        assert!(removed(&names, names[3], 1, 10).is_empty());
        assert_eq!(removed(&names, names[3], 1, 9), names[..3]);
        names.push("kv_20260102T000000.000Z_10.head");
        assert_eq!(removed(&names, names[3], 1, 10), names[..3]);
        assert_eq!(Stored::list(&[names[3].to_owned()])[0].name.time_ms(), 1_767_312_000_000);
    }
}
