//! Sends a leader's entries to its peers: appends, heartbeats and snapshot offers.
//!
//! For entries in memory, an action contains only the range of their indexes, and the caller
//! attaches the entries to the message. Other entries are read from disk first. A heartbeat is an
//! empty append at a position that the peer is known to have. It is therefore never refused, it may
//! overtake appends with entries, and it changes the peer's term in the same way as any other
//! append.
//!
//! A lost append is noticed when the next append is refused. If no other append follows, the leader
//! sends a probe with its heartbeat: an empty append after the last entry. A peer that is missing
//! an entry refuses the probe, and gets the missing entries at once. A peer that has received all
//! entries and merely has a slow disk accepts the probe, and nothing is sent twice.
//!
//! The probe should not overtake the entries, or it would be refused unnecessarily. A probe carries
//! no read round (see `read.rs`), so a transport with several streams can distinguish a probe from
//! a heartbeat.
//!
//! Every append carries the leader's full commit index (Raft Figure 2, AppendEntries). The peer
//! knows which entries the append covers, and applies the commit index only up to the last of those
//! entries. Even a peer that is behind therefore learns how far the log is committed.

use crate::leader::Leader;
use crate::log::well_formed;
use crate::progress::Replication;
use crate::state::Core;
use crate::{Actions, Body, Entry, Load, LogIndex, LogPosition, LogRange, Message, NodeId, Send};
use alloc::vec::Vec;

impl Leader {
    /// Sends every peer everything that may be sent.
    pub(crate) fn send_all(&mut self, core: &Core, actions: &mut Actions) {
        for position in 0..self.peers.len() {
            let id = self.peers[position].id;
            self.send_to(core, id, actions);
        }
    }

    /// Sends one peer everything that may be sent: as many appends as fit, a request to read from
    /// disk, or the offer of a snapshot.
    pub(crate) fn send_to(&mut self, core: &Core, to: NodeId, actions: &mut Actions) {
        let read_round = self.read_round;
        let Some(progress) = self.progress_mut(to) else { return };
        while let Some(bytes_max) = progress.allowance(&core.config) {
            let Some(previous) = core.log.position(progress.next.previous()) else {
                progress.need_snapshot();
                self.offer_snapshot(core, to, actions);
                return;
            };
            let (range, bytes) = if progress.next > core.log.last_index() || progress.repeats_probe() {
                if progress.replication() == Replication::Replicate {
                    return;
                }
                (LogRange::EMPTY, 0)
            } else if progress.next < core.log.cache_first() {
                if !progress.may_load(&core.config) {
                    return;
                }
                let entries = LogRange { first: progress.next, last: core.log.cache_first().previous() };
                progress.load = Some(entries);
                actions.load.push(Load { peer: to, entries, bytes_max });
                return;
            } else {
                core.log.batch(progress.next, bytes_max)
            };
            if !progress.fits(bytes, &core.config) {
                return;
            }
            let last = if range.is_empty() { previous.index } else { range.last };
            progress.sent(last, bytes, core.now);
            progress.note_commit_sent(core.commit, last);
            let body = Body::Append { previous, commit: core.commit, read_round, entries: Vec::new() };
            actions.send.push(Send { to, message: Message::new(core.term(), body), entries: range });
        }
    }

    /// Sends entries that have been read from disk for a peer. If there are none, or not the
    /// requested entries, the next heartbeat tries again.
    pub(crate) fn on_loaded(&mut self, core: &Core, to: NodeId, entries: Vec<Entry>, actions: &mut Actions) {
        let read_round = self.read_round;
        let Some(progress) = self.progress_mut(to) else { return };
        let Some(asked) = progress.load else { return };
        if entries.first().is_some_and(|entry| entry.index != asked.first) {
            // These entries belong to a cancelled request. The result of the current request has
            // not arrived yet.
            return;
        }
        let previous = core.log.position(asked.first.previous());
        let usable = previous.filter(|previous| {
            well_formed(*previous, &entries, core.term())
                && entries.iter().all(|entry| core.log.holds(entry.position()))
        });
        let (Some(previous), Some(end)) = (usable, entries.last().map(|entry| entry.index)) else {
            progress.probe_from(asked.first);
            if previous.is_some() {
                progress.wait_for_heartbeat();
            }
            self.send_to(core, to, actions);
            return;
        };
        let bytes = entries.iter().map(|entry| entry.payload.len()).sum();
        if !progress.fits(bytes, &core.config) {
            // This is a single entry that is larger than the limit for appends. It is read again
            // when all pending appends are acknowledged.
            progress.does_not_fit();
            return;
        }
        progress.load = None;
        progress.sent(end, bytes, core.now);
        progress.note_commit_sent(core.commit, end);
        let body = Body::Append { previous, commit: core.commit, read_round, entries };
        core.send(to, body, actions);
        self.send_to(core, to, actions);
    }

    /// Sends heartbeats to all peers, and probes for lost appends.
    pub(crate) fn heartbeat_all(&mut self, core: &Core, actions: &mut Actions) {
        for position in 0..self.peers.len() {
            let peer = &mut self.peers[position];
            let (id, progress) = (peer.id, &mut peer.progress);
            progress.stop_waiting();
            if progress.seems_lost(core.now, &core.config) {
                progress.probe_from(progress.matched.next());
            }
            let needs_snapshot = progress.replication() == Replication::Snapshot;
            self.send_heartbeat(core, id, actions);
            if needs_snapshot {
                self.offer_snapshot(core, id, actions);
            } else {
                self.probe_inflight(core, id, actions);
                self.send_to(core, id, actions);
            }
        }
    }

    /// Sends an empty append at a position that the peer is known to have, or before the first
    /// entry.
    pub(crate) fn send_heartbeat(&mut self, core: &Core, to: NodeId, actions: &mut Actions) {
        let read_round = self.read_round;
        let Some(progress) = self.progress_mut(to) else { return };
        let previous = core.log.position(progress.matched).unwrap_or_default();
        progress.note_commit_sent(core.commit, previous.index);
        core.send(to, Body::Append { previous, commit: core.commit, read_round, entries: Vec::new() }, actions);
    }

    /// Sends a probe to check whether all pending appends have arrived.
    fn probe_inflight(&mut self, core: &Core, to: NodeId, actions: &mut Actions) {
        let Some(progress) = self.progress_mut(to) else { return };
        if progress.is_idle() {
            return;
        }
        let Some(previous) = core.log.position(progress.next.previous()) else {
            // The next entry for the peer has been compacted, so it needs a snapshot in any case.
            progress.probe_from(progress.matched.next());
            return;
        };
        progress.note_commit_sent(core.commit, previous.index);
        core.send(to, Body::Append { previous, commit: core.commit, read_round: 0, entries: Vec::new() }, actions);
    }

    /// Starts a read round with one peer. Responses that echo it were sent after this moment
    /// (thesis §6.4).
    pub(crate) fn start_round_with_peer(&mut self, core: &Core, peer: NodeId, actions: &mut Actions) {
        self.read_round += 1;
        self.lease.round_sent(self.read_round, core.now);
        self.send_heartbeat(core, peer, actions);
    }

    /// Sends the commit index to a peer that has been sent all entries. Other peers get it with the
    /// next append.
    pub(crate) fn send_commit_index(&mut self, core: &Core, to: NodeId, actions: &mut Actions) {
        let Some(progress) = self.progress(to) else { return };
        let is_quiet = progress.replication() == Replication::Replicate && progress.next > core.log.last_index();
        if is_quiet && progress.commit_sent < core.commit.min(progress.matched) {
            self.send_heartbeat(core, to, actions);
        }
    }

    /// Offers a snapshot (Raft §7).
    pub(crate) fn offer_snapshot(&self, core: &Core, to: NodeId, actions: &mut Actions) {
        core.send(to, Body::SnapshotOffer { position: core.log.start() }, actions);
    }

    /// Handles the end of a snapshot transfer to a peer. If it failed, the next heartbeat offers a
    /// snapshot again.
    pub(crate) fn on_snapshot_sent(
        &mut self,
        core: &Core,
        to: NodeId,
        position: Option<LogPosition>,
        actions: &mut Actions,
    ) {
        let Some(progress) = self.progress_mut(to) else { return };
        let start = core.log.start().index;
        let last = core.log.last_index();
        let usable = position.map(|position| position.index).filter(|index| *index >= start && *index <= last);
        if let Some(index) = usable
            && progress.replication() == Replication::Snapshot
        {
            progress.probe_from(index.next());
            // The peer still has to install the snapshot, so the first probe is sent with the next
            // heartbeat.
            progress.wait_for_heartbeat();
            self.send_heartbeat(core, to, actions);
        }
    }

    /// Handles lost messages to a peer. The leader has to probe for its position again, but not
    /// before the next heartbeat.
    pub(crate) fn on_unreachable(&mut self, to: NodeId) {
        let Some(progress) = self.progress_mut(to) else { return };
        if progress.replication() == Replication::Replicate {
            let matched: LogIndex = progress.matched;
            progress.probe_from(matched.next());
        }
        progress.wait_for_heartbeat();
    }
}
