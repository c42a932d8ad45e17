//! What this node knows about its own health and the cluster's (`docs/decisions/0023-health.md`).
//!
//! `maintenance::health` collects the observations, and [`protocol::health`] assesses them.

mod history;
mod report;

pub(crate) use history::{Assessment, History};

use crate::clock::wall_clock_ms;
use crate::metrics::Metrics;
use crate::service::local_node::LocalNode;
use parking_lot::Mutex;
use protocol::health::{Kind, Level};
use protocol::proto::operations::{BackupTrouble, LinkInUse};
use raft::NodeId;
use replica::consensus::driver::{Readiness, Symptoms};
use replica::disk::marker::Marker;
use report::Commits;
use std::sync::Arc;
use std::time::{Duration, Instant};
use storage::wal::disk::Disk;

/// Even a slow disk finishes a step of the scrub within this time.
const SCRUB_STEP_TIME_MAX: Duration = Duration::from_secs(60);

/// The latest verdict, its history, and the facts that this node contributes to the next verdict.
pub(crate) struct Health {
    pub(crate) history: Mutex<History>,
    /// Why this node cannot send requests to the leader.
    pub(crate) forwarding_error: Mutex<Option<String>>,
    /// Why this node cannot connect to the peer port of the leader.
    pub(crate) leader_link_error: Mutex<Option<String>>,
    pub(crate) links: Mutex<Vec<LinkInUse>>,
    metrics: Arc<Metrics>,
    node: Arc<LocalNode>,
    /// Whether a start without data is expected of this node, and nothing shows that it has had any.
    started_empty: bool,
    /// The setting `api.insecure_allow_anonymous`.
    allows_anonymous: bool,
    commits: Mutex<Commits>,
    /// When the latest backup was stored, in seconds since 1970.
    last_backup: Mutex<Option<u64>>,
    backup_marker: Marker,
    /// Up to when a continuous backup has stored all changes, in seconds since 1970.
    backed_up_through: Mutex<Option<u64>>,
    /// What a continuous backup has last said about itself, and when.
    pub(crate) backup_trouble: Mutex<Option<(BackupTrouble, Instant)>>,
}

impl Health {
    pub(crate) fn new(
        node: Arc<LocalNode>,
        metrics: Arc<Metrics>,
        data_dir: Arc<dyn Disk>,
        started_empty: bool,
        allows_anonymous: bool,
    ) -> Health {
        let backup_marker = Marker::new(data_dir, "last-backup");
        // The other members know the time too, so an unreadable file does no harm.
        let last_backup = backup_marker.read().ok().flatten().and_then(|text| text.trim().parse().ok());
        Health {
            history: Mutex::default(),
            forwarding_error: Mutex::default(),
            leader_link_error: Mutex::default(),
            links: Mutex::default(),
            metrics,
            node,
            started_empty,
            allows_anonymous,
            commits: Mutex::default(),
            last_backup: Mutex::new(last_backup),
            backup_marker,
            backed_up_through: Mutex::default(),
            backup_trouble: Mutex::default(),
        }
    }

    /// Returns the latest assessment, or `None` just after the start.
    pub(crate) fn assessment(&self) -> Option<Arc<Assessment>> {
        self.history.lock().latest()
    }

    /// Returns the reason why a write through this node would fail now, according to the verdict.
    ///
    /// It leaves out the problems that a node sees directly, such as a missing leader, because the
    /// verdict learns of their end only seconds later.
    pub(crate) fn obstacle(&self, node: u64) -> Option<String> {
        let assessment = self.assessment()?;
        let problem = assessment.verdict.problems.iter().find(|problem| {
            let is_direct = matches!(
                problem.kind,
                Kind::Unreachable | Kind::UnderRepair | Kind::Stalled | Kind::Unfit | Kind::NotAMember
            );
            let is_own = problem.node == Some(node) && problem.level == Level::Degraded && !is_direct;
            is_own || matches!(problem.kind, Kind::NoWorkingMajority | Kind::Diverged)
        })?;
        Some(problem.message.clone())
    }

    /// Returns what the driver needs to grade this node. It never waits for the disk.
    pub(crate) fn symptoms(&self) -> Symptoms {
        let vitals = &self.metrics.vitals;
        let poor_links =
            self.links.lock().iter().filter(|it| it.is_lossy || it.is_congested).map(|it| NodeId(it.to)).collect();
        let flush_wait = self.node.shared.reader().engine().flush_wait();
        let disk_wait = vitals.disk_wait().max(self.read_wait());
        let found = self.node.findings.lock();
        Symptoms {
            sync_time: vitals.sync_time(),
            read_time: vitals.read_time(),
            disk_wait,
            flush_wait,
            has_read_errors: found.read_error.is_some(),
            needs_repair: found.damage().is_some(),
            since_verified: found.verified_at.map(|at| at.elapsed()),
            poor_links,
        }
    }

    /// Returns the reason why clients should prefer other nodes. Health checks ask this first, because the status
    /// of such a node may wait for its disk.
    pub(crate) fn unfitness(&self) -> Option<&'static str> {
        match self.metrics.vitals.of_driver.lock().readiness {
            Readiness::Ready => None,
            Readiness::Slow => Some("this node's disk or network is slow, and other nodes work better\n"),
            Readiness::Unfit => Some("this node cannot apply entries or read its data at the moment\n"),
        }
    }

    fn read_wait(&self) -> Duration {
        let scrub = self.metrics.vitals.scrub.wait().saturating_sub(SCRUB_STEP_TIME_MAX);
        self.metrics.vitals.read.wait().max(scrub).max(self.node.reads.stuck_for())
    }

    pub(crate) fn last_backup(&self) -> Option<u64> {
        self.last_backup.lock().filter(is_past)
    }

    pub(crate) fn backed_up_through(&self) -> Option<u64> {
        self.backed_up_through.lock().filter(is_past)
    }

    pub(crate) fn record_backed_up(&self, through: u64) {
        let mut known = self.backed_up_through.lock();
        *known = Some(through).filter(is_past).max(known.filter(is_past));
    }

    /// Records that a backup was stored at this time, unless a later backup is known.
    pub(crate) fn record_backup(&self, time: u64) {
        let mut last_backup = self.last_backup.lock();
        if Some(time).filter(is_past) <= last_backup.filter(is_past) {
            return;
        }
        *last_backup = Some(time);
        let marker = self.backup_marker.clone();
        // Nothing waits for the write, because the disk may hang.
        tokio::task::spawn_blocking(move || {
            if let Err(error) = marker.write(&time.to_string()) {
                tracing::warn!(%error, "cannot record the time of the latest backup");
            }
        });
    }
}

/// A time in the future comes from a wrong clock, and would silence the warnings about old backups until then.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "`Option::filter` passes a reference")]
fn is_past(seconds: &u64) -> bool {
    *seconds <= wall_clock_ms() / 1000
}
