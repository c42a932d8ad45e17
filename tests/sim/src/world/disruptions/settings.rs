//! An operator who changes the settings of the cluster and the leader priorities, and the checks of
//! their effects.

use crate::workload::user_name;
use crate::world::World;
use crate::world::node::{Process, index_of};
use bytes::Bytes;
use protocol::settings::{PRIORITY_DEFAULT, Setting};
use raft::NodeId;
use replica::consensus::driver::{Input, SettingsEdit, SettingsRefusal};
use storage::payload::QuotaKind;

/// The values that the operator chooses from. The sizes of keys and values stay the same, because the
/// clients of the simulator expect their requests to be valid.
const VALUES: [(Setting, &[u64]); 10] = [
    (Setting::ElectionTimeout, &[150, 300, 1000, 2500]),
    (Setting::HeartbeatInterval, &[20, 50, 100, 300]),
    (Setting::Quota, &[0, 40 << 10, 100 << 10]),
    (Setting::CompactAge, &[0, 3000, 20_000]),
    (Setting::CompactRevisions, &[0, 20, 200]),
    (Setting::CompactEarly, &[0, 1, 1]),
    (Setting::CompactAgeMin, &[1000, 5000]),
    (Setting::LeasesMax, &[4, 10_000]),
    (Setting::LeaseKeysMax, &[2, 1000]),
    (Setting::SessionsMax, &[4, 1000]),
];
/// The timeouts come first in [`VALUES`].
const TIMEOUTS: usize = 2;

impl World {
    /// Makes the operator request a change, usually from the leader.
    pub(crate) fn change_settings(&mut self) {
        let any = self.random.index(self.nodes.len());
        let node = self.leader().filter(|_| self.random.chance(950)).unwrap_or(any);
        let edit = self.draw_edit();
        let Some(process) = &self.nodes[node].process else { return };
        let host = process.service.host().clone();
        self.trace_line(format_args!("node {}: asked to change the settings: {edit:?}", node + 1));
        let asked = edit.clone();
        let waiter = Box::new(move |result| {
            host.count(match (result, asked) {
                (Ok(_), SettingsEdit::Set(Setting::ElectionTimeout, _)) => "settings: election timeout changed",
                (Ok(_), SettingsEdit::Priority(..)) => "settings: priority changed",
                (Ok(_), _) => "settings: change done",
                (Err(SettingsRefusal::Invalid(_)), _) => "settings: rejected, would not work",
                (Err(SettingsRefusal::Busy | SettingsRefusal::Write(_)), _) => "settings: rejected, not possible now",
            });
        });
        self.push(node, Input::ChangeSettings { edit, waiter });
    }

    fn draw_edit(&mut self) -> SettingsEdit {
        if self.random.chance(300) {
            return SettingsEdit::Quotas((0..=self.random.index(3)).map(|_| self.draw_quota()).collect());
        }
        if self.random.chance(250) {
            let member = self.nodes[self.random.index(self.nodes.len())].id;
            return SettingsEdit::Priority(member, *self.random.pick(&[0, PRIORITY_DEFAULT, 100]));
        }
        // A migration is refused if the data does not fit the limits.
        let choices = if self.settings.migrates || self.random.chance(500) { &VALUES[..TIMEOUTS] } else { &VALUES };
        let (setting, values) = *self.random.pick(choices);
        if self.random.chance(150) {
            SettingsEdit::Unset(setting)
        } else {
            SettingsEdit::Set(setting, *self.random.pick(values))
        }
    }

    fn draw_quota(&mut self) -> (QuotaKind, Bytes, Option<u64>) {
        let prefix = Bytes::from_static(self.random.pick(&["", "k", "k0", "k00", "k1"]).as_bytes());
        let (kind, subject, max) = match self.random.index(3) {
            0 => (QuotaKind::BYTES, prefix, self.random.below(3_000)),
            1 => (QuotaKind::KEYS, prefix, self.random.below(8)),
            _ => (QuotaKind::LEASES, user_name(self.random.index(3)).into(), self.random.below(3)),
        };
        (kind, subject, self.random.chance(750).then_some(max))
    }

    /// Checks that a leader that may use its lease does not count on a longer election timeout than a
    /// member of its term has. A stale read would follow from that only in a rare sequence of faults.
    pub(crate) fn check_lease_bound(&self) {
        let drivers = || self.nodes.iter().filter_map(|node| Some(&node.process.as_ref()?.driver));
        for leader in drivers().filter(|driver| driver.has_settled_settings()).map(|driver| driver.core()) {
            for other in drivers().map(|driver| driver.core()).filter(|it| it.status().term == leader.status().term) {
                assert!(
                    leader.timing().election_timeout_min <= other.timing().election_timeout,
                    "node {}: has a lease that follows from {:?}, but node {} uses {:?}",
                    leader.status().id,
                    leader.timing(),
                    other.status().id,
                    other.timing()
                );
            }
        }
    }

    /// Whether no voter has a higher priority than the leader, unless that voter has had setbacks.
    pub(crate) fn is_leader_placed(&self) -> bool {
        let Some(leader) = self.leader() else { return false };
        let Process { driver, .. } = self.nodes[leader].process.as_ref().expect("a leader is running");
        let priorities = &self.checks.model().settings.priorities;
        let priority = |id: NodeId| priorities.get(&id.0).copied().unwrap_or(PRIORITY_DEFAULT);
        let voters = self.checks.membership().voters();
        let highest = voters.iter().map(|id| priority(*id)).max();
        let mut preferred = voters.iter().filter(|id| Some(priority(**id)) == highest);
        preferred.any(|id| index_of(*id) == leader || driver.has_had_setbacks(*id))
    }
}
