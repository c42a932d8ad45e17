//! The leader's audit task, which decides when each step runs.

use super::Auditor;
use protocol::proto::client::Member;
use raft::NodeId;
use replica::maintenance::Maintainer;
use replica::maintenance::audit::{self, WAIT_TIMEOUT, checkpoint, settings};
use replica::serving::requests::ReadLevel;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

/// Receipts that are requested within this time share a checkpoint.
const CHECKPOINT_PAUSE: Duration = Duration::from_millis(50);
/// How often the leader looks for keys and endorsements that are still missing.
const MEMBERS_INTERVAL: Duration = Duration::from_millis(250);
/// How often the leader asks all members for their keys even if no key is missing.
const KEYS_INTERVAL: Duration = Duration::from_secs(5);
/// How often a node checks whether it is the leader and auditing is on.
const IDLE_INTERVAL: Duration = Duration::from_secs(1);

/// Runs the leader's audit task until the future is dropped.
pub(in crate::maintenance) async fn lead(auditor: Arc<Auditor>) {
    // The loops run concurrently, so that an unresponsive member does not delay checkpoints.
    tokio::join!(make_checkpoints(&auditor), commit_keys(&auditor), endorse_key_sets(&auditor));
}

/// Returns the checkpoint interval if this node is the leader and auditing is on.
async fn interval(auditor: &Auditor) -> Option<Duration> {
    if !auditor.executor.leads() {
        return None;
    }
    settings(auditor).await.ok()??.interval_ms.map(Duration::from_millis)
}

/// Pauses briefly, and then waits until this node is the leader and auditing is on. A membership
/// change ends the pause immediately, because a voter that is needed for an endorsement may be the
/// next member to be removed.
async fn wait_for_next_round(auditor: &Auditor, changes: &mut watch::Receiver<()>) {
    let mut pause = MEMBERS_INTERVAL;
    loop {
        if timeout(pause, changes.changed()).await.is_ok() && auditor.executor.leads() {
            let _caught_up =
                timeout(WAIT_TIMEOUT, auditor.executor.service().readable(ReadLevel::Linearizable, None)).await;
        }
        if interval(auditor).await.is_some() {
            return;
        }
        pause = IDLE_INTERVAL;
    }
}

async fn make_checkpoints(auditor: &Auditor) {
    let (mut last, mut tick, mut is_failing) = (Instant::now(), Instant::now(), false);
    loop {
        let is_requested =
            timeout_at(tick + IDLE_INTERVAL, auditor.audit.checkpoint_requested.notified()).await.is_ok();
        tick = Instant::now();
        let Some(interval) = interval(auditor).await else { continue };
        if !is_requested && !is_failing && tick < last + interval {
            continue;
        }
        sleep_until(last + CHECKPOINT_PAUSE).await;
        tick = Instant::now();
        last = tick;
        let made = checkpoint(auditor).await;
        if let Err(cause) = &made
            && !is_failing
        {
            tracing::warn!(%cause, "cannot create a checkpoint; retrying");
        }
        is_failing = made.is_err();
    }
}

/// Keeps the members' keys in the membership up to date.
async fn commit_keys(auditor: &Auditor) {
    let (mut asked, mut changes) = (None::<Instant>, auditor.audit.changes.subscribe());
    loop {
        wait_for_next_round(auditor, &mut changes).await;
        let Ok(Some(known)) = settings(auditor).await else { continue };
        // A member under repair may have lost its key with its log.
        let may_need_key = |member: &Member| member.under_repair || known.key_of(NodeId(member.id)).is_none();
        let is_due = asked.is_none_or(|asked| asked.elapsed() >= KEYS_INTERVAL);
        if !is_due && !auditor.executor.members().view().members.values().any(may_need_key) {
            continue;
        }
        asked = Some(Instant::now());
        if audit::commit_keys(auditor, &known).await.is_err() {
            asked = None;
        }
    }
}

async fn endorse_key_sets(auditor: &Auditor) {
    let mut changes = auditor.audit.changes.subscribe();
    loop {
        wait_for_next_round(auditor, &mut changes).await;
        audit::endorse_key_sets(auditor).await;
    }
}
