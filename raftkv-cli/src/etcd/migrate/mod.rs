//! Moves a running etcd into an empty cluster, with its revisions (`docs/decisions/0022-migration.md`).
//!
//! | module | contents |
//! |---|---|
//! | this module | the order of the steps |
//! | `preflight` | the report on what does not fit or needs attention |
//! | `destination` | sends the steps to this cluster |
//! | `access` | copies users and roles |
//! | `transfer`, `leases` | copy the keys and the leases, and follow etcd's changes |
//! | `verify` | compares both sides |
//! | `cut_over` | fences etcd, and opens this cluster |
//!
//! The progress is stored in the cluster, so this program can stop at any time.

mod access;
mod cut_over;
mod destination;
mod leases;
mod preflight;
mod transfer;
mod verify;

pub(crate) use preflight::Preflight;

use super::{Etcd, EtcdOptions, format_count};
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::process::interrupt;
use client::admin::control::Phase;
use client::{Client, Range};
use destination::Destination;
use std::time::Duration;
use transfer::Transfer;
use verify::Verified;

/// How long each call to etcd is retried, so that an election or a restart there does no harm.
const ETCD_PATIENCE: Duration = Duration::from_secs(30);

/// What to migrate, and how far.
pub(crate) struct Plan {
    pub(crate) range: Range,
    pub(crate) goal: Goal,
    /// Whether this cluster may admit clients that etcd refuses.
    pub(crate) allow_open: bool,
    /// Whether the cut-over may happen although some users have no password.
    pub(crate) allow_missing_passwords: bool,
    pub(crate) options: EtcdOptions,
}

/// When the migration ends.
pub(crate) enum Goal {
    /// Open the cluster after the copy, if nobody has written to etcd in the meantime.
    Copy,
    /// Follow etcd's changes until the command is interrupted.
    Follow,
    /// Fence etcd, stop it with this shell command if there is one, and open the cluster.
    CutOver { stop_command: Option<String> },
}

/// The result of a migration that has finished.
pub(crate) struct Migrated {
    /// The last revision that was copied.
    pub(crate) revision: u64,
    /// The revision at which all keys were compared, and their number.
    pub(crate) compared_revision: u64,
    pub(crate) keys: u64,
    pub(crate) leases: u64,
    /// The time from fencing etcd until this cluster was open.
    pub(crate) pause: Option<Duration>,
}

/// Migrates until the goal is reached. The preflight check must have found no error.
pub(crate) async fn migrate(
    client: Client,
    etcd: &Etcd,
    plan: &Plan,
    preflight: &Preflight,
) -> Result<Migrated, Failure> {
    let etcd = etcd.with_patience(ETCD_PATIENCE);
    let prepared = tokio::select! {
        prepared = prepare(&client, &etcd, plan, preflight) => prepared,
        Ok(()) = interrupt::interrupted() => Err(Failure::new(Code::Interrupted, "interrupted; the migration is paused")
            .with_next("run the command again to continue, with --cut-over to finish the migration")),
    };
    let (mut transfer, verified) = prepared?;
    let (verified, pause) = match &plan.goal {
        Goal::CutOver { stop_command } => {
            let (verified, pause) =
                cut_over::cut_over(&mut transfer, verified, stop_command.as_deref(), plan, preflight).await?;
            (verified, Some(pause))
        }
        Goal::Copy | Goal::Follow => {
            (finish_if_unchanged(&mut transfer, preflight.revision).await.map(|()| verified)?, None)
        }
    };
    let (revision, leases) = (transfer.destination.revision(), transfer.leases.count());
    Ok(Migrated { revision, compared_revision: verified.revision, keys: verified.keys, leases, pause })
}

/// Copies everything and compares it. With [`Goal::Follow`], this returns only after a failure.
async fn prepare(
    client: &Client,
    etcd: &Etcd,
    plan: &Plan,
    preflight: &Preflight,
) -> Result<(Transfer, Verified), Failure> {
    // Access control comes first, so that the keys are never unprotected.
    access::copy(client, etcd, &preflight.users).await?;
    let destination = Destination::claim(client.clone(), preflight.source, preflight.step_bytes_max).await?;
    let mut transfer = Transfer::new(etcd.clone(), plan.range.clone(), destination);
    let verified = verify::while_following(&mut transfer).await?;
    print_stderr(&format!(
        "compared {} at revision {}: values, revisions, versions and leases are the same",
        format_count(verified.keys, "key"),
        verified.revision
    ));
    if matches!(plan.goal, Goal::Follow) {
        print_stderr("following etcd's changes; to finish the migration, run this command with --cut-over");
        transfer.follow_during(std::future::pending::<()>()).await?;
    }
    Ok((transfer, verified))
}

/// Opens the cluster, unless the keys have changed in etcd since the command started at `revision`.
async fn finish_if_unchanged(transfer: &mut Transfer, revision: u64) -> Result<(), Failure> {
    transfer.synchronize_leases().await?;
    transfer.catch_up().await?;
    if !transfer.has_changed_since(revision) {
        transfer.destination.finish().await?;
        print_stderr("warning: etcd was not fenced, and writes that it accepts from now on are not copied");
        return Ok(());
    }
    let cause = "programs have written to etcd during the migration, so this cluster stays closed";
    let next = "stop them and run the command again, or add --cut-over; `raftkv-cli migrate --finish` opens this \
                cluster without their later writes";
    Err(Failure::new(Code::PreconditionFailed, cause).with_next(next))
}

/// Opens the cluster with what it has copied, without etcd. Returns its revision.
pub(crate) async fn finish(client: Client) -> Result<u64, Failure> {
    let state = destination::show(&client).await?;
    let refused = |cause: &str| {
        Failure::new(Code::PreconditionFailed, cause).with_next("raftkv-cli migrate --from-etcd ENDPOINT")
    };
    let migration = state.migration.ok_or_else(|| refused("no migration has started in this cluster"))?;
    match migration.phase() {
        Phase::Finished => Ok(state.revision),
        Phase::Following => {
            let mut destination = Destination::claim(client, migration.source, 0).await?;
            destination.finish().await.map(|()| destination.revision())
        }
        Phase::Unknown | Phase::Claimed | Phase::Copying => Err(refused("the migration has not copied all keys yet")),
    }
}
