//! Follows the settings that are stored in the cluster, and changes them on the leader
//! (`docs/decisions/0032-cluster-settings.md`).
//!
//! A change is one entry that replaces all stored settings. The leader derives that entry from its
//! own state, so it accepts a change only when its state is *settled*: it has applied an entry of its
//! own term, and its previous change. Each node uses the new values when it has applied the entry.
//!
//! Invariants:
//! - No voter uses an election timeout below the lower of two values: the timeout in the files, and
//!   the lowest timeout that was ever set. The lease follows from that bound.
//! - A leader uses its lease only while it is settled. Otherwise, a voter might already have applied
//!   a lower timeout that this leader has not applied yet.

use super::compaction::{Retention, SpaceLimits};
use crate::consensus::driver::{Driver, Host, WriteRefusal};
use bytes::Bytes;
use protocol::formats::human_bytes;
use protocol::proto::operations;
use protocol::settings::{HEARTBEATS_PER_TIMEOUT_MIN, PRIORITY_DEFAULT, QUOTAS_MAX, Setting, SettingValues};
use raft::{Instant, LogIndex, LogPosition, NodeId, Role, Timing};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use storage::payload::{Command, QuotaKind, StoredSettings};
use xxhash_rust::xxh3::xxh3_64;

/// An election takes two round trips and two writes to the disk. A lower timeout must leave time for
/// this many commits, which is twice as much.
const COMMITS_PER_TIMEOUT_MIN: u32 = 4;

/// The limits against which a follower checks the commands that it forwards in batches.
const LIMITS_OF_FORWARDED: [Setting; 5] = [
    Setting::KeyBytesMax,
    Setting::ValueBytesMax,
    Setting::TransactionOperationsMax,
    Setting::LeasesMax,
    Setting::LeaseKeysMax,
];
/// The limits that it writes into the commands that open sessions.
const LIMITS_OF_SESSIONS: [Setting; 2] = [Setting::SessionsMax, Setting::SessionAnswersMax];

/// The part of a node's configuration that settings in the cluster can override, or that they depend on.
#[derive(Debug, Clone, Copy, Default)]
pub struct FileSettings {
    /// The values in the file.
    pub values: SettingValues,
    /// The most keys that one request may delete.
    pub delete_keys_max: u32,
    /// Whether the timeouts in the file apply, even if others are set in the cluster.
    pub ignores_cluster_timeouts: bool,
    /// Whether the node admits clients without credentials while access control is disabled.
    pub admits_anonymous: bool,
}

impl FileSettings {
    /// Returns the values that apply on this node.
    #[must_use]
    pub fn in_effect(&self, stored: &StoredSettings) -> SettingValues {
        let values = self.values.overridden_by(&stored.values);
        let timing = if self.ignores_cluster_timeouts { self.values } else { values };
        let timeout_ms = timing.of(Setting::ElectionTimeout);
        // One of the two may come from a file that was edited after the other was set in the cluster.
        let heartbeat_ms = timing.of(Setting::HeartbeatInterval).min(timeout_ms / HEARTBEATS_PER_TIMEOUT_MIN);
        values.with(Setting::ElectionTimeout, timeout_ms).with(Setting::HeartbeatInterval, heartbeat_ms)
    }

    /// Lists the values of the file together with the stored settings.
    #[must_use]
    pub fn listed_with(&self, stored: &StoredSettings) -> operations::Settings {
        operations::Settings {
            priorities: stored.priorities.clone().into_iter().collect(),
            ignores_cluster_timeouts: self.ignores_cluster_timeouts,
            admits_anonymous: self.admits_anonymous,
            ..self.values.listed_with(&stored.values)
        }
    }
}

/// A change that an operator requests. The caller has checked the range of the value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SettingsEdit {
    /// Overrides the files.
    Set(Setting, u64),
    /// Lets the files apply again.
    Unset(Setting),
    /// Changes the leader priority of a member.
    Priority(NodeId, u32),
    /// Sets the maximum of each of these quotas, or removes the quota.
    Quotas(Vec<(QuotaKind, Bytes, Option<u64>)>),
}

/// Why a change was not made, or may not have been made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SettingsRefusal {
    /// The change would stop the cluster from working, or names no member.
    #[error("{0}")]
    Invalid(String),
    /// The leader has not applied all earlier changes yet.
    #[error("the leader has only just been elected, or another change of the settings is under way; try again")]
    Busy,
    /// The entry was refused, or its outcome is unknown.
    #[error(transparent)]
    Write(WriteRefusal),
}

/// Called once, with the index of the applied entry or the reason why there is none. Must not block.
pub type SettingsWaiter = Box<dyn FnOnce(Result<LogIndex, SettingsRefusal>) + Send>;

/// The driver's view of the settings.
#[derive(Debug, Default)]
pub(in crate::consensus::driver) struct Settings {
    file: FileSettings,
    stored: Arc<StoredSettings>,
    /// Each peer's file, as of its latest attempt to connect.
    pub(in crate::consensus::driver) peer_files: BTreeMap<NodeId, FileSettings>,
    /// The entry of the last change that this node proposed.
    proposed: Option<LogPosition>,
    /// A leader declines the encoded commands of followers with another digest.
    pub(in crate::consensus::driver) limits_digest: u64,
}

impl Settings {
    /// Whether this node and all peers that it has heard from admit clients without credentials.
    pub(in crate::consensus::driver) fn all_admit_anonymous(&self) -> bool {
        self.peer_files.values().chain([&self.file]).all(|file| file.admits_anonymous)
    }

    pub(in crate::consensus::driver) fn priority(&self, member: NodeId) -> u32 {
        self.stored.priorities.get(&member.0).copied().unwrap_or(PRIORITY_DEFAULT)
    }
}

impl<H: Host> Driver<H> {
    /// Sets the settings of the node's file and of its state. They replace the timeouts of the core, and
    /// the election timeout and the limits on space in the driver's configuration.
    #[must_use]
    pub fn with_settings(mut self, now: Instant, file: FileSettings, stored: Arc<StoredSettings>) -> Driver<H> {
        self.settings = Settings { file, stored, ..Settings::default() };
        self.use_settings(now);
        self
    }

    /// Whether this node is the leader and has applied every change of the settings that any node may
    /// have applied.
    #[must_use]
    pub fn has_settled_settings(&self) -> bool {
        let status = self.node.status();
        let is_pending = |change: LogPosition| change.term == status.term && change.index > self.applying.applied();
        status.role == Role::Leader
            && self.node.log().term(self.applying.applied()) == Some(status.term)
            && !self.settings.proposed.is_some_and(is_pending)
    }

    /// Called with the stored settings whenever the state has changed or was replaced.
    pub(in crate::consensus::driver) fn follow_settings(&mut self, now: Instant, stored: Arc<StoredSettings>) {
        if stored == self.settings.stored {
            return;
        }
        let before = std::mem::replace(&mut self.settings.stored, stored);
        let Settings { file, stored, .. } = &self.settings;
        let (old, new) = (file.in_effect(&before), file.in_effect(stored));
        for setting in Setting::ALL.into_iter().filter(|setting| old.of(*setting) != new.of(*setting)) {
            let [from, to] = [old, new].map(|values| setting.show(values.of(setting)));
            tracing::info!(%setting, from, to, "a setting has changed");
        }
        if stored.priorities != before.priorities {
            tracing::info!(priorities = ?stored.priorities, "the leader priorities have changed");
            self.placement.forget_setbacks();
        }
        self.use_settings(now);
        // After a restart of all nodes, the first election uses the timeouts of the flushed states.
        self.host.request_flush();
    }

    fn use_settings(&mut self, now: Instant) {
        let Settings { file, stored, .. } = &self.settings;
        let values = file.in_effect(stored);
        let in_file = file.values.duration(Setting::ElectionTimeout);
        let timing = Timing {
            election_timeout: values.duration(Setting::ElectionTimeout),
            heartbeat_interval: values.duration(Setting::HeartbeatInterval),
            election_timeout_min: stored
                .election_timeout_ms_min
                .map_or(in_file, |ms| in_file.min(Duration::from_millis(ms))),
        };
        if timing != self.node.timing() {
            self.node.set_timing(now, timing);
        }
        self.config.election_timeout = timing.election_timeout;
        let limits = SpaceLimits {
            quota_bytes: values.optional(Setting::Quota),
            keep_revisions: values.optional(Setting::CompactRevisions),
            keep_age: values.optional(Setting::CompactAge).map(Duration::from_millis),
        };
        let keep_age_min = values.optional(Setting::CompactEarly).map(|_| values.duration(Setting::CompactAgeMin));
        self.space.set_retention(Retention { limits, keep_age_min });
        let numbers = LIMITS_OF_FORWARDED.iter().map(|it| values.of(*it)).chain([file.delete_keys_max.into()]);
        let numbers = numbers.chain(LIMITS_OF_SESSIONS.iter().map(|it| values.of(*it)));
        self.settings.limits_digest = xxh3_64(&numbers.flat_map(u64::to_be_bytes).collect::<Vec<u8>>());
    }

    pub(in crate::consensus::driver) fn on_settings_edit(
        &mut self,
        now: Instant,
        edit: SettingsEdit,
        waiter: SettingsWaiter,
    ) {
        let command = match self.plan_settings(now, edit) {
            Ok(stored) => Command::ReplaceSettings(Box::new(stored)),
            Err(refusal) => return waiter(Err(refusal)),
        };
        // The change bypasses admission, because an operator may need it to end an overload.
        let position = self.propose_separately(now, |driver| {
            driver.proposals.collect_internal(
                &command,
                true,
                Box::new(|result| {
                    waiter(result.map(|outcome| outcome.index).map_err(SettingsRefusal::Write));
                }),
            );
            driver.propose_batch(now);
        });
        self.settings.proposed = position.or(self.settings.proposed);
    }

    /// Returns the stored settings after a change.
    fn plan_settings(&self, now: Instant, edit: SettingsEdit) -> Result<StoredSettings, SettingsRefusal> {
        let status = self.node.status();
        if status.role != Role::Leader {
            return Err(SettingsRefusal::Write(WriteRefusal::NotLeader { leader: status.leader }));
        }
        if !self.has_settled_settings() || self.awaits_raise() {
            return Err(SettingsRefusal::Busy);
        }
        let mut stored = StoredSettings::clone(&self.settings.stored);
        let checked = match edit {
            SettingsEdit::Set(setting, value) => {
                stored.values.insert(setting.id(), value);
                if setting == Setting::ElectionTimeout {
                    stored.election_timeout_ms_min = Some(stored.election_timeout_ms_min.unwrap_or(value).min(value));
                }
                self.check_workable(now, setting, &stored)
            }
            SettingsEdit::Unset(setting) => match stored.values.remove(&setting.id()) {
                Some(_) => self.check_files_match(setting).and_then(|()| self.check_workable(now, setting, &stored)),
                None => Ok(()),
            },
            SettingsEdit::Quotas(quotas) => {
                quotas.into_iter().for_each(|(kind, subject, max)| stored.quotas.set(kind, subject, max));
                let too_many = || format!("a cluster can have at most {QUOTAS_MAX} quotas; remove some first");
                (stored.quotas.iter().count() <= QUOTAS_MAX).then_some(()).ok_or_else(too_many)
            }
            SettingsEdit::Priority(member, priority) => {
                stored.priorities.insert(member.0, priority);
                status.membership.contains(member).then_some(()).ok_or_else(|| format!("node {member} is not a member"))
            }
        };
        stored
            .priorities
            .retain(|id, priority| *priority != PRIORITY_DEFAULT && status.membership.contains(NodeId(*id)));
        checked.map(|()| stored).map_err(SettingsRefusal::Invalid)
    }

    /// Checks that the cluster keeps working when `setting` gets its value in `stored`.
    fn check_workable(&self, now: Instant, setting: Setting, stored: &StoredSettings) -> Result<(), String> {
        let file = self.settings.file.values;
        let (before, after) = (file.overridden_by(&self.settings.stored.values), file.overridden_by(&stored.values));
        let (value, shown) = (after.of(setting), setting.show(after.of(setting)));
        if matches!(setting, Setting::ElectionTimeout | Setting::HeartbeatInterval) {
            check_heartbeats(setting, &after)?;
        }
        if setting == Setting::ElectionTimeout
            && value < before.of(setting)
            && let Some((slowest, commit_time)) = self.slowest_commit(now)
            && after.duration(setting) < commit_time.saturating_mul(COMMITS_PER_TIMEOUT_MIN)
        {
            let commit_ms = commit_time.as_millis() + 1;
            return Err(format!(
                "an election timeout of {shown} is too short to elect a leader reliably, because node {slowest} needs \
                 about {commit_ms} ms for a round trip with a write to the disk; use at least {}ms",
                u128::from(COMMITS_PER_TIMEOUT_MIN) * commit_ms
            ));
        }
        let state_bytes = self.log_space.state_bytes();
        let is_lower = |quota: &u64| before.optional(setting).is_none_or(|old| *quota < old);
        if setting == Setting::Quota && after.optional(setting).filter(is_lower).is_some_and(|it| it <= state_bytes) {
            return Err(format!(
                "a quota of {shown} would stop all writes, because the state already uses {}; delete keys and compact \
                 first, or choose a larger quota",
                human_bytes(state_bytes)
            ));
        }
        Ok(())
    }

    /// Checks that the members can still connect when their files apply again.
    fn check_files_match(&self, setting: Setting) -> Result<(), String> {
        let (status, own) = (self.node.status(), self.settings.file.values.of(setting));
        let members = self.settings.peer_files.iter().filter(|(peer, _)| status.membership.contains(**peer));
        let mut different =
            members.map(|(peer, file)| (peer, file.values.of(setting))).filter(|(_, value)| *value != own);
        let Some((peer, value)) = different.next().filter(|_| setting.must_match()) else { return Ok(()) };
        Err(format!(
            "the members could not connect any more, because {} is {} in the file of node {}, but {} in the file of \
             node {peer}; make the files equal and restart the changed nodes first",
            setting.key(),
            setting.show(own),
            status.id,
            setting.show(value)
        ))
    }
}

/// Because one change affects one setting, this check also orders the changes: heartbeats are already
/// frequent enough when the first node applies a lower election timeout.
fn check_heartbeats(changed: Setting, values: &SettingValues) -> Result<(), String> {
    let (timeout, heartbeat) = (Setting::ElectionTimeout, Setting::HeartbeatInterval);
    if values.of(heartbeat) * HEARTBEATS_PER_TIMEOUT_MIN <= values.of(timeout) {
        return Ok(());
    }
    let advice = if changed == timeout {
        format!(
            "lower {heartbeat} to {} or less first",
            heartbeat.show(values.of(timeout) / HEARTBEATS_PER_TIMEOUT_MIN)
        )
    } else {
        format!("raise {timeout} to {} or more first", timeout.show(values.of(heartbeat) * HEARTBEATS_PER_TIMEOUT_MIN))
    };
    Err(format!(
        "followers would keep starting elections, because an election timeout of {} is less than \
         {HEARTBEATS_PER_TIMEOUT_MIN} heartbeat intervals of {}; {advice}",
        timeout.show(values.of(timeout)),
        heartbeat.show(values.of(heartbeat))
    ))
}
