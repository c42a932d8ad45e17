//! Searches the destination for files that have disappeared from the history of the current chain.

use super::watchdog::Progress;
use crate::commands::backup::catalog::gaps::Gap;
use crate::commands::backup::{Arguments, inventory};
use crate::commands::{tell, with_causes};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::mpsc::Sender;
use std::time::{Duration, Instant};

const PAUSE_MIN: Duration = Duration::from_secs(120);
/// A week of changes fills hundreds of pages of a listing, so the pause grows with the duration of a search.
const PAUSE_FACTOR: u32 = 10;

/// Runs until the follower has ended, and sends each gap once.
pub(super) fn search(arguments: &Arguments, progress: &Mutex<Progress>, found: &Sender<Gap>) {
    let mut reported = BTreeSet::new();
    // The verdict forgets the gaps that the previous process has reported, so the first search does not wait.
    let mut pause = super::RETRY_INTERVAL;
    loop {
        std::thread::sleep(pause);
        let Some(current) = progress.lock().chain.clone() else { continue };
        let began = Instant::now();
        let listed = arguments.destination().and_then(|destination| inventory::read(&destination));
        pause = PAUSE_MIN.max(PAUSE_FACTOR * began.elapsed());
        // `--keep` may have begun to remove further backups.
        if progress.lock().chain.as_ref() != Some(&current) {
            continue;
        }
        let catalog = listed
            .inspect_err(|error| tell(&format!("warning: cannot check for gaps: {}", with_causes(error))))
            .unwrap_or_default();
        for gap in catalog.gaps(&current, arguments.keep) {
            if reported.insert(gap.clone()) && found.send(gap).is_err() {
                return;
            }
        }
    }
}
