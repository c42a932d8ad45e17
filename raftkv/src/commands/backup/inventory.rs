//! Reads a destination into a catalog, and removes the backups that have expired.

use super::catalog::{Backup, Catalog, Flaw};
use super::chain::Head;
use super::destination::{Destination, concurrently};
use super::names::{BackupName, Stored};
use crate::commands::tell;
use backup::{Lineage, ReadError};

pub(in crate::commands) fn read(destination: &Destination) -> anyhow::Result<Catalog> {
    let all = Stored::list(&destination.list("")?);
    Ok(Catalog::of(concurrently(all, |files| describe(destination, files.clone())).collect::<anyhow::Result<_>>()?))
}

/// Lists the files of one chain, which has had this head at some earlier time.
fn chain(destination: &Destination, name: &BackupName, head: Head) -> anyhow::Result<Backup> {
    let listed = Stored::list(&destination.list(&name.stem())?).into_iter().find(|it| it.name.stem() == name.stem());
    let mut files =
        listed.unwrap_or(Stored { name: name.clone(), has_full: false, has_head: false, changes: Vec::new() });
    // A listing may show only some of the files that appear while it runs.
    files.changes.retain(|indexes| *indexes.start() <= head.index + 1);
    Ok(Backup { files, head: Some(head), lineage: Some(head.lineage), damage: None })
}

pub(super) fn remove_expired(destination: &Destination, good: &BackupName, keep: usize) -> anyhow::Result<()> {
    let catalog = read(destination)?;
    for Backup { files, .. } in catalog.expired(good, keep) {
        files.files().try_for_each(|name| destination.remove(&name))?;
        let changes = if files.changes.is_empty() { "" } else { " and its changes" };
        tell(&format!("removed {}{changes}", files.name.full()));
    }
    if catalog.histories.iter().filter(|history| history.cluster() == good.cluster).count() > 1 {
        tell("other histories have the same cluster name, and --keep never removes their backups; see raftkv catalog");
    }
    Ok(())
}

fn describe(destination: &Destination, files: Stored) -> anyhow::Result<Backup> {
    let name = files.name.clone();
    let lineage_of_full = || destination.reader(&name.full()).map_err(ReadError::Io).and_then(Lineage::of_snapshot);
    let mut backup = Backup { files, head: None, lineage: None, damage: None };
    match backup.files.has_head.then(|| Head::read(destination, &name)) {
        Some(Ok(mut head)) => {
            // A backup process of version 0.2 records no lineage, but a newer node puts it into the full backup.
            if head.lineage.id == 0 && backup.files.has_full {
                head.lineage = lineage_of_full().unwrap_or(head.lineage);
            }
            let backup = Backup { head: Some(head), lineage: Some(head.lineage), ..backup };
            // A running backup process may have advanced the head since the listing.
            return if backup.flaw().is_some() { chain(destination, &name, head) } else { Ok(backup) };
        }
        Some(Err(cause)) => backup.damage = Some(Flaw::unreadable(&name.head(), &cause)),
        None => {}
    }
    if backup.files.has_full {
        match lineage_of_full() {
            Ok(lineage) => backup.lineage = Some(lineage),
            Err(cause) => backup.damage = Some(Flaw::unreadable(&name.full(), &cause)),
        }
    }
    Ok(backup)
}
