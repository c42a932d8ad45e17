//! The generator of each command, and the counters of commands and their outcomes.
//!
//! Each table also expands to an exhaustive `match`, so the simulator does not compile until a new command
//! has a generator. A long run fails if one of the counters stays at zero.

use crate::environment::random::Random;
use crate::model::Model;
use crate::workload::Workload;
use crate::world::administrator::Administrator;
use protocol::Request;
use protocol::proto::control::request::Kind;
use storage::payload::{Command, CutOverStep, HistoryCommand, MigrationCommand, MigrationStep};
use storage::state::Outcome;

/// Draws a client's request, or returns `None` if the client cannot send such a request now.
pub(crate) type Draw = fn(&mut Workload, &mut Random) -> Option<Request>;

/// The origin of a command.
#[derive(Clone, Copy)]
pub(crate) enum Generator {
    /// A client draws it with this weight.
    Client(u64, Draw),
    /// The administrator sends the request of the first such generator that returns one.
    Administrator(fn(&mut Administrator, &Model) -> Option<Kind>),
    /// The leader creates it.
    Leader,
}

/// Defines a function that names the counter of a value, and the list of those names.
macro_rules! counters {
    ($list:ident, $name:ident($type:ty) { $($pattern:pat => $counter:expr,)* }) => {
        const $list: &[Option<&str>] = &[$($counter),*];

        pub(crate) fn $name(value: &$type) -> Option<&'static str> {
            match value {
                $($pattern => $counter,)*
            }
        }
    };
}

macro_rules! commands {
    ($($pattern:pat => $name:literal, $generator:expr;)*) => {
        pub(crate) const GENERATORS: &[Generator] = &[$($generator),*];

        counters!(COMMANDS, counter_of_command(Command<'_>) { $($pattern => Some(concat!("command: ", $name)),)* });
    };
}

commands! {
    Command::Put(_) => "put", Generator::Client(340, Workload::put);
    Command::DeleteRange { .. } => "delete", Generator::Client(90, Workload::delete_range);
    Command::Transaction { .. } => "transaction", Generator::Client(100, Workload::transaction);
    Command::GrantLease { .. } => "grant a lease", Generator::Client(20, Workload::grant_lease);
    Command::KeepLeaseAlive { .. } => "keep a lease alive", Generator::Client(25, Workload::keep_lease_alive);
    Command::RevokeLease { .. } => "revoke a lease", Generator::Client(12, Workload::revoke_lease);
    Command::Compact { .. } => "compact", Generator::Client(10, Workload::compact);
    Command::OpenSession { .. } => "open a session", Generator::Client(2, Workload::open_session);
    Command::CloseSession { .. } => "close a session", Generator::Client(4, Workload::close_session);
    Command::ChangeAccess(_) => "change access", Generator::Client(170, Workload::change_access);
    Command::DeleteUser { .. } => "delete a user", Generator::Client(6, Workload::delete_user);
    Command::Migrate(_) => "migrate", Generator::Administrator(Administrator::migration);
    Command::SetAlarm { .. } => "set an alarm", Generator::Administrator(Administrator::alarm);
    Command::History(HistoryCommand::ForgetResponses) => "forget responses", Generator::Administrator(Administrator::purge);
    Command::RevokeCertificates { .. } => "revoke certificates", Generator::Administrator(Administrator::revocation);
    Command::ChangeRecord(_) => "change a record", Generator::Leader;
    Command::RaiseFormat { .. } => "raise the format", Generator::Leader;
    Command::History(HistoryCommand::SetClock { .. }) => "set the clock", Generator::Leader;
    Command::History(HistoryCommand::CompactOlder { .. }) => "compact by age", Generator::Leader;
    Command::History(HistoryCommand::CompactUnheld { .. }) => "compact unless held", Generator::Leader;
    Command::History(HistoryCommand::DisputeClock { .. }) => "dispute the clock", Generator::Leader;
    Command::History(HistoryCommand::Hold { .. }) => "hold", Generator::Leader;
    Command::Expire { .. } => "expire", Generator::Leader;
    Command::ReplaceSettings(_) => "replace the settings", Generator::Leader;
}

counters!(MIGRATION_COMMANDS, counter_of_migration(MigrationCommand<'_>) {
    MigrationCommand::Claim { .. } => Some("migration: claimed"),
    MigrationCommand::ChangeNotes(_) => Some("migration: notes changed"),
    MigrationCommand::Step { step: MigrationStep::StartCopy { .. }, .. } => Some("migration: copy started"),
    MigrationCommand::Step { step: MigrationStep::Copy { .. }, .. } => Some("migration: keys copied"),
    MigrationCommand::Step { step: MigrationStep::Replay { .. }, .. } => Some("migration: changes replayed"),
    MigrationCommand::Step { step: MigrationStep::ReplayInCopy { .. }, .. } => Some("migration: replayed in a copy"),
    MigrationCommand::Step { step: MigrationStep::CopyChanges { .. }, .. } => Some("migration: changes copied"),
    MigrationCommand::Step { step: MigrationStep::UpdateLeases { .. }, .. } => Some("migration: leases updated"),
    MigrationCommand::Step { step: MigrationStep::Finish, .. } => Some("migration: finished without a cut-over"),
    MigrationCommand::CutOver { step: CutOverStep::Begin { .. }, .. } => Some("migration: cut-over begun"),
    MigrationCommand::CutOver { step: CutOverStep::Seal { .. }, .. } => Some("migration: cut-over sealed"),
    MigrationCommand::CutOver { step: CutOverStep::Abandon { .. }, .. } => Some("migration: cut-over abandoned"),
    MigrationCommand::CutOver { step: CutOverStep::Open { .. }, .. } => Some("migration: opened for clients"),
    MigrationCommand::CutOver { step: CutOverStep::ReleaseLeases, .. } => Some("migration: leases released"),
    MigrationCommand::CutOver { step: CutOverStep::HoldLeases, .. } => Some("migration: leases held"),
});

counters!(OUTCOMES, counter_of_outcome(Outcome) {
    Outcome::Put { .. } => Some("outcome: put"),
    Outcome::ConditionFailed { .. } => Some("outcome: condition failed"),
    Outcome::Deleted { .. } => Some("outcome: deleted"),
    Outcome::LimitExceeded { .. } => Some("outcome: limit exceeded"),
    Outcome::FormatRaised { .. } => Some("outcome: format raised"),
    Outcome::Transaction { .. } => Some("outcome: transaction"),
    Outcome::KeyUnknown { .. } => Some("outcome: key unknown"),
    Outcome::Compacted { .. } => Some("outcome: compacted"),
    Outcome::RevisionCompacted { .. } => Some("outcome: revision compacted"),
    Outcome::RevisionFuture { .. } => Some("outcome: future revision"),
    Outcome::LeaseGranted { .. } => Some("outcome: lease granted"),
    Outcome::LeaseExists { .. } => Some("outcome: lease exists"),
    Outcome::LeaseUnknown { .. } => Some("outcome: lease unknown"),
    Outcome::LeaseKeptAlive { .. } => Some("outcome: lease kept alive"),
    Outcome::LeaseRevoked { .. } => Some("outcome: lease revoked"),
    Outcome::LeasesFull { .. } => Some("outcome: too many leases"),
    Outcome::LeaseFull { .. } => Some("outcome: too many keys in a lease"),
    Outcome::Expired { .. } => Some("outcome: expired"),
    Outcome::SessionOpened { .. } => Some("outcome: session opened"),
    Outcome::SessionClosed => Some("outcome: session closed"),
    Outcome::SessionUnknown { .. } => Some("outcome: session unknown"),
    Outcome::SessionsFull { .. } => Some("outcome: too many sessions"),
    Outcome::AnswerForgotten { .. } => Some("outcome: response forgotten"),
    Outcome::AccessChanged { .. } => Some("outcome: access changed"),
    Outcome::AccessOutdated { .. } => Some("outcome: access change outdated"),
    Outcome::Denied(_) => Some("outcome: denied"),
    Outcome::Revoked(_) => Some("outcome: credential revoked"),
    Outcome::RecordChanged => Some("outcome: record changed"),
    Outcome::RecordsFull => Some("outcome: too many records"),
    Outcome::UserMissing => Some("outcome: user missing"),
    Outcome::Restricted(_) => Some("outcome: refused by an alarm or a migration"),
    Outcome::AlarmSet => Some("outcome: alarm set"),
    Outcome::AlarmInactive => Some("outcome: alarm inactive"),
    Outcome::AlarmsFull => Some("outcome: too many alarms"),
    Outcome::CertificatesRevoked => Some("outcome: certificates revoked"),
    Outcome::RevocationsFull => Some("outcome: too many revocations"),
    Outcome::Migrated => Some("outcome: migrated"),
    Outcome::MigrationRefused => Some("outcome: migration refused"),
    Outcome::SettingsReplaced => Some("outcome: settings replaced"),
    Outcome::HistoryMaintained => Some("outcome: history maintained"),
    Outcome::QuotaExceeded { .. } => Some("outcome: quota exceeded"),
    Outcome::AnswersFull { .. } => Some("outcome: too many responses"),
    // The service rejects such a command before it reaches the log.
    Outcome::Invalid { .. } => None,
});

/// The counters of all tables.
pub(crate) fn counters() -> impl Iterator<Item = &'static str> {
    [COMMANDS, MIGRATION_COMMANDS, OUTCOMES].into_iter().flatten().flatten().copied()
}
