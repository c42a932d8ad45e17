//! Sends the steps of a migration to this cluster, one at a time, and keeps its notes there.

use crate::failure::{Code, Failure};
use client::routing::route::Doubt;
use client::{Client, Error};
use prost::Message;
use protocol::migration::notes::SOURCE;
use protocol::proto::control::{
    self as wire, Attempt, Claim, Empty, Lease, Migration, Phase, Reply, Source, Step, request, step,
};
use std::time::Duration;
use tokio::time::Instant;

/// The number of notes that one request changes, each of which has at most the name of a user.
const CHANGED_NOTES_MAX: usize = 1_000;
/// How long a request is retried while the cluster has no leader.
const PATIENCE: Duration = Duration::from_secs(30);

/// This cluster, while this process owns its migration.
pub(super) struct Destination {
    pub(super) client: Client,
    pub(super) owner: u64,
    revision: u64,
    migration: Migration,
}

/// Returns the revision and the migration of the cluster.
pub(super) async fn show(client: &Client) -> Result<Reply, Failure> {
    send(client, request::Kind::Show(Empty {})).await
}

/// The revision, the migration and the notes of the cluster.
pub(super) struct Notes(Reply);

impl Notes {
    pub(super) async fn read(client: &Client) -> Result<Notes, Failure> {
        Ok(Notes(client.control(request::Kind::ShowNotes(Empty {})).await?))
    }

    pub(super) fn revision(&self) -> u64 {
        self.0.revision
    }

    pub(super) fn migration(&self) -> Option<&Migration> {
        self.0.migration.as_ref()
    }

    pub(super) fn attempt(&self) -> Attempt {
        self.migration().and_then(|migration| migration.attempt).unwrap_or_default()
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &String> {
        self.0.notes.keys()
    }

    pub(super) fn get(&self, prefix: &str, user: &str) -> Option<&[u8]> {
        self.0.notes.get(&[prefix, user].concat()).map(|value| &value[..])
    }

    pub(super) fn has(&self, prefix: &str, user: &str) -> bool {
        self.get(prefix, user).is_some()
    }

    pub(super) fn password_id(&self, user: &str) -> Option<u64> {
        self.0.password_ids.get(user).copied()
    }

    /// The description of etcd, which is empty if an older version has started the migration.
    pub(super) fn source(&self) -> Source {
        self.get(SOURCE, "").and_then(|note| Source::decode(note).ok()).unwrap_or_default()
    }
}

/// Sets these notes. An empty value removes a note.
pub(super) async fn change_notes(
    client: &Client,
    changes: impl IntoIterator<Item = (String, Vec<u8>)>,
) -> Result<(), Failure> {
    let mut changes = changes.into_iter().map(|(name, value)| (name, value.into())).peekable();
    while changes.peek().is_some() {
        let notes = changes.by_ref().take(CHANGED_NOTES_MAX).collect();
        if !send(client, request::Kind::ChangeNotes(wire::Notes { notes })).await?.succeeded {
            let cause = "the migration has finished in the meantime, or its notes about users are too large";
            return Err(Failure::new(Code::PreconditionFailed, cause).with_next("run the command with --dry-run"));
        }
    }
    Ok(())
}

pub(super) async fn describe_source(client: &Client, source: &Source) -> Result<(), Failure> {
    change_notes(client, [(SOURCE.to_owned(), source.encode_to_vec())]).await
}

impl Destination {
    /// Starts the migration from `source`, or takes it over from an earlier process.
    pub(super) async fn claim(client: Client, source: u64) -> Result<Destination, Failure> {
        let owner = rand::random();
        let reply = send(&client, request::Kind::Claim(Claim { source, owner })).await?;
        let Some(migration) = reply.migration.filter(|migration| migration.owner == owner) else {
            let cause = "this cluster is no longer empty, or another `raftkv-cli migrate` is using it";
            return Err(Failure::new(Code::PreconditionFailed, cause).with_next("run the command with --dry-run"));
        };
        Ok(Destination { client, owner, revision: reply.revision, migration })
    }

    /// The latest attempt to cut over, which names this process as the owner.
    pub(super) fn attempt(&self) -> Attempt {
        self.migration.attempt.unwrap_or_default()
    }

    pub(super) fn revision(&self) -> u64 {
        self.revision
    }

    pub(super) fn migration(&self) -> &Migration {
        &self.migration
    }

    /// Whether the cluster has all keys of its revision.
    pub(super) fn is_complete(&self) -> bool {
        self.migration.phase() == Phase::Following
    }

    /// Applies a step exactly once, after creating these leases.
    pub(super) async fn apply(&mut self, kind: step::Kind, leases: Vec<Lease>) -> Result<(), Failure> {
        if self.try_apply(kind, leases).await? { Ok(()) } else { Err(refused_step()) }
    }

    /// Like [`apply`](Destination::apply), but returns `false` if the step does not fit the state.
    pub(super) async fn try_apply(&mut self, kind: step::Kind, leases: Vec<Lease>) -> Result<bool, Failure> {
        let number = self.migration.steps;
        let step = Step { owner: self.owner, number, leases, kind: Some(kind) };
        let reply = send(&self.client, request::Kind::Step(step)).await?;
        self.update(reply)?;
        // A retry is refused if the first attempt was applied, so only the number of steps tells.
        Ok(self.migration.steps != number)
    }

    fn update(&mut self, reply: Reply) -> Result<(), Failure> {
        // A delayed copy of this process's claim can make it the owner again, after steps of another process.
        let is_own = |it: &Migration| it.owner == self.owner && it.steps <= self.migration.steps + 1;
        let Some(migration) = reply.migration.filter(is_own) else {
            return Err(replaced());
        };
        (self.migration, self.revision) = (migration, reply.revision);
        Ok(())
    }

    /// Opens the cluster for clients, without a cut-over.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.apply(step::Kind::Finish(Empty {}), Vec::new()).await
    }
}

/// Fails if another process has taken over or finished the migration.
pub(super) async fn check_owner(client: &Client, owner: u64) -> Result<(), Failure> {
    let migration = show(client).await?.migration;
    migration.filter(|it| it.owner == owner && it.phase() != Phase::Finished).map(drop).ok_or_else(replaced)
}

pub(super) fn replaced() -> Failure {
    Failure::new(Code::PreconditionFailed, "another `raftkv-cli migrate` has taken over the migration")
}

pub(super) fn refused_step() -> Failure {
    let cause = "this cluster has refused a step of the migration, because etcd's data does not fit its limits, or \
                 because etcd has gone back to an earlier revision";
    Failure::other(cause).with_next("run the command with --dry-run to see the cause")
}

/// Sends an idempotent request, and retries it while the cluster has no leader.
pub(super) async fn send(client: &Client, request: request::Kind) -> Result<Reply, Failure> {
    let deadline = Instant::now() + PATIENCE;
    let mut doubt = Doubt::default();
    loop {
        match client.control(request.clone()).await {
            Err(error @ (Error::Unavailable { .. } | Error::TimedOut { .. } | Error::OutcomeUnknown { .. }))
                if Instant::now() < deadline =>
            {
                doubt.note(&error)
            }
            outcome => return outcome.map_err(|error| Failure::of_repeatable(doubt.conclude(error))),
        }
    }
}
