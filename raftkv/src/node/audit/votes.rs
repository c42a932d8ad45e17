//! The file `VOTES`, which holds the newest signed votes that this node has received, one per line.
//!
//! The log contains only the votes for election winners. If a faulty voter votes twice in one term,
//! the second vote goes to another candidate, which then holds the evidence. The election that
//! follows may well make that candidate's process exit. Received votes are therefore kept on disk.

use crate::node::blocking::blocking;
use proof::SignedVote;
use replica::disk::marker::Marker;
use std::sync::Arc;
use storage::wal::disk::Disk;
use tokio::sync::watch;

/// The limit per voter prevents one node from evicting the votes of other nodes.
const PER_VOTER_MAX: usize = 32;
const VOTES_MAX: usize = 256;

/// The signed votes that this node has received, kept in memory and saved in the background.
pub(crate) struct ReceivedVotes {
    file: Marker,
    /// A version number that changes with the votes, and the votes from oldest to newest.
    kept: watch::Sender<(u64, Vec<SignedVote>)>,
}

impl ReceivedVotes {
    pub(crate) fn open(data_dir: Arc<dyn Disk>) -> ReceivedVotes {
        let file = Marker::new(data_dir, "VOTES");
        let text = file.read().inspect_err(|error| tracing::warn!(%error, "cannot read the saved votes"));
        let votes = text.ok().flatten().unwrap_or_default().lines().filter_map(|line| line.parse().ok()).collect();
        ReceivedVotes { file, kept: watch::Sender::new((rand::random(), votes)) }
    }

    /// Keeps a vote that its voter has sent. Does not wait for the disk.
    pub(crate) fn keep(&self, signed: SignedVote) {
        self.kept.send_modify(|(version, votes)| {
            let voter = signed.vote().voter;
            votes.push(signed);
            let of_voter = || (0..votes.len()).filter(|index| votes[*index].vote().voter == voter);
            let surplus = of_voter().next().filter(|_| of_voter().count() > PER_VOTER_MAX);
            if let Some(oldest) = surplus.or((votes.len() > VOTES_MAX).then_some(0)) {
                votes.remove(oldest);
            }
            *version = version.wrapping_add(1);
        });
    }

    /// Returns the current version, and also the votes unless the caller already has that version.
    pub(crate) fn unless_known(&self, known: Option<u64>) -> (u64, Vec<SignedVote>) {
        let kept = self.kept.borrow();
        if known == Some(kept.0) { (kept.0, Vec::new()) } else { kept.clone() }
    }

    /// Writes the file after each change. Runs until the future is dropped.
    pub(crate) fn keep_saved(&self) -> impl Future<Output = ()> + use<> {
        let (file, mut kept) = (self.file.clone(), self.kept.subscribe());
        // Votes may have arrived before this task started.
        kept.mark_changed();
        async move {
            while kept.changed().await.is_ok() {
                let (file, votes) = (file.clone(), kept.borrow_and_update().1.clone());
                if votes.is_empty() {
                    continue;
                }
                let write = move || file.write(&votes.iter().map(|vote| format!("{vote}\n")).collect::<String>());
                if let Err(error) = blocking(write).await {
                    tracing::warn!(%error, "cannot save the votes that this node received");
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proof::{SigningKey, Vote};
    use storage::wal::disk::RealDisk;

    #[test]
    fn one_voter_cannot_push_out_the_votes_of_others() {
        let folder = tempfile::tempdir().unwrap();
        let votes = ReceivedVotes::open(Arc::new(RealDisk::create(folder.path()).unwrap()));
        let key = SigningKey::from_seed(&[1; 32]);
        let keep = |voter, term| votes.keep(SignedVote::new(Vote { voter, term, ..Vote::default() }, &key));
        keep(2, 1);
        (1..=300).for_each(|term| keep(3, term));
        let (version, kept) = votes.unless_known(None);
        let kept: Vec<_> = kept.iter().map(|signed| (signed.vote().voter, signed.vote().term)).collect();
        assert_eq!(kept, [(2, 1)].into_iter().chain((269..=300).map(|term| (3, term))).collect::<Vec<_>>());
        assert_eq!(votes.unless_known(Some(version)).1, []);
        (4..=300).for_each(|voter| keep(voter, 1));
        assert_eq!(votes.unless_known(Some(version)).1.len(), VOTES_MAX);
    }
}
