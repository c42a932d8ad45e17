//! An operator who rolls keys back to an earlier time, follows the log for a backup, and purges logs.

use crate::model::{Model, ROLLBACK_MARK};
use crate::world::node::tasks::TaskNode;
use crate::world::{Phase, World};
use client::kv::rollback::{Difference, restore};
use protocol::kv::{Compare, KeyValue};
use protocol::proto::operations::{HoldRequest, LogPlace, LogRequest, TimesRequest};
use protocol::{Request, Response};
use raft::{LogIndex, LogRange};
use replica::consensus::driver::Input;
use replica::gate::{Caller, Intent, Operation};
use replica::maintenance::Maintainer;
use replica::serving::access::Permissions;
use replica::serving::runtime::Runtime;
use replica::serving::service::ServiceHost;
use replica::serving::{history, undo};
use std::collections::BTreeSet;
use std::time::Duration;
use storage::payload::KeyRange;

/// How far back a rollback goes, and how long its operator reads the summary.
const ROLLBACK_AGE_MAX_MS: u64 = 20_000;
const SUMMARY_TIME: (Duration, Duration) = (Duration::from_micros(10), Duration::from_secs(1));

impl World {
    /// Sometimes starts one of these tasks on a node, which need not be the leader.
    pub(crate) fn undo_and_back_up(&mut self, node: usize) {
        if !self.settings.undoes || !self.may_write_own_keys() {
            return;
        }
        match self.random.below(20) {
            0..4 if self.phase == Phase::Faulty => {
                let age_ms = self.random.below(ROLLBACK_AGE_MAX_MS);
                let pause = self.random.latency(SUMMARY_TIME.0, SUMMARY_TIME.1);
                self.spawn(node, move |this| async move {
                    roll_back(&this, age_ms, pause).await;
                });
            }
            4..10 => self.follow_log(node),
            10 => self.purge_log(node),
            _ => {}
        }
    }

    /// A backup must receive exactly the committed entries, from whichever node it asks.
    fn follow_log(&mut self, node: usize) {
        let Some(log) = self.nodes[node].process.as_ref().map(|process| process.log_reader.clone()) else { return };
        let (after, committed) = (self.backup_place, self.checks.applied_last().0);
        self.spawn(node, move |this| async move {
            let Ok(_ticket) = this.gate().enter(Caller::local(), Intent::Route(Operation::FollowLog)).await else {
                return;
            };
            let Ok(part) = history::log_part(this.service(), log, LogRequest { backup: 1, after }).await else {
                return;
            };
            this.host().in_world(move |world, _| {
                let first = after.map_or(0, |place| place.index + 1);
                for (index, entry) in (first..).map(LogIndex).zip(part.entries) {
                    let entry = entry.into_entry(index).expect("the kind is known");
                    assert!(
                        world.checks.is_committed(&entry),
                        "a backup has received {entry:?}, which is not committed"
                    );
                    world.counters.count("backup: an entry was received");
                }
                world.counters.add("backup: a node's log did not continue", part.end.is_none().into());
                let is_behind = |end: LogPlace| end.index < committed;
                assert!(part.complete_at_ms.is_none() || !part.end.is_some_and(is_behind), "a backup lacks entries");
                world.backup_place = part.end;
            });
        });
    }

    /// After a purge, no file of the log may contain an entry that the log had before.
    fn purge_log(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].process else { return };
        let last = process.machine.applied().index;
        let recent =
            LogRange { first: LogIndex(last.0.saturating_sub(5).max(process.driver.status().log_first.0)), last };
        let Ok(entries) = process.log_reader.entries(recent, usize::MAX) else { return };
        let host = process.service.host().clone();
        let check = move |world: &mut World, node: usize| {
            // Only a payload with a time and a value is unique.
            let files = world.nodes[node].disks.log.files();
            for entry in entries.iter().filter(|entry| entry.payload.len() > 200 && entry.payload[0] == 2) {
                let has_entry = |file: &[u8]| file.windows(entry.payload.len()).any(|bytes| bytes == entry.payload);
                let found = files.iter().find(|(_, file)| has_entry(file)).map(|(name, _)| name);
                assert!(found.is_none(), "node {}: {found:?} has entry {} after a purge", node + 1, entry.index);
                world.counters.count("purge: an entry has left the files");
            }
        };
        self.push(node, Input::PurgeLog(Box::new(move || host.in_world(check))));
    }
}

/// Does what `raftkv-cli rollback --at` does. Returns `None` where the command would fail.
async fn roll_back(this: &TaskNode, age_ms: u64, pause: Duration) -> Option<()> {
    let host = this.host();
    let request = TimesRequest { at_ms: Some(host.wall_clock_ms() - age_ms), ..TimesRequest::default() };
    let times = history::times(this.service(), request).await.ok()?;
    let (then, now) = (times.revision?, host.state.reader().revision());
    // Some holds expire early. A follower grants none, and the rollback continues without a hold.
    let hold = HoldRequest { range: None, revision: then, id: age_ms % 2, ttl_ms: 2 * age_ms, is_firm: true };
    let _held = undo::hold(this.service(), Permissions::of_node(), hold.clone()).await;
    let all = host.ask_world(move |world, _| differences(world.checks.model(), then, now)).await;
    host.sleep(pause).await;
    let (leased, step): (Vec<Difference>, Vec<Difference>) = all.into_iter().partition(Difference::has_lease);
    if step.is_empty() {
        return None;
    }
    let transaction = restore(&step).when(Compare::absent(ROLLBACK_MARK));
    let Response::Transaction(reply) = this.call_as_operator(Request::Transaction(transaction.into_wire())).await
    else {
        return None;
    };
    if !reply.outcome?.succeeded {
        host.count("rollback: a key had changed after the summary");
        return None;
    }
    let revision = reply.header?.revision;
    host.in_world(move |world, _| {
        let model = world.checks.model();
        for Difference { key, .. } in &step {
            let value = |revision| model.at(key, revision).map(|kv| (&kv.value, kv.lease));
            assert_eq!(value(revision), value(then), "{key:?} after a rollback to revision {then}");
            assert_eq!(
                model.at(key, revision - 1),
                model.at(key, now),
                "a rollback has overwritten a change of {key:?}"
            );
        }
        let written = model.changes.iter().filter(|change| change.revision == revision);
        let mut versions = written.flat_map(|change| change.before.iter().chain(&change.now));
        assert!(versions.all(|kv| kv.lease == 0), "the rollback at revision {revision} has touched a key with a lease");
        world.counters.count("rollback: keys were restored");
        world.counters.add("rollback: a key with a lease was skipped", leased.len() as u64);
    });
    undo::hold(this.service(), Permissions::of_node(), HoldRequest { ttl_ms: 0, ..hold }).await.ok()
}

fn differences(model: &Model, then: u64, now: u64) -> Vec<Difference> {
    let at = |key: &[u8], revision| {
        let kv = model.at(key, revision)?.clone();
        let storage::state::KeyValue { key, value, create_revision, mod_revision, version, lease } = kv;
        Some(KeyValue::from(protocol::proto::client::KeyValue {
            key,
            value,
            create_revision,
            mod_revision,
            version,
            lease,
        }))
    };
    let keys: BTreeSet<_> =
        [then, now].into_iter().flat_map(|it| model.range(KeyRange::ALL, it)).map(|kv| kv.key).collect();
    keys.iter().filter_map(|key| Difference::between(at(key, then), at(key, now))).collect()
}
