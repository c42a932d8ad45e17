//! The settings of the whole cluster (`docs/decisions/0032-cluster-settings.md`).
//!
//! Each node has a value for every setting in its file. A value that is set in the cluster overrides
//! the files. This module combines both, and compares the files of two nodes.

mod catalog;
mod quotas;

pub use catalog::Setting;
pub use quotas::{QUOTA_SUBJECT_BYTES_MAX, QUOTAS_MAX};

use crate::proto::operations::{SettingValue, Settings};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::time::Duration;

/// The leader priority of a member whose priority was never set.
pub const PRIORITY_DEFAULT: u32 = 50;
/// The highest leader priority. The lowest is zero.
pub const PRIORITY_MAX: u32 = 100;
/// An election timeout lasts at least this many heartbeat intervals.
pub const HEARTBEATS_PER_TIMEOUT_MIN: u64 = 3;

/// A value for every setting.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SettingValues([u64; Setting::ALL.len()]);

impl Default for SettingValues {
    fn default() -> SettingValues {
        SettingValues(Setting::ALL.map(Setting::default_value))
    }
}

impl SettingValues {
    /// Returns a value: a size in bytes, a duration in milliseconds, or zero for "none" and "false".
    #[must_use]
    pub fn of(&self, setting: Setting) -> u64 {
        self.0[setting as usize - 1]
    }

    /// Returns the value of a setting that may be "none".
    #[must_use]
    pub fn optional(&self, setting: Setting) -> Option<u64> {
        Some(self.of(setting)).filter(|value| *value != 0)
    }

    /// Returns the value of a setting that is a duration.
    #[must_use]
    pub fn duration(&self, setting: Setting) -> Duration {
        Duration::from_millis(self.of(setting))
    }

    /// Replaces one value.
    #[must_use]
    pub fn with(mut self, setting: Setting, value: u64) -> SettingValues {
        self.0[setting as usize - 1] = value;
        self
    }

    /// Replaces the values that are set in the cluster.
    #[must_use]
    pub fn overridden_by(self, in_cluster: &BTreeMap<u32, u64>) -> SettingValues {
        let known = in_cluster.iter().filter_map(|(id, value)| Some((Setting::from_id(*id)?, *value)));
        known.fold(self, |values, (setting, value)| values.with(setting, value))
    }

    /// Lists these values of a file together with the values that are set in the cluster.
    #[must_use]
    pub fn listed_with(&self, in_cluster: &BTreeMap<u32, u64>) -> Settings {
        let value = |setting: Setting| SettingValue {
            id: setting.id(),
            in_file: self.of(setting),
            in_cluster: in_cluster.get(&setting.id()).copied(),
        };
        Settings { values: Setting::ALL.map(value).into(), ..Settings::default() }
    }
}

impl SettingValue {
    /// The value that applies.
    #[must_use]
    pub fn in_effect(&self) -> u64 {
        self.in_cluster.unwrap_or(self.in_file)
    }

    /// The origin of the value that applies: `cluster`, `file` or `default`.
    #[must_use]
    pub fn source(&self, setting: Setting) -> &'static str {
        match self.in_cluster {
            Some(_) => "cluster",
            None if self.in_file == setting.default_value() => "default",
            None => "file",
        }
    }

    /// Describes the setting for the CLI and the HTTP API.
    #[must_use]
    pub fn to_json(&self, setting: Setting) -> Value {
        json!({
            "name": setting.name(),
            "value": setting.show(self.in_effect()),
            "source": self.source(setting),
            "file_value": setting.show(self.in_file),
            "description": setting.description(),
        })
    }
}

/// A setting in which the files of two nodes differ, and which the cluster does not override.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Difference {
    /// The setting.
    pub setting: Setting,
    /// The value in the first node's file.
    pub ours: u64,
    /// The value in the second node's file.
    pub theirs: u64,
    /// Whether a value in the cluster would make the difference harmless.
    pub can_be_overridden: bool,
}

impl Difference {
    /// Says how to give the setting a new value on all nodes.
    #[must_use]
    pub fn remedy(&self) -> String {
        if self.can_be_overridden {
            format!("raftkv-cli settings set {} VALUE, which overrides all files", self.setting)
        } else {
            format!("stop all nodes, change {} in every file, and start them", self.setting.key())
        }
    }

    /// Describes the difference in the form "KEY is VALUE in OURS, but VALUE in THEIRS".
    #[must_use]
    pub fn describe(&self, our_file: &str, their_file: &str) -> String {
        let Difference { setting, ours, theirs, .. } = *self;
        format!(
            "{} is {} in {our_file}, but {} in {their_file}",
            setting.key(),
            setting.show(ours),
            setting.show(theirs)
        )
    }
}

impl Settings {
    /// Returns the settings that this version knows.
    pub fn known(&self) -> impl Iterator<Item = (Setting, &SettingValue)> {
        self.values.iter().filter_map(|value| Some((Setting::from_id(value.id)?, value)))
    }

    /// Returns one setting, unless the node's version lacks it.
    #[must_use]
    pub fn value(&self, setting: Setting) -> Option<&SettingValue> {
        self.values.iter().find(|value| value.id == setting.id())
    }

    /// Returns the leader priority of a member.
    #[must_use]
    pub fn priority(&self, member: u64) -> u32 {
        self.priorities.get(&member).copied().unwrap_or(PRIORITY_DEFAULT)
    }

    /// Compares the files of two nodes. A setting is left out if either node knows that the cluster
    /// overrides it, because the other node may only have to catch up.
    pub fn differences<'a>(&'a self, other: &'a Settings) -> impl Iterator<Item = Difference> + 'a {
        let has_lease_reads = self.value(Setting::LeaseReads).is_some_and(|value| value.in_file != 0);
        self.known().filter_map(move |(setting, ours)| {
            let theirs = other.value(setting)?;
            // A node with an old state uses the timeout in its file, and the leader's lease relies on that.
            let bounds_lease = has_lease_reads && setting == Setting::ElectionTimeout;
            let is_overridden = ours.in_cluster.or(theirs.in_cluster).is_some() && !bounds_lease;
            let can_be_overridden = !bounds_lease && setting != Setting::LeaseReads;
            let difference = Difference { setting, ours: ours.in_file, theirs: theirs.in_file, can_be_overridden };
            (ours.in_file != theirs.in_file && !is_overridden).then_some(difference)
        })
    }

    /// Returns a difference that keeps the two nodes from connecting.
    #[must_use]
    pub fn conflict(&self, other: &Settings) -> Option<Difference> {
        self.differences(other).find(|difference| difference.setting.must_match())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(setting: Setting) -> BTreeMap<u32, u64> {
        BTreeMap::from([(setting.id(), 3000)])
    }

    #[test]
    fn files_may_differ_in_a_setting_that_either_node_knows_from_the_cluster() {
        let usual = SettingValues::default().listed_with(&BTreeMap::new());
        let edited = SettingValues::default().with(Setting::ElectionTimeout, 2000);
        let conflict = edited.listed_with(&BTreeMap::new()).conflict(&usual).unwrap();
        assert_eq!(conflict.describe("a", "b"), "cluster.election_timeout_ms is 2s in a, but 1s in b");
        let overridden = edited.listed_with(&set(Setting::ElectionTimeout));
        assert_eq!((overridden.conflict(&usual), usual.conflict(&overridden)), (None, None));
    }

    #[test]
    fn with_lease_reads_the_election_timeouts_in_the_files_must_always_match() {
        let usual = SettingValues::default().with(Setting::LeaseReads, 1);
        let in_cluster = set(Setting::ElectionTimeout);
        let edited = usual.with(Setting::ElectionTimeout, 500).listed_with(&in_cluster);
        assert_eq!(edited.conflict(&usual.listed_with(&in_cluster)).unwrap().setting, Setting::ElectionTimeout);
    }

    #[test]
    fn a_different_quota_does_not_keep_nodes_apart() {
        let usual = SettingValues::default().listed_with(&BTreeMap::new());
        let edited = SettingValues::default().with(Setting::Quota, 1 << 30).listed_with(&BTreeMap::new());
        assert_eq!((edited.differences(&usual).count(), edited.conflict(&usual)), (1, None));
    }
}
