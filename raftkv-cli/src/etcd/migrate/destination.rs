//! Sends the steps of a migration to this cluster, one at a time.

use crate::failure::{Code, Failure};
use client::admin::control::{Claim, Empty, Lease, Migration, Phase, Reply, Step, request, step};
use client::{Client, Error};
use std::time::Duration;
use tokio::time::Instant;

/// How long a request is retried while the cluster has no leader.
const PATIENCE: Duration = Duration::from_secs(30);

/// This cluster, while this process owns its migration.
pub(super) struct Destination {
    pub(super) client: Client,
    /// The size up to which the cluster accepts a step.
    pub(super) step_bytes_max: usize,
    owner: u64,
    revision: u64,
    migration: Migration,
}

/// Returns the revision and the migration of the cluster.
pub(super) async fn show(client: &Client) -> Result<Reply, Failure> {
    Ok(client.control(request::Kind::Show(Empty {})).await?)
}

impl Destination {
    /// Starts the migration from `source`, or takes it over from an earlier process.
    pub(super) async fn claim(client: Client, source: u64, step_bytes_max: usize) -> Result<Destination, Failure> {
        let owner = rand::random();
        let reply = send(&client, request::Kind::Claim(Claim { source, owner })).await?;
        let Some(migration) = reply.migration.filter(|migration| migration.owner == owner) else {
            let cause = "this cluster is no longer empty, or another migration has started in it";
            return Err(Failure::new(Code::PreconditionFailed, cause).with_next("run the command with --dry-run"));
        };
        Ok(Destination { client, step_bytes_max, owner, revision: reply.revision, migration })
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
        let number = self.migration.steps;
        let step = Step { owner: self.owner, number, leases, kind: Some(kind) };
        let reply = send(&self.client, request::Kind::Step(step)).await?;
        self.update(reply)?;
        // A retry is refused if the first attempt was applied, so only the number of steps tells.
        if self.migration.steps == number {
            let cause = "this cluster has refused a step of the migration, because etcd's data does not fit its limits, \
                         or because etcd has gone back to an earlier revision";
            return Err(Failure::other(cause).with_next("run the command with --dry-run to see the cause"));
        }
        Ok(())
    }

    /// Fails if another process has taken over the migration.
    pub(super) async fn check_owner(&mut self) -> Result<(), Failure> {
        let reply = send(&self.client, request::Kind::Show(Empty {})).await?;
        self.update(reply)
    }

    fn update(&mut self, reply: Reply) -> Result<(), Failure> {
        let Some(migration) = reply.migration.filter(|migration| migration.owner == self.owner) else {
            return Err(Failure::new(
                Code::PreconditionFailed,
                "another `raftkv-cli migrate` has taken over the migration",
            ));
        };
        (self.migration, self.revision) = (migration, reply.revision);
        Ok(())
    }

    /// Opens the cluster for clients.
    pub(super) async fn finish(&mut self) -> Result<(), Failure> {
        self.apply(step::Kind::Finish(Empty {}), Vec::new()).await
    }
}

async fn send(client: &Client, request: request::Kind) -> Result<Reply, Failure> {
    let deadline = Instant::now() + PATIENCE;
    loop {
        match client.control(request.clone()).await {
            Err(Error::Unavailable { .. } | Error::TimedOut { .. } | Error::OutcomeUnknown { .. })
                if Instant::now() < deadline => {}
            outcome => return Ok(outcome?),
        }
    }
}
