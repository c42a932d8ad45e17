//! Responds to renewals as soon as they are committed, while the state machine is busy with a long command.
//!
//! A delete of millions of keys takes seconds. A client that hears nothing about its renewal for that long
//! gives up its lock, or does not send the next renewal. The outcome of a committed renewal is already
//! determined, and the leader can predict it from the applied state if no committed entry that is still
//! unapplied can end the lease or take away the permission to renew it. These entries are the *hazards*.
//! Whenever there is a doubt, the renewal waits until it is applied. A lease that no longer exists gets an early
//! response too, because a stream of renewals sends its responses in order.
//!
//! The state that the leader reads may include any entry of the current apply job, because the apply thread keeps
//! running. Hazards therefore count even if they follow the renewal. Another thread does the reading, because the
//! job may be stalled by a disk that hangs. Its result counts only if the driver has not started the next job.
//!
//! Invariant: either this module or the apply thread calls the waiter of a renewal, and both have the same
//! outcome. The header of an early response has the revision of the state at that time.

use crate::consensus::driver::{Driver, Host, WriteOutcome, WriteWaiter};
use parking_lot::Mutex;
use raft::{Entry, EntryKind, Instant, LogIndex, LogPosition, LogRange};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, Weak};
use storage::payload::{BatchDecoder, BatchItem, Command, EncodedCredential, LeaseBinding, Put};
use storage::state::{AuditRecord, Engine, LeaseStatus, Outcome, Right, StateReader, named_leases};

/// An early response checks the permissions for a lease's keys only up to this total size.
const KEYS_BYTES_MAX: usize = 16 << 10;

/// It is empty once the waiter has been called.
type SharedWaiter = Arc<Mutex<Option<WriteWaiter>>>;
/// A renewal's position in its entry, and its waiter.
type Renewal = (usize, SharedWaiter);

/// The renewals that this leader has accepted and not applied.
#[derive(Default)]
pub(in crate::consensus::driver) struct Renewals {
    batched: Vec<Renewal>,
    proposed: VecDeque<(LogPosition, Vec<Renewal>)>,
    /// The entries that were considered during the current apply job. They precede those in `proposed`.
    considered: Vec<(LogPosition, Vec<Renewal>)>,
    hazards: Hazards,
}

/// Committed renewals that no hazard concerns. Their outcome depends only on the current state.
pub struct EarlyRenewals {
    candidates: Vec<Candidate>,
    expiry_ms: u64,
    may_assign_ids: bool,
    stall: Weak<()>,
}

struct Candidate {
    index: LogIndex,
    id: u64,
    user: Option<String>,
    credential: Option<EncodedCredential>,
    waiter: SharedWaiter,
}

/// What the entries after the last applied entry can do to leases.
#[derive(Default)]
struct Hazards {
    /// The last entry that was examined.
    through: LogIndex,
    affects_all: bool,
    /// The leases that are revoked or granted.
    replaced: BTreeSet<u64>,
    /// The users who attach keys to each lease. Another user may lack the permission for those keys.
    attaching: BTreeMap<u64, BTreeSet<Option<String>>>,
    /// The latest cluster time at which leases expire.
    expiry_ms: u64,
    /// Whether a command may create a lease whose ID the state machine chooses.
    may_assign_ids: bool,
    /// It is dropped before the state can get an entry that was not examined.
    stall: Arc<()>,
}

impl Renewals {
    /// Records a renewal at this position of the batch. Returns the waiter for the apply thread.
    pub(super) fn on_batched(&mut self, position: usize, waiter: WriteWaiter) -> WriteWaiter {
        let shared = Arc::new(Mutex::new(Some(waiter)));
        self.batched.push((position, shared.clone()));
        Box::new(move |result| {
            let waiter = shared.lock().take();
            if let Some(waiter) = waiter {
                waiter(result);
            }
        })
    }

    /// Records the position of the batch, if the core has accepted it.
    pub(super) fn on_proposal(&mut self, position: Option<LogPosition>) {
        if !self.batched.is_empty() {
            self.proposed.extend(position.zip(Some(std::mem::take(&mut self.batched))));
        }
    }

    pub(in crate::consensus::driver) fn on_applied(&mut self, index: LogIndex) {
        // The next job may stall too.
        self.considered.drain(..).rev().for_each(|proposal| self.proposed.push_front(proposal));
        while self.proposed.pop_front_if(|(position, _)| position.index <= index).is_some() {}
        if self.hazards.through > LogIndex::ZERO {
            self.hazards = Hazards::default();
        }
    }

    /// Leaves all proposed renewals to the apply thread, because their entries may be replaced.
    pub(in crate::consensus::driver) fn on_role_change(&mut self) {
        self.proposed.clear();
        self.considered.clear();
        self.hazards = Hazards::default();
    }
}

impl Hazards {
    fn examine(&mut self, entry: &Entry) {
        if entry.kind != EntryKind::Command || matches!(AuditRecord::of(entry), Ok(Some(_))) {
            return;
        }
        let batch = BatchDecoder::new(&entry.payload);
        let time_ms = batch.time_ms().unwrap_or(u64::MAX);
        for item in batch {
            match item {
                Ok(item) => self.examine_command(&item, time_ms),
                Err(_) => self.affects_all = true,
            }
        }
    }

    fn examine_command(&mut self, BatchItem { user, command, .. }: &BatchItem<'_>, time_ms: u64) {
        self.may_assign_ids |= matches!(
            command,
            Command::GrantLease { id: 0, .. }
                | Command::Transaction { .. }
                | Command::Put(Put { lease: LeaseBinding::TimeToLive { .. }, .. })
        );
        match command {
            Command::RevokeLease { id } | Command::GrantLease { id, .. } => drop(self.replaced.insert(*id)),
            Command::Expire { .. } => self.expiry_ms = self.expiry_ms.max(time_ms),
            Command::Put(_) | Command::Transaction { .. } => named_leases(command, &mut |id| {
                self.attaching.entry(id).or_default().insert(user.map(str::to_owned));
            }),
            Command::ChangeAccess(_)
            | Command::DeleteUser { .. }
            | Command::Migrate(_)
            | Command::RaiseFormat { .. }
            | Command::RevokeCertificates { .. }
            | Command::ChangeRecord(_) => self.affects_all = true,
            Command::DeleteRange { .. }
            | Command::KeepLeaseAlive { .. }
            | Command::Compact { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::SetAlarm { .. }
            | Command::ReplaceSettings(_)
            | Command::History(_) => {}
        }
    }

    /// Whether no command names this lease in a way that can make a renewal by this user fail.
    fn spare(&self, id: u64, user: Option<&str>) -> bool {
        let is_shared = |users: &BTreeSet<Option<String>>| users.iter().any(|other| other.as_deref() != user);
        !self.replaced.contains(&id) && !self.attaching.get(&id).is_some_and(is_shared)
    }
}

impl EarlyRenewals {
    /// Responds to the renewals whose outcome is certain in the current state.
    pub fn answer(self, reader: &StateReader<impl Engine>) {
        let is_stalled = || self.stall.strong_count() > 0;
        for candidate in self.candidates.iter().take_while(|_| is_stalled()) {
            if let Some((outcome, revision)) = self.predict(reader, candidate)
                && is_stalled()
                && let Some(waiter) = candidate.waiter.lock().take()
            {
                waiter(Ok(WriteOutcome { index: candidate.index, revision, outcome, work: 0 }));
            }
        }
    }

    fn predict(&self, reader: &StateReader<impl Engine>, candidate: &Candidate) -> Option<(Outcome, u64)> {
        let &Candidate { index, id, ref user, ref credential, .. } = candidate;
        let access = reader.access();
        access.accepts_command(user.as_deref(), credential.as_ref().map(EncodedCredential::parts)).ok()?;
        if access.is_on() {
            access.may_ask(user.as_deref()?).ok()?;
        }
        let Some((lease, revision)) = renewable_lease(reader, id, user.as_deref()) else {
            let is_unknown = reader.lacks_lease_before(id, index, self.may_assign_ids).ok()?;
            return is_unknown.then(|| (Outcome::LeaseUnknown { id }, reader.revision()));
        };
        // The lease of a single key ends with any write to that key.
        let is_kept = !lease.of_one_key && lease.ends_at_ms > self.expiry_ms;
        is_kept.then_some((Outcome::LeaseKeptAlive { ttl_ms: lease.ttl_ms }, revision))
    }
}

/// Returns a lease that this user may renew in this state, and the revision of the state. Returns `None`
/// if that cannot be determined cheaply.
fn renewable_lease(reader: &StateReader<impl Engine>, id: u64, user: Option<&str>) -> Option<(LeaseStatus, u64)> {
    let access = reader.access();
    if !access.is_on() || access.is_root(user?) {
        return Some((reader.lease(id).ok()??, reader.revision()));
    }
    let (user, lease) = (user?, reader.lease_with_keys(id, KEYS_BYTES_MAX).ok()??);
    lease.keys?.iter().try_for_each(|key| access.may_use(user, Right::Write, key)).ok()?;
    Some((lease.status, lease.revision))
}

impl<H: Host> Driver<H> {
    /// Returns when the current apply job begins to count as stalled.
    pub(in crate::consensus::driver) fn stall_begins(&self) -> Option<Instant> {
        Some(self.backlogs.job_began()? + self.sizes.stall_time)
    }

    /// Returns when committed renewals are due for an early response, if there are any.
    pub(in crate::consensus::driver) fn early_renewals_due(&self) -> Option<Instant> {
        let (oldest, _) = self.renewals.proposed.front()?;
        self.stall_begins().filter(|_| oldest.index <= self.applying.committed())
    }

    /// Lets the host respond to the committed renewals whose outcome is certain, if that is due.
    pub(in crate::consensus::driver) fn answer_renewals_early(&mut self, now: Instant) {
        if self.early_renewals_due().is_none_or(|due| due > now) {
            return;
        }
        let (Renewals { proposed, considered, hazards, .. }, log) = (&mut self.renewals, self.node.log());
        let committed = self.applying.committed();
        let unexamined = LogRange { first: hazards.through.max(self.applying.applied()).next(), last: committed };
        if !unexamined.is_empty() {
            match log.entries(unexamined) {
                Some(entries) => entries.for_each(|entry| hazards.examine(entry)),
                None => hazards.affects_all = true,
            }
            hazards.through = committed;
        }
        let mut candidates = Vec::new();
        while let Some(proposal) = proposed.pop_front_if(|(it, _)| it.index <= committed) {
            let (LogPosition { index, .. }, renewals) = considered.push_mut(proposal);
            let entry = log.entries(LogRange { first: *index, last: *index }).and_then(|mut entries| entries.next());
            let Some(entry) = entry.filter(|_| !hazards.affects_all) else { continue };
            let items: Vec<_> = BatchDecoder::new(&entry.payload).collect();
            for (position, waiter) in renewals {
                if let Ok(ref item @ BatchItem { user, command: Command::KeepLeaseAlive { id }, .. }) = items[*position]
                    && waiter.lock().is_some()
                    && hazards.spare(id, user)
                {
                    let user = user.map(str::to_owned);
                    candidates.push(Candidate {
                        index: *index,
                        id,
                        user,
                        credential: item.credential.map(|_| item.credential().encode()),
                        waiter: waiter.clone(),
                    });
                }
            }
        }
        if !candidates.is_empty() {
            let Hazards { expiry_ms, may_assign_ids, .. } = *hazards;
            let stall = Arc::downgrade(&hazards.stall);
            self.host.answer_renewals(EarlyRenewals { candidates, expiry_ms, may_assign_ids, stall });
        }
    }
}
