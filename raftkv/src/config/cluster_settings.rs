//! `[retention]` and `[elections]`, and the values of a file that settings in the cluster override.

use super::listeners::{Listener, Plaintext, api_listeners};
use super::{COMPACT_AGE_MAX, ClusterConfig, Configuration, readable_duration};
use protocol::formats::format_duration;
use protocol::kv::milliseconds;
use protocol::proto::operations::Settings;
use protocol::settings::{Setting, SettingValues};
use replica::consensus::driver::FileSettings;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use storage::payload::StoredSettings;

/// The section `[retention]`: how far history gives way when space runs short. The leader's values
/// apply, unless others are set in the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct RetentionConfig {
    /// Whether the leader compacts history early when the quota or the disk of a voter is nearly used
    /// up. Default false.
    pub compact_early: bool,
    /// How long revisions stay readable in spite of that. One second to ten years. `None` means five
    /// minutes.
    #[serde(skip_serializing_if = "Option::is_none", with = "readable_duration")]
    pub compact_age_min: Option<Duration>,
}

/// The section `[elections]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ElectionsConfig {
    /// Whether the node uses the election timeout and the heartbeat interval of its file, even if others
    /// are set in the cluster. This is the way out if those prevent elections. Default false.
    pub ignore_cluster_timeouts: bool,
}

/// The sections of a file that a restored cluster and a new member inherit.
#[derive(Debug, Clone)]
pub struct RecordedSettings {
    /// The section `[cluster]`.
    pub cluster: ClusterConfig,
    /// The section `[retention]`.
    pub retention: RetentionConfig,
}

impl RecordedSettings {
    /// Reads the settings in the header of a backup.
    ///
    /// # Errors
    /// Fails if a key is unknown.
    pub fn from_json(mut json: serde_json::Value) -> serde_json::Result<RecordedSettings> {
        let retention = json.as_object_mut().and_then(|keys| keys.remove("retention")).map(serde_json::from_value);
        Ok(RecordedSettings {
            cluster: serde_json::from_value(json)?,
            retention: retention.transpose()?.unwrap_or_default(),
        })
    }

    pub(crate) fn of(config: &Configuration) -> RecordedSettings {
        RecordedSettings { cluster: config.cluster.clone(), retention: config.retention.clone() }
    }

    /// The default retention is left out, so that a restore uses the default of its own version.
    pub(crate) fn to_json(&self) -> serde_json::Value {
        let mut json = serde_json::json!(self.cluster);
        if !self.retention.is_default() {
            json["retention"] = serde_json::json!(self.retention);
        }
        json
    }
}

impl RetentionConfig {
    pub(super) fn is_default(&self) -> bool {
        *self == RetentionConfig::default()
    }

    pub(super) fn check(&self) -> Result<(), (&'static str, String)> {
        let allowed = Duration::from_secs(1)..=COMPACT_AGE_MAX;
        let Some(age) = self.compact_age_min.filter(|age| !allowed.contains(age)) else { return Ok(()) };
        let age = format_duration(age);
        Err((
            Setting::CompactAgeMin.key(),
            format!("{age} is out of bounds; the allowed range is a second to ten years"),
        ))
    }
}

impl ElectionsConfig {
    pub(super) fn is_default(&self) -> bool {
        *self == ElectionsConfig::default()
    }
}

impl Configuration {
    pub(crate) fn file_settings(&self) -> FileSettings {
        let add = |values: SettingValues, setting| values.with(setting, self.value_of(setting));
        FileSettings {
            values: Setting::ALL.into_iter().fold(SettingValues::default(), add),
            delete_keys_max: self.api.delete_keys_max(),
            ignores_cluster_timeouts: self.elections.ignore_cluster_timeouts,
            admits_anonymous: self.admits_anonymous(),
        }
    }

    /// Whether a client without credentials can use this node as soon as it has started, unless access control is
    /// enabled.
    pub(crate) fn admits_anonymous(&self) -> bool {
        let is_open = |it: &Listener| self.api.insecure_allow_anonymous || it.plaintext != Plaintext::Refused;
        api_listeners(self).iter().any(|listener| !listener.is_after_migration && is_open(listener))
    }

    /// Lists the values of this file, without those that are set in the cluster.
    #[doc(hidden)]
    #[must_use]
    pub fn listed_settings(&self) -> Settings {
        self.file_settings().listed_with(&StoredSettings::default())
    }

    fn value_of(&self, setting: Setting) -> u64 {
        let Configuration { cluster, retention, .. } = self;
        let value = match setting {
            Setting::Quota => cluster.space_limits().quota_bytes,
            Setting::CompactAge => cluster.compact_age.map(milliseconds),
            Setting::CompactRevisions => cluster.compact_revisions,
            Setting::CompactEarly => Some(retention.compact_early.into()),
            Setting::CompactAgeMin => retention.compact_age_min.map(milliseconds),
            Setting::KeyBytesMax => Some(cluster.key_bytes_max),
            Setting::ValueBytesMax => Some(cluster.value_bytes_max),
            Setting::TransactionOperationsMax => Some(cluster.limits.transaction_operations_max.into()),
            Setting::LeasesMax => Some(cluster.limits.leases_max.into()),
            Setting::LeaseKeysMax => Some(cluster.limits.lease_keys_max.into()),
            Setting::SessionsMax => Some(cluster.limits.sessions_max.into()),
            Setting::SessionAnswersMax => Some(cluster.limits.session_answers_max.into()),
            Setting::ElectionTimeout => Some(cluster.election_timeout_ms),
            Setting::HeartbeatInterval => Some(cluster.heartbeat_interval_ms),
            Setting::LeaseReads => Some(cluster.lease_reads.into()),
        };
        value.unwrap_or(setting.default_value())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_catalog_has_the_defaults_and_the_keys_of_the_sample() {
        let sample = include_str!("../../../deploy/raftkv.toml");
        let config = Configuration::parse(sample, "sample".as_ref()).unwrap();
        assert_eq!(config.file_settings().values, SettingValues::default());
        assert!(Setting::ALL.iter().all(|setting| sample.contains(&format!("{setting} = "))));
    }
}
