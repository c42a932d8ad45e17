//! Injects faults and ends them.

use crate::environment::schedule::Time;
use crate::faults::{CutShape, FaultKind, draw_cut};
use crate::world::node::Presence;
use crate::world::{Event, FaultEnd, Phase, World};
use protocol::proto::client::LeaderTransferRequest;
use protocol::{Request, Response};
use replica::maintenance::Maintainer;
use std::time::Duration;

impl World {
    /// Schedules the next fault of this kind, if they happen one at a time.
    pub(crate) fn schedule_fault(&mut self, kind: FaultKind) {
        if let Some(interval) = kind.interval() {
            let delay = self.random.duration(interval / 10, interval * 2);
            self.schedule.after(delay, Event::Fault(kind));
        }
    }

    pub(crate) fn inject(&mut self, kind: FaultKind) {
        if self.phase != Phase::Faulty {
            return;
        }
        self.schedule_fault(kind);
        let node = self.victim();
        match kind {
            FaultKind::Partition => self.partition(CutShape::Groups),
            FaultKind::OneWay => self.partition(CutShape::OneWay),
            FaultKind::PartialPartition => self.partition(CutShape::Pairs),
            FaultKind::ClientCuts => self.cut_clients(node),
            FaultKind::Kill => self.kill_if_up(node, false),
            FaultKind::PowerCut => self.kill_if_up(node, true),
            FaultKind::Blackout => {
                self.counters.count("process: blackout");
                (0..self.nodes.len()).for_each(|node| self.kill_if_up(node, true));
            }
            FaultKind::Pause => {
                let pause = self.random.latency(Duration::from_millis(50), Duration::from_secs(60));
                self.pause(node, pause);
            }
            FaultKind::SlowNode => {
                self.counters.count("process: slow node");
                self.nodes[node].slowness = u32::try_from(self.random.between(5, 200)).expect("small");
                self.end_fault_later(FaultEnd::Slow(node));
            }
            FaultKind::ClockJumps => self.jump(node),
            FaultKind::DiskStall if self.random.chance(300) => {
                let stall = self.random.duration(Duration::from_secs(1), Duration::from_secs(10));
                self.nodes[node].state_stalled_until = self.schedule.now() + stall;
                self.trace_line(format_args!("node {}: the state machine stalls for {stall:?}", node + 1));
            }
            FaultKind::DiskStall => {
                self.counters.count("disk: stall");
                let stall = self.random.latency(Duration::from_millis(20), Duration::from_secs(8));
                self.nodes[node].stalled_until = self.schedule.now() + stall;
                self.trace_line(format_args!("node {}: the disk stalls for {stall:?}", node + 1));
            }
            FaultKind::Transfers if self.random.chance(500) => self.restart(node),
            FaultKind::Transfers => self.transfer(),
            FaultKind::DiskLoss => self.lose_disk(node),
            FaultKind::BitRot => self.rot(node),
            FaultKind::DiskErrors => self.fail_disk(node),
            FaultKind::FullDisk => self.fill_disk(node),
            FaultKind::LowSpace => self.crowd_disk(node),
            FaultKind::Divergence => self.diverge(node),
            FaultKind::MembershipChanges => self.change_members(),
            FaultKind::Upgrades => self.upgrade(),
            FaultKind::SettingChanges => self.change_settings(),
            FaultKind::Loss
            | FaultKind::Duplicates
            | FaultKind::Reordering
            | FaultKind::LateMessages
            | FaultKind::ClockDrift
            | FaultKind::SnapshotFailures => unreachable!("{kind:?} is not injected as a separate event"),
        }
    }

    /// Chooses a node, with a bias toward the leader.
    fn victim(&mut self) -> usize {
        let active: Vec<usize> = self.active_nodes().collect();
        let any = *self.random.pick(&active);
        if self.random.chance(400) { self.leader().unwrap_or(any) } else { any }
    }

    pub(crate) fn end_fault_later(&mut self, end: FaultEnd) {
        let delay = self.random.latency(Duration::from_millis(100), Duration::from_secs(20));
        self.schedule.after(delay, Event::FaultEnd(end));
    }

    fn partition(&mut self, shape: CutShape) {
        let links = draw_cut(&mut self.random, shape, self.nodes.len());
        self.counters.count(match shape {
            CutShape::OneWay => "network: one-way cut",
            CutShape::Pairs => "network: partial partition",
            CutShape::Groups => "network: partition",
        });
        self.cut_links(shape, links);
    }

    pub(crate) fn cut_links(&mut self, shape: CutShape, links: Vec<(usize, usize)>) {
        self.trace_line(format_args!("{shape:?}: links cut (sender, receiver; zero-based): {links:?}"));
        self.network.cut(&links);
        if let Some(leader) = self.leader()
            && self.network.reachable(leader) <= self.nodes.len() / 2
        {
            self.counters.count("network: leader cut off from a majority");
        }
        self.end_fault_later(FaultEnd::Links(links));
    }

    fn cut_clients(&mut self, node: usize) {
        let clients = 0..self.clients.len();
        let links: Vec<(usize, usize)> =
            clients.filter(|_| self.random.chance(600)).map(|client| (client, node)).collect();
        self.counters.count("network: clients cut off from a node");
        self.trace_line(format_args!("clients cut off from node {}: {links:?}", node + 1));
        self.network.cut_clients(&links);
        self.end_fault_later(FaultEnd::ClientLinks(links));
    }

    pub(crate) fn kill_if_up(&mut self, node: usize, power: bool) {
        if self.nodes[node].process.is_none() {
            return;
        }
        let damage = self.nodes[node].damage;
        // Hidden damage and a power cut would be two faults of one disk: see `damage.rs`.
        if damage.forgotten || (power && !damage.hidden) {
            self.cut_power(node);
        } else {
            self.kill(node);
        }
    }

    /// Moves the monotonic clock forward by up to an hour, as on a machine that was suspended, or
    /// back a little. Alternatively moves the wall clock by up to an hour in either direction.
    fn jump(&mut self, node: usize) {
        let backward = self.random.chance(400);
        if self.random.chance(300) {
            let by = self.random.latency(Duration::from_millis(1), Duration::from_secs(3600));
            let by_ms = i64::try_from(by.as_millis()).expect("an hour");
            self.nodes[node].wall_offset_ms += if backward { -by_ms } else { by_ms };
            self.counters.count(if backward { "clock: wall clock set back" } else { "clock: wall clock set forward" });
            self.trace_line(format_args!("node {}: its wall clock is moved by {by:?}, backward: {backward}", node + 1));
            return;
        }
        let by = if backward {
            self.random.latency(Duration::from_millis(1), Duration::from_secs(3))
        } else {
            self.random.latency(Duration::from_millis(1), Duration::from_secs(3600))
        };
        self.counters.count(if backward { "clock: jump backward" } else { "clock: jump forward" });
        self.trace_line(format_args!("node {}: its clock jumps {by:?}, backward: {backward}", node + 1));
        self.nodes[node].clock.jump(by, backward);
        self.reschedule_turn(node);
    }

    fn transfer(&mut self) {
        let Some(leader) = self.leader() else { return };
        let target = if self.random.chance(500) {
            let active: Vec<usize> = self.active_nodes().collect();
            let target = self.nodes[*self.random.pick(&active)].id;
            (target != self.nodes[leader].id).then_some(target)
        } else {
            None
        };
        self.trace_line(format_args!("node {}: asked to transfer leadership to {target:?}", leader + 1));
        let request = Request::LeaderTransfer(LeaderTransferRequest { target: target.map_or(0, |id| id.0) });
        self.spawn(leader, |this| async move {
            let is_done = matches!(this.call_as_operator(request).await, Response::LeaderTransfer(_));
            this.host().count(if is_done { "leadership: transfer completed" } else { "leadership: transfer aborted" });
        });
    }

    pub(crate) fn end_fault(&mut self, end: FaultEnd) {
        match end {
            FaultEnd::Links(links) => {
                self.trace_line(format_args!("links restored: {links:?}"));
                self.network.restore(&links);
            }
            FaultEnd::ClientLinks(links) => self.network.restore_clients(&links),
            FaultEnd::Slow(node) => self.nodes[node].slowness = 1,
            FaultEnd::Full(node) => self.free_disk_space(node),
            FaultEnd::Crowded(node) => self.nodes[node].free_bytes = None,
            FaultEnd::Restart(node) => self.kill_if_up(node, false),
            FaultEnd::Revert { node, generation, copy } => self.revert(node, generation, *copy),
            FaultEnd::RemoveRevertedLog(node) => self.remove_reverted_log(node),
        }
    }

    /// Whether processes crash in this run, at this moment.
    pub(crate) fn crashes_are_on(&self) -> bool {
        self.phase == Phase::Faulty
            && [FaultKind::Kill, FaultKind::PowerCut, FaultKind::Blackout]
                .into_iter()
                .any(|kind| self.settings.faults.is_on(kind))
    }

    /// Ends all faults for a majority, and cuts the others off.
    pub(crate) fn heal_majority(&mut self) {
        let mut order: Vec<usize> = self.active_nodes().collect();
        self.random.shuffle(&mut order);
        let mut broken: Vec<usize> = Vec::new();
        for node in order {
            broken.push(node);
            if !self.has_intact_quorum(|id| !broken.iter().any(|node| self.nodes[*node].id == id)) {
                broken.pop();
            }
        }
        let majority: Vec<usize> = self.active_nodes().filter(|node| !broken.contains(node)).collect();
        let now: Time = self.schedule.now();
        self.trace_line(format_args!("a majority is healed: nodes {majority:?} (zero-based) at {now}"));
        self.network.heal();
        let count = self.nodes.len();
        let cut: Vec<(usize, usize)> =
            broken.iter().flat_map(|other| (0..count).flat_map(move |node| [(node, *other), (*other, node)])).collect();
        self.network.cut(&cut);
        self.heal_nodes(&majority);
        self.update_client_endpoints();
    }

    /// Ends all faults. Clients finish their current operations.
    pub(crate) fn heal_all(&mut self) {
        self.end_faults();
        for client in &mut self.clients {
            client.stopped = true;
        }
    }

    /// Ends all faults.
    pub(crate) fn end_faults(&mut self) {
        self.trace_line(format_args!("everything is healed"));
        self.network.heal();
        let members: Vec<usize> = self.checks.membership().members().map(crate::world::node::index_of).collect();
        for node in members {
            // The node was added, but has not started yet.
            if self.nodes[node].presence == Presence::Spare {
                self.nodes[node].presence = Presence::Active;
            }
        }
        let all: Vec<usize> = self.active_nodes().collect();
        self.heal_nodes(&all);
    }

    /// Returns the nodes that are running or will run again.
    pub(crate) fn active_nodes(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|node| self.nodes[*node].presence == Presence::Active)
    }
}
