//! The commands of format 6, with which an administrator raises alarms, revokes certificates and
//! migrates from etcd (`docs/decisions/0022-migration.md`).
//!
//! They are separate from [`Command`](super::Command), because programs may match on all variants
//! of that type. They have no session and no user: they are idempotent, and the leader checks the
//! sender's permission before it proposes them.

use super::decode::Reader;
use super::encode::{length_u32, put_bytes};
use super::{DecodeError, InvalidCommand, UnknownFeature};
use bytes::{BufMut, BytesMut};

pub(super) const KIND_CONTROL: u8 = 14;

const RAISE_ALARM: u8 = 1;
const DISARM_ALARM: u8 = 2;
const CLAIM: u8 = 3;
const START_COPY: u8 = 4;
const COPY: u8 = 5;
const REPLAY: u8 = 6;
const UPDATE_LEASES: u8 = 7;
const FINISH: u8 = 8;
const REVOKE: u8 = 9;

/// A command of an administrator.
///
/// Its outcome is a [transaction](crate::state::CommandOutcome::Transaction) without operations,
/// which has succeeded if the command's preconditions held. Otherwise nothing has changed.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum ControlCommand<'a> {
    /// Raises an alarm, unless too many alarms are active.
    RaiseAlarm(Alarm),
    /// Disarms an alarm, if it is active.
    DisarmAlarm(Alarm),
    /// Starts a migration into an empty state, or takes over the unfinished migration from `source`.
    Claim {
        /// Identifies the etcd cluster and the prefix that is migrated.
        source: u64,
        /// Identifies the process that sends the following steps.
        owner: u64,
    },
    /// Continues the migration.
    Step {
        /// The process that has claimed the migration.
        owner: u64,
        /// The number of steps that have been applied before this step.
        number: u64,
        /// What to do.
        step: MigrationStep<'a>,
    },
    /// Records a revocation of client certificates, unless there are too many revocations.
    Revoke {
        /// Names the certificates. The state machine does not interpret it.
        subject: &'a [u8],
        /// In seconds since 1970. The subject keeps its latest time.
        time: u64,
    },
}

/// An alarm of etcd's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Alarm {
    /// The ID of the member for which the alarm was raised. The alarm affects all members.
    pub member: u64,
    /// What the alarm refuses.
    pub kind: AlarmKind,
}

/// The kinds of alarms, with etcd's numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum AlarmKind {
    /// Refuses puts and new leases.
    NoSpace = 1,
    /// Refuses all changes of keys and leases, except for keep-alives.
    Corrupt = 2,
}

impl AlarmKind {
    /// Returns the kind with this number.
    #[must_use]
    pub fn from_number(number: i32) -> Option<AlarmKind> {
        [AlarmKind::NoSpace, AlarmKind::Corrupt].into_iter().find(|kind| *kind as i32 == number)
    }
}

/// One step of a migration.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum MigrationStep<'a> {
    /// Advances to this revision of etcd, compacts all history, and starts to copy at the first key.
    StartCopy {
        /// The revision at which etcd's keys are read.
        revision: u64,
    },
    /// Replaces the keys from the end of the previous step up to `end`. If the state has very many
    /// keys there, the step ends at an earlier key.
    Copy {
        /// The first key that is not replaced, or `None` to complete the copy.
        end: Option<&'a [u8]>,
        /// All of etcd's keys in that range, in ascending order.
        pairs: Vec<CopiedPair<'a>>,
        /// The leases to create first.
        leases: CopiedLeases,
    },
    /// Applies whole revisions that follow the latest revision. It stops before a revision that does
    /// not produce exactly the given metadata.
    Replay {
        /// The changes in order. A deletion has the version zero.
        changes: Vec<CopiedPair<'a>>,
        /// The revision after the step. The revisions up to it that have no changes here changed only
        /// keys that are not migrated.
        through: u64,
        /// The leases to create first.
        leases: CopiedLeases,
    },
    /// Creates and removes leases without changing any key.
    UpdateLeases {
        /// The leases to create.
        leases: CopiedLeases,
        /// The leases to remove. A lease that still has keys stays.
        removed: Vec<u64>,
    },
    /// Renews all leases, and accepts the writes of clients from now on.
    Finish,
}

/// A key with the metadata that it has in etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CopiedPair<'a> {
    /// The key.
    pub key: &'a [u8],
    /// The value.
    pub value: &'a [u8],
    /// The revision at which the key was created.
    pub create_revision: u64,
    /// The revision at which the key was last written, or at which it is deleted.
    pub mod_revision: u64,
    /// The number of writes since the key was created.
    pub version: u64,
    /// The key's lease, or zero.
    pub lease: u64,
}

/// Leases that are created with the IDs that they have in etcd. An existing lease gets the new time
/// to live.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CopiedLeases {
    /// The ID of each lease, and its time to live in milliseconds. Neither is zero.
    pub leases: Vec<(u64, u64)>,
    /// The maximum number of keys of each lease.
    pub keys_max: u32,
}

impl ControlCommand<'_> {
    /// Whether the command adds data.
    pub(super) fn is_growth(&self) -> bool {
        matches!(self, ControlCommand::Step { step: MigrationStep::Copy { .. } | MigrationStep::Replay { .. }, .. })
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        let mut start = |kind: u8, numbers: [u64; 2]| {
            out.put_u8(kind);
            numbers.into_iter().for_each(|number| out.put_u64(number));
        };
        match self {
            ControlCommand::RaiseAlarm(alarm) => start(RAISE_ALARM, [alarm.member, alarm.kind as u64]),
            ControlCommand::DisarmAlarm(alarm) => start(DISARM_ALARM, [alarm.member, alarm.kind as u64]),
            ControlCommand::Claim { source, owner } => start(CLAIM, [*owner, *source]),
            ControlCommand::Step { owner, number, step } => {
                start(step.kind(), [*owner, *number]);
                step.encode(out);
            }
            ControlCommand::Revoke { subject, time } => {
                start(REVOKE, [*time, 0]);
                put_bytes(out, subject);
            }
        }
    }
}

impl MigrationStep<'_> {
    fn kind(&self) -> u8 {
        match self {
            MigrationStep::StartCopy { .. } => START_COPY,
            MigrationStep::Copy { .. } => COPY,
            MigrationStep::Replay { .. } => REPLAY,
            MigrationStep::UpdateLeases { .. } => UPDATE_LEASES,
            MigrationStep::Finish => FINISH,
        }
    }

    fn encode(&self, out: &mut BytesMut) {
        match self {
            MigrationStep::StartCopy { revision } => out.put_u64(*revision),
            MigrationStep::Copy { end, pairs, leases } => {
                // No range ends at the empty key.
                put_bytes(out, end.unwrap_or_default());
                put_pairs(out, pairs);
                put_leases(out, leases);
            }
            MigrationStep::Replay { changes, through, leases } => {
                put_pairs(out, changes);
                out.put_u64(*through);
                put_leases(out, leases);
            }
            MigrationStep::UpdateLeases { leases, removed } => {
                put_leases(out, leases);
                out.put_u32(length_u32(removed.len()));
                removed.iter().for_each(|id| out.put_u64(*id));
            }
            MigrationStep::Finish => {}
        }
    }
}

fn put_pairs(out: &mut BytesMut, pairs: &[CopiedPair<'_>]) {
    out.put_u32(length_u32(pairs.len()));
    for pair in pairs {
        put_bytes(out, pair.key);
        out.put_u64(pair.mod_revision);
        out.put_u64(pair.version);
        if pair.version != 0 {
            out.put_u64(pair.create_revision);
            out.put_u64(pair.lease);
            put_bytes(out, pair.value);
        }
    }
}

fn put_leases(out: &mut BytesMut, leases: &CopiedLeases) {
    out.put_u32(leases.keys_max);
    out.put_u32(length_u32(leases.leases.len()));
    for (id, ttl_ms) in &leases.leases {
        out.put_u64(*id);
        out.put_u64(*ttl_ms);
    }
}

pub(super) fn decode_control<'a>(reader: &mut Reader<'a>) -> Result<ControlCommand<'a>, DecodeError> {
    let (kind, first, second) = (reader.u8()?, reader.u64()?, reader.u64()?);
    let unknown = UnknownFeature::Flags { kind: KIND_CONTROL, found: kind };
    let alarm = || {
        let kind = i32::try_from(second).ok().and_then(AlarmKind::from_number);
        kind.map(|kind| Alarm { member: first, kind }).ok_or(unknown)
    };
    let step = match kind {
        RAISE_ALARM => return Ok(ControlCommand::RaiseAlarm(alarm()?)),
        DISARM_ALARM => return Ok(ControlCommand::DisarmAlarm(alarm()?)),
        CLAIM => return Ok(ControlCommand::Claim { owner: first, source: second }),
        REVOKE if second == 0 => return Ok(ControlCommand::Revoke { time: first, subject: reader.prefixed()? }),
        START_COPY => MigrationStep::StartCopy { revision: reader.u64()? },
        COPY => MigrationStep::Copy {
            end: Some(reader.prefixed()?).filter(|end| !end.is_empty()),
            pairs: decode_list(reader, decode_pair)?,
            leases: decode_leases(reader)?,
        },
        REPLAY => MigrationStep::Replay {
            changes: decode_list(reader, decode_pair)?,
            through: reader.u64()?,
            leases: decode_leases(reader)?,
        },
        UPDATE_LEASES => {
            MigrationStep::UpdateLeases { leases: decode_leases(reader)?, removed: decode_list(reader, Reader::u64)? }
        }
        FINISH => MigrationStep::Finish,
        _ => return Err(unknown.into()),
    };
    Ok(ControlCommand::Step { owner: first, number: second, step })
}

fn decode_list<'a, T>(
    reader: &mut Reader<'a>,
    decode: impl Fn(&mut Reader<'a>) -> Result<T, InvalidCommand>,
) -> Result<Vec<T>, InvalidCommand> {
    (0..reader.u32()?).map(|_| decode(reader)).collect()
}

fn decode_pair<'a>(reader: &mut Reader<'a>) -> Result<CopiedPair<'a>, InvalidCommand> {
    let (key, mod_revision, version) = (reader.prefixed()?, reader.u64()?, reader.u64()?);
    if key.is_empty() {
        return Err(InvalidCommand::EmptyKey);
    }
    let (create_revision, lease, value) =
        if version == 0 { (0, 0, &[][..]) } else { (reader.u64()?, reader.u64()?, reader.prefixed()?) };
    Ok(CopiedPair { key, value, create_revision, mod_revision, version, lease })
}

fn decode_leases(reader: &mut Reader<'_>) -> Result<CopiedLeases, InvalidCommand> {
    let keys_max = reader.u32()?;
    let leases = decode_list(reader, |reader| {
        Ok((reader.positive("the ID of a lease")?, reader.positive("the time to live of a lease")?))
    })?;
    Ok(CopiedLeases { leases, keys_max })
}
