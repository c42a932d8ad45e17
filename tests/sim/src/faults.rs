//! The fault plan: which faults happen, how often, and for how long.
//!
//! A plan never damages the durable data of more than a minority of the nodes at a time (see
//! `world/disruptions/damage.rs`). In the end, a quorum of intact nodes therefore has all
//! acknowledged data, and any loss is a bug. Crashes, pauses and partitions damage no data, so they
//! may hit all nodes at once.

use crate::environment::random::Random;
use std::time::Duration;

/// A kind of fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum FaultKind {
    /// The network loses messages.
    Loss,
    /// The network delivers some messages twice.
    Duplicates,
    /// Some messages take longer than others.
    Reordering,
    /// Some messages arrive very late, after their sender or receiver has restarted.
    LateMessages,
    /// Nodes are cut off in groups.
    Partition,
    /// Some nodes can send and not receive, or the reverse.
    OneWay,
    /// Some pairs of nodes cannot communicate.
    PartialPartition,
    /// Clients cannot reach some nodes.
    ClientCuts,
    /// `kill -9`: the page cache survives.
    Kill,
    /// A power cut: data that was not flushed may be lost.
    PowerCut,
    /// All nodes lose power at once.
    Blackout,
    /// A process stops for a while and continues.
    Pause,
    /// A node is slow.
    SlowNode,
    /// Clocks run at different speeds.
    ClockDrift,
    /// Clocks jump.
    ClockJumps,
    /// A disk blocks all requests for a while.
    DiskStall,
    /// Leadership is handed over, or a node is restarted gracefully.
    Transfers,
    /// Snapshot transfers fail.
    SnapshotFailures,
    /// A disk is lost, completely or in part.
    DiskLoss,
    /// Bits flip in the log and the marker files, and writes are misdirected.
    BitRot,
    /// Reads, writes and flushes fail.
    DiskErrors,
    /// A disk is full.
    FullDisk,
    /// Another program leaves little more than the reserve free on a disk.
    LowSpace,
    /// The state of a node differs from that of the others.
    Divergence,
    /// Members are added and removed.
    MembershipChanges,
    /// Nodes are upgraded one at a time, and sometimes downgraded.
    Upgrades,
    /// Settings and leader priorities are changed.
    SettingChanges,
}

impl FaultKind {
    /// All kinds.
    pub const ALL: [FaultKind; 27] = [
        FaultKind::Loss,
        FaultKind::Duplicates,
        FaultKind::Reordering,
        FaultKind::LateMessages,
        FaultKind::Partition,
        FaultKind::OneWay,
        FaultKind::PartialPartition,
        FaultKind::ClientCuts,
        FaultKind::Kill,
        FaultKind::PowerCut,
        FaultKind::Blackout,
        FaultKind::Pause,
        FaultKind::SlowNode,
        FaultKind::ClockDrift,
        FaultKind::ClockJumps,
        FaultKind::DiskStall,
        FaultKind::Transfers,
        FaultKind::SnapshotFailures,
        FaultKind::DiskLoss,
        FaultKind::BitRot,
        FaultKind::DiskErrors,
        FaultKind::FullDisk,
        FaultKind::LowSpace,
        FaultKind::Divergence,
        FaultKind::MembershipChanges,
        FaultKind::Upgrades,
        FaultKind::SettingChanges,
    ];

    /// The name under which runs with this fault are counted.
    #[must_use]
    pub fn counted_as(self) -> &'static str {
        match self {
            FaultKind::Loss => "runs with lost messages",
            FaultKind::Duplicates => "runs with duplicates",
            FaultKind::Reordering => "runs with reordering",
            FaultKind::LateMessages => "runs with late messages",
            FaultKind::Partition => "runs with partitions",
            FaultKind::OneWay => "runs with one-way cuts",
            FaultKind::PartialPartition => "runs with partial partitions",
            FaultKind::ClientCuts => "runs with cut-off clients",
            FaultKind::Kill => "runs with kills",
            FaultKind::PowerCut => "runs with power cuts",
            FaultKind::Blackout => "runs with blackouts",
            FaultKind::Pause => "runs with pauses",
            FaultKind::SlowNode => "runs with slow nodes",
            FaultKind::ClockDrift => "runs with clock drift",
            FaultKind::ClockJumps => "runs with clock jumps",
            FaultKind::DiskStall => "runs with disk stalls",
            FaultKind::Transfers => "runs with transfers",
            FaultKind::SnapshotFailures => "runs with failing snapshots",
            FaultKind::DiskLoss => "runs with lost disks",
            FaultKind::BitRot => "runs with bit rot",
            FaultKind::DiskErrors => "runs with disk errors",
            FaultKind::FullDisk => "runs with full disks",
            FaultKind::LowSpace => "runs with low disk space",
            FaultKind::Divergence => "runs with diverging states",
            FaultKind::MembershipChanges => "runs with membership changes",
            FaultKind::Upgrades => "runs with upgrades",
            FaultKind::SettingChanges => "runs with changes of settings",
        }
    }

    /// The average time between two faults of this kind, if they happen one at a time.
    #[must_use]
    pub fn interval(self) -> Option<Duration> {
        let seconds = match self {
            FaultKind::Loss
            | FaultKind::Duplicates
            | FaultKind::Reordering
            | FaultKind::LateMessages
            | FaultKind::ClockDrift
            | FaultKind::SnapshotFailures => return None,
            FaultKind::Partition | FaultKind::OneWay | FaultKind::PartialPartition => 8,
            FaultKind::ClientCuts | FaultKind::SlowNode | FaultKind::ClockJumps | FaultKind::DiskStall => 10,
            FaultKind::Kill
            | FaultKind::PowerCut
            | FaultKind::Pause
            | FaultKind::Transfers
            | FaultKind::DiskErrors
            | FaultKind::MembershipChanges => 6,
            FaultKind::SettingChanges => 2,
            FaultKind::Upgrades => 8,
            FaultKind::BitRot => 12,
            FaultKind::DiskLoss | FaultKind::FullDisk | FaultKind::LowSpace => 15,
            FaultKind::Blackout | FaultKind::Divergence => 25,
        };
        Some(Duration::from_secs(seconds))
    }
}

/// The kinds of planned maintenance.
const MAINTENANCE: [FaultKind; 3] = [FaultKind::Transfers, FaultKind::MembershipChanges, FaultKind::SettingChanges];

/// The kinds of faults in one run.
#[derive(Debug, Clone, Default)]
pub struct FaultPlan {
    on: Vec<FaultKind>,
}

impl FaultPlan {
    /// Chooses the kinds for a cluster of this size.
    #[must_use]
    pub fn draw(random: &mut Random, nodes: usize) -> FaultPlan {
        // A few runs have only planned maintenance, or no faults at all. Runs without faults show
        // that the rest of the simulator is sound.
        let per_mille = *random.pick(&[0, 150, 300, 300, 500, 700]);
        if per_mille == 0 && nodes > 1 && random.chance(800) {
            return FaultPlan { on: vec![*random.pick(&MAINTENANCE)] };
        }
        let alone = |kind: FaultKind| {
            matches!(
                kind,
                FaultKind::Partition | FaultKind::OneWay | FaultKind::PartialPartition | FaultKind::Transfers
            )
        };
        let on = FaultKind::ALL.into_iter().filter(|kind| random.chance(per_mille) && !(nodes == 1 && alone(*kind)));
        FaultPlan { on: on.collect() }
    }

    /// Whether this kind can happen.
    #[must_use]
    pub fn is_on(&self, kind: FaultKind) -> bool {
        self.on.contains(&kind)
    }

    /// Whether the run has one kind of planned maintenance and no failures.
    pub(crate) fn is_maintenance(&self) -> bool {
        matches!(self.on[..], [kind] if MAINTENANCE.contains(&kind))
    }

    /// All kinds that can happen.
    #[must_use]
    pub fn kinds(&self) -> &[FaultKind] {
        &self.on
    }
}

/// The shape of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutShape {
    /// Two groups that cannot communicate.
    Groups,
    /// One group receives nothing from the other, but can send to it.
    OneWay,
    /// Some pairs cannot communicate.
    Pairs,
}

/// Chooses the links that a partition of this shape cuts.
#[must_use]
pub fn draw_cut(random: &mut Random, shape: CutShape, nodes: usize) -> Vec<(usize, usize)> {
    let mut order: Vec<usize> = (0..nodes).collect();
    random.shuffle(&mut order);
    let (one_side, other_side) = order.split_at(1 + random.index(nodes - 1));
    let across = one_side.iter().flat_map(|from| other_side.iter().map(move |to| (*from, *to)));
    let both_ways = |(from, to)| [(from, to), (to, from)];
    match shape {
        CutShape::OneWay => across.collect(),
        CutShape::Groups => across.flat_map(both_ways).collect(),
        CutShape::Pairs => {
            let pairs = (0..nodes).flat_map(|from| (from + 1..nodes).map(move |to| (from, to)));
            pairs.filter(|_| random.chance(400)).flat_map(both_ways).collect()
        }
    }
}
