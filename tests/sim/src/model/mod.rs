//! A second implementation of the log's commands: etcd's revisions, transactions and leases,
//! sessions, users, alarms and migrations. The simulator and the tests of `storage` share it.
//!
//! This model keeps every value of every key, so that reads can be checked at any revision. It also
//! keeps every change in order, so that watches can be checked. The model is slow and simple:
//! unlike the production state machine, it has no overlay of loaded keys, no encoded rows and no
//! index.
//!
//! The reference state machine must produce the same result as the model for every command, and
//! clients must get the response that matches this result.

mod access;
mod credentials;
mod leases;
mod migration;
mod quotas;
mod restrictions;
mod sessions;
mod times;
mod transactions;

pub(crate) use credentials::OWN_KEYS;
pub(crate) use migration::Migration;
pub(crate) use transactions::select;

use crate::workload::MARK;
use access::Access;
use bytes::Bytes;
use leases::Leases;
use raft::{Entry, EntryKind, LogIndex};
use restrictions::Restrictions;
use sessions::Sessions;
use std::collections::BTreeMap;
use std::sync::Arc;
use storage::format::STATE_FORMAT_OLDEST;
use storage::payload::{
    BatchDecoder, BatchItem, Command, CompactionCause, Condition, HistoryCommand, KeyRange, LeaseBinding, Owner, Put,
    RangeLimits, StoredSettings,
};
use storage::state::{KeyValue, LeaseStatus, Outcome, Thresholds};
use times::Times;
use transactions::{Budget, moved};

/// The key whose absence the operator's rollbacks compare.
pub(crate) const ROLLBACK_MARK: &[u8] = b"rollback";

/// A command in the log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct AppliedCommand {
    /// The index of the command's log entry.
    pub(crate) index: LogIndex,
    /// The revision after the command.
    pub(crate) revision: u64,
    /// Whether the command created a revision.
    pub(crate) changes: bool,
    pub(crate) kind: Kind,
    pub(crate) outcome: Outcome,
    /// Whether the command repeats an earlier command of its session.
    pub(crate) repeats: bool,
    /// The keys of each lease after the command.
    pub(crate) leases: Arc<BTreeMap<u64, Vec<Bytes>>>,
    /// The access revision after the command.
    pub(crate) access_revision: u64,
    /// The records after the command.
    pub(crate) records: Arc<BTreeMap<String, Bytes>>,
}

/// Identifies the command of a request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// The sequence numbers of a session are unique.
    InSession { session: u64, sequence: u64 },
    /// Values are unique.
    Put { key: Bytes, value: Bytes },
    /// Deletes are identified only by their range.
    Delete { start: Bytes, end: Option<Bytes> },
    /// A transaction writes unique values.
    Transaction { puts: Vec<(Bytes, Bytes)> },
    /// Commands that are not unique or do not come from a client, such as those for leases,
    /// sessions and compactions.
    Other,
}

impl Kind {
    /// Whether only one request can have this command.
    pub(crate) fn is_unique(&self) -> bool {
        match self {
            Kind::InSession { .. } | Kind::Put { .. } | Kind::Transaction { .. } => true,
            Kind::Delete { end, .. } => end.as_ref().is_some_and(|end| end.contains(&(MARK as u8))),
            Kind::Other => false,
        }
    }
}

/// Whether a session's command was executed, rather than rejected beforehand.
pub(crate) fn was_executed(outcome: &Outcome) -> bool {
    !matches!(
        outcome,
        Outcome::SessionUnknown { .. }
            | Outcome::AnswerForgotten { .. }
            | Outcome::AnswersFull { .. }
            | Outcome::AccessOutdated { .. }
            | Outcome::Restricted(_)
            | Outcome::Revoked(_)
            | Outcome::UserMissing
    )
}

/// A change of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Change {
    /// The revision of the change.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// The new value, or `None` if the key was deleted.
    pub now: Option<KeyValue>,
    /// The previous value, if the key existed.
    pub before: Option<KeyValue>,
}

/// The reason why a command changes nothing.
type Refusal = Outcome;

/// A simple model of the key-value store, which keeps the full history of every key.
#[derive(Debug, Default)]
pub struct Model {
    thresholds: Thresholds,
    revision: u64,
    compacted: u64,
    time_ms: u64,
    pub(crate) format: u32,
    /// Each key's values by revision; `None` if it was deleted.
    keys: BTreeMap<Bytes, Vec<(u64, Option<KeyValue>)>>,
    leases: Leases,
    sessions: Sessions,
    access: Access,
    /// The end and the value of each record, from format 9 on.
    records: BTreeMap<String, (u64, Bytes)>,
    times: Times,
    /// The revision, the expiry and the firmness of each hold.
    holds: BTreeMap<u64, (u64, u64, bool)>,
    /// All changes, in order.
    pub changes: Vec<Change>,
    /// The changes whose result a migration has copied. No watch may skip one of them silently.
    pub(crate) hidden_changes: Vec<Change>,
    pub(crate) restrictions: Restrictions,
    pub(crate) settings: StoredSettings,
    /// The log's commands, in order.
    pub(crate) done: Vec<AppliedCommand>,
}

impl Model {
    /// Returns the model of an empty state, which has revision 1.
    #[must_use]
    pub fn new(thresholds: Thresholds) -> Model {
        Model { thresholds, revision: 1, format: STATE_FORMAT_OLDEST, ..Model::default() }
    }

    /// Applies the next entry, and returns the outcomes of its commands.
    ///
    /// # Panics
    /// If a command cannot be decoded.
    pub fn apply(&mut self, entry: &Entry) -> Vec<Outcome> {
        self.times.begin_entry(entry.term);
        if entry.kind != EntryKind::Command || matches!(storage::state::AuditRecord::of(entry), Ok(Some(_))) {
            return Vec::new();
        }
        let batch = BatchDecoder::new(&entry.payload);
        self.time_ms = self.time_ms.max(batch.time_ms().unwrap_or(0));
        let mut outcomes = Vec::new();
        for item in batch {
            let before = self.revision;
            let item = item.unwrap_or_else(|error| panic!("entry {} has an invalid command: {error}", entry.index));
            let (outcome, repeats) = self.item(&item);
            outcomes.push(outcome.clone());
            let leases = self.leases.all_keys();
            let unchanged = self.done.last().map(|done| &done.leases).filter(|known| ***known == leases);
            self.done.push(AppliedCommand {
                index: entry.index,
                revision: self.revision,
                changes: self.revision > before,
                kind: kind(&item),
                outcome,
                repeats,
                leases: unchanged.cloned().unwrap_or_else(|| Arc::new(leases)),
                access_revision: self.access.revision,
                records: Arc::new(self.records()),
            });
        }
        self.times.end_entry(self.revision, self.time_ms);
        outcomes
    }

    /// An entry's commands, in order.
    pub(crate) fn done_at(&self, index: LogIndex) -> impl Iterator<Item = &AppliedCommand> {
        let first = self.done.partition_point(|done| done.index < index);
        self.done[first..].iter().take_while(move |done| done.index == index)
    }

    fn item(&mut self, item: &BatchItem<'_>) -> (Outcome, bool) {
        if let Err(refusal) = self.check_credential(item) {
            return (refusal, false);
        }
        let user = item.user.filter(|_| self.access.is_on);
        let is_leader_command =
            matches!(item.command, Command::RaiseFormat { .. } | Command::Expire { .. } | Command::Compact { .. });
        let is_own = (is_leader_command || item.command.is_control()) && item.credential.is_none();
        if self.access.is_on && user.is_none() && !is_own {
            return (Outcome::UserMissing, false);
        }
        let Some(call) = item.session else { return (self.command(user, item.owner.as_deref(), &item.command), false) };
        let limits = (self.format >= 7).then_some(self.thresholds.responses);
        match self.sessions.begin(call, user, self.time_ms, limits) {
            Ok(()) => {}
            Err(known) => return (known.outcome, known.is_answer),
        }
        let outcome = self.command(user, item.owner.as_deref(), &item.command);
        if was_executed(&outcome) {
            self.sessions.answer(call, &outcome);
        }
        (outcome, false)
    }

    fn command(&mut self, user: Option<&str>, owner: Option<&Owner>, command: &Command<'_>) -> Outcome {
        if let Some(Err(denied)) = user.map(|user| self.permit(user, command)) {
            return denied;
        }
        if let Some(restriction) = self.restrictions.refusal(command) {
            return Outcome::Restricted(restriction);
        }
        let leases = self.leases.clone();
        let done = match command {
            Command::Put(put) => self.within_quotas(|model| model.put(put)),
            Command::DeleteRange { range, limits, previous } => self.delete_range(*range, *limits, *previous),
            Command::RaiseFormat { to } => {
                if *to == self.format + 1 {
                    if *to == 9 {
                        self.move_records();
                    }
                    self.format = *to;
                }
                Ok(Outcome::FormatRaised { format: self.format })
            }
            Command::Transaction { transaction, limits } => {
                self.within_quotas(|model| model.transaction(transaction, *limits))
            }
            Command::GrantLease { id, ttl_ms, limits } => self
                .check_lease_quota(owner)
                .and_then(|()| self.leases.grant(*id, *ttl_ms, *limits, owner, self.time_ms)),
            Command::KeepLeaseAlive { id } => self.leases.keep_alive(*id, self.time_ms),
            Command::RevokeLease { id } => self.revoke(*id),
            Command::Expire { leases_max, sessions_max, keys_max } => {
                Ok(self.expire(*leases_max, *sessions_max, *keys_max))
            }
            Command::Compact { revision } => self.compact(*revision),
            Command::OpenSession { ttl_ms, sessions_max, answers_max } => {
                self.sessions.open(*ttl_ms, *sessions_max, *answers_max, user, owner, self.time_ms)
            }
            Command::CloseSession { id } => Ok(self.sessions.close(*id, user)),
            Command::ChangeAccess(change) => self.access.change(change),
            Command::DeleteUser { change, credentials } => {
                self.access.change(change).inspect(|_| self.end_credentials(credentials))
            }
            Command::SetAlarm { alarm, is_active } => self.restrictions.set_alarm(*alarm, *is_active, &self.thresholds),
            Command::RevokeCertificates { subject, time } => self.restrictions.revoke(subject, *time, &self.thresholds),
            Command::ChangeRecord(change) => self.change_record(change),
            Command::Migrate(command) => self.migrate(command),
            Command::History(command) => self.maintain_history(*command),
            Command::ReplaceSettings(settings) => {
                self.settings.clone_from(settings);
                Ok(Outcome::SettingsReplaced)
            }
        };
        done.unwrap_or_else(|refusal| {
            self.roll_back(self.revision + 1);
            self.leases = leases;
            refusal
        })
    }

    fn maintain_history(&mut self, command: HistoryCommand) -> Result<Outcome, Refusal> {
        match command {
            HistoryCommand::SetClock { is_confirmed, .. } => {
                self.times.set_clock(is_confirmed, self.revision, self.time_ms)
            }
            HistoryCommand::CompactOlder { age_ms, keep_revisions } => {
                let revision =
                    self.times.older_than(age_ms, self.time_ms).min(self.revision.saturating_sub(keep_revisions));
                return self.compact_unheld(revision, false);
            }
            HistoryCommand::ForgetResponses => self.sessions.forget(self.compacted),
            HistoryCommand::CompactUnheld { revision, cause } => {
                return self.compact_unheld(revision, cause == CompactionCause::NoSpace);
            }
            HistoryCommand::Hold { revision, .. } if revision < self.compacted => {
                return Err(Outcome::RevisionCompacted { requested: revision, compacted: self.compacted });
            }
            HistoryCommand::Hold { id, revision, ttl_ms, is_firm } => {
                self.holds.insert(id, (revision, self.time_ms + ttl_ms, is_firm));
            }
            HistoryCommand::DisputeClock { .. } => {}
        }
        Ok(Outcome::HistoryMaintained)
    }

    fn compact_unheld(&mut self, revision: u64, is_full: bool) -> Result<Outcome, Refusal> {
        let revision = self.held(is_full).fold(revision, u64::min);
        if revision > self.compacted { self.compact(revision) } else { Ok(Outcome::HistoryMaintained) }
    }

    /// Returns the revisions that automatic compaction must keep.
    pub(crate) fn held(&self, is_full: bool) -> impl Iterator<Item = u64> {
        let lasting = self
            .holds
            .values()
            .filter(move |(_, until_ms, is_firm)| *until_ms > self.time_ms && (*is_firm || !is_full));
        lasting.map(|(revision, ..)| *revision).filter(|revision| *revision >= self.compacted)
    }

    fn put(&mut self, put: &Put<'_>) -> Result<Outcome, Refusal> {
        let existing = self.latest(put.key).cloned();
        let holds = match put.condition {
            None => true,
            Some(Condition::Absent) => existing.is_none(),
            Some(Condition::ModRevision(revision)) => existing.as_ref().is_some_and(|kv| kv.mod_revision == revision),
            Some(Condition::Value(value)) => existing.as_ref().is_some_and(|kv| kv.value == value),
        };
        if !holds {
            let shown = |kv| if put.previous { kv } else { KeyValue { value: Bytes::new(), ..kv } };
            return Err(Outcome::ConditionFailed { existing: existing.map(shown) });
        }
        let revision = self.revision + 1;
        let previous = self.write(put, revision)?;
        self.revision = revision;
        Ok(Outcome::Put { revision, previous: previous.filter(|_| put.previous) })
    }

    /// Writes a key at the next revision. Returns the previous value.
    fn write(&mut self, put: &Put<'_>, revision: u64) -> Result<Option<KeyValue>, Refusal> {
        let key = Bytes::copy_from_slice(put.key);
        let before = self.latest(put.key).cloned();
        if put.lease == LeaseBinding::Keep && before.is_none() {
            return Err(Outcome::KeyUnknown { key });
        }
        let old_lease = before.as_ref().map_or(0, |kv| kv.lease);
        let lease = self.leases.bind(&key, old_lease, put.lease, self.time_ms)?;
        let value = match (put.value, &before) {
            (Some(value), _) => Bytes::copy_from_slice(value),
            (None, Some(kv)) => kv.value.clone(),
            (None, None) => return Err(Outcome::KeyUnknown { key }),
        };
        let now = KeyValue {
            key: key.clone(),
            value,
            create_revision: before.as_ref().map_or(revision, |kv| kv.create_revision),
            mod_revision: revision,
            version: before.as_ref().map_or(1, |kv| kv.version + 1),
            lease,
        };
        self.change(key, revision, Some(now));
        Ok(before)
    }

    fn delete_range(&mut self, range: KeyRange<'_>, limits: RangeLimits, previous: bool) -> Result<Outcome, Refusal> {
        let found = self.pairs(range);
        if range.single_key().is_none() {
            Budget::new(limits).add_deleted(&found, previous)?;
        }
        let revision = self.revision + 1;
        self.delete(&found, revision);
        if !found.is_empty() {
            self.revision = revision;
        }
        let count = found.len() as u64;
        Ok(Outcome::Deleted { count, revision: self.revision, previous: if previous { found } else { Vec::new() } })
    }

    fn delete(&mut self, pairs: &[KeyValue], revision: u64) {
        for kv in pairs {
            self.leases.unbind(&kv.key, kv.lease);
            self.change(kv.key.clone(), revision, None);
        }
    }

    fn revoke(&mut self, id: u64) -> Result<Outcome, Refusal> {
        let keys = self.leases.end(id)?;
        let deleted = keys.len() as u64;
        if deleted > 0 {
            self.revision += 1;
            for key in keys {
                self.change(key, self.revision, None);
            }
        }
        Ok(Outcome::LeaseRevoked { deleted, revision: self.revision })
    }

    fn expire(&mut self, leases_max: u32, sessions_max: u32, keys_max: u32) -> Outcome {
        let (mut leases, mut deleted, mut moves) = (0, 0, 0);
        while leases < u64::from(leases_max)
            && !self.restrictions.is_frozen()
            && let Some((id, keys)) = self.leases.due(self.time_ms)
            && (leases == 0 || deleted + moves + keys <= u64::from(keys_max))
        {
            moves += self.leases.keys(id).iter().filter_map(|key| self.latest(key)).map(moved).sum::<u64>();
            let ended = self.revoke(id);
            assert!(matches!(ended, Ok(Outcome::LeaseRevoked { .. })), "lease {id} is due: {ended:?}");
            leases += 1;
            deleted += keys;
        }
        let sessions = self.sessions.expire(sessions_max, self.time_ms);
        Outcome::Expired { leases, sessions, deleted }
    }

    fn compact(&mut self, revision: u64) -> Result<Outcome, Refusal> {
        if revision > self.revision {
            return Err(Outcome::RevisionFuture { requested: revision, current: self.revision });
        }
        if revision <= self.compacted {
            return Err(Outcome::RevisionCompacted { requested: revision, compacted: self.compacted });
        }
        self.compacted = revision;
        Ok(Outcome::Compacted { revision })
    }

    fn change(&mut self, key: Bytes, revision: u64, now: Option<KeyValue>) {
        let before = self.latest(&key).cloned();
        self.keys.entry(key.clone()).or_default().push((revision, now.clone()));
        self.changes.push(Change { revision, key, now, before });
    }

    /// Undoes all changes at `revision`, which is the revision being written.
    fn roll_back(&mut self, revision: u64) {
        while let Some(change) = self.changes.pop_if(|change| change.revision == revision) {
            let values = self.keys.get_mut(&change.key).expect("a key that was changed has values");
            values.pop();
        }
    }

    fn latest(&self, key: &[u8]) -> Option<&KeyValue> {
        self.keys.get(key)?.last()?.1.as_ref()
    }

    /// Returns the current key-value pairs of a range, in key order.
    fn pairs(&self, range: KeyRange<'_>) -> Vec<KeyValue> {
        let values = self.keys.iter().filter(|(key, _)| range.contains(key));
        values.filter_map(|(_, values)| values.last()?.1.clone()).collect()
    }

    /// The oldest readable revision; zero if all are readable.
    #[must_use]
    pub fn compacted(&self) -> u64 {
        self.compacted
    }

    /// The newest revision.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The format in effect.
    #[must_use]
    pub fn format(&self) -> u32 {
        self.format
    }

    /// The cluster's time.
    #[must_use]
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// When the next lease or session is due.
    #[must_use]
    pub fn next_expiry_ms(&self) -> Option<u64> {
        let of_leases = self.leases.next_expiry_ms().filter(|_| !self.restrictions.is_frozen());
        of_leases.into_iter().chain(self.sessions.next_expiry_ms()).min()
    }

    /// All leases, each with its keys.
    #[must_use]
    pub fn leases(&self) -> Vec<(LeaseStatus, Vec<Bytes>)> {
        self.leases.all()
    }

    /// The numbers of the leases and of the sessions that have an owner.
    pub(crate) fn owned(&self) -> [u64; 2] {
        [self.leases.owners(), self.sessions.openers()].map(|all| all.into_iter().flatten().count() as u64)
    }

    /// All keys that have ever existed.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// A key's value at a revision.
    #[must_use]
    pub fn at(&self, key: &[u8], revision: u64) -> Option<&KeyValue> {
        let values = self.keys.get(key)?;
        let after = values.partition_point(|(since, _)| *since <= revision);
        values[..after].last()?.1.as_ref()
    }

    /// Returns the key-value pairs of a range at a revision, in key order.
    #[must_use]
    pub fn range(&self, range: KeyRange<'_>, revision: u64) -> Vec<KeyValue> {
        self.keys.keys().filter(|key| range.contains(key)).filter_map(|key| self.at(key, revision).cloned()).collect()
    }
}

fn kind(item: &BatchItem<'_>) -> Kind {
    if let Some(call) = item.session {
        return Kind::InSession { session: call.session, sequence: call.sequence };
    }
    match &item.command {
        // The operator and the holders of credentials write these keys, and they are not clients.
        Command::Put(Put { key: start, .. }) | Command::DeleteRange { range: KeyRange { start, .. }, .. }
            if start.starts_with(OWN_KEYS) =>
        {
            Kind::Other
        }
        Command::Put(put) => Kind::Put {
            key: Bytes::copy_from_slice(put.key),
            value: Bytes::copy_from_slice(put.value.unwrap_or_default()),
        },
        Command::DeleteRange { range, .. } => {
            Kind::Delete { start: Bytes::copy_from_slice(range.start), end: range.end.map(Bytes::copy_from_slice) }
        }
        // A rollback writes values again, and no client has requested it.
        Command::Transaction { transaction, .. }
            if transaction.compares.iter().any(|it| it.range.start == ROLLBACK_MARK) =>
        {
            Kind::Other
        }
        Command::Transaction { transaction, .. } => Kind::Transaction { puts: transactions::puts(transaction) },
        Command::RaiseFormat { .. }
        | Command::GrantLease { .. }
        | Command::KeepLeaseAlive { .. }
        | Command::RevokeLease { .. }
        | Command::Expire { .. }
        | Command::Compact { .. }
        | Command::OpenSession { .. }
        | Command::CloseSession { .. }
        | Command::ChangeAccess(_)
        | Command::DeleteUser { .. }
        | Command::SetAlarm { .. }
        | Command::RevokeCertificates { .. }
        | Command::ReplaceSettings(_)
        | Command::History(_)
        | Command::ChangeRecord(_)
        | Command::Migrate(_) => Kind::Other,
    }
}
