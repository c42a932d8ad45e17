//! Rolling upgrades from the format of the last release to the newest format, and downgrades.
//!
//! In a run with upgrades, each node begins with one of the two versions. Some restarts change the version,
//! usually to the new version. Until the cluster switches to the new format, every mix of versions
//! must work, and nodes must be able to upgrade and to downgrade. After the switch, the old version
//! must refuse to run and must change nothing, and the new version must keep working.

use crate::faults::FaultKind;
use crate::world::{Phase, World};
use replica::errors::failure::{InstallError, NodeFailure};
use storage::format::{STATE_FORMAT, STATE_FORMAT_SERVED};
use storage::state::StateError;

impl World {
    fn upgrades_are_on(&self) -> bool {
        self.settings.faults.is_on(FaultKind::Upgrades)
    }

    /// Installs the new version on some nodes, if this run has upgrades.
    pub(crate) fn install_versions(&mut self) {
        if self.upgrades_are_on() {
            for node in &mut self.nodes {
                node.format_max = *self.random.pick(&[STATE_FORMAT_SERVED, STATE_FORMAT]);
            }
            if self.nodes.iter().any(|node| node.format_max != self.nodes[0].format_max) {
                self.counters.count("upgrade: the members began with different formats");
            }
        }
    }

    /// Chooses the program version for a node that is about to start.
    pub(crate) fn choose_version(&mut self, node: usize) {
        if !self.upgrades_are_on() {
            return;
        }
        if self.phase != Phase::Faulty {
            return self.install_newest(node);
        }
        match self.random.below(10) {
            0..=3 => self.install_newest(node),
            4 if self.nodes[node].format_max > STATE_FORMAT_SERVED => {
                self.counters.count("upgrade: a node was downgraded");
                self.trace_line(format_args!("node {}: is downgraded", node + 1));
                self.nodes[node].format_max = STATE_FORMAT_SERVED;
            }
            _ => {}
        }
    }

    pub(crate) fn install_newest(&mut self, node: usize) {
        if self.nodes[node].format_max < STATE_FORMAT {
            self.counters.count("upgrade: a node was upgraded");
            self.trace_line(format_args!("node {}: is upgraded", node + 1));
            self.nodes[node].format_max = STATE_FORMAT;
        }
    }

    /// Restarts the next node with the new version.
    pub(crate) fn upgrade(&mut self) {
        let older: Vec<usize> =
            self.active_nodes().filter(|node| self.nodes[*node].format_max < STATE_FORMAT).collect();
        if !older.is_empty() {
            let node = *self.random.pick(&older);
            self.install_newest(node);
            self.kill_if_up(node, false);
        }
    }

    /// Whether a node stopped because its version does not support the format in use. If so, the
    /// node is upgraded.
    pub(crate) fn is_too_old(&mut self, node: usize, error: &NodeFailure) -> bool {
        let unknown = matches!(
            error,
            NodeFailure::State(StateError::UnknownFormat { .. })
                | NodeFailure::Install(InstallError::Format(StateError::UnknownFormat { .. }))
        );
        if unknown {
            assert!(
                self.nodes[node].format_max < STATE_FORMAT,
                "node {}: the newest version does not support the format",
                node + 1
            );
            self.counters.count("upgrade: the old version stopped at a newer format");
            self.install_newest(node);
        }
        unknown
    }
}
