//! The leader's view of one peer, and the flow control for sending to it.
//!
//! ```text
//!            append confirmed                    needs compacted entries
//!   Probe ───────────────────▶ Replicate     Probe, Replicate ───────────────▶ Snapshot
//!     ▲ ◀─── refused, lost,        │                                             │
//!     │      unreachable ──────────┘                                             │
//!     └──────────────── snapshot sent, or an acknowledgement past the log's start
//! ```
//!
//! `Probe` sends one append, and repeats it without its entries with each heartbeat. `Replicate` sends
//! appends without waiting for responses, up to a limit of messages and bytes, and checks with each
//! heartbeat whether all appends have arrived. `Snapshot` only sends snapshot offers. Heartbeats
//! are sent in every state. A heartbeat is an empty append at a position that the peer is known to
//! have, so it is never refused.

use crate::log_loss::LogLoss;
use crate::{Config, Instant, LogIndex, LogRange, RepairId};
use alloc::collections::VecDeque;

/// How the leader sends to a peer (Raft §5.3, thesis §10.2.2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Replication {
    /// One append at a time, to find the last position that both logs share.
    Probe,
    /// Appends in a pipeline.
    Replicate,
    /// The entries that the peer needs have been compacted, so it is offered a snapshot.
    Snapshot,
}

/// One unacknowledged append.
#[derive(Debug, Clone, Copy)]
struct InflightAppend {
    last: LogIndex,
    bytes: usize,
}

/// The state of one peer on the leader.
#[derive(Debug, Clone)]
pub(crate) struct Progress {
    /// The highest index that is known to match and to be durable on the peer.
    pub(crate) matched: LogIndex,
    /// The index of the next entry to send.
    pub(crate) next: LogIndex,
    replication: Replication,
    /// In `Probe`: nothing more is sent before a response or the next heartbeat.
    waiting: bool,
    /// In `Probe`: whether an append from `next` has been sent.
    has_probed: bool,
    inflight: VecDeque<InflightAppend>,
    inflight_bytes: usize,
    /// The time since which at least one append has always been unacknowledged.
    inflight_since: Instant,
    /// The time of the peer's last response in this term or, before its first response, the time at
    /// which it became a peer.
    pub(crate) heard_at: Instant,
    /// Whether the peer has responded in this term.
    pub(crate) heard: bool,
    /// The newest read round that the peer has echoed (thesis §6.4).
    pub(crate) read_round: u64,
    /// The highest commit index that was sent to the peer in an append that covers that index, or the
    /// highest promise.
    pub(crate) commit_sent: LogIndex,
    /// Set if the peer has lost persistent state and is not repaired yet. Its responses do not
    /// count toward a quorum (`repair.rs`).
    pub(crate) repair: Option<RepairId>,
    /// Whether the peer refuses entries that it had acknowledged (`log_loss.rs`).
    pub(crate) log_loss: LogLoss,
    /// A reported loss that differs from `repair` and may already be repaired, and the read round
    /// that was started to find out.
    pub(crate) reported: Option<(RepairId, u64)>,
    /// Entries that are being read from disk for the peer.
    pub(crate) load: Option<LogRange>,
    /// Whether the next entry on disk exceeds the remaining in-flight limit. If so, nothing more is
    /// read until all appends are acknowledged.
    waits_for_idle: bool,
}

impl Progress {
    /// Creates the state of a peer about which nothing is known (Raft Figure 2: nextIndex,
    /// matchIndex).
    pub(crate) fn new(next: LogIndex, now: Instant, config: &Config) -> Progress {
        Progress {
            matched: LogIndex::ZERO,
            next,
            replication: Replication::Probe,
            waiting: false,
            has_probed: false,
            inflight: VecDeque::with_capacity(config.inflight_messages_max),
            inflight_bytes: 0,
            inflight_since: now,
            heard_at: now,
            heard: false,
            read_round: 0,
            commit_sent: LogIndex::ZERO,
            repair: None,
            log_loss: LogLoss::None,
            reported: None,
            load: None,
            waits_for_idle: false,
        }
    }

    /// Resets the state of a peer that has lost its log. The leader probes from `next` on.
    pub(crate) fn forget(&mut self, next: LogIndex, id: RepairId, now: Instant, config: &Config) {
        *self = Progress { repair: Some(id), ..Progress::new(next, now, config) };
    }

    /// Returns whether the peer has or may have lost persistent state. Such a peer must not become
    /// a voter.
    pub(crate) fn may_have_lost_state(&self) -> bool {
        self.repair.is_some() || self.reported.is_some()
    }

    /// Returns whether the peer's acknowledgements count towards majorities.
    pub(crate) fn counts(&self) -> bool {
        self.repair.is_none() && !self.log_loss.is_lost()
    }

    pub(crate) fn replication(&self) -> Replication {
        self.replication
    }

    /// Returns whether there are no unacknowledged appends.
    pub(crate) fn is_idle(&self) -> bool {
        self.inflight.is_empty()
    }

    pub(crate) fn inflight(&self) -> (usize, usize) {
        (self.inflight.len(), self.inflight_bytes)
    }

    /// Probes again for the last shared position, from `next` on.
    pub(crate) fn probe_from(&mut self, next: LogIndex) {
        self.replication = Replication::Probe;
        self.waiting = false;
        self.has_probed = false;
        self.next = next.max(self.matched.next());
        self.inflight.clear();
        self.inflight_bytes = 0;
        self.load = None;
        self.waits_for_idle = false;
    }

    /// Switches to offering a snapshot.
    pub(crate) fn need_snapshot(&mut self) {
        self.probe_from(self.next);
        self.replication = Replication::Snapshot;
    }

    /// Delays the next probe until the next heartbeat.
    pub(crate) fn wait_for_heartbeat(&mut self) {
        self.waiting = true;
    }

    /// Allows an unanswered probe to be repeated, because a heartbeat is due.
    pub(crate) fn stop_waiting(&mut self) {
        self.waiting = false;
    }

    /// Returns whether the next append repeats a probe, and must therefore have no entries. The first
    /// probe may still be on its way. A copy for each heartbeat would then queue up behind it, and a slow
    /// link would have to deliver all of them before the next entry.
    pub(crate) fn repeats_probe(&self) -> bool {
        self.has_probed
    }

    /// Returns the payload bytes that may be sent now; `None` if no message may be sent.
    pub(crate) fn allowance(&self, config: &Config) -> Option<usize> {
        if self.load.is_some() {
            return None;
        }
        match self.replication {
            Replication::Snapshot => None,
            Replication::Probe => (!self.waiting).then_some(config.append_bytes_max),
            Replication::Replicate if self.inflight.is_empty() => Some(config.append_bytes_max),
            Replication::Replicate => {
                let left = config.inflight_bytes_max.saturating_sub(self.inflight_bytes);
                (self.inflight.len() < config.inflight_messages_max && left > 0)
                    .then_some(left.min(config.append_bytes_max))
            }
        }
    }

    /// Returns whether an append of `bytes` is within the limits. One append is always allowed.
    pub(crate) fn fits(&self, bytes: usize, config: &Config) -> bool {
        self.inflight.is_empty() || self.inflight_bytes.saturating_add(bytes) <= config.inflight_bytes_max
    }

    /// Returns whether entries may be read from disk for the peer. The in-flight limit must allow a
    /// whole append, or the read could be wasted.
    pub(crate) fn may_load(&self, config: &Config) -> bool {
        let left = config.inflight_bytes_max.saturating_sub(self.inflight_bytes);
        self.inflight.is_empty() || (!self.waits_for_idle && left >= config.append_bytes_max)
    }

    /// Records that an entry read from disk does not fit.
    pub(crate) fn does_not_fit(&mut self) {
        self.load = None;
        self.waits_for_idle = true;
    }

    /// Records that an append was sent.
    pub(crate) fn sent(&mut self, last: LogIndex, bytes: usize, now: Instant) {
        match self.replication {
            Replication::Probe => (self.waiting, self.has_probed) = (true, true),
            Replication::Replicate => {
                assert!(last >= self.next, "an append up to {last} was sent where {} was next", self.next);
                if self.inflight.is_empty() {
                    self.inflight_since = now;
                }
                self.inflight.push_back(InflightAppend { last, bytes });
                self.inflight_bytes += bytes;
                self.next = last.next();
            }
            Replication::Snapshot => panic!("an append up to {last} was sent to a peer that needs a snapshot"),
        }
    }

    /// Records that the peer has acknowledged everything up to `index`. `log_start` is the start of
    /// the leader's log.
    pub(crate) fn acknowledged(&mut self, index: LogIndex, log_start: LogIndex) {
        self.matched = self.matched.max(index);
        while let Some(append) = self.inflight.front().filter(|append| append.last <= self.matched) {
            self.inflight_bytes -= append.bytes;
            self.inflight.pop_front();
        }
        self.waits_for_idle &= !self.inflight.is_empty();
        let confirmed = match self.replication {
            Replication::Probe => index.next() >= self.next,
            Replication::Replicate => false,
            Replication::Snapshot => index >= log_start,
        };
        if confirmed {
            self.probe_from(index.next());
            self.replication = Replication::Replicate;
        }
        self.next = self.next.max(self.matched.next());
        // A read from disk that starts elsewhere is no longer needed.
        self.load = self.load.filter(|load| load.first == self.next);
    }

    /// Returns whether a refusal after `previous` refers to the latest append, and not to an older
    /// append.
    pub(crate) fn refusal_is_current(&self, previous: LogIndex) -> bool {
        match self.replication {
            Replication::Probe => previous.next() == self.next,
            Replication::Replicate => previous > self.matched,
            Replication::Snapshot => false,
        }
    }

    /// Records that an append up to `covered` has told the peer the commit index.
    pub(crate) fn note_commit_sent(&mut self, commit: LogIndex, covered: LogIndex) {
        self.commit_sent = self.commit_sent.max(commit.min(covered));
    }

    /// Returns whether the peer has responded within an election timeout.
    pub(crate) fn is_responsive(&self, now: Instant, config: &Config) -> bool {
        now.since(self.heard_at) < config.election_timeout
    }

    /// Returns whether the peer's unacknowledged appends must be considered lost, because it has
    /// been silent for too long. A peer that responds either reports missing entries itself
    /// (`Leader::probe_inflight`), or has them and waits for its disk.
    pub(crate) fn seems_lost(&self, now: Instant, config: &Config) -> bool {
        self.replication == Replication::Replicate
            && !self.inflight.is_empty()
            && now.since(self.inflight_since.max(self.heard_at)) >= config.election_timeout
    }

    /// Panics unless the state of the peer is consistent.
    pub(crate) fn check(&self, log_last: LogIndex, config: &Config) {
        assert!(self.matched < self.next, "matched {} is not before next {}", self.matched, self.next);
        assert!(self.matched <= log_last, "matched {} is after the log's end {log_last}", self.matched);
        let (messages, bytes) = self.inflight();
        assert!(messages <= config.inflight_messages_max, "{messages} appends under way");
        assert!(messages <= 1 || bytes <= config.inflight_bytes_max, "{messages} appends under way with {bytes} bytes");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::NodeId;

    fn config() -> Config {
        Config { inflight_messages_max: 3, inflight_bytes_max: 100, append_bytes_max: 40, ..Config::new(NodeId(1)) }
    }

    fn replicating() -> Progress {
        let mut progress = Progress::new(LogIndex(5), Instant::ORIGIN, &config());
        progress.acknowledged(LogIndex(4), LogIndex::ZERO);
        assert_eq!(progress.replication(), Replication::Replicate);
        progress
    }

    #[test]
    fn probe_sends_one_append_until_answered_or_the_next_heartbeat() {
        let mut progress = Progress::new(LogIndex(5), Instant::ORIGIN, &config());
        assert_eq!(progress.allowance(&config()), Some(40));
        progress.sent(LogIndex(6), 20, Instant::ORIGIN);
        assert_eq!(progress.allowance(&config()), None);
        assert_eq!(progress.next, LogIndex(5));
        progress.stop_waiting();
        assert_eq!(progress.allowance(&config()), Some(40));
    }

    #[test]
    fn pipeline_is_limited_in_messages() {
        let mut progress = replicating();
        for last in 5..8 {
            assert!(progress.allowance(&config()).is_some());
            progress.sent(LogIndex(last), 1, Instant::ORIGIN);
        }
        assert_eq!(progress.allowance(&config()), None);
        progress.acknowledged(LogIndex(6), LogIndex::ZERO);
        assert_eq!(progress.inflight(), (1, 1));
        assert!(progress.allowance(&config()).is_some());
    }

    #[test]
    fn pipeline_is_limited_in_bytes_but_lets_one_append_through() {
        let mut progress = replicating();
        assert!(progress.fits(1000, &config()));
        progress.sent(LogIndex(5), 90, Instant::ORIGIN);
        assert_eq!(progress.allowance(&config()), Some(10));
        assert!(progress.fits(10, &config()) && !progress.fits(11, &config()));
    }

    #[test]
    fn nothing_is_read_from_disk_before_a_whole_append_has_room() {
        let mut progress = replicating();
        progress.sent(LogIndex(5), 60, Instant::ORIGIN);
        assert!(progress.may_load(&config()));
        progress.sent(LogIndex(6), 1, Instant::ORIGIN);
        assert!(!progress.may_load(&config()));
        progress.acknowledged(LogIndex(5), LogIndex::ZERO);
        assert!(progress.may_load(&config()));
        progress.does_not_fit();
        assert!(!progress.may_load(&config()));
        progress.acknowledged(LogIndex(6), LogIndex::ZERO);
        assert!(progress.may_load(&config()));
    }

    #[test]
    fn acknowledgement_short_of_the_probe_does_not_start_the_pipeline() {
        let mut progress = Progress::new(LogIndex(5), Instant::ORIGIN, &config());
        progress.acknowledged(LogIndex(3), LogIndex::ZERO);
        assert_eq!(
            (progress.replication(), progress.matched, progress.next),
            (Replication::Probe, LogIndex(3), LogIndex(5))
        );
    }

    #[test]
    fn stale_refusals_are_told_from_current_ones() {
        let mut progress = replicating();
        progress.sent(LogIndex(5), 1, Instant::ORIGIN);
        assert!(!progress.refusal_is_current(LogIndex(4)));
        assert!(progress.refusal_is_current(LogIndex(5)));
        progress.probe_from(LogIndex(5));
        assert!(progress.refusal_is_current(LogIndex(4)) && !progress.refusal_is_current(LogIndex(5)));
    }

    #[test]
    fn snapshot_ends_with_an_acknowledgement_at_or_after_the_start_of_the_log() {
        let mut progress = Progress::new(LogIndex(5), Instant::ORIGIN, &config());
        progress.need_snapshot();
        assert_eq!(progress.allowance(&config()), None);
        progress.acknowledged(LogIndex(9), LogIndex(10));
        assert_eq!(progress.replication(), Replication::Snapshot);
        progress.acknowledged(LogIndex(10), LogIndex(10));
        assert_eq!((progress.replication(), progress.next), (Replication::Replicate, LogIndex(11)));
    }

    #[test]
    fn probing_never_goes_below_what_matched() {
        let mut progress = replicating();
        progress.probe_from(LogIndex(2));
        assert_eq!(progress.next, LogIndex(5));
    }
}
