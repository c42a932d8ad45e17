//! Runs the catalog against simulated clusters and backup processes, with real logs and state machines.

use super::*;
use crate::commands::backup::names::BackupName;
use protocol::formats::exact_date;
use raft::{Entry, EntryKind, LogIndex, Membership, NodeId, Term};
use rand::prelude::*;
use std::collections::BTreeSet;
use storage::payload::{BatchEncoder, Command, HistoryCommand, Put};
use storage::state::{Bootstrap, MemoryEngine, NewStart, StateMachine, Stop};

const START_MS: u64 = 1_800_000_000_000;

/// One history. Each write puts its number, so the value identifies the state.
struct Cluster {
    lineage: Lineage,
    first_revision: u64,
    log: Vec<Entry>,
    /// The time of each revision after the first.
    written_ms: Vec<u64>,
}

impl Cluster {
    fn append(&mut self, now_ms: u64, commands: &[Command<'_>]) {
        let mut batch = BatchEncoder::new();
        commands.iter().for_each(|command| batch.push(command));
        let index = LogIndex(self.index() + 1);
        self.log.push(Entry { index, term: Term(1), kind: EntryKind::Command, payload: batch.take(Some(now_ms)) });
    }

    fn write(&mut self, now_ms: u64, count: u64) {
        let values: Vec<String> = (1..=count).map(|later| self.value(self.revision() + later)).collect();
        self.append(now_ms, &values.iter().map(|it| Command::Put(Put::new(b"key", it.as_bytes()))).collect::<Vec<_>>());
        self.written_ms.extend(values.iter().map(|_| now_ms));
    }

    fn value(&self, revision: u64) -> String {
        format!("{}/{revision}", self.lineage.id)
    }

    fn index(&self) -> u64 {
        self.log.len() as u64 + 1
    }

    fn revision(&self) -> u64 {
        self.revision_at(u64::MAX)
    }

    fn revision_at(&self, time_ms: u64) -> u64 {
        self.first_revision + self.written_ms.partition_point(|written| *written <= time_ms) as u64
    }

    fn entries(&self, indexes: RangeInclusive<u64>) -> Vec<Entry> {
        self.log.iter().filter(|entry| indexes.contains(&entry.index.0)).cloned().collect()
    }

    fn snapshot(&self, index: u64) -> StateMachine<MemoryEngine> {
        let engine = MemoryEngine::new();
        let bootstrap = Bootstrap { cluster: "kv".into(), membership: Membership::new([NodeId(1)]) };
        let empty = StateMachine::open(engine.clone(), &bootstrap).unwrap();
        let Bootstrap { cluster, membership } = bootstrap;
        let position = raft::LogPosition { term: Term(1), index: LogIndex(1) };
        empty
            .start_anew(&NewStart { cluster, membership, position, margin: self.first_revision - 1, compact: false })
            .unwrap();
        let mut machine = StateMachine::open_existing(engine).unwrap();
        machine.apply_all(&self.entries(0..=index), &mut Vec::new()).unwrap();
        machine
    }
}

struct World {
    random: StdRng,
    now_ms: u64,
    clusters: Vec<Cluster>,
    /// The cluster of each backup process, and its chain.
    processes: [(usize, Option<(BackupName, Head)>); 3],
    files: BTreeSet<String>,
    heads: BTreeMap<BackupName, Head>,
    /// The cluster and the index of each full backup.
    snapshots: BTreeMap<BackupName, (usize, u64)>,
    removals: usize,
    restores: usize,
}

fn name(time_ms: u64, revision: u64) -> BackupName {
    Stored::list(&[format!("kv_{}_{revision}.snapshot", exact_date(time_ms).replace(['-', ':'], ""))]).remove(0).name
}

impl World {
    fn add_cluster(&mut self, parent: Option<Lineage>) -> usize {
        let id = self.clusters.len() as u64 + 1;
        let first_revision = parent.map_or(1, |parent| self.catalog().known_revision("kv", parent) + 1000);
        let lineage = Lineage {
            id,
            identified_at: first_revision,
            parent: parent.map(|it| it.id),
            root: parent.map_or(id, |it| it.root),
        };
        let mut cluster = Cluster { lineage, first_revision, log: Vec::new(), written_ms: Vec::new() };
        cluster.append(self.now_ms, &[Command::History(HistoryCommand::SetClock { offset_ms: 0, is_confirmed: true })]);
        cluster.write(self.now_ms, 1);
        self.clusters.push(cluster);
        self.clusters.len() - 1
    }

    fn catalog(&self) -> Catalog {
        let describe = |files: Stored| Backup {
            head: files.has_head.then(|| self.heads[&files.name]),
            lineage: (files.has_head || files.has_full).then(|| self.clusters[self.snapshots[&files.name].0].lineage),
            files,
            damage: None,
        };
        Catalog::of(Stored::list(&Vec::from_iter(self.files.iter().cloned())).into_iter().map(describe).collect())
    }

    fn step(&mut self) {
        self.now_ms += self.random.random_range(2..1_000_000);
        let process = self.random.random_range(0..3);
        let cluster = self.processes[process].0;
        match self.random.random_range(0..100) {
            0..30 => self.clusters[cluster].write(self.now_ms, self.random.random_range(1..4)),
            30..70 => self.extend(process),
            70..88 => self.full_backup(process),
            88..93 => {
                let catalog = self.catalog();
                let chain = catalog.newest_chain("kv", self.clusters[cluster].lineage).filter(|it| it.flaw().is_none());
                self.processes[process].1 = chain.map(|it| (it.files.name.clone(), it.head.unwrap()));
            }
            93..97 => {
                let lost = self.files.iter().choose(&mut self.random).cloned();
                self.files.remove(&lost.unwrap_or_default());
            }
            _ => {
                let restored = self.add_cluster(Some(self.clusters[cluster].lineage));
                self.processes.iter_mut().filter(|it| it.0 == cluster).for_each(|it| *it = (restored, None));
            }
        }
    }

    fn extend(&mut self, process: usize) {
        let (cluster, Some((name, head))) = &mut self.processes[process] else { return };
        let cluster = &self.clusters[*cluster];
        let is_behind = head.index + 1 < cluster.index() && self.random.random_ratio(1, 3);
        let index = if is_behind { head.index + 1 } else { cluster.index() };
        self.files.extend((head.index < index).then(|| name.changes(&(head.index + 1..=index))));
        if self.random.random_ratio(1, 8) {
            // The process crashes before it has stored the head.
            self.processes[process].1 = None;
            return;
        }
        *head = Head { index, revision: cluster.revision(), ..*head };
        if !is_behind {
            *head = Head { through_ms: self.now_ms, through_revision: Some(head.revision), ..*head };
        }
        self.files.insert(name.head());
        self.heads.insert(name.clone(), *head);
    }

    fn full_backup(&mut self, process: usize) {
        let number = self.processes[process].0;
        let cluster = &self.clusters[number];
        let name = name(self.now_ms, cluster.revision());
        let start = cluster.index() - self.random.random_range(0..2);
        let head = Head {
            from_ms: *cluster.written_ms.last().unwrap(),
            through_ms: *cluster.written_ms.last().unwrap(),
            through_revision: Some(name.revision),
            start,
            index: start,
            lineage: cluster.lineage,
            ..Head::default()
        };
        self.snapshots.insert(name.clone(), (number, cluster.index()));
        self.files.insert(name.full());
        let is_from_timer = self.random.random_ratio(1, 4);
        if !is_from_timer {
            self.extend(process);
            self.processes[process].1 = Some((name.clone(), head));
            self.extend(process);
        }
        if is_from_timer || self.processes[process].1.is_some() {
            self.expire(&name);
        }
    }

    fn expire(&mut self, good: &BackupName) {
        let keep = self.random.random_range(1..4);
        let before = self.catalog();
        let doomed: Vec<String> = before.expired(good, keep).iter().flat_map(|it| it.files.files()).collect();
        // The removal may be interrupted.
        for file in doomed.iter().take(self.random.random_range(1..30)) {
            self.removals += usize::from(self.files.remove(file));
        }
        let after = self.catalog();
        for old in &before.histories {
            let new = after.histories.iter().find(|new| new.name == old.name).expect("a whole history was removed");
            let flawless = old.backups.iter().filter(|it| it.flaw().is_none()).rev();
            let is_own = old.backups.iter().any(|it| it.files.name == *good);
            let promised: Vec<&Backup> = flawless.take(if is_own { keep } else { usize::MAX }).collect();
            assert!(
                promised.iter().flat_map(|it| it.files.files()).all(|file| self.files.contains(&file)),
                "{doomed:?}"
            );
            let since_ms = promised.last().map_or(0, |oldest| oldest.first_ms());
            for period in old.periods().iter().filter(|it| it.is_continuous && *it.times_ms.end() >= since_ms) {
                let ends = [since_ms.max(*period.times_ms.start()), *period.times_ms.end()];
                let remains = |it: &Period| it.is_continuous && ends.iter().all(|ms| it.times_ms.contains(ms));
                assert!(new.periods().iter().any(remains), "{period:?} needs one of {doomed:?}");
            }
        }
    }

    /// Returns the value of the key in the restored state.
    fn restore(&self, history: &History, stop: Stop) -> Option<String> {
        history.candidates(stop).into_iter().filter(|it| it.files.has_full).find_map(|backup| {
            let (cluster, index) = self.snapshots[&backup.files.name];
            let cluster = &self.clusters[cluster];
            let mut machine = cluster.snapshot(index);
            let replayed =
                backup.replay(history, &mut machine, stop, |files| files.into_iter().map(|it| Ok(cluster.entries(it))));
            let value = machine.reader().get(b"key", None).unwrap()?.value;
            replayed.ok()?.obstacle.is_none().then(|| String::from_utf8(value.to_vec()).unwrap())
        })
    }

    fn check_restores(&mut self) {
        let catalog = self.catalog();
        for history in &catalog.histories {
            let cluster = &self.clusters[history.lineage.id as usize - 1];
            let periods = history.periods();
            let ends = periods.iter().flat_map(|it| [*it.times_ms.start(), *it.times_ms.end(), it.times_ms.end() + 1]);
            for time_ms in cluster.written_ms.iter().flat_map(|ms| [ms - 1, *ms]).chain(ends).collect::<BTreeSet<_>>() {
                let restored = self.restore(history, Stop::Time(time_ms));
                if restored.is_some() || periods.iter().any(|it| it.is_continuous && it.times_ms.contains(&time_ms)) {
                    assert_eq!(restored, Some(cluster.value(cluster.revision_at(time_ms))), "{time_ms} in {history:?}");
                    self.restores += 1;
                }
            }
            for revision in periods.iter().flat_map(|it| it.revisions.clone()) {
                assert_eq!(self.restore(history, Stop::Revision(revision)), Some(cluster.value(revision)));
            }
            if let Some(latest) = self.restore(history, Stop::End) {
                let reached =
                    |it: &Backup| it.head.and_then(|it| it.through_revision).unwrap_or(it.files.name.revision);
                let least = history.backups.iter().map(reached).max().unwrap();
                assert!((least..=cluster.revision()).any(|revision| latest == cluster.value(revision)), "{history:?}");
            }
        }
        if let Some(chosen) = catalog.history_for(Stop::End) {
            assert!(
                catalog
                    .histories
                    .iter()
                    .all(|it| it.lineage.root == chosen.lineage.root && it.lineage.id <= chosen.lineage.id)
            );
        }
    }
}

#[test]
#[expect(clippy::print_stderr, reason = "a failure must name its seed")]
fn retention_keeps_the_reported_periods_and_each_of_their_times_restores_exactly() {
    let mut totals = (0, 0);
    for seed in 0..if std::env::var_os("FULL_TESTS").is_some() { 300 } else { 60 } {
        eprintln!("seed {seed}");
        let mut world = World {
            random: StdRng::seed_from_u64(seed),
            now_ms: START_MS,
            clusters: Vec::new(),
            processes: [(0, None), (0, None), (seed as usize % 2, None)],
            files: BTreeSet::new(),
            heads: BTreeMap::new(),
            snapshots: BTreeMap::new(),
            removals: 0,
            restores: 0,
        };
        world.add_cluster(None);
        world.add_cluster(None);
        for _ in 0..2 {
            (0..40).for_each(|_| world.step());
            world.check_restores();
        }
        totals = (totals.0 + world.removals, totals.1 + world.restores);
    }
    assert!(totals.0 > 100 && totals.1 > 500, "{totals:?}");
}

/// Returns the catalog of full backups that were taken an hour apart.
fn hourly(backups: &[(u64, Lineage)]) -> Catalog {
    let describe = |(hour, &(revision, lineage)): (u64, _)| {
        let files = Stored::list(&[name(START_MS + hour * 3_600_000, revision).full()]).remove(0);
        Backup { files, head: None, lineage: Some(lineage), damage: None }
    };
    Catalog::of((0..).zip(backups).map(describe).collect())
}

#[test]
fn backups_without_an_id_belong_to_the_upgraded_cluster_but_not_to_a_namesake() {
    let old = Lineage::default();
    for (identified_at, expired) in [(20, 2), (1, 0)] {
        let catalog = hourly(&[(10, old), (20, old), (30, Lineage { id: 7, identified_at, parent: None, root: 7 })]);
        assert_eq!(catalog.expired(&name(START_MS + 7_200_000, 30), 1).len(), expired);
        assert_eq!(catalog.history_for(Stop::End).is_some(), expired > 0);
    }
}

#[test]
fn a_backup_without_an_id_cannot_follow_a_backup_with_that_id() {
    let upgraded = Lineage { id: 7, identified_at: 20, parent: None, root: 7 };
    let catalog = hourly(&[(20, upgraded), (2, Lineage::default()), (30, upgraded)]);
    assert_eq!(catalog.histories.len(), 2);
}

#[test]
fn a_chain_of_an_older_version_may_span_the_upgrade_of_a_quiet_cluster() {
    let upgraded = Lineage { id: 7, identified_at: 3, parent: None, root: 7 };
    let catalog = Catalog::of(vec![chain(0, 3..=4, Lineage::default()), chain(1, 4..=5, upgraded)]);
    assert_eq!(catalog.histories.len(), 1);
}

#[test]
fn a_later_chain_with_lower_revisions_is_a_setback() {
    let lineage = Lineage { id: 7, identified_at: 1, parent: None, root: 7 };
    for (revisions, is_setback) in [(3..=4, true), (22..=30, false)] {
        let catalog = Catalog::of(vec![chain(0, 2..=22, lineage), chain(2, revisions, lineage)]);
        let history = &catalog.histories[0];
        let best = history.candidates(Stop::End)[0];
        assert_eq!(history.setback_after(best, u64::MAX).is_some(), is_setback);
        assert!(history.setback_after(best, START_MS).is_none());
    }
}

#[test]
fn changes_without_a_full_backup_are_a_loss_unless_a_crash_explains_them() {
    for (count, is_loss) in [(1, false), (2, true)] {
        let changes = (1..=count).map(|revision| revision..=revision).collect();
        let files = Stored { name: name(START_MS + 3_600_000, 2), has_full: false, has_head: false, changes };
        let stray = Backup { files, head: None, lineage: None, damage: None };
        let catalog = Catalog::of(vec![chain(0, 1..=2, Lineage::default()), stray]);
        assert_eq!(catalog.losses_after(&catalog.histories[0], true).count(), usize::from(is_loss));
        assert_eq!(catalog.flaws().len(), usize::from(is_loss));
    }
}

/// Returns a chain that covers one hour.
fn chain(hour: u64, revisions: RangeInclusive<u64>, lineage: Lineage) -> Backup {
    let from_ms = START_MS + hour * 3_600_000;
    let head =
        Head { from_ms, through_ms: from_ms + 3_600_000, revision: *revisions.end(), lineage, ..Head::default() };
    let files = Stored { name: name(from_ms, *revisions.start()), has_full: true, has_head: true, changes: Vec::new() };
    Backup { files, head: Some(head), lineage: Some(lineage), damage: None }
}

#[test]
fn a_revision_that_goes_back_reveals_a_second_restore_by_an_older_version() {
    let catalog = hourly(&[10, 1020, 1005].map(|revision| (revision, Lineage::default())));
    assert_eq!(catalog.histories.len(), 2);
    assert!(catalog.history_for(Stop::End).is_none());
}

#[test]
fn a_lost_file_or_chain_is_a_gap_unless_it_has_expired() {
    let name = |hour: u64| name(START_MS + hour * 3_600_000, hour + 1);
    let chain = |&(hour, has_full): &(u64, bool)| {
        let mut backup = chain(hour, hour + 1..=hour + 2, Lineage::default());
        backup.files.has_full = has_full;
        backup
    };
    let gaps = |chains: &[(u64, bool)], keep: usize| {
        let found = Catalog::of(chains.iter().map(chain).collect()).gaps(&name(2), keep.try_into().ok());
        found.into_iter().map(|gap| gap.chain).collect::<Vec<_>>()
    };
    assert_eq!(gaps(&[(0, false), (1, true), (2, true)], 3), [Some(name(0))]);
    assert_eq!(gaps(&[(0, false), (1, true), (2, true)], 2), []);
    assert_eq!(gaps(&[(0, true), (2, true)], 3), [None]);
}
