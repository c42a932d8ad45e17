//! Decodes commands without copying their keys and values.

use super::access::decode_access_change;
use super::control::decode_control;
use super::encode::{
    COMPARE_CREATE_REVISION, COMPARE_LEASE, COMPARE_MOD_REVISION, COMPARE_VALUE, COMPARE_VERSION,
    OPERATION_DELETE_RANGE, OPERATION_PUT, OPERATION_RANGE, OPERATION_TRANSACTION, READ_COUNT_ONLY, READ_DESCENDING,
    READ_KEYS_ONLY, READ_NUMBERS, READ_UNCOUNTED,
};
use super::{
    BATCH_VERSION, BatchItem, CONDITION_ABSENT, CONDITION_MOD_REVISION, CONDITION_NONE, CONDITION_VALUE, Command,
    Compare, CompareTarget, Condition, Credential, DecodeError, EndedCredentials, FLAG_END, FLAG_KEEP_LEASE,
    FLAG_KEEP_VALUE, FLAG_PREVIOUS, FLAG_TIME_TO_LIVE, InvalidCommand, KIND_AS_USER, KIND_CHANGE_ACCESS,
    KIND_CLOSE_SESSION, KIND_COMPACT, KIND_CONTROL, KIND_DELETE_RANGE, KIND_DELETE_USER, KIND_EXPIRE, KIND_FORWARDED,
    KIND_FORWARDED_IN_SESSION, KIND_GRANT_LEASE, KIND_KEEP_LEASE_ALIVE, KIND_OPEN_SESSION, KIND_OWNED, KIND_PUT,
    KIND_RAISE_FORMAT, KIND_REVOKE_LEASE, KIND_SENT_BY, KIND_TRANSACTION, KeyRange, LeaseBinding, LeaseLimits,
    NESTING_MAX, Operation, Owner, Put, RangeLimits, RangeRead, Relation, SessionCall, SortBy, Transaction,
    TransactionError, UnknownFeature, VERSION_WITHOUT_TIME,
};

/// The minimum size of a compare or an operation, used to check whether a declared count is
/// plausible.
const PART_BYTES_MIN: usize = 6;

/// Decodes the commands of a batch in order, without copying.
///
/// The iteration ends after an error that makes it impossible to find the next command.
#[derive(Debug, Clone)]
pub struct BatchDecoder<'a> {
    reader: Reader<'a>,
    remaining: u32,
    time_ms: Option<u64>,
    /// An error in the header, which is the only item.
    failed: Option<DecodeError>,
}

impl<'a> BatchDecoder<'a> {
    /// Starts decoding. An error in the header becomes the first item.
    #[must_use]
    pub fn new(payload: &'a [u8]) -> BatchDecoder<'a> {
        let mut reader = Reader { bytes: payload };
        match batch_header(&mut reader) {
            Ok((remaining, time_ms)) => BatchDecoder { reader, remaining, time_ms, failed: None },
            Err(error) => {
                BatchDecoder { reader: Reader { bytes: &[] }, remaining: 0, time_ms: None, failed: Some(error) }
            }
        }
    }

    /// The cluster's time when the batch was encoded, in milliseconds since 1970, if the batch has
    /// it.
    #[must_use]
    pub fn time_ms(&self) -> Option<u64> {
        self.time_ms
    }

    /// Returns the bytes of each command after its length, up to the first error.
    pub(super) fn undecoded(mut self) -> impl Iterator<Item = &'a [u8]> {
        std::iter::from_fn(move || self.next_undecoded()?.ok())
    }

    pub(super) fn next_undecoded(&mut self) -> Option<Result<&'a [u8], DecodeError>> {
        if let Some(error) = self.failed.take() {
            return Some(Err(error));
        }
        let next = match (self.remaining, self.reader.bytes.len()) {
            (0, 0) => return None,
            (0, count) => Err(InvalidCommand::TrailingBytes { count }),
            (_, _) => self.reader.prefixed(),
        };
        match next {
            Ok(_) => self.remaining -= 1,
            Err(_) => (self.remaining, self.reader) = (0, Reader { bytes: &[] }),
        }
        Some(next.map_err(DecodeError::from))
    }
}

impl<'a> Iterator for BatchDecoder<'a> {
    type Item = Result<BatchItem<'a>, DecodeError>;

    fn next(&mut self) -> Option<Self::Item> {
        Some(self.next_undecoded()?.and_then(decode_item))
    }
}

fn batch_header(reader: &mut Reader<'_>) -> Result<(u32, Option<u64>), DecodeError> {
    let time_ms = match reader.u8()? {
        VERSION_WITHOUT_TIME => None,
        BATCH_VERSION => Some(reader.u64()?),
        found => return Err(UnknownFeature::Version { found, known: BATCH_VERSION }.into()),
    };
    match reader.u32()? {
        0 => Err(InvalidCommand::EmptyBatch.into()),
        count => Ok((count, time_ms)),
    }
}

pub(super) fn decode_item(bytes: &[u8]) -> Result<BatchItem<'_>, DecodeError> {
    let mut reader = Reader { bytes };
    let mut header = (reader.u8()?, reader.u64()?, reader.u64()?);
    if header.0 == KIND_FORWARDED_IN_SESSION {
        header = (reader.u8()?, reader.u64()?, reader.u64()?);
    }
    let (kind, session, sequence) = header;
    let (kind, session) = match header {
        (KIND_FORWARDED, _, _) => (reader.u8()?, None),
        (_, 0, _) => (kind, None),
        (_, _, 0) => return Err(InvalidCommand::Zero { what: "the sequence number of a command" }.into()),
        _ => (kind, Some(SessionCall { session, sequence, oldest: reader.u64()? })),
    };
    let mut name = || str::from_utf8(reader.prefixed()?).map_err(|_| InvalidCommand::Name);
    let (user, credential, kind) = match kind {
        KIND_AS_USER => (Some(name()?), None, reader.u8()?),
        KIND_SENT_BY => (Some(name()?).filter(|name| !name.is_empty()), Some(reader.prefixed()?), reader.u8()?),
        _ => (None, None, kind),
    };
    credential.map(Credential::decode).transpose()?;
    let owner = (kind == KIND_OWNED).then(|| Owner::decode(&mut reader).map(Box::new)).transpose()?;
    let kind = if owner.is_some() { reader.u8()? } else { kind };
    if kind == KIND_CONTROL && (session.is_some() || (user.is_some() && credential.is_none()) || owner.is_some()) {
        return Err(UnknownFeature::Kind { found: kind }.into());
    }
    let command = decode_command(kind, &mut reader)?;
    reader.finish()?;
    Ok(BatchItem { session, user, credential, owner, command })
}

fn decode_command<'a>(kind: u8, reader: &mut Reader<'a>) -> Result<Command<'a>, DecodeError> {
    Ok(match kind {
        KIND_PUT => Command::Put(decode_put(reader)?),
        KIND_DELETE_RANGE => {
            let flags = known_flags(KIND_DELETE_RANGE, reader.u8()?, FLAG_PREVIOUS | FLAG_END)?;
            let limits = decode_limits(reader)?;
            let range = decode_range(reader, flags)?;
            Command::DeleteRange { range, limits, previous: flags & FLAG_PREVIOUS != 0 }
        }
        KIND_RAISE_FORMAT => Command::RaiseFormat { to: reader.u32()? },
        KIND_TRANSACTION => {
            let limits = decode_limits(reader)?;
            let transaction = decode_transaction(reader, 1)?;
            transaction.check()?;
            Command::Transaction { transaction, limits }
        }
        KIND_GRANT_LEASE => Command::GrantLease {
            id: reader.u64()?,
            ttl_ms: reader.positive("the time to live of a lease")?,
            limits: LeaseLimits { leases_max: reader.u32()?, keys_max: reader.u32()? },
        },
        KIND_KEEP_LEASE_ALIVE => Command::KeepLeaseAlive { id: reader.u64()? },
        KIND_REVOKE_LEASE => Command::RevokeLease { id: reader.u64()? },
        KIND_EXPIRE => {
            Command::Expire { leases_max: reader.u32()?, sessions_max: reader.u32()?, keys_max: reader.u32()? }
        }
        KIND_COMPACT => Command::Compact { revision: reader.u64()? },
        KIND_OPEN_SESSION => Command::OpenSession {
            ttl_ms: reader.positive("the time to live of a session")?,
            sessions_max: reader.u32()?,
            answers_max: reader.u32()?,
        },
        KIND_CLOSE_SESSION => Command::CloseSession { id: reader.u64()? },
        KIND_CHANGE_ACCESS => Command::ChangeAccess(decode_access_change(reader)?),
        KIND_CONTROL => decode_control(reader)?,
        KIND_DELETE_USER => Command::DeleteUser {
            change: decode_access_change(reader)?,
            credentials: Box::new(EndedCredentials::decode(reader)?),
        },
        found => return Err(UnknownFeature::Kind { found }.into()),
    })
}

fn decode_put<'a>(reader: &mut Reader<'a>) -> Result<Put<'a>, DecodeError> {
    let known = FLAG_PREVIOUS | FLAG_TIME_TO_LIVE | FLAG_KEEP_LEASE | FLAG_KEEP_VALUE;
    let flags = known_flags(KIND_PUT, reader.u8()?, known)?;
    let lease = match (flags & (FLAG_TIME_TO_LIVE | FLAG_KEEP_LEASE), reader.u64()?) {
        (0, 0) => LeaseBinding::None,
        (0, id) => LeaseBinding::Lease(id),
        (FLAG_TIME_TO_LIVE, 0) => return Err(InvalidCommand::Zero { what: "the time to live of a key" }.into()),
        (FLAG_TIME_TO_LIVE, ttl_ms) => LeaseBinding::TimeToLive { ttl_ms },
        (FLAG_KEEP_LEASE, 0) => LeaseBinding::Keep,
        _ => return Err(InvalidCommand::LeaseTwice.into()),
    };
    let condition = match reader.u8()? {
        CONDITION_NONE => None,
        CONDITION_ABSENT => Some(Condition::Absent),
        CONDITION_MOD_REVISION => Some(Condition::ModRevision(reader.u64()?)),
        CONDITION_VALUE => Some(Condition::Value(reader.prefixed()?)),
        found => return Err(UnknownFeature::Condition { found }.into()),
    };
    let key = reader.prefixed()?;
    let value = reader.prefixed()?;
    if key.is_empty() {
        return Err(InvalidCommand::EmptyKey.into());
    }
    let value = match (flags & FLAG_KEEP_VALUE != 0, value.len()) {
        (false, _) => Some(value),
        (true, 0) => None,
        (true, count) => return Err(InvalidCommand::TrailingBytes { count }.into()),
    };
    Ok(Put { key, value, lease, condition, previous: flags & FLAG_PREVIOUS != 0 })
}

fn decode_limits(reader: &mut Reader<'_>) -> Result<RangeLimits, InvalidCommand> {
    Ok(RangeLimits { keys_max: reader.u32()?, bytes_max: reader.u64()? })
}

fn decode_range<'a>(reader: &mut Reader<'a>, flags: u8) -> Result<KeyRange<'a>, InvalidCommand> {
    let start = reader.prefixed()?;
    let end = if flags & FLAG_END != 0 { Some(reader.prefixed()?) } else { None };
    Ok(KeyRange { start, end })
}

fn decode_transaction<'a>(reader: &mut Reader<'a>, depth: usize) -> Result<Transaction<'a>, DecodeError> {
    if depth > NESTING_MAX {
        return Err(InvalidCommand::from(TransactionError::TooDeep).into());
    }
    let count = reader.count()?;
    let mut compares = Vec::with_capacity(count);
    for _ in 0..count {
        compares.push(decode_compare(reader)?);
    }
    let [success, failure] = [decode_operations(reader, depth)?, decode_operations(reader, depth)?];
    Ok(Transaction { compares, success, failure })
}

fn decode_compare<'a>(reader: &mut Reader<'a>) -> Result<Compare<'a>, DecodeError> {
    let flags = known_flags(KIND_TRANSACTION, reader.u8()?, FLAG_END)?;
    let range = decode_range(reader, flags)?;
    let relation = match reader.u8()? {
        1 => Relation::Equal,
        2 => Relation::NotEqual,
        3 => Relation::Less,
        4 => Relation::Greater,
        found => return Err(UnknownFeature::TransactionPart { part: "relation", found }.into()),
    };
    let target = match reader.u8()? {
        COMPARE_VERSION => CompareTarget::Version(reader.u64()?),
        COMPARE_CREATE_REVISION => CompareTarget::CreateRevision(reader.u64()?),
        COMPARE_MOD_REVISION => CompareTarget::ModRevision(reader.u64()?),
        COMPARE_LEASE => CompareTarget::Lease(reader.u64()?),
        COMPARE_VALUE => CompareTarget::Value(reader.prefixed()?),
        found => return Err(UnknownFeature::TransactionPart { part: "comparison", found }.into()),
    };
    Ok(Compare { range, target, relation })
}

fn decode_operations<'a>(reader: &mut Reader<'a>, depth: usize) -> Result<Vec<Operation<'a>>, DecodeError> {
    let count = reader.count()?;
    let mut operations = Vec::with_capacity(count);
    for _ in 0..count {
        operations.push(match reader.u8()? {
            OPERATION_PUT => Operation::Put(decode_put(reader)?),
            OPERATION_DELETE_RANGE => {
                let flags = known_flags(KIND_TRANSACTION, reader.u8()?, FLAG_PREVIOUS | FLAG_END)?;
                Operation::DeleteRange { range: decode_range(reader, flags)?, previous: flags & FLAG_PREVIOUS != 0 }
            }
            OPERATION_RANGE => Operation::Range(decode_range_read(reader)?),
            OPERATION_TRANSACTION => Operation::Transaction(decode_transaction(reader, depth + 1)?),
            found => return Err(UnknownFeature::TransactionPart { part: "operation", found }.into()),
        });
    }
    Ok(operations)
}

const READ_FLAGS: u8 = READ_DESCENDING | READ_KEYS_ONLY | READ_COUNT_ONLY | READ_UNCOUNTED;

fn decode_range_read<'a>(reader: &mut Reader<'a>) -> Result<RangeRead<'a>, DecodeError> {
    let flags = known_flags(KIND_TRANSACTION, reader.u8()?, FLAG_END)?;
    let range = decode_range(reader, flags)?;
    let flags = known_flags(KIND_TRANSACTION, reader.u8()?, READ_FLAGS)?;
    let sort_by = match reader.u8()? {
        0 => SortBy::Key,
        1 => SortBy::Version,
        2 => SortBy::CreateRevision,
        3 => SortBy::ModRevision,
        4 => SortBy::Value,
        found => return Err(UnknownFeature::TransactionPart { part: "sorting", found }.into()),
    };
    let present = known_flags(KIND_TRANSACTION, reader.u8()?, (1 << READ_NUMBERS) - 1)?;
    let mut numbers = [None; READ_NUMBERS];
    for (bit, number) in numbers.iter_mut().enumerate() {
        if present & (1 << bit) != 0 {
            *number = Some(reader.u64()?);
        }
    }
    let [revision, limit, mod_revision_min, mod_revision_max, create_revision_min, create_revision_max] = numbers;
    Ok(RangeRead {
        range,
        revision,
        limit,
        sort_by,
        descending: flags & READ_DESCENDING != 0,
        keys_only: flags & READ_KEYS_ONLY != 0,
        count_only: flags & READ_COUNT_ONLY != 0,
        count: flags & READ_UNCOUNTED == 0,
        mod_revision_min,
        mod_revision_max,
        create_revision_min,
        create_revision_max,
    })
}

fn known_flags(kind: u8, flags: u8, known: u8) -> Result<u8, UnknownFeature> {
    match flags & !known {
        0 => Ok(flags),
        found => Err(UnknownFeature::Flags { kind, found }),
    }
}

#[derive(Debug, Clone)]
pub(super) struct Reader<'a> {
    pub(super) bytes: &'a [u8],
}

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Result<&'a [u8], InvalidCommand> {
        let Some((taken, rest)) = self.bytes.split_at_checked(count) else {
            return Err(InvalidCommand::Truncated { needed: count, available: self.bytes.len() });
        };
        self.bytes = rest;
        Ok(taken)
    }

    fn array<const N: usize>(&mut self) -> Result<[u8; N], InvalidCommand> {
        Ok(self.take(N)?.try_into().expect("exactly N bytes were taken"))
    }

    pub(super) fn u8(&mut self) -> Result<u8, InvalidCommand> {
        Ok(self.array::<1>()?[0])
    }

    pub(super) fn u32(&mut self) -> Result<u32, InvalidCommand> {
        Ok(u32::from_be_bytes(self.array()?))
    }

    pub(super) fn u64(&mut self) -> Result<u64, InvalidCommand> {
        Ok(u64::from_be_bytes(self.array()?))
    }

    pub(super) fn positive(&mut self, what: &'static str) -> Result<u64, InvalidCommand> {
        match self.u64()? {
            0 => Err(InvalidCommand::Zero { what }),
            number => Ok(number),
        }
    }

    fn length(&mut self) -> Result<usize, InvalidCommand> {
        let length = self.u32()?;
        Ok(usize::try_from(length).expect("usize has at least 32 bits on every platform this runs on"))
    }

    /// Reads the number of parts that follow. A number that the remaining bytes cannot hold is
    /// rejected before any memory is allocated for it.
    fn count(&mut self) -> Result<usize, InvalidCommand> {
        let count = self.length()?;
        let (needed, available) = (count.saturating_mul(PART_BYTES_MIN), self.bytes.len());
        if needed > available { Err(InvalidCommand::Truncated { needed, available }) } else { Ok(count) }
    }

    pub(super) fn prefixed(&mut self) -> Result<&'a [u8], InvalidCommand> {
        let length = self.length()?;
        self.take(length)
    }

    /// Checks that nothing is left.
    pub(super) fn finish(&self) -> Result<(), InvalidCommand> {
        match self.bytes.len() {
            0 => Ok(()),
            count => Err(InvalidCommand::TrailingBytes { count }),
        }
    }
}
