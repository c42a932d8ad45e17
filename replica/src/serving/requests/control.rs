//! Requests about alarms and the migration from etcd, and the errors of the requests that these
//! restrict.

use super::{Refused, RequestLimits, error, too_large};
use protocol::proto::client::ErrorCode;
use protocol::proto::control::{self as wire, cut_over, request::Kind, step};
use storage::command::{
    Alarm, AlarmKind, ControlCommand, CopiedLeases, CopiedPair, CutOverStep, EncodedCommand, MigrationStep,
};
use storage::state::{CutOver, Engine, OWN_KEYS, Restrictions, StateReader};

/// How much a step may contain in addition to the largest key-value pair.
const STEP_EXCESS_BYTES_MAX: u64 = 1 << 20;

/// The subject of a revocation contains at most the name of a user.
const SUBJECT_BYTES_MAX: usize = 300;

const CUTTING_OVER: &str = "a cut-over from etcd has begun, so neither store may be accepting writes; run the same \
                            `raftkv-cli migrate` again, or return to etcd with `raftkv-cli migrate --abort`";
const MIGRATING: &str = "a migration from etcd is in progress, and the cluster is closed until it has finished; \
                         run `raftkv-cli migrate` again to continue it";

impl RequestLimits {
    /// The maximum size of a step of a migration.
    #[doc(hidden)]
    #[must_use]
    pub fn step_bytes_max(&self) -> u64 {
        self.key_bytes_max + self.value_bytes_max + STEP_EXCESS_BYTES_MAX
    }

    /// The command for a request, or `None` if the request only reads.
    ///
    /// # Errors
    /// When the request is invalid or over a limit.
    #[doc(hidden)]
    pub fn control(&self, request: &Kind) -> Result<Option<EncodedCommand>, Refused> {
        let command = EncodedCommand::of_control(&match request {
            Kind::Settings(_) | Kind::Show(_) | Kind::ShowNotes(_) => return Ok(None),
            Kind::RaiseAlarm(raised) => ControlCommand::RaiseAlarm(alarm(raised)?),
            Kind::DisarmAlarm(disarmed) => ControlCommand::DisarmAlarm(alarm(disarmed)?),
            Kind::Claim(claim) => ControlCommand::Claim { source: claim.source, owner: claim.owner },
            Kind::Step(step) => ControlCommand::Step { owner: step.owner, number: step.number, step: self.step(step)? },
            Kind::Revoke(revocation) if revocation.subject.len() > SUBJECT_BYTES_MAX => {
                return Err(too_large("subject of the revocation", revocation.subject.len(), SUBJECT_BYTES_MAX as u64));
            }
            Kind::Revoke(wire::Revocation { subject, time }) => {
                ControlCommand::Revoke { subject: subject.as_bytes(), time: *time }
            }
            Kind::CutOver(request) => {
                ControlCommand::CutOver { attempt: request.attempt, step: cut_over_step(request)? }
            }
            Kind::ChangeNotes(wire::Notes { notes }) => {
                ControlCommand::ChangeNotes(notes.iter().map(|(name, value)| (name.as_bytes(), &value[..])).collect())
            }
        });
        if command.bytes_len() as u64 > self.step_bytes_max() {
            return Err(too_large("step of the migration", command.bytes_len(), self.step_bytes_max()));
        }
        Ok(Some(command))
    }

    fn step<'a>(&self, step: &'a wire::Step) -> Result<MigrationStep<'a>, Refused> {
        let mut leases = CopiedLeases { leases: Vec::new(), keys_max: self.lease_keys_max };
        for lease in &step.leases {
            self.check_lease_ttl(lease.ttl_ms)?;
            leases.leases.push((super::leases::checked_id(lease.id)?, lease.ttl_ms));
        }
        Ok(match step.kind.as_ref().ok_or_else(unknown_step)? {
            step::Kind::StartCopy(revision) => MigrationStep::StartCopy { revision: *revision },
            step::Kind::Copy(copy) => {
                copy.end.as_ref().map_or(Ok(()), |end| self.check_key(end, true))?;
                MigrationStep::Copy { end: copy.end.as_deref(), pairs: self.pairs(&copy.pairs)?, leases }
            }
            step::Kind::Replay(replay) => {
                MigrationStep::Replay { changes: self.pairs(&replay.changes)?, through: replay.through, leases }
            }
            step::Kind::ReplayInCopy(replay) => {
                MigrationStep::ReplayInCopy { changes: self.pairs(&replay.changes)?, through: replay.through, leases }
            }
            step::Kind::CopyChanges(replay) => MigrationStep::CopyChanges { changes: self.pairs(&replay.changes)? },
            step::Kind::UpdateLeases(update) => MigrationStep::UpdateLeases { leases, removed: update.removed.clone() },
            step::Kind::Finish(_) => MigrationStep::Finish,
        })
    }

    fn pairs<'a>(&self, pairs: &'a [wire::Pair]) -> Result<Vec<CopiedPair<'a>>, Refused> {
        let check = |pair: &'a wire::Pair| {
            self.check_key(&pair.key, false)?;
            self.check_value(&pair.value)?;
            // Whoever can write such a key in etcd could otherwise create a token for any user.
            if OWN_KEYS.contains(&pair.key) {
                return Err(error(ErrorCode::Invalid, "keys under .raftkv/ cannot be migrated; delete them in etcd"));
            }
            let wire::Pair { create_revision, mod_revision, version, lease, .. } = *pair;
            Ok(CopiedPair { key: &pair.key, value: &pair.value, create_revision, mod_revision, version, lease })
        };
        pairs.iter().map(check).collect()
    }
}

fn unknown_step() -> Refused {
    error(ErrorCode::Unsupported, "this node does not support this step of a migration")
}

fn cut_over_step(request: &wire::CutOver) -> Result<CutOverStep, Refused> {
    Ok(match request.kind.ok_or_else(unknown_step)? {
        cut_over::Kind::Begin(owner) => CutOverStep::Begin { owner },
        cut_over::Kind::Seal(revision) => CutOverStep::Seal { revision },
        cut_over::Kind::Abandon(even_if_sealed) => CutOverStep::Abandon { even_if_sealed },
        cut_over::Kind::Open(accepts_loss) => CutOverStep::Open { accepts_loss },
        cut_over::Kind::ReleaseLeases(_) => CutOverStep::ReleaseLeases,
        cut_over::Kind::HoldLeases(_) => CutOverStep::HoldLeases,
    })
}

fn alarm(alarm: &wire::Alarm) -> Result<Alarm, Refused> {
    let unknown = || error(ErrorCode::Invalid, format!("there is no alarm of type {}", alarm.kind));
    Ok(Alarm { member: alarm.member, kind: AlarmKind::from_number(alarm.kind).ok_or_else(unknown)? })
}

/// Describes the state after a request, or after the command at `index`.
pub fn control_reply<E: Engine>(reader: &StateReader<E>, succeeded: bool, index: u64) -> wire::Reply {
    let restrictions = reader.restrictions();
    let CutOver { stage, attempt, seed, revision, .. } = restrictions.cut_over;
    let migration = restrictions.migration.clone().map(|migration| wire::Migration {
        phase: migration.phase as i32,
        source: migration.source,
        owner: migration.owner,
        steps: migration.steps,
        copied_revision: migration.copied_revision,
        next_key: migration.next_key,
        has_copied_changes: restrictions.copied_changes == migration.copied_revision,
        attempt: Some(wire::Attempt { stage: stage as i32, number: attempt, seed, revision, owner: migration.owner }),
    });
    wire::Reply { succeeded, index, revision: reader.revision(), migration, ..wire::Reply::default() }
}

/// Returns the error for the writes that are refused, if any are.
#[must_use]
pub fn restriction(restrictions: &Restrictions) -> Option<Refused> {
    let (code, text) = if restrictions.is_cutting_over() {
        (ErrorCode::Unavailable, CUTTING_OVER)
    } else if restrictions.is_migrating() {
        (ErrorCode::Unavailable, MIGRATING)
    } else if restrictions.has_alarm(AlarmKind::Corrupt) {
        (
            ErrorCode::Corrupt,
            "the alarm CORRUPT was raised, so all writes are refused; clear it with `etcdctl alarm disarm`",
        )
    } else if restrictions.has_alarm(AlarmKind::NoSpace) {
        (ErrorCode::NoSpace, "the alarm NOSPACE was raised, so puts are refused; clear it with `etcdctl alarm disarm`")
    } else {
        return None;
    };
    Some(error(code, text))
}

/// Refuses to read keys while a migration has copied only some of them.
///
/// # Errors
/// When the copy is incomplete.
pub fn check_complete<E: Engine>(reader: &StateReader<E>) -> Result<(), Refused> {
    if reader.is_migrating() && reader.restrictions().is_incomplete() {
        return Err(error(ErrorCode::Unavailable, MIGRATING));
    }
    Ok(())
}
