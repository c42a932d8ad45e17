//! The name, the unit, the range and the description of each setting.

use crate::formats::{PARTS_MAX, parse_count, parse_duration, parse_size, parse_switch, quoted};
use crate::kv::request::milliseconds;
use std::fmt;
use std::ops::RangeInclusive;
use std::time::Duration;

const MIB: u64 = 1 << 20;
const SECOND: u64 = 1000;
const MINUTE: u64 = 60 * SECOND;
const TEN_YEARS: u64 = 3660 * 24 * 60 * MINUTE;

/// A setting of the whole cluster. The numbers are the IDs in the log and on the wire.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[expect(missing_docs, reason = "`Setting::description` describes each setting")]
pub enum Setting {
    Quota = 1,
    CompactAge = 2,
    CompactRevisions = 3,
    CompactEarly = 4,
    CompactAgeMin = 5,
    KeyBytesMax = 6,
    ValueBytesMax = 7,
    TransactionOperationsMax = 8,
    LeasesMax = 9,
    LeaseKeysMax = 10,
    SessionsMax = 11,
    SessionAnswersMax = 12,
    ElectionTimeout = 13,
    HeartbeatInterval = 14,
    LeaseReads = 15,
}

/// The meaning of a value. A size is kept in bytes and a duration in milliseconds. The name of a
/// setting determines what a number without a unit means.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Unit {
    Bytes,
    Mebibytes,
    Milliseconds,
    /// A duration that needs a unit.
    Age,
    Count,
    Switch,
}

struct Definition {
    /// The key in the configuration file.
    key: &'static str,
    unit: Unit,
    /// The values that may be set in the cluster. A few ranges are narrower than in the file, because
    /// locks and invitations would not work with lower values.
    range: RangeInclusive<u64>,
    /// If the default is zero, zero means "none", and is allowed in addition to the range.
    default: u64,
}

impl Setting {
    /// All settings, in the order of their IDs.
    pub const ALL: [Setting; 15] = [
        Setting::Quota,
        Setting::CompactAge,
        Setting::CompactRevisions,
        Setting::CompactEarly,
        Setting::CompactAgeMin,
        Setting::KeyBytesMax,
        Setting::ValueBytesMax,
        Setting::TransactionOperationsMax,
        Setting::LeasesMax,
        Setting::LeaseKeysMax,
        Setting::SessionsMax,
        Setting::SessionAnswersMax,
        Setting::ElectionTimeout,
        Setting::HeartbeatInterval,
        Setting::LeaseReads,
    ];

    /// Returns the setting with this ID, unless it belongs to a newer version.
    #[must_use]
    pub fn from_id(id: u32) -> Option<Setting> {
        Setting::ALL.into_iter().find(|setting| setting.id() == id)
    }

    /// Finds a setting by its name or its key in the file. The letter case and the unit at the end of
    /// the name do not matter, and `-` may replace `_`.
    ///
    /// # Errors
    /// Returns a message that suggests the most similar name.
    pub fn from_name(given: &str) -> Result<Setting, String> {
        let normal = given.trim().to_ascii_lowercase().replace('-', "_");
        let name = normal.rsplit('.').next().unwrap_or_default();
        let distance = |setting: &Setting| {
            let full = setting.name();
            let short = full.trim_end_matches("_mib").trim_end_matches("_ms");
            strsim::damerau_levenshtein(name, full).min(strsim::damerau_levenshtein(name, short))
        };
        let unknown = format!("{} is not a setting of the cluster", quoted(given.as_bytes()));
        let is_similar = |setting: &Setting| {
            distance(setting) <= name.len() / 3 + 1 || (name.len() > 3 && setting.name().contains(name))
        };
        match Setting::ALL.into_iter().filter(is_similar).min_by_key(distance) {
            Some(setting) if distance(&setting) == 0 => Ok(setting),
            Some(setting) => Err(format!("{unknown}; did you mean {setting}?")),
            None => Err(unknown),
        }
    }

    /// The ID in the log and on the wire.
    #[must_use]
    pub fn id(self) -> u32 {
        self as u32
    }

    /// The name in commands, which is the last part of the [`key`](Setting::key).
    #[must_use]
    pub fn name(self) -> &'static str {
        self.key().rsplit('.').next().unwrap_or_default()
    }

    /// The key in the configuration file.
    #[must_use]
    pub fn key(self) -> &'static str {
        self.definition().key
    }

    /// The value in a file that does not have the key.
    #[must_use]
    pub fn default_value(self) -> u64 {
        self.definition().default
    }

    /// Whether nodes refuse to connect if their files differ in this setting.
    #[must_use]
    pub fn must_match(self) -> bool {
        use Setting::{ElectionTimeout, HeartbeatInterval, KeyBytesMax, LeaseReads, ValueBytesMax};
        matches!(self, KeyBytesMax | ValueBytesMax | ElectionTimeout | HeartbeatInterval | LeaseReads)
    }

    /// Describes the setting in one line.
    #[must_use]
    pub fn description(self) -> &'static str {
        match self {
            Setting::Quota => "Size of the state above which writes that add data are refused",
            Setting::CompactAge => "How long old revisions stay readable",
            Setting::CompactRevisions => "How many recent revisions stay readable",
            Setting::CompactEarly => "Whether history is compacted early when space runs short",
            Setting::CompactAgeMin => "How long revisions stay readable when space runs short",
            Setting::KeyBytesMax => "Maximum size of a key",
            Setting::ValueBytesMax => "Maximum size of a value",
            Setting::TransactionOperationsMax => "Maximum number of comparisons and operations in a transaction",
            Setting::LeasesMax => "Maximum number of leases",
            Setting::LeaseKeysMax => "Maximum number of keys that are attached to one lease",
            Setting::SessionsMax => "Maximum number of client sessions",
            Setting::SessionAnswersMax => "Maximum number of stored responses in each session",
            Setting::ElectionTimeout => "How long a follower waits for the leader before an election",
            Setting::HeartbeatInterval => "How often an idle leader contacts its followers",
            Setting::LeaseReads => "Whether lease reads may rely on clocks (only in the files)",
        }
    }

    /// Parses and checks a value as people type it.
    ///
    /// # Errors
    /// Returns the expected form or the allowed range.
    pub fn parse(self, text: &str) -> Result<u64, String> {
        let is_none = ["none", "off", "unlimited"].contains(&text.trim().to_ascii_lowercase().as_str());
        let value = match self.definition().unit {
            _ if is_none && self.is_optional() => Ok(0),
            Unit::Bytes => parse_size(text, "B"),
            Unit::Mebibytes => parse_size(text, "MiB").map(|bytes| if bytes < MIB { bytes } else { bytes / MIB * MIB }),
            Unit::Milliseconds => parse_duration(text, Some(Duration::from_millis(1))).map(milliseconds),
            Unit::Age => parse_duration(text, None).map(milliseconds),
            Unit::Count => parse_count(text),
            Unit::Switch => parse_switch(text).map(u64::from),
        };
        let value = value.map_err(|expected| format!("{self}: {expected}"))?;
        // A typed zero could also mean "keep nothing", which is the opposite of "none".
        if value == 0 && self.is_optional() && !is_none {
            return Err(self.out_of_range("0"));
        }
        self.check(value).map(|()| value)
    }

    /// Checks that a value may be set in the cluster.
    ///
    /// # Errors
    /// Returns the allowed range, or the reason why the setting cannot be changed.
    pub fn check(self, value: u64) -> Result<(), String> {
        if self == Setting::LeaseReads {
            return Err(format!(
                "{self} cannot be changed while the cluster runs, because the leader relies on every voter having \
                 the same value; stop all nodes, change {} in their files, and start them",
                self.key()
            ));
        }
        let is_allowed = self.definition().range.contains(&value) || (value == 0 && self.is_optional());
        if is_allowed { Ok(()) } else { Err(self.out_of_range(&self.show(value))) }
    }

    /// Formats a value in a form that [`parse`](Setting::parse) reads back exactly.
    #[must_use]
    pub fn show(self, value: u64) -> String {
        match self.definition().unit {
            _ if value == 0 && self.is_optional() => "none".to_owned(),
            Unit::Bytes | Unit::Mebibytes => {
                let units = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", MIB), ("KiB", 1 << 10)];
                let exact = units.into_iter().find(|(_, bytes)| value != 0 && value.is_multiple_of(*bytes));
                exact.map_or_else(|| format!("{value}B"), |(unit, bytes)| format!("{}{unit}", value / bytes))
            }
            Unit::Milliseconds | Unit::Age => {
                let units = [("d", 24 * 60 * MINUTE), ("h", 60 * MINUTE), ("m", MINUTE), ("s", SECOND)];
                let exact = units.into_iter().find(|(_, ms)| value != 0 && value.is_multiple_of(*ms));
                exact.map_or_else(|| format!("{value}ms"), |(unit, ms)| format!("{}{unit}", value / ms))
            }
            Unit::Count => value.to_string(),
            Unit::Switch => (value != 0).to_string(),
        }
    }

    fn is_optional(self) -> bool {
        self.default_value() == 0 && self.definition().unit != Unit::Switch
    }

    fn out_of_range(self, shown: &str) -> String {
        let (least, most) = self.definition().range.into_inner();
        let or_none = if self.is_optional() { ", or none" } else { "" };
        format!("{self}: {shown} is out of range; use {} to {}{or_none}", self.show(least), self.show(most))
    }

    fn definition(self) -> Definition {
        use Unit::{Age, Bytes, Count, Mebibytes, Milliseconds, Switch};
        let (key, unit, range, default) = match self {
            Setting::Quota => ("cluster.quota_mib", Mebibytes, 16 * MIB..=MIB << 24, 0),
            Setting::CompactAge => ("cluster.compact_age", Age, MINUTE..=TEN_YEARS, 0),
            Setting::CompactRevisions => ("cluster.compact_revisions", Count, 1..=1_000_000_000_000_000, 0),
            Setting::CompactEarly => ("retention.compact_early", Switch, 0..=1, 0),
            Setting::CompactAgeMin => ("retention.compact_age_min", Age, SECOND..=TEN_YEARS, 5 * MINUTE),
            Setting::KeyBytesMax => ("cluster.key_bytes_max", Bytes, 128..=64 << 10, 4 << 10),
            Setting::ValueBytesMax => ("cluster.value_bytes_max", Bytes, 1 << 10..=30 * MIB, 8 * MIB),
            Setting::TransactionOperationsMax => {
                ("cluster.limits.transaction_operations_max", Count, 16..=PARTS_MAX as u64, 1024)
            }
            Setting::LeasesMax => ("cluster.limits.leases_max", Count, 1..=10_000_000, 100_000),
            Setting::LeaseKeysMax => ("cluster.limits.lease_keys_max", Count, 1..=100_000, 10_000),
            Setting::SessionsMax => ("cluster.limits.sessions_max", Count, 1..=1_000_000, 10_000),
            Setting::SessionAnswersMax => ("cluster.limits.session_answers_max", Count, 1024..=65_536, 1024),
            Setting::ElectionTimeout => ("cluster.election_timeout_ms", Milliseconds, 50..=MINUTE, SECOND),
            Setting::HeartbeatInterval => ("cluster.heartbeat_interval_ms", Milliseconds, 5..=MINUTE / 3, 100),
            Setting::LeaseReads => ("cluster.lease_reads", Switch, 0..=1, 0),
        };
        Definition { key, unit, range, default }
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_are_consecutive() {
        assert!(Setting::ALL.into_iter().map(Setting::id).eq(1..=15));
    }

    #[test]
    fn every_shown_value_is_read_back() {
        for setting in Setting::ALL.into_iter().filter(|setting| *setting != Setting::LeaseReads) {
            let (least, most) = setting.definition().range.into_inner();
            for value in [least, most, setting.default_value()] {
                assert_eq!(setting.parse(&setting.show(value)), Ok(value), "{setting}");
            }
            assert!(setting.check(most + 1).is_err(), "{setting}");
        }
    }

    #[test]
    fn a_number_alone_has_the_unit_in_the_name() {
        assert_eq!(Setting::Quota.parse("8192"), Ok(8 << 30));
        assert_eq!(Setting::Quota.parse("8 gb"), Ok(7629 * MIB));
        assert_eq!(Setting::ElectionTimeout.parse("2500"), Ok(2500));
        assert!(Setting::CompactAge.parse("90").is_err());
    }

    #[test]
    fn only_a_word_removes_a_limit() {
        assert_eq!(Setting::CompactRevisions.parse("None"), Ok(0));
        for (setting, text) in [(Setting::CompactRevisions, "0"), (Setting::Quota, "1kB"), (Setting::LeasesMax, "none")]
        {
            assert!(setting.parse(text).is_err(), "{setting} {text}");
        }
    }

    #[test]
    fn a_name_has_several_spellings_and_a_typo_gets_a_suggestion() {
        for name in ["election_timeout_ms", "cluster.election_timeout_ms", "Election-Timeout"] {
            assert_eq!(Setting::from_name(name), Ok(Setting::ElectionTimeout));
        }
        for (typo, meant) in
            [("qouta", "quota_mib"), ("heartbeat", "heartbeat_interval_ms"), ("lease_max", "leases_max")]
        {
            assert!(Setting::from_name(typo).unwrap_err().ends_with(&format!("did you mean {meant}?")), "{typo}");
        }
        assert!(!Setting::from_name("").unwrap_err().contains("did you mean"));
    }
}
