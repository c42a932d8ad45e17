//! A node's report on its own condition. It never waits for the disk.

use super::Health;
use crate::clock::wall_clock_ms;
use crate::service::sharing::usage::LimitUse;
use protocol::proto::operations::{HistoryLimit, HistoryReach, Peer, Report, Restrictions};
use raft::{LogIndex, NodeId, PeerProgress, Replication, Role, Term};
use replica::cluster::migration::login_needs_certificate;
use replica::consensus::driver::{DriverStatus, Readiness};
use replica::serving::requests::explain;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};
use storage::payload::CompactionCause;

/// A peer is silent after this time, or after an election timeout if that is longer.
const SILENCE_MIN: Duration = Duration::from_secs(3);
const RECORD_INTERVAL: Duration = Duration::from_millis(500);
const RECORDS_MAX: usize = 256;
/// A continuous backup repeats its report much more often than this.
const BACKUP_TROUBLE_VALID_FOR: Duration = Duration::from_secs(15);

/// When the commit index had which value, from which the lag of a node is measured in time. A lag in
/// entries would not show a node that is stuck in a quiet cluster.
#[derive(Default)]
pub(super) struct Commits {
    term: Term,
    records: VecDeque<(Instant, LogIndex)>,
    /// The index that each peer has acknowledged, and when it was first seen.
    matched: BTreeMap<NodeId, (LogIndex, Instant)>,
}

impl Commits {
    fn record(&mut self, driver: &DriverStatus) {
        // A new leader first has to find out where its peers are.
        if std::mem::replace(&mut self.term, driver.term) != driver.term {
            self.records.clear();
        }
        let before = std::mem::take(&mut self.matched);
        for peer in &driver.peers {
            // A peer that needs a snapshot acknowledges nothing until it has installed it.
            let is_waiting = peer.replication != Replication::Snapshot;
            let unchanged = before.get(&peer.id).filter(|(matched, _)| is_waiting && *matched == peer.matched);
            self.matched.insert(peer.id, unchanged.copied().unwrap_or((peer.matched, Instant::now())));
        }
        let is_due = |(at, commit): &(Instant, LogIndex)| *commit < driver.commit && at.elapsed() >= RECORD_INTERVAL;
        if self.records.back().is_none_or(is_due) {
            self.records.push_back((Instant::now(), driver.commit));
        }
        if self.records.len() > RECORDS_MAX {
            self.records.pop_front();
        }
    }

    /// Returns how long at least the entry after `index` has been committed.
    fn lag_ms(&self, index: LogIndex) -> u64 {
        self.records.iter().find(|(_, commit)| *commit > index).map_or(0, |(at, _)| milliseconds(at.elapsed()))
    }

    /// Returns how long a peer has lacked committed entries without making progress.
    fn stalled_ms(&self, peer: NodeId) -> u64 {
        self.matched.get(&peer).map_or(0, |(index, since)| self.lag_ms(*index).min(milliseconds(since.elapsed())))
    }
}

impl Health {
    /// Returns the report, or `None` if the node is stopping.
    pub(crate) async fn report(&self) -> Option<Report> {
        let node = &self.node;
        let driver = node.reporter.ask_driver().await?;
        let vitals = &self.metrics.vitals;
        let mut commits = self.commits.lock();
        commits.record(&driver);
        let silence_max = SILENCE_MIN.max(node.settings.election_timeout());
        let peer = |peer: &PeerProgress| Peer {
            id: peer.id.0,
            matched: peer.matched.0,
            behind_ms: commits.lag_ms(peer.matched),
            silent_ms: (peer.silent_for > silence_max).then(|| milliseconds(peer.silent_for)),
            needs_snapshot: peer.replication == Replication::Snapshot,
            has_lost_log: peer.lost,
            stalled_ms: commits.stalled_ms(peer.id),
        };
        let (disk, (snapshot_attempts, snapshot_error)) = (vitals.disk.lock().clone(), vitals.snapshots());
        let (write_buckets, read_buckets) = node.times.buckets();
        let restriction = node.shared.reader().restrictions().strictest();
        let measured = *vitals.of_driver.lock();
        let found = node.findings.lock().clone();
        Some(Report {
            now_ms: wall_clock_ms(),
            is_replaying: node.is_replaying(),
            is_new: self.started_empty,
            restrictions: Some(self.restrictions()),
            disk_wait_ms: milliseconds(vitals.disk_wait()),
            disk_error: disk.error,
            disk_room_bytes: disk.room_bytes,
            is_disk_low: disk.need.is_some(),
            disk_need: disk.need,
            history: Some(self.history_reach()),
            backup_trouble: self
                .backup_trouble
                .lock()
                .and_then(|(trouble, at)| (at.elapsed() < BACKUP_TROUBLE_VALID_FOR).then_some(trouble)),
            apply_wait_ms: commits.lag_ms(driver.applied),
            snapshot_attempts,
            snapshot_error,
            is_receiving_snapshot: vitals.is_receiving_snapshot(),
            forwarding_error: self.forwarding_error.lock().clone(),
            leader_link_error: self.leader_link_error.lock().clone(),
            restriction_cause: restriction.map(|restriction| explain(restriction).0.to_owned()),
            restriction_advice: restriction.map(|restriction| explain(restriction).1.to_owned()),
            holds_leases: node.shared.reader().restrictions().holds_leases(),
            access_log_error: node.access_log.error(),
            last_backup: self.last_backup(),
            backed_up_through: self.backed_up_through(),
            peers: driver.peers.iter().map(peer).collect(),
            write_buckets,
            read_buckets,
            settings: Some(node.settings.list()),
            sync_us: microseconds(vitals.sync_time()),
            read_us: microseconds(vitals.read_time()),
            commit_us: measured.commit_time.map(microseconds),
            shortages: node
                .limit_uses(driver.role == Role::Leader)
                .into_iter()
                .filter_map(LimitUse::shortage)
                .collect(),
            compacted_early_ms: measured.since_early_compaction.map(milliseconds),
            links: self.links.lock().clone(),
            read_wait_ms: milliseconds(self.read_wait()),
            flush_wait_ms: milliseconds(node.shared.reader().engine().flush_wait()),
            is_unfit: measured.readiness == Readiness::Unfit,
            damage: found.damage(),
            read_error: found.read_error.map(|(_, error)| error),
            unusable_file: found.unusable_file,
            unserved_listeners: node.listeners.unserved(),
            advertised_urls: node.listeners.own_urls(),
            free_inodes: found.free_inodes,
            expiring_certificate: node.clients.first_to_expire(),
        })
    }

    fn restrictions(&self) -> Restrictions {
        let lists = self.node.clients.lists();
        let is_migrated = login_needs_certificate(&self.node.shared.reader().restrictions());
        Restrictions {
            revoked_count: lists.revoked_count() as u64,
            revoked_digest: lists.revoked_digest(),
            logs_writes: self.node.access_log.has_writes,
            lifts_login_certificate: is_migrated.then_some(self.allows_anonymous),
        }
    }

    fn history_reach(&self) -> HistoryReach {
        let reader = self.node.shared.reader();
        let past = &reader.restrictions().past;
        let times = *self.metrics.vitals.history.lock();
        let oldest_revision = reader.compacted_revision();
        // The time in the state stands still while nothing is written.
        let now_ms = times.offset_ms.map_or(reader.time_ms(), |offset| wall_clock_ms().saturating_sub_signed(offset));
        let hold = past.holds.iter().filter(|hold| hold.until_ms > now_ms).min_by_key(|hold| hold.revision);
        let limit = match past.compacted_by {
            None => HistoryLimit::Unknown,
            Some(CompactionCause::Request) => HistoryLimit::Client,
            Some(CompactionCause::Age) => HistoryLimit::Age,
            Some(CompactionCause::Count) => HistoryLimit::Revisions,
            Some(CompactionCause::LowSpace | CompactionCause::NoSpace) => HistoryLimit::Space,
        };
        HistoryReach {
            oldest_revision,
            oldest_time: times
                .oldest
                .filter(|(revision, _)| *revision == oldest_revision)
                .map(|(_, ms)| ms.div_ceil(1000)),
            limit: limit.into(),
            held_revision: hold.map(|hold| hold.revision),
            held_until: hold
                .zip(times.offset_ms)
                .map(|(hold, offset)| hold.until_ms.saturating_add_signed(offset) / 1000),
        }
    }
}

fn milliseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

fn microseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
