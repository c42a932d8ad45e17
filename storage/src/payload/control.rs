//! The parts and the encoding of the commands with which an administrator raises alarms, revokes
//! certificates, changes settings and migrates from etcd (`docs/decisions/0022-migration.md`). They share
//! one kind in the log, which is followed by a subkind and two numbers.

use super::decode::Reader;
use super::encode::{length_u32, put_bytes};
use super::records::{CHANGE_RECORD, RecordChange};
use super::{Command, DecodeError, HistoryCommand, InvalidCommand, KIND_CONTROL, StoredSettings, UnknownFeature};
use bytes::{BufMut, BytesMut};

const RAISE_ALARM: u8 = 1;
const DISARM_ALARM: u8 = 2;
const CLAIM: u8 = 3;
const START_COPY: u8 = 4;
const COPY: u8 = 5;
const REPLAY: u8 = 6;
const UPDATE_LEASES: u8 = 7;
const FINISH: u8 = 8;
const REVOKE: u8 = 9;
const REPLAY_IN_COPY: u8 = 10;
const COPY_CHANGES: u8 = 11;
const CHANGE_NOTES: u8 = 12;
const BEGIN: u8 = 13;
const SEAL: u8 = 14;
const ABANDON: u8 = 15;
const OPEN: u8 = 16;
const RELEASE_LEASES: u8 = 17;
const HOLD_LEASES: u8 = 18;
const REPLACE_SETTINGS: u8 = 19;

/// A command of a migration from etcd. It changes nothing unless its preconditions hold.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MigrationCommand<'a> {
    /// Starts a migration into an empty state, or takes over the unfinished migration from `source`.
    /// That abandons a cut-over that has begun, and fails if the cut-over is sealed.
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
    /// Advances the cut-over of the migration.
    CutOver {
        /// The number of the attempt, starting at one.
        attempt: u64,
        /// What to record.
        step: CutOverStep,
    },
    /// Sets notes of an unfinished migration, each given by its name and its value. An empty value
    /// removes a note. The state machine does not interpret notes.
    ChangeNotes(Vec<(&'a [u8], &'a [u8])>),
}

/// One step of an attempt to cut over. [`CutOverStage`](crate::state::CutOverStage) shows their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CutOverStep {
    /// Begins the next attempt. Its owner may fence etcd afterwards.
    Begin {
        /// The process that has claimed the migration.
        owner: u64,
    },
    /// Records that this revision is etcd's last revision behind the fence, and that it was copied.
    Seal {
        /// The revision, which must be the latest revision of the state.
        revision: u64,
    },
    /// Records that this attempt will never open the state. Its fence may be lifted afterwards.
    Abandon {
        /// Whether a sealed attempt is abandoned too.
        even_if_sealed: bool,
    },
    /// Accepts the writes of clients from now on, and keeps the copied leases from expiring.
    Open {
        /// Whether to open although the attempt is not sealed.
        accepts_loss: bool,
    },
    /// Records that etcd has stopped, and restarts the copied leases at their full time to live.
    ReleaseLeases,
    /// Records that etcd is running again, and keeps all existing leases from expiring.
    HoldLeases,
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
    /// Like [`Replay`](MigrationStep::Replay), for the keys that an incomplete copy already has. The
    /// copy continues at the new revision, so it can keep ahead of etcd's compaction.
    ReplayInCopy {
        /// The changes in order, all of which must precede the next key to copy.
        changes: Vec<CopiedPair<'a>>,
        /// The revision after the step.
        through: u64,
        /// The leases to create first.
        leases: CopiedLeases,
    },
    /// Records the changes of the revision at which the keys were copied, so that a watch can start at
    /// that revision. It must directly follow the copy.
    CopyChanges {
        /// The changes in order. Their values are not needed.
        changes: Vec<CopiedPair<'a>>,
    },
    /// Creates and removes leases without changing any key.
    UpdateLeases {
        /// The leases to create.
        leases: CopiedLeases,
        /// The leases to remove. A lease that still has keys stays.
        removed: Vec<u64>,
    },
    /// Renews all leases, and accepts the writes of clients from now on. It fails once a cut-over has
    /// begun.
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

pub(super) fn put_alarm(out: &mut BytesMut, alarm: Alarm, is_active: bool) {
    put_start(out, if is_active { RAISE_ALARM } else { DISARM_ALARM }, [alarm.member, alarm.kind as u64]);
}

pub(super) fn put_revocation(out: &mut BytesMut, subject: &[u8], time: u64) {
    put_start(out, REVOKE, [time, 0]);
    put_bytes(out, subject);
}

pub(super) fn put_settings(out: &mut BytesMut, settings: &StoredSettings) {
    put_start(out, REPLACE_SETTINGS, [0, 0]);
    settings.encode(out);
}

pub(super) fn put_start(out: &mut BytesMut, kind: u8, numbers: [u64; 2]) {
    out.put_u8(kind);
    numbers.into_iter().for_each(|number| out.put_u64(number));
}

impl MigrationCommand<'_> {
    /// Whether the command adds data.
    pub(super) fn is_growth(&self) -> bool {
        matches!(self, MigrationCommand::Step { step, .. } if [COPY, REPLAY, REPLAY_IN_COPY].contains(&step.kind()))
    }

    pub(super) fn encode(&self, out: &mut BytesMut) {
        let mut start = |kind, numbers| put_start(out, kind, numbers);
        match self {
            MigrationCommand::Claim { source, owner } => start(CLAIM, [*owner, *source]),
            MigrationCommand::Step { owner, number, step } => {
                start(step.kind(), [*owner, *number]);
                step.encode(out);
            }
            MigrationCommand::CutOver { attempt, step } => match *step {
                CutOverStep::Begin { owner } => start(BEGIN, [*attempt, owner]),
                CutOverStep::Seal { revision } => start(SEAL, [*attempt, revision]),
                CutOverStep::Abandon { even_if_sealed } => start(ABANDON, [*attempt, even_if_sealed.into()]),
                CutOverStep::Open { accepts_loss } => start(OPEN, [*attempt, accepts_loss.into()]),
                CutOverStep::ReleaseLeases => start(RELEASE_LEASES, [*attempt, 0]),
                CutOverStep::HoldLeases => start(HOLD_LEASES, [*attempt, 0]),
            },
            MigrationCommand::ChangeNotes(notes) => {
                start(CHANGE_NOTES, [0, 0]);
                out.put_u32(length_u32(notes.len()));
                for (name, value) in notes {
                    put_bytes(out, name);
                    put_bytes(out, value);
                }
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
            MigrationStep::ReplayInCopy { .. } => REPLAY_IN_COPY,
            MigrationStep::CopyChanges { .. } => COPY_CHANGES,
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
            MigrationStep::CopyChanges { changes } => put_pairs(out, changes),
            MigrationStep::Replay { changes, through, leases }
            | MigrationStep::ReplayInCopy { changes, through, leases } => {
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

pub(super) fn decode_control<'a>(reader: &mut Reader<'a>) -> Result<Command<'a>, DecodeError> {
    let (kind, first, second) = (reader.u8()?, reader.u64()?, reader.u64()?);
    let unknown = UnknownFeature::Flags { kind: KIND_CONTROL, found: kind };
    let alarm = || {
        let kind = i32::try_from(second).ok().and_then(AlarmKind::from_number);
        kind.map(|kind| Alarm { member: first, kind }).ok_or(unknown)
    };
    let cut_over = |step| Ok(Command::Migrate(MigrationCommand::CutOver { attempt: first, step }));
    let step = match kind {
        RAISE_ALARM => return Ok(Command::SetAlarm { alarm: alarm()?, is_active: true }),
        DISARM_ALARM => return Ok(Command::SetAlarm { alarm: alarm()?, is_active: false }),
        CLAIM => return Ok(Command::Migrate(MigrationCommand::Claim { owner: first, source: second })),
        REVOKE if second == 0 => return Ok(Command::RevokeCertificates { time: first, subject: reader.prefixed()? }),
        BEGIN => return cut_over(CutOverStep::Begin { owner: second }),
        SEAL => return cut_over(CutOverStep::Seal { revision: second }),
        ABANDON if second <= 1 => return cut_over(CutOverStep::Abandon { even_if_sealed: second == 1 }),
        OPEN if second <= 1 => return cut_over(CutOverStep::Open { accepts_loss: second == 1 }),
        RELEASE_LEASES if second == 0 => return cut_over(CutOverStep::ReleaseLeases),
        HOLD_LEASES if second == 0 => return cut_over(CutOverStep::HoldLeases),
        CHANGE_NOTES if (first, second) == (0, 0) => {
            let notes = decode_list(reader, |reader| Ok((reader.prefixed()?, reader.prefixed()?)))?;
            return Ok(Command::Migrate(MigrationCommand::ChangeNotes(notes)));
        }
        REPLACE_SETTINGS if (first, second) == (0, 0) => {
            return Ok(Command::ReplaceSettings(Box::new(StoredSettings::decode(reader)?)));
        }
        CHANGE_RECORD if second == 0 => return Ok(Command::ChangeRecord(RecordChange::decode(first, reader)?)),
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
        REPLAY_IN_COPY => MigrationStep::ReplayInCopy {
            changes: decode_list(reader, decode_pair)?,
            through: reader.u64()?,
            leases: decode_leases(reader)?,
        },
        COPY_CHANGES => MigrationStep::CopyChanges { changes: decode_list(reader, decode_pair)? },
        UPDATE_LEASES => {
            MigrationStep::UpdateLeases { leases: decode_leases(reader)?, removed: decode_list(reader, Reader::u64)? }
        }
        FINISH => MigrationStep::Finish,
        _ => return Ok(Command::History(HistoryCommand::decode(kind, [first, second], reader)?.ok_or(unknown)?)),
    };
    Ok(Command::Migrate(MigrationCommand::Step { owner: first, number: second, step }))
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
