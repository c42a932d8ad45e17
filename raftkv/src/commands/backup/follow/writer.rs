//! Appends the new log entries to one chain.

use super::feed::Feed;
use crate::commands::backup::chain::Head;
use crate::commands::backup::destination::Destination;
use crate::commands::backup::names::BackupName;
use anyhow::Context;
use backup::{Lineage, Recipients, seal};
use prost::Message;
use protocol::formats::unix_milliseconds;
use protocol::proto::operations::LogEntries;
use std::time::{Duration, Instant, SystemTime};

/// A file ends after the part of the log with which it reaches this size.
const FILE_BYTES: usize = 8 << 20;
/// How often the writer makes sure that the full backup still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Two clocks agree if they differ by no more than this.
pub(super) const CLOCK_TOLERANCE_MS: u64 = 1_000;

pub(super) struct ChainWriter {
    pub(super) name: BackupName,
    /// What has been stored.
    pub(super) head: Head,
    /// Whether the full backup is complete.
    pub(super) has_full: bool,
    /// The ID under which the nodes keep the log for this chain.
    pub(super) backup: u64,
    checked_at: Option<Instant>,
}

/// The result of one step.
pub(super) enum Extended {
    Complete,
    /// There are more entries.
    Partly,
    /// The chain cannot be continued for this reason.
    Broken(String),
}

impl ChainWriter {
    pub(super) fn new(name: BackupName, head: Head, has_full: bool, backup: u64) -> ChainWriter {
        ChainWriter { name, head, has_full, backup, checked_at: None }
    }

    /// Stores at most one file of changes, and then the head. After an error, the next call repeats both.
    pub(super) fn extend(
        &mut self,
        feed: &mut Feed,
        destination: &Destination,
        recipients: Option<&Recipients>,
    ) -> anyhow::Result<Extended> {
        // After a failure, the destination may have come back empty.
        let checked_at = self.checked_at.take().filter(|at| at.elapsed() < CHECK_INTERVAL);
        if self.has_full && checked_at.is_none() && !destination.has(&self.name.full())? {
            return Ok(Extended::Broken(format!("{} has been removed", self.name.full())));
        }
        let began_ms = unix_milliseconds(SystemTime::now());
        let (mut head, mut entries, mut bytes, mut complete_at_ms) = (self.head, Vec::new(), 0, None);
        while complete_at_ms.is_none() && bytes < FILE_BYTES {
            let Some(part) = feed.after(self.backup, head.place())? else {
                if entries.is_empty() {
                    return Ok(Extended::Broken(format!(
                        "no node has the changes after entry {} any more",
                        head.index
                    )));
                }
                break;
            };
            anyhow::ensure!(
                !part.entries.is_empty() || part.complete_at_ms.is_some(),
                "the node's log is behind its state"
            );
            let lineage = Lineage::parse(&part.lineage)?;
            // The name has a revision from before any later upgrade, unlike the head.
            if !lineage.continues(&head.lineage, self.name.revision) {
                return Ok(Extended::Broken("the cluster was restored or replaced".to_owned()));
            }
            let end = part.end.unwrap_or_default();
            head.through_revision.get_or_insert(head.revision);
            head = Head { index: end.index, term: end.term, hash: end.hash, revision: part.revision, lineage, ..head };
            if let Some(doubt) = part.doubt {
                head.add_doubt(doubt);
            }
            if let Some(node_ms) = part.complete_at_ms {
                head.through_revision = Some(part.revision);
                // One clock that is fast must not make the chain claim times that it lacks.
                head.through_ms = node_ms.max(part.latest_ms()).min(began_ms).max(head.from_ms);
                let skew_ms =
                    began_ms.saturating_sub(node_ms).max(node_ms.saturating_sub(unix_milliseconds(SystemTime::now())));
                if skew_ms > CLOCK_TOLERANCE_MS {
                    head.skew_ms = head.skew_ms.max(skew_ms);
                    head.skew_index = head.index;
                }
            }
            bytes += part.entries.iter().map(Message::encoded_len).sum::<usize>();
            complete_at_ms = part.complete_at_ms;
            entries.extend(part.entries);
        }
        if !entries.is_empty() {
            let name = self.name.changes(&(self.head.index + 1..=head.index));
            let file = seal(&name, &LogEntries { entries }.encode_to_vec(), recipients)?;
            destination.put(&name, file).with_context(|| format!("cannot store {name}"))?;
        }
        self.head = head;
        if self.has_full && head.index >= head.from_index {
            head.write(destination, &self.name)?;
        }
        self.checked_at = checked_at.or(Some(Instant::now()));
        Ok(if complete_at_ms.is_some() { Extended::Complete } else { Extended::Partly })
    }
}
