//! Encodes commands.

use super::access::put_access_change;
use super::control::{put_alarm, put_revocation, put_settings};
use super::decode::{BatchDecoder, decode_item};
use super::{
    BATCH_HEADER_BYTES, BATCH_VERSION, BatchItem, CONDITION_ABSENT, CONDITION_MOD_REVISION, CONDITION_NONE,
    CONDITION_VALUE, Command, Compare, CompareTarget, Condition, DecodeError, EncodedCredential, FLAG_END,
    FLAG_KEEP_LEASE, FLAG_KEEP_VALUE, FLAG_PREVIOUS, FLAG_TIME_TO_LIVE, ForwardTag, KIND_AS_USER, KIND_CHANGE_ACCESS,
    KIND_CLOSE_SESSION, KIND_COMPACT, KIND_CONTROL, KIND_DELETE_RANGE, KIND_DELETE_USER, KIND_EXPIRE, KIND_GRANT_LEASE,
    KIND_KEEP_LEASE_ALIVE, KIND_OPEN_SESSION, KIND_OWNED, KIND_PUT, KIND_RAISE_FORMAT, KIND_REVOKE_LEASE, KIND_SENT_BY,
    KIND_TRANSACTION, KeyRange, LeaseBinding, Operation, Owner, Put, RangeRead, SessionCall, TIME_BYTES, Transaction,
    VERSION_WITHOUT_TIME, WorkKind,
};
use bytes::{Buf, BufMut, Bytes, BytesMut};

/// The longest header of a command: length, kind, session, sequence, oldest.
const COMMAND_HEADER_BYTES: usize = 29;

pub(super) const OPERATION_PUT: u8 = 1;
pub(super) const OPERATION_DELETE_RANGE: u8 = 2;
pub(super) const OPERATION_RANGE: u8 = 3;
pub(super) const OPERATION_TRANSACTION: u8 = 4;

pub(super) const COMPARE_VERSION: u8 = 1;
pub(super) const COMPARE_CREATE_REVISION: u8 = 2;
pub(super) const COMPARE_MOD_REVISION: u8 = 3;
pub(super) const COMPARE_VALUE: u8 = 4;
pub(super) const COMPARE_LEASE: u8 = 5;

/// Flags of a range read.
pub(super) const READ_DESCENDING: u8 = 1 << 0;
pub(super) const READ_KEYS_ONLY: u8 = 1 << 1;
pub(super) const READ_COUNT_ONLY: u8 = 1 << 2;
pub(super) const READ_UNCOUNTED: u8 = 1 << 3;
/// The number of optional numeric fields in a range read. Flags say which of them follow, in this
/// order: revision, limit, and the four bounds on revisions.
pub(super) const READ_NUMBERS: usize = 6;

/// An encoded command, with the properties that admission and batching need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EncodedCommand {
    bytes: Bytes,
    session: Option<SessionCall>,
    values_in_memory: u32,
    work_kind: WorkKind,
    is_growth: bool,
    is_repeatable: bool,
    is_renewal: bool,
    is_control: bool,
    ends_entry: bool,
}

impl EncodedCommand {
    /// Encodes `command`. The caller must have checked the limits on keys and values.
    ///
    /// # Panics
    /// If a part is longer than 4 GiB, or if a [control command](Command::is_control) has a session.
    #[must_use]
    pub fn of(command: &Command<'_>, session: Option<SessionCall>) -> EncodedCommand {
        assert!(session.is_none() || !command.is_control(), "{command:?} cannot belong to a session");
        let mut out = BytesMut::with_capacity(COMMAND_HEADER_BYTES + 32 + payload_bytes(command));
        put_command(&mut out, command, session);
        EncodedCommand::describe(out.freeze(), command, session)
    }

    /// Splits a batch into its commands, which share its memory.
    ///
    /// # Errors
    /// Fails if any part of the batch cannot be decoded.
    pub fn split(payload: &Bytes) -> Result<Vec<EncodedCommand>, DecodeError> {
        let (mut decoder, mut commands) = (BatchDecoder::new(payload), Vec::new());
        while let Some(bytes) = decoder.next_undecoded().transpose()? {
            let BatchItem { session, command, .. } = decode_item(bytes)?;
            // An encoded command includes the length in front of it.
            let start = bytes.as_ptr().addr() - payload.as_ptr().addr();
            commands.push(EncodedCommand::describe(payload.slice(start - 4..start + bytes.len()), &command, session));
        }
        Ok(commands)
    }

    fn describe(bytes: Bytes, command: &Command<'_>, session: Option<SessionCall>) -> EncodedCommand {
        EncodedCommand {
            bytes,
            session,
            values_in_memory: command.values_in_memory(),
            work_kind: command.work_kind(),
            is_growth: command.is_growth(session),
            is_repeatable: session.is_some() || command.is_repeatable(),
            is_renewal: matches!(command, Command::KeepLeaseAlive { .. }),
            is_control: command.is_control(),
            ends_entry: matches!(command, Command::DeleteRange { range, limits, .. }
                if limits.keys_max > super::ORDINARY_KEYS_MAX && range.single_key().is_none()),
        }
    }

    /// Returns the same command, attributed to this user in the form of format 8. A control command has no user in
    /// that format. [`Access::sign`](crate::state::Access::sign) chooses the form.
    #[must_use]
    pub fn as_user(&self, user: &str) -> EncodedCommand {
        if self.is_control {
            return self.clone();
        }
        self.wrapped(KIND_AS_USER, &[&length_u32(user.len()).to_be_bytes(), user.as_bytes()])
    }

    /// Returns the same command, attributed to a client in the form of format 9.
    #[must_use]
    pub fn sent_by(&self, user: Option<&str>, credential: &EncodedCredential) -> EncodedCommand {
        let user = user.unwrap_or_default().as_bytes();
        let length = |part: &[u8]| length_u32(part.len()).to_be_bytes();
        self.wrapped(KIND_SENT_BY, &[&length(user), user, &length(credential.bytes()), credential.bytes()])
    }

    /// Returns the same command, with the owner of the lease or the session that it creates. Call this
    /// before the command is attributed to its sender.
    #[must_use]
    pub fn owned_by(&self, owner: &Owner) -> EncodedCommand {
        self.wrapped(KIND_OWNED, &[&owner.encode()])
    }

    fn wrapped(&self, kind: u8, prefix: &[&[u8]]) -> EncodedCommand {
        // Length, kind and session stay at the front; the prefix and the kind of the command follow.
        let session_bytes = if self.session.is_some() { 24 } else { 16 };
        let (header, body) = self.bytes[4..].split_at(1 + session_bytes);
        let added_bytes = prefix.iter().map(|part| part.len()).sum::<usize>() + 1;
        let mut out = BytesMut::with_capacity(self.bytes.len() + added_bytes);
        out.put_u32(length_u32(self.bytes.len() - 4 + added_bytes));
        out.put_u8(kind);
        out.put_slice(&header[1..]);
        prefix.iter().for_each(|part| out.put_slice(part));
        out.put_u8(header[0]);
        out.put_slice(body);
        EncodedCommand { bytes: out.freeze(), ..*self }
    }

    /// The session of the command, if it has one.
    #[must_use]
    pub fn session(&self) -> Option<SessionCall> {
        self.session
    }

    /// The tag of the command, if a follower has forwarded it.
    #[must_use]
    pub fn tag(&self) -> Option<ForwardTag> {
        ForwardTag::of(&self.bytes[4..])
    }

    /// How many values applying the command may hold in memory: see [`Command::values_in_memory`].
    #[must_use]
    pub fn values_in_memory(&self) -> u32 {
        self.values_in_memory
    }

    /// See [`Command::work_kind`].
    #[must_use]
    pub fn work_kind(&self) -> WorkKind {
        self.work_kind
    }

    /// Whether the command may add data. Such a command is rejected when disk space is short.
    #[must_use]
    pub fn is_growth(&self) -> bool {
        self.is_growth
    }

    /// Whether the command is idempotent, so that a client may safely send it again.
    #[must_use]
    pub fn is_repeatable(&self) -> bool {
        self.is_repeatable
    }

    /// Whether the command only renews a lease.
    #[must_use]
    pub fn is_renewal(&self) -> bool {
        self.is_renewal
    }

    /// Whether no other command should follow in the same entry, because this one may be very large.
    #[must_use]
    pub fn ends_entry(&self) -> bool {
        self.ends_entry
    }

    /// Its size in a batch, in bytes.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        self.bytes.len()
    }
}

/// Encodes commands into a batch. An encoder is reused for many batches, and reuses the memory of a
/// batch that has been dropped.
#[derive(Debug, Default)]
pub struct BatchEncoder {
    buffer: BytesMut,
    count: u32,
}

impl BatchEncoder {
    /// Creates an empty batch.
    #[must_use]
    pub fn new() -> BatchEncoder {
        BatchEncoder::default()
    }

    /// Appends a command without a session. The caller must have checked the limits on keys and
    /// values. Panics if a part is longer than 4 GiB.
    pub fn push(&mut self, command: &Command<'_>) {
        self.begin();
        self.buffer.reserve(COMMAND_HEADER_BYTES + 32 + payload_bytes(command));
        put_command(&mut self.buffer, command, None);
        self.added();
    }

    /// Appends an encoded command.
    pub fn append_encoded(&mut self, command: &EncodedCommand) {
        self.begin();
        self.buffer.extend_from_slice(&command.bytes);
        self.added();
    }

    /// Appends an encoded command with a tag.
    pub fn append_forwarded(&mut self, command: &EncodedCommand, tag: ForwardTag) {
        self.begin();
        match command.session {
            None => tag.put_command(&mut self.buffer, &command.bytes),
            Some(_) => tag.put_command_in_session(&mut self.buffer, &command.bytes),
        }
        self.added();
    }

    fn begin(&mut self) {
        if self.count == 0 {
            self.buffer.clear();
            self.buffer.put_bytes(0, BATCH_HEADER_BYTES);
        }
    }

    fn added(&mut self) {
        self.count = self.count.checked_add(1).expect("a batch of four billion commands exceeds memory first");
    }

    /// The number of commands since the last [`take`](BatchEncoder::take).
    #[must_use]
    pub fn count(&self) -> u32 {
        self.count
    }

    /// Whether there are no commands since the last [`take`](BatchEncoder::take).
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// An upper bound on the size of the batch in bytes.
    #[must_use]
    pub fn bytes_len(&self) -> usize {
        if self.count == 0 { 0 } else { self.buffer.len() }
    }

    /// Returns the finished batch, and empties the encoder. `time_ms` is the cluster's time in milliseconds since 1970.
    ///
    /// # Panics
    ///
    /// If the batch is empty: an entry without commands must not be proposed.
    pub fn take(&mut self, time_ms: Option<u64>) -> Bytes {
        assert!(self.count > 0, "a batch without commands was asked for");
        let skipped = if time_ms.is_some() { 0 } else { TIME_BYTES };
        let header = &mut self.buffer[skipped..BATCH_HEADER_BYTES];
        let (version, rest) = header.split_first_mut().expect("the header has a version");
        *version = VERSION_WITHOUT_TIME;
        let mut count = &mut rest[..];
        if let Some(time_ms) = time_ms {
            *version = BATCH_VERSION;
            let (time, after) = rest.split_at_mut(TIME_BYTES);
            time.copy_from_slice(&time_ms.to_be_bytes());
            count = after;
        }
        count.copy_from_slice(&self.count.to_be_bytes());
        self.count = 0;
        let mut batch = self.buffer.split().freeze();
        batch.advance(skipped);
        batch
    }
}

/// Appends a whole command, beginning with its length.
fn put_command(out: &mut BytesMut, command: &Command<'_>, session: Option<SessionCall>) {
    let length_at = out.len();
    out.put_u32(0);
    out.put_u8(kind(command));
    match session {
        None => out.put_bytes(0, 16),
        Some(SessionCall { session, sequence, oldest }) => {
            assert!(session > 0 && sequence > 0, "session {session}, command {sequence}: both count from one");
            out.put_u64(session);
            out.put_u64(sequence);
            out.put_u64(oldest);
        }
    }
    put_body(out, command);
    let length = out.len() - length_at - 4;
    out[length_at..length_at + 4].copy_from_slice(&length_u32(length).to_be_bytes());
}

fn kind(command: &Command<'_>) -> u8 {
    match command {
        Command::Put(_) => KIND_PUT,
        Command::DeleteRange { .. } => KIND_DELETE_RANGE,
        Command::RaiseFormat { .. } => KIND_RAISE_FORMAT,
        Command::Transaction { .. } => KIND_TRANSACTION,
        Command::GrantLease { .. } => KIND_GRANT_LEASE,
        Command::KeepLeaseAlive { .. } => KIND_KEEP_LEASE_ALIVE,
        Command::RevokeLease { .. } => KIND_REVOKE_LEASE,
        Command::Expire { .. } => KIND_EXPIRE,
        Command::Compact { .. } => KIND_COMPACT,
        Command::OpenSession { .. } => KIND_OPEN_SESSION,
        Command::CloseSession { .. } => KIND_CLOSE_SESSION,
        Command::ChangeAccess(_) => KIND_CHANGE_ACCESS,
        Command::DeleteUser { .. } => KIND_DELETE_USER,
        Command::SetAlarm { .. }
        | Command::RevokeCertificates { .. }
        | Command::Migrate(_)
        | Command::ReplaceSettings(_)
        | Command::History(_)
        | Command::ChangeRecord(_) => KIND_CONTROL,
    }
}

fn put_body(out: &mut BytesMut, command: &Command<'_>) {
    match command {
        Command::Put(put) => put_put(out, put),
        Command::DeleteRange { range, limits, previous } => {
            out.put_u8(range_flags(range, *previous));
            out.put_u32(limits.keys_max);
            out.put_u64(limits.bytes_max);
            put_range(out, range);
        }
        Command::RaiseFormat { to } => out.put_u32(*to),
        Command::Transaction { transaction, limits } => {
            out.put_u32(limits.keys_max);
            out.put_u64(limits.bytes_max);
            put_transaction(out, transaction);
        }
        Command::GrantLease { id, ttl_ms, limits } => {
            out.put_u64(*id);
            out.put_u64(*ttl_ms);
            out.put_u32(limits.leases_max);
            out.put_u32(limits.keys_max);
        }
        Command::KeepLeaseAlive { id } | Command::RevokeLease { id } | Command::CloseSession { id } => out.put_u64(*id),
        Command::Expire { leases_max, sessions_max, keys_max } => {
            out.put_u32(*leases_max);
            out.put_u32(*sessions_max);
            out.put_u32(*keys_max);
        }
        Command::Compact { revision } => out.put_u64(*revision),
        Command::OpenSession { ttl_ms, sessions_max, answers_max } => {
            out.put_u64(*ttl_ms);
            out.put_u32(*sessions_max);
            out.put_u32(*answers_max);
        }
        Command::ChangeAccess(change) => put_access_change(out, change),
        Command::DeleteUser { change, credentials } => {
            put_access_change(out, change);
            credentials.encode(out);
        }
        Command::SetAlarm { alarm, is_active } => put_alarm(out, *alarm, *is_active),
        Command::RevokeCertificates { subject, time } => put_revocation(out, subject, *time),
        Command::Migrate(command) => command.encode(out),
        Command::ReplaceSettings(settings) => put_settings(out, settings),
        Command::History(command) => command.encode(out),
        Command::ChangeRecord(change) => change.encode(out),
    }
}

fn put_put(out: &mut BytesMut, put: &Put<'_>) {
    let (lease_flag, lease) = match put.lease {
        LeaseBinding::None => (0, 0),
        LeaseBinding::Lease(id) => (0, id),
        LeaseBinding::TimeToLive { ttl_ms } => (FLAG_TIME_TO_LIVE, ttl_ms),
        LeaseBinding::Keep => (FLAG_KEEP_LEASE, 0),
    };
    let previous = if put.previous { FLAG_PREVIOUS } else { 0 };
    let keep_value = if put.value.is_none() { FLAG_KEEP_VALUE } else { 0 };
    out.put_u8(previous | lease_flag | keep_value);
    out.put_u64(lease);
    put_condition(out, put.condition.as_ref());
    put_bytes(out, put.key);
    put_bytes(out, put.value.unwrap_or_default());
}

fn put_condition(out: &mut BytesMut, condition: Option<&Condition<'_>>) {
    match condition {
        None => out.put_u8(CONDITION_NONE),
        Some(Condition::Absent) => out.put_u8(CONDITION_ABSENT),
        Some(Condition::ModRevision(revision)) => {
            out.put_u8(CONDITION_MOD_REVISION);
            out.put_u64(*revision);
        }
        Some(Condition::Value(value)) => {
            out.put_u8(CONDITION_VALUE);
            put_bytes(out, value);
        }
    }
}

fn range_flags(range: &KeyRange<'_>, previous: bool) -> u8 {
    let end = if range.end.is_some() { FLAG_END } else { 0 };
    if previous { FLAG_PREVIOUS | end } else { end }
}

fn put_range(out: &mut BytesMut, range: &KeyRange<'_>) {
    put_bytes(out, range.start);
    if let Some(end) = range.end {
        put_bytes(out, end);
    }
}

fn put_transaction(out: &mut BytesMut, transaction: &Transaction<'_>) {
    let Transaction { compares, success, failure } = transaction;
    out.put_u32(length_u32(compares.len()));
    compares.iter().for_each(|compare| put_compare(out, compare));
    for operations in [success, failure] {
        out.put_u32(length_u32(operations.len()));
        operations.iter().for_each(|operation| put_operation(out, operation));
    }
}

fn put_compare(out: &mut BytesMut, compare: &Compare<'_>) {
    out.put_u8(range_flags(&compare.range, false));
    put_range(out, &compare.range);
    out.put_u8(compare.relation as u8);
    let (target, number) = match compare.target {
        CompareTarget::Version(number) => (COMPARE_VERSION, number),
        CompareTarget::CreateRevision(number) => (COMPARE_CREATE_REVISION, number),
        CompareTarget::ModRevision(number) => (COMPARE_MOD_REVISION, number),
        CompareTarget::Lease(number) => (COMPARE_LEASE, number),
        CompareTarget::Value(value) => {
            out.put_u8(COMPARE_VALUE);
            return put_bytes(out, value);
        }
    };
    out.put_u8(target);
    out.put_u64(number);
}

fn put_operation(out: &mut BytesMut, operation: &Operation<'_>) {
    match operation {
        Operation::Put(put) => {
            out.put_u8(OPERATION_PUT);
            put_put(out, put);
        }
        Operation::DeleteRange { range, previous } => {
            out.put_u8(OPERATION_DELETE_RANGE);
            out.put_u8(range_flags(range, *previous));
            put_range(out, range);
        }
        Operation::Range(read) => {
            out.put_u8(OPERATION_RANGE);
            put_range_read(out, read);
        }
        Operation::Transaction(transaction) => {
            out.put_u8(OPERATION_TRANSACTION);
            put_transaction(out, transaction);
        }
    }
}

fn put_range_read(out: &mut BytesMut, read: &RangeRead<'_>) {
    out.put_u8(range_flags(&read.range, false));
    put_range(out, &read.range);
    let flag = |set: bool, flag: u8| if set { flag } else { 0 };
    out.put_u8(
        flag(read.descending, READ_DESCENDING)
            | flag(read.keys_only, READ_KEYS_ONLY)
            | flag(read.count_only, READ_COUNT_ONLY)
            | flag(!read.count, READ_UNCOUNTED),
    );
    out.put_u8(read.sort_by as u8);
    let numbers: [Option<u64>; READ_NUMBERS] = [
        read.revision,
        read.limit,
        read.mod_revision_min,
        read.mod_revision_max,
        read.create_revision_min,
        read.create_revision_max,
    ];
    let present = numbers.iter().enumerate().map(|(bit, number)| u8::from(number.is_some()) << bit).sum();
    out.put_u8(present);
    numbers.into_iter().flatten().for_each(|number| out.put_u64(number));
}

pub(super) fn put_bytes(out: &mut BytesMut, bytes: &[u8]) {
    out.put_u32(length_u32(bytes.len()));
    out.put_slice(bytes);
}

pub(super) fn length_u32(length: usize) -> u32 {
    u32::try_from(length).expect("keys and values are limited to megabytes before they are encoded")
}

/// The approximate size of the body. The buffer grows if a transaction needs more.
#[expect(clippy::wildcard_enum_match_arm, reason = "this is only a hint")]
fn payload_bytes(command: &Command<'_>) -> usize {
    match command {
        Command::Put(Put { key, value, condition, .. }) => {
            let expected = if let Some(Condition::Value(value)) = condition { value.len() } else { 0 };
            key.len() + value.map_or(0, <[u8]>::len) + expected
        }
        Command::DeleteRange { range, .. } => range.start.len() + range.end.map_or(0, <[u8]>::len),
        Command::Transaction { transaction, .. } => 64 * transaction.operations(),
        _ => 0,
    }
}
