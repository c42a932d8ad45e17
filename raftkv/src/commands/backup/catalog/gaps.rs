//! Finds the gaps that a backup process reports.

use super::{Backup, Catalog, Period};
use crate::commands::backup::names::BackupName;
use protocol::formats::exact_date;
use std::num::NonZeroUsize;

/// Times that should be restorable, but are not.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::commands::backup) struct Gap {
    /// The chain that lacks a file. Otherwise the gap lies between two chains.
    pub(in crate::commands::backup) chain: Option<BackupName>,
    pub(in crate::commands::backup) cause: String,
}

impl Catalog {
    /// Returns the gaps in the history of a chain. It ignores the backups that `--keep` may be removing.
    pub(in crate::commands::backup) fn gaps(&self, current: &BackupName, keep: Option<NonZeroUsize>) -> Vec<Gap> {
        let expired = keep.map_or_else(Vec::new, |keep| self.expired(current, keep.get()));
        let own = self.histories.iter().filter(|it| it.backups.iter().any(|backup| backup.files.name == *current));
        // A chain without a head may still be unfinished.
        let counts = |it: &&Backup| it.head.is_some() && expired.iter().all(|old| old.files.name != it.files.name);
        let chains: Vec<&Backup> = own.flat_map(|history| &history.backups).filter(counts).collect();
        let within =
            chains.iter().filter_map(|it| Some(Gap { chain: Some(it.files.name.clone()), cause: it.flaw()?.cause }));
        let between = |pair: &[Period]| {
            let [from, until] = [*pair[0].times_ms.end(), *pair[1].times_ms.start()].map(exact_date);
            Gap { chain: None, cause: format!("no complete backup covers {from} to {until}") }
        };
        within.chain(super::periods_of(chains.iter().copied()).windows(2).map(between)).collect()
    }
}
