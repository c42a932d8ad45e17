//! The commands, and the properties of each command that admission and batching need.

use super::{
    AccessChange, Alarm, Credential, EndedCredentials, HistoryCommand, KeyRange, LeaseLimits, MigrationCommand, Owner,
    Put, RangeLimits, RecordChange, SessionCall, StoredSettings, Transaction, VALUES_IN_MEMORY_MAX, WorkKind,
};

/// The number of responses that a session may store without counting as growth. A client needs
/// conditional deletes most when the store is full.
const FREE_RESPONSES: u64 = 16;

/// A command in the log. It borrows its bytes: from the request when encoding, from the log entry when
/// applying.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Command<'a> {
    /// Writes one key.
    Put(Put<'a>),
    /// Deletes every key in a range, or none if the range exceeds the limits.
    DeleteRange {
        /// The keys.
        range: KeyRange<'a>,
        /// How much may be deleted at once.
        limits: RangeLimits,
        /// Whether to return the deleted key-value pairs.
        previous: bool,
    },
    /// Raises the format in effect: see `format.rs`. Proposed by a leader, never by a
    /// client.
    RaiseFormat {
        /// The next format.
        to: u32,
    },
    /// Evaluates compares, and atomically applies one of two lists of operations at one revision.
    Transaction {
        /// The compares and operations.
        transaction: Transaction<'a>,
        /// How much the whole transaction may read and delete.
        limits: RangeLimits,
    },
    /// Creates a lease.
    GrantLease {
        /// The lease ID, or zero to assign the next free ID.
        id: u64,
        /// Its time to live in milliseconds, which each keep-alive restarts.
        ttl_ms: u64,
        /// The maximum number of leases, and of keys bound to this lease.
        limits: LeaseLimits,
    },
    /// Restarts the time to live of a lease.
    KeepLeaseAlive {
        /// The lease ID.
        id: u64,
    },
    /// Revokes a lease and deletes its keys at one revision.
    RevokeLease {
        /// The lease ID.
        id: u64,
    },
    /// Expires the leases and sessions that are due at the time of the batch, starting with the
    /// most overdue. Proposed by a leader, never by a client.
    Expire {
        /// The maximum number of leases to expire.
        leases_max: u32,
        /// The maximum number of sessions to expire.
        sessions_max: u32,
        /// The maximum number of keys to delete. The first lease expires regardless of how many
        /// keys it has.
        keys_max: u32,
    },
    /// Compacts history: discards everything that only older revisions need.
    Compact {
        /// The oldest revision that will be readable.
        revision: u64,
    },
    /// Opens a session, in which a retry has no further effect.
    OpenSession {
        /// Its time to live in milliseconds, which each command in the session restarts.
        ttl_ms: u64,
        /// The maximum number of sessions.
        sessions_max: u32,
        /// The maximum number of responses stored for this session.
        answers_max: u32,
    },
    /// Closes a session and drops its responses.
    CloseSession {
        /// The session ID.
        id: u64,
    },
    /// Changes users and roles, or switches access control on or off.
    ChangeAccess(AccessChange),
    /// Changes users and roles, and ends the credentials of the user that the change deletes. Both
    /// parts are applied or neither.
    DeleteUser {
        /// The change, which removes the user.
        change: AccessChange,
        /// The credentials that a new user with the same name must not inherit.
        credentials: Box<EndedCredentials<'a>>,
    },
    /// Raises or disarms an alarm.
    SetAlarm {
        /// The alarm.
        alarm: Alarm,
        /// Whether the alarm is active afterwards.
        is_active: bool,
    },
    /// Records a revocation of client certificates.
    RevokeCertificates {
        /// Names the certificates. The state machine does not interpret it.
        subject: &'a [u8],
        /// In seconds since 1970. The subject keeps its latest time.
        time: u64,
    },
    /// Advances a migration from etcd.
    Migrate(MigrationCommand<'a>),
    /// Replaces all settings that are stored in the cluster.
    ReplaceSettings(Box<StoredSettings>),
    /// Dates the history, or discards a part of it.
    History(HistoryCommand),
    /// Writes or removes a record.
    ChangeRecord(RecordChange<'a>),
}

/// A command in a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchItem<'a> {
    /// Its session, if it has one.
    pub session: Option<SessionCall>,
    /// The user who sent the command, if the command names one.
    pub user: Option<&'a str>,
    /// The encoded [`Credential`] of the sender, if the command has the form of format 9.
    pub credential: Option<&'a [u8]>,
    /// The caller that will own the new lease or session.
    pub owner: Option<Box<Owner>>,
    /// The command.
    pub command: Command<'a>,
}

impl<'a> BatchItem<'a> {
    /// The credential of the sender, which is empty if the command names none.
    #[must_use]
    pub fn credential(&self) -> Credential<'a> {
        Credential::decode(self.credential.unwrap_or_default()).expect("it was checked when the command was decoded")
    }
}

impl Command<'_> {
    /// Whether the command has no session and needs no user. Such a command is idempotent, and the
    /// leader checks the sender's permission before it proposes the command.
    #[must_use]
    pub fn is_control(&self) -> bool {
        matches!(
            self,
            Command::SetAlarm { .. }
                | Command::RevokeCertificates { .. }
                | Command::Migrate(_)
                | Command::ReplaceSettings(_)
                | Command::History(_)
                | Command::ChangeRecord(_)
        )
    }

    /// The cost of applying the command, as far as it is known in advance.
    #[must_use]
    pub fn work_kind(&self) -> WorkKind {
        match (self, self.values_in_memory()) {
            (Command::RevokeLease { .. } | Command::Expire { .. }, _) => WorkKind::Leases,
            _ if self.is_control() => WorkKind::KnownCost,
            // The deleted values move to history.
            (Command::DeleteRange { .. }, 0) => WorkKind::Values,
            (Command::Transaction { transaction, .. }, 0) if transaction.deletes() || transaction.names_many() => {
                WorkKind::Values
            }
            (_, 0) => WorkKind::KnownCost,
            (_, 1..VALUES_IN_MEMORY_MAX) => WorkKind::Values,
            (_, _) => WorkKind::Ranges,
        }
    }

    /// How many values the command may have in memory, beyond its own bytes, because it returns,
    /// keeps or rewrites them. A command that reads ranges or revokes or expires leases counts as
    /// [`VALUES_IN_MEMORY_MAX`].
    #[must_use]
    pub fn values_in_memory(&self) -> u32 {
        match self {
            Command::Put(put) => put.values_in_memory(),
            Command::DeleteRange { range, previous, .. } => match range.single_key() {
                Some(_) => u32::from(*previous),
                None => VALUES_IN_MEMORY_MAX,
            },
            Command::Transaction { transaction, .. } if transaction.touches_ranges() => VALUES_IN_MEMORY_MAX,
            Command::Transaction { transaction, .. } => transaction.values_in_memory(),
            Command::RevokeLease { .. } | Command::Expire { .. } => VALUES_IN_MEMORY_MAX,
            // This keeps two such commands out of the same entry.
            Command::SetAlarm { .. }
            | Command::RevokeCertificates { .. }
            | Command::Migrate(_)
            | Command::ReplaceSettings(_)
            | Command::History(_)
            | Command::ChangeRecord(_) => VALUES_IN_MEMORY_MAX,
            Command::RaiseFormat { .. }
            | Command::GrantLease { .. }
            | Command::KeepLeaseAlive { .. }
            | Command::Compact { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::ChangeAccess(_)
            | Command::DeleteUser { .. } => 0,
        }
    }

    /// Whether the command may add data.
    pub(super) fn is_growth(&self, session: Option<SessionCall>) -> bool {
        match self {
            Command::Put(_) | Command::GrantLease { .. } | Command::OpenSession { .. } => true,
            // A user may need a new permission in order to free disk space.
            Command::ChangeAccess(_) | Command::DeleteUser { .. } => false,
            // A session stores the response, which is as large as the data that the transaction reads.
            Command::Transaction { transaction, .. } => {
                let stores_many = |call: SessionCall| call.sequence.saturating_sub(call.oldest) >= FREE_RESPONSES;
                transaction.puts() || (session.is_some_and(stores_many) && transaction.reads())
            }
            Command::Migrate(command) => command.is_growth(),
            Command::DeleteRange { .. }
            | Command::RaiseFormat { .. }
            | Command::KeepLeaseAlive { .. }
            | Command::RevokeLease { .. }
            | Command::Expire { .. }
            | Command::Compact { .. }
            | Command::CloseSession { .. }
            | Command::SetAlarm { .. }
            | Command::RevokeCertificates { .. }
            | Command::ReplaceSettings(_)
            | Command::History(_)
            | Command::ChangeRecord(_) => false,
        }
    }

    /// Whether the command may safely be applied twice, even without a session. Opening a session twice
    /// is harmless, because the unused session expires.
    pub(super) fn is_repeatable(&self) -> bool {
        match self {
            Command::KeepLeaseAlive { .. }
            | Command::Compact { .. }
            | Command::OpenSession { .. }
            | Command::CloseSession { .. }
            | Command::SetAlarm { .. }
            | Command::RevokeCertificates { .. }
            | Command::Migrate(_)
            | Command::ReplaceSettings(_)
            | Command::History(_)
            | Command::ChangeRecord(_) => true,
            Command::Put(_)
            | Command::DeleteRange { .. }
            | Command::RaiseFormat { .. }
            | Command::Transaction { .. }
            | Command::GrantLease { .. }
            | Command::RevokeLease { .. }
            | Command::Expire { .. }
            | Command::ChangeAccess(_)
            | Command::DeleteUser { .. } => false,
        }
    }
}
