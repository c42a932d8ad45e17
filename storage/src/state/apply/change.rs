//! Changes to keys, which are staged while a command runs and then committed or rolled back.
//!
//! A command makes its changes directly in the overlay, which holds the loaded and changed keys in
//! memory, so the command's later steps see the effects of its earlier steps. The command also
//! records the old value of each key. The rows, the revision and the state hash are updated only
//! when the whole command has succeeded. So a transaction that is rejected halfway leaves no trace,
//! and a single put takes the same path as a transaction of a hundred operations.
//!
//! A command changes a key at most once, because a key can have only one value per revision. A
//! transaction that would change a key twice is rejected before it is applied.

use super::super::engine::Engine;
use super::super::error::{CorruptRow, StateError};
use super::super::outcome::Outcome;
use super::Run;
use super::overlay::{Slot, SlotValue, moved_keys};
use crate::format::Rules;
use crate::payload::{LeaseBinding, Put};
use crate::state::tables::layout::{KeyValue, RecordHeader};
use crate::state::tables::meta;
use crate::state::tables::usage::{LEASE_OWNER, Size};
use bytes::Bytes;
use std::borrow::Cow;

/// A key that the current command has changed.
pub(super) struct Change<'a> {
    pub(super) key: Cow<'a, [u8]>,
    /// The key's state before the command.
    pub(super) old: Option<Slot<'a>>,
    pub(super) new: Option<Slot<'a>>,
}

impl Change<'_> {
    fn leases(&self) -> (u64, u64) {
        let lease = |slot: &Option<Slot<'_>>| slot.as_ref().map_or(0, |slot| slot.header.lease);
        (lease(&self.old), lease(&self.new))
    }

    fn growth(&self, rules: Rules) -> (&[u8], Size) {
        let size =
            |slot: &Option<Slot<'_>>| Size::of(&self.key, slot.as_ref().map(Slot::value_bytes), !rules.has_records);
        (&self.key, size(&self.new) - size(&self.old))
    }
}

/// The reason why a command did not complete.
pub(super) enum Stop {
    /// The command is rejected on every node. The state does not change.
    Refused(Box<Outcome>),
    /// This node cannot continue.
    Failed(StateError),
}

impl From<Outcome> for Stop {
    fn from(outcome: Outcome) -> Stop {
        Stop::Refused(Box::new(outcome))
    }
}

impl From<StateError> for Stop {
    fn from(error: StateError) -> Stop {
        Stop::Failed(error)
    }
}

impl From<CorruptRow> for Stop {
    fn from(row: CorruptRow) -> Stop {
        Stop::Failed(row.into())
    }
}

impl<'a, E: Engine> Run<'a, E> {
    /// The revision of the staged changes, or the newest one if nothing is staged.
    pub(super) fn staged_revision(&self) -> u64 {
        self.progress.revision + u64::from(!self.changes.is_empty())
    }

    /// The values that the staged changes move to history, counted in keys ([`moved_keys`]).
    pub(super) fn staged_moves(&self) -> u64 {
        self.changes.iter().filter_map(|change| change.old.as_ref()).map(|old| moved_keys(old.value_bytes())).sum()
    }

    /// Stages a put without checking its condition. Returns the key's previous value if the put
    /// asks for it.
    pub(super) fn stage_put(&mut self, put: &Put<'a>) -> Result<Option<KeyValue>, Stop> {
        let revision = self.progress.revision + 1;
        let slot = self.overlay.slot_mut(put.key);
        let unknown = || Outcome::KeyUnknown { key: Bytes::copy_from_slice(put.key) };
        let old_lease = slot.as_ref().map_or(0, |old| old.header.lease);
        let lease = match put.lease {
            LeaseBinding::None if old_lease == 0 => 0,
            LeaseBinding::Keep if slot.is_none() => return Err(unknown().into()),
            LeaseBinding::Keep => old_lease,
            LeaseBinding::None | LeaseBinding::Lease(_) | LeaseBinding::TimeToLive { .. } => {
                self.leases.rebind(old_lease, put.lease, self.cluster_meta.time_ms)?
            }
        };
        let value = match (put.value, slot.as_ref()) {
            (Some(value), _) => SlotValue::Logged(value),
            (None, Some(old)) => {
                self.kept_bytes += old.value_bytes();
                self.staged_rewritten_bytes += old.value_bytes();
                old.kept_value()
            }
            (None, None) => return Err(unknown().into()),
        };
        let previous =
            slot.as_ref().filter(|_| put.previous).map(|old| old.key_value(self.engine, put.key)).transpose()?;
        let (create_revision, version) = match slot {
            Some(old) => (old.header.create_revision, old.header.version + 1),
            None => (revision, 1),
        };
        let header = RecordHeader { mod_revision: revision, create_revision, version, lease };
        let new = Slot { header, value };
        let old = slot.replace(new.clone());
        self.stage(Change { key: Cow::Borrowed(put.key), old, new: Some(new) });
        Ok(previous)
    }

    /// Stages the deletion of a key that is in the overlay. Returns `None` if the key does not
    /// exist. The inner option holds the previous value if `previous` is set.
    pub(super) fn stage_delete(
        &mut self,
        key: Cow<'a, [u8]>,
        previous: bool,
    ) -> Result<Option<Option<KeyValue>>, StateError> {
        let Some(old) = self.overlay.slot_mut(&key).take() else { return Ok(None) };
        if old.header.lease != 0 {
            self.leases.unbind(old.header.lease);
        }
        let held = previous.then(|| old.key_value(self.engine, &key)).transpose()?;
        self.stage(Change { key, old: Some(old), new: None });
        Ok(Some(held))
    }

    pub(super) fn stage(&mut self, change: Change<'a>) {
        if let Some(superseded) = &mut self.superseded {
            let until = (self.progress.revision + 1, change.old.clone());
            superseded.entry(change.key.clone()).or_default().push(until);
        }
        self.changes.push(change);
    }

    /// Refuses the staged changes if they exceed the quota of a prefix.
    pub(super) fn check_quotas(&self) -> Result<(), Stop> {
        if self.settings.quotas.is_empty() {
            return Ok(());
        }
        Ok(self
            .usage
            .lock()
            .prefixes
            .check(&self.settings.quotas, self.changes.iter().map(|it| it.growth(self.writer.rules)))?)
    }

    fn count_for_quotas(&self) {
        if !self.settings.quotas.is_empty() {
            let prefixes = &mut self.usage.lock().prefixes;
            self.changes
                .iter()
                .map(|it| it.growth(self.writer.rules))
                .for_each(|(key, growth)| prefixes.add(key, growth));
        }
    }

    /// Commits the staged changes at one new revision. Creates no revision if nothing is staged.
    pub(super) fn commit(&mut self) -> Result<(), StateError> {
        if !self.changes.is_empty() {
            self.count_for_quotas();
            self.progress.revision += 1;
            self.rewritten_bytes += std::mem::take(&mut self.staged_rewritten_bytes);
            for (number, change) in (0..).zip(self.changes.drain(..)) {
                self.writer.change(&change, self.progress.revision, number)?;
                let (old, new) = change.leases();
                if old != new {
                    self.leases.moved(&change.key, old, new);
                    self.access.key_attached(new, self.user);
                }
            }
        }
        self.leases.commit(|id, key, row| match row {
            Some(row) => self.writer.hash_meta(key, row),
            None => {
                self.writer.hash_meta_removed(key);
                if self.usage.lock().leases.remove(id) {
                    self.writer.remove_meta(&meta::numbered(LEASE_OWNER, id));
                }
            }
        });
        Ok(())
    }

    /// Commits the staged changes without a new revision and without history, for a migration's copy.
    pub(super) fn commit_as_copy(&mut self) -> Result<(), StateError> {
        self.count_for_quotas();
        for change in self.changes.drain(..) {
            if let Some(superseded) = &mut self.superseded {
                // The key's earlier states belong to compacted revisions.
                superseded.insert(change.key.clone(), Vec::new());
            }
            self.writer.replace(&change)?;
            let (old, new) = change.leases();
            if old != new {
                self.leases.moved(&change.key, old, new);
                self.access.key_attached(new, self.user);
            }
        }
        self.commit()
    }

    /// Undoes the staged changes.
    pub(super) fn roll_back(&mut self) {
        for change in self.changes.drain(..) {
            if let Some(superseded) = &mut self.superseded {
                let until = superseded.get_mut(&change.key).and_then(Vec::pop);
                assert!(until.is_some(), "every staged change has a superseded state");
            }
            *self.overlay.slot_mut(&change.key) = change.old;
        }
        self.staged_rewritten_bytes = 0;
        self.leases.roll_back();
    }
}
