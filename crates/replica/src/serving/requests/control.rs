//! Requests about alarms and the migration from etcd, and the errors of the requests that these
//! restrict.

use super::{Refused, RequestLimits, error, too_large};
use protocol::proto::client::ErrorCode;
use protocol::proto::control::request::Kind;
use protocol::proto::control::{self as wire, cut_over, step};
use storage::payload::{
    Alarm, AlarmKind, Command, CopiedLeases, CopiedPair, CutOverStep, EncodedCommand, HistoryCommand, MigrationCommand,
    MigrationStep,
};
use storage::state::{CutOver, Engine, Restriction, StateReader};

/// How much a step may contain in addition to the largest key-value pair.
const STEP_EXCESS_BYTES_MAX: u64 = 1 << 20;

/// The subject of a revocation contains at most the name of a user.
const SUBJECT_BYTES_MAX: usize = 300;

impl RequestLimits {
    /// The maximum size of a step of a migration.
    #[must_use]
    pub fn step_bytes_max(&self) -> u64 {
        self.key_bytes_max + self.value_bytes_max + STEP_EXCESS_BYTES_MAX
    }

    /// The command for a request, or `None` if the request only reads.
    ///
    /// # Errors
    /// When the request is invalid or over a limit.
    pub fn control(&self, request: &Kind) -> Result<Option<EncodedCommand>, Refused> {
        let command = match request {
            Kind::Settings(_) | Kind::Show(_) | Kind::ShowNotes(_) | Kind::ListRecords(_) => return Ok(None),
            Kind::ChangeSetting(_) | Kind::ChangePriority(_) | Kind::ChangeQuotas(_) => {
                return Err(error(ErrorCode::Internal, "only the driver can create the command that changes settings"));
            }
            Kind::CopyPassword(_) | Kind::ChangeRecord(_) => {
                return Err(error(ErrorCode::Internal, "the command for this request depends on the state"));
            }
            Kind::ForgetResponses(_) => Command::History(HistoryCommand::ForgetResponses),
            Kind::RaiseAlarm(raised) => Command::SetAlarm { alarm: alarm(raised)?, is_active: true },
            Kind::DisarmAlarm(disarmed) => Command::SetAlarm { alarm: alarm(disarmed)?, is_active: false },
            Kind::Revoke(revocation) if revocation.subject.len() > SUBJECT_BYTES_MAX => {
                return Err(too_large("subject of the revocation", revocation.subject.len(), SUBJECT_BYTES_MAX as u64));
            }
            Kind::Revoke(wire::Revocation { subject, time }) => {
                Command::RevokeCertificates { subject: subject.as_bytes(), time: *time }
            }
            Kind::Claim(wire::Claim { source, owner }) => {
                Command::Migrate(MigrationCommand::Claim { source: *source, owner: *owner })
            }
            Kind::Step(step) => Command::Migrate(MigrationCommand::Step {
                owner: step.owner,
                number: step.number,
                step: self.step(step)?,
            }),
            Kind::CutOver(request) => {
                Command::Migrate(MigrationCommand::CutOver { attempt: request.attempt, step: cut_over_step(request)? })
            }
            Kind::ChangeNotes(wire::Notes { notes }) => {
                let notes = notes.iter().map(|(name, value)| (name.as_bytes(), &value[..]));
                Command::Migrate(MigrationCommand::ChangeNotes(notes.collect()))
            }
        };
        let command = EncodedCommand::of(&command, None);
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

/// Returns the cause of a restriction, and the next step.
#[must_use]
pub fn explain(restriction: Restriction) -> (&'static str, &'static str) {
    const DISARM: &str = "clear it with `etcdctl alarm disarm`";
    match restriction {
        Restriction::CuttingOver => (
            "a cut-over from etcd has begun, so neither store may be accepting writes",
            "run the same `raftkv-cli migrate` again, or return to etcd with `raftkv-cli migrate --abort`",
        ),
        Restriction::Migrating => (
            "a migration from etcd is in progress, and the cluster is closed until it has finished",
            "run `raftkv-cli migrate` again to continue it",
        ),
        Restriction::Alarm(AlarmKind::Corrupt) => ("the alarm CORRUPT was raised, so all writes are refused", DISARM),
        Restriction::Alarm(AlarmKind::NoSpace) => ("the alarm NOSPACE was raised, so puts are refused", DISARM),
    }
}

/// Returns the error for a request that a restriction refuses.
#[must_use]
pub fn restricted(restriction: Restriction) -> Refused {
    let code = match restriction {
        Restriction::CuttingOver | Restriction::Migrating => ErrorCode::Unavailable,
        Restriction::Alarm(AlarmKind::Corrupt) => ErrorCode::Corrupt,
        Restriction::Alarm(AlarmKind::NoSpace) => ErrorCode::NoSpace,
    };
    let (cause, advice) = explain(restriction);
    error(code, format!("{cause}; {advice}"))
}

/// Refuses to read keys while a migration has copied only some of them.
///
/// # Errors
/// When the copy is incomplete.
pub fn check_complete<E: Engine>(reader: &StateReader<E>) -> Result<(), Refused> {
    if reader.is_migrating() && reader.restrictions().is_incomplete() {
        return Err(restricted(Restriction::Migrating));
    }
    Ok(())
}
