//! Records whether other nodes could repair this node.
//!
//! A node that detects data loss must know, before it moves any files, whether there are other
//! voters that can repair it. If so, the node moves the damaged files aside and is repaired. If
//! not, the node's files are the only copy, even if they are damaged, and the node must not start.
//!
//! The rest of the disk may not show which case applies: the flushed state can be older than the
//! last membership changes, and the log that contained those changes is lost. This information is
//! therefore kept in a separate file, `PEERS`. The file is updated whenever an applied membership
//! changes the information, and before the log entry with that membership may be dropped.
//!
//! The file records the applied index at which it was written. A later membership in the log or the
//! state takes precedence.
//!
//! The file also stores whether the configuration had `joining` set. If `joining` was not set when
//! the file was written and is set now, an operator has since confirmed that there are other
//! members. That confirmation is newer information than anything on this disk.
//!
//! Caveat: the file is only a hint for use after a loss. An unreadable file is treated as missing.

use crate::disk::marker::Marker;
use raft::{LogIndex, Membership, NodeId};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use storage::durable::{seal_with, unseal_with};
use storage::wal::disk::Disk;

/// The contents of the file `PEERS`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Peers {
    /// The applied index at which the file was written.
    pub index: LogIndex,
    /// Whether others could repair this node.
    pub can_repair: bool,
    /// Whether the configuration said that this node joins, or has joined, an existing group.
    pub joining: bool,
}

/// The file `PEERS` and its contents. Clones write the same file.
#[derive(Clone)]
pub struct PeersNote {
    marker: Marker,
    own: NodeId,
    joining: bool,
    noted: Option<Peers>,
}

impl PeersNote {
    /// Reads the file of node `own`. `joining` is the value in its configuration.
    ///
    /// # Errors
    /// When the file cannot be read.
    pub fn open(data_dir: Arc<dyn Disk>, own: NodeId, joining: bool) -> io::Result<PeersNote> {
        let marker = Marker::new(data_dir, "PEERS");
        let noted = marker.read()?.and_then(|text| decode(&text));
        Ok(PeersNote { marker, own, joining, noted })
    }

    /// Returns the path of the file, for messages.
    #[must_use]
    pub fn path(&self) -> PathBuf {
        self.marker.path()
    }

    /// Returns the contents, or `None` if there is no readable file.
    #[must_use]
    pub fn noted(&self) -> Option<Peers> {
        self.noted
    }

    /// Whether `joining` is set in the configuration and was not set when the file was written,
    /// which means that an operator confirms that there are other members. If there is no file, the
    /// setting comes from provisioning.
    #[must_use]
    pub fn is_overruled(&self) -> bool {
        self.joining && self.noted.is_none_or(|noted| !noted.joining)
    }

    /// Records that the state has applied `index` and has this membership. Writes the file if its
    /// contents changed; it is durable when this returns.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn follow(&mut self, index: LogIndex, membership: &Membership) -> io::Result<()> {
        if membership.is_empty() {
            return Ok(());
        }
        let peers = Peers { index, can_repair: others_can_repair(self.own, membership), joining: self.joining };
        // After a crash the state may be older than the file.
        let has_changed =
            self.noted.is_none_or(|noted| index >= noted.index && Peers { index: noted.index, ..peers } != noted);
        if has_changed {
            self.marker.write(&encode(peers))?;
            self.noted = Some(peers);
        }
        Ok(())
    }

    /// Records that others could repair this node at `index`, in a directory that has lost the file.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn restore(self, index: LogIndex) -> io::Result<()> {
        self.marker.write(&encode(Peers { index, can_repair: true, joining: self.joining }))
    }
}

/// Whether each voter set of `membership` has a voter other than `own`. With two voters, neither
/// can do without the other, but the group may have grown since, so one other voter is enough.
#[must_use]
pub fn others_can_repair(own: NodeId, membership: &Membership) -> bool {
    let has_others = |voters: &[NodeId]| voters.iter().any(|voter| *voter != own);
    has_others(membership.voters()) && (!membership.is_joint() || has_others(membership.voters_outgoing()))
}

fn encode(peers: Peers) -> String {
    let word = |yes: bool| if yes { "yes" } else { "no" };
    let text = format!("index {} peers {} joining {}", peers.index, word(peers.can_repair), word(peers.joining));
    seal_with(&text, " ")
}

fn decode(text: &str) -> Option<Peers> {
    let flag = |word: &str| match word {
        "yes" => Some(true),
        "no" => Some(false),
        _ => None,
    };
    let words: Vec<&str> = unseal_with(text, " ")?.split_ascii_whitespace().collect();
    let ["index", index, "peers", can_repair, "joining", joining] = words[..] else { return None };
    Some(Peers { index: LogIndex(index.parse().ok()?), can_repair: flag(can_repair)?, joining: flag(joining)? })
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{MemberRole, MembershipChange};
    use std::fs;
    use std::path::Path;
    use storage::wal::disk::RealDisk;

    fn open(folder: &Path, joining: bool) -> PeersNote {
        PeersNote::open(Arc::new(RealDisk::create(folder).unwrap()), NodeId(1), joining).unwrap()
    }

    fn of(voters: &[u64]) -> Membership {
        Membership::new(voters.iter().copied().map(NodeId))
    }

    #[test]
    fn the_note_follows_what_is_applied_and_outlives_the_process() {
        let folder = tempfile::tempdir().unwrap();
        let mut note = open(folder.path(), false);
        assert_eq!(note.noted(), None);
        for (index, voters, can_repair) in [(0, &[1][..], false), (7, &[1, 2, 3], true), (9, &[1], false)] {
            note.follow(LogIndex(index), &of(voters)).unwrap();
            let expected = Peers { index: LogIndex(index), can_repair, joining: false };
            assert_eq!(note.noted(), Some(expected));
            assert_eq!(open(folder.path(), false).noted(), Some(expected));
        }
    }

    #[test]
    fn a_state_that_went_back_does_not_take_the_note_back() {
        let folder = tempfile::tempdir().unwrap();
        let mut note = open(folder.path(), false);
        note.follow(LogIndex(7), &of(&[1, 2, 3])).unwrap();
        note.follow(LogIndex(3), &of(&[1])).unwrap();
        note.follow(LogIndex(8), &Membership::default()).unwrap();
        assert!(open(folder.path(), false).noted().unwrap().can_repair);
    }

    #[test]
    fn an_operators_later_word_counts_for_more() {
        let folder = tempfile::tempdir().unwrap();
        open(folder.path(), false).follow(LogIndex(4), &of(&[1])).unwrap();
        assert!(!open(folder.path(), false).is_overruled());
        let mut note = open(folder.path(), true);
        assert!(note.is_overruled());
        note.follow(LogIndex(5), &of(&[1])).unwrap();
        assert!(!open(folder.path(), true).is_overruled(), "the note was made when that was known");
    }

    #[test]
    fn a_note_that_cannot_be_read_is_none() {
        let folder = tempfile::tempdir().unwrap();
        let mut note = open(folder.path(), false);
        note.follow(LogIndex(7), &of(&[1, 2, 3])).unwrap();
        let text = fs::read_to_string(note.path()).unwrap();
        for damaged in [String::new(), text.replace("yes", "no"), text.replace('7', "8"), format!("{text} ")] {
            fs::write(note.path(), damaged).unwrap();
            assert_eq!(open(folder.path(), false).noted(), None);
        }
    }

    #[test]
    fn nobody_repairs_the_only_voter_of_either_half_of_a_change() {
        let change = |roles: &[(u64, MemberRole)]| MembershipChange {
            roles: roles.iter().map(|(id, role)| (NodeId(*id), *role)).collect(),
            context: None,
        };
        let growing = of(&[1]).changed(&change(&[(2, MemberRole::Voter), (3, MemberRole::Voter)])).unwrap();
        let shrinking = of(&[1, 2]).changed(&change(&[(2, MemberRole::Removed)])).unwrap();
        for membership in [of(&[1]), growing, shrinking] {
            assert!(!others_can_repair(NodeId(1), &membership), "{membership:?}");
        }
        assert!(others_can_repair(NodeId(1), &of(&[2])), "a learner beside the only voter");
        assert!(others_can_repair(NodeId(1), &of(&[1, 2])));
    }
}
