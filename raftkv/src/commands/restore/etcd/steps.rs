//! Applies the commands of a migration to a new state, without a log or a cluster.

use crate::commands::Failure;
use anyhow::{Context, anyhow};
use protocol::formats::unix_milliseconds;
use raft::{Entry, EntryKind, Membership, Term};
use std::path::Path;
use std::time::SystemTime;
use storage::format::STATE_FORMAT;
use storage::payload::{BatchEncoder, Command, MigrationCommand, MigrationStep};
use storage::state::{Bootstrap, Outcome, RocksEngine, RocksOptions, StateMachine, StateReader};

pub(super) const CANNOT_WRITE: &str =
    "nothing was restored; a restore needs disk space for one copy of the snapshot per node, plus one more copy";
/// No other process can use the state, so any number identifies this process and its source.
const OWNER: u64 = 1;

/// A state into which a migration is under way.
pub(super) struct Steps {
    machine: StateMachine<RocksEngine>,
    /// The number of steps that have been applied.
    count: u64,
    time_ms: u64,
}

impl Steps {
    /// Creates an empty state in the newest format, and claims its migration.
    pub(super) fn begin(folder: &Path) -> Result<Steps, Failure> {
        let engine = RocksEngine::create(folder, &RocksOptions::SMALL).context(CANNOT_WRITE)?;
        // The new start replaces the name and the members.
        let bootstrap = Bootstrap { cluster: "etcd".to_owned(), membership: Membership::default() };
        let machine = StateMachine::open(engine, &bootstrap).context(CANNOT_WRITE)?;
        let mut steps = Steps { machine, count: 0, time_ms: unix_milliseconds(SystemTime::now()) };
        for to in steps.machine.format() + 1..=STATE_FORMAT {
            steps.execute(&Command::RaiseFormat { to })?;
        }
        let claim = MigrationCommand::Claim { source: OWNER, owner: OWNER };
        steps.require(&Command::Migrate(claim))?;
        Ok(steps)
    }

    pub(super) fn reader(&self) -> StateReader<RocksEngine> {
        self.machine.reader()
    }

    pub(super) fn revision(&self) -> u64 {
        self.machine.revision()
    }

    /// Applies a step whose preconditions the caller has established.
    pub(super) fn apply(&mut self, step: MigrationStep<'_>) -> Result<(), Failure> {
        expect_applied(&self.attempt(step)?)
    }

    /// Returns the outcome of a step that may not fit the state.
    pub(super) fn attempt(&mut self, step: MigrationStep<'_>) -> Result<Outcome, Failure> {
        let outcome =
            self.execute(&Command::Migrate(MigrationCommand::Step { owner: OWNER, number: self.count, step }))?;
        self.count += u64::from(outcome == Outcome::Migrated);
        Ok(outcome)
    }

    /// Applies a command that is not a step.
    pub(super) fn require(&mut self, command: &Command<'_>) -> Result<(), Failure> {
        expect_applied(&self.execute(command)?)
    }

    /// Opens the state for clients, and makes it durable.
    pub(super) fn finish(mut self) -> Result<(), Failure> {
        self.apply(MigrationStep::Finish)?;
        Ok(self.machine.flush(true).context(CANNOT_WRITE)?)
    }

    fn execute(&mut self, command: &Command<'_>) -> Result<Outcome, Failure> {
        let mut batch = BatchEncoder::new();
        batch.push(command);
        let index = self.machine.applied().index.next();
        let entry = Entry { term: Term(1), index, kind: EntryKind::Command, payload: batch.take(Some(self.time_ms)) };
        let mut applied = Vec::new();
        self.machine.apply_all(&[entry], &mut applied).context(CANNOT_WRITE)?;
        Ok(applied.pop().and_then(|mut entry| entry.results.pop()).expect("the entry has one command"))
    }
}

pub(super) fn expect_applied(outcome: &Outcome) -> Result<(), Failure> {
    if matches!(outcome, Outcome::Migrated | Outcome::AccessChanged { .. }) {
        return Ok(());
    }
    let cause = anyhow!(
        "the new state has refused a part of the snapshot ({outcome:?}); nothing was restored; use another snapshot"
    );
    Err(cause.into())
}
