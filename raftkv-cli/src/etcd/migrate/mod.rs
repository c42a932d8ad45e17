//! Moves a running etcd into an empty cluster, with its revisions (`docs/decisions/0022-migration.md`).
//!
//! | module | contents |
//! |---|---|
//! | this module | the order of the steps |
//! | `preflight` | the report on what does not fit or needs attention |
//! | `scope`, `source` | what is migrated, and from which members |
//! | `destination` | sends the steps to this cluster |
//! | `users`, `passwords` | copy users, roles and passwords |
//! | `copy`, `transfer`, `leases` | copy the keys and the leases, and follow etcd's changes |
//! | `verify` | compares both sides |
//! | `cut_over` | fences etcd, and opens this cluster |
//! | `served` | checks afterwards that this cluster responds at etcd's addresses |
//! | `recovery` | continues or ends the cut-over of an earlier process |
//!
//! The progress is stored in the cluster, so this program can stop at any time.

mod copy;
mod cut_over;
mod destination;
mod leases;
mod passwords;
mod preflight;
mod recovery;
mod scope;
mod served;
mod source;
mod transfer;
mod users;
mod verify;

pub(crate) use passwords::set_during_migration;
pub(crate) use preflight::{ConfigurationFile, Preflight};
pub(crate) use recovery::{Given, abort, finish, resume};
pub(crate) use served::check_addresses;

use super::access::Access;
use super::{Etcd, EtcdOptions, format_count};
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::process::interrupt;
use client::{Client, Range};
use cut_over::{CutOver, Members};
use destination::{Destination, Notes, describe_source};
use passwords::PasswordCheck;
use pki::revocation_list::Sha256Digest;
use protocol::migration::cut_over::Coordinator;
use protocol::proto::control::{Source, Stage};
use std::time::Duration;
use tokio::time::{Instant, sleep};
use transfer::{REPORT_INTERVAL, Transfer};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// How long each call to etcd is retried, so that an election or a restart there does no harm.
const ETCD_PATIENCE: Duration = Duration::from_secs(30);
/// etcd is fenced only once catching up takes no longer than this.
const CATCH_UP_TIME_MAX: Duration = Duration::from_millis(500);
const CATCH_UP_ATTEMPTS_MAX: u32 = 20;
/// Replaying more revisions than this takes long enough to deserve a warning.
const LONG_HISTORY: u64 = 100_000;

/// What to migrate, and how far.
pub(crate) struct Plan {
    pub(crate) range: Range,
    pub(crate) goal: Goal,
    /// The maximum number of revisions of history.
    pub(crate) history_revisions: Option<u64>,
    /// Whether this cluster may admit the clients that the report says etcd refuses.
    pub(crate) allow_open: bool,
    /// Whether it may remain unknown that etcd refuses certain clients.
    pub(crate) allow_unknown: bool,
    /// The digests of etcd's revocation lists, if the operator has supplied a copy.
    pub(crate) etcd_lists: Option<Vec<Sha256Digest>>,
    /// Whether the nodes may leave out listeners of etcd.
    pub(crate) allow_unserved: bool,
    /// The settings of etcd that the operator has supplied.
    pub(crate) etcd_files: Vec<ConfigurationFile>,
    /// Whether the cut-over may happen although some users have no verified password.
    pub(crate) allow_missing_passwords: bool,
    /// The users who need no password.
    pub(crate) certificate_users: Vec<String>,
    pub(crate) options: EtcdOptions,
}

impl Plan {
    /// Identifies the etcd cluster and the prefix that is migrated.
    fn source(&self, cluster_id: u64) -> u64 {
        xxh3_64_with_seed(&self.range.start, cluster_id)
    }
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
    /// The oldest revision that was copied.
    pub(crate) first_revision: u64,
    /// The revision at which all keys were compared, and their number.
    pub(crate) compared_revision: u64,
    pub(crate) keys: u64,
    pub(crate) leases: u64,
    /// The time from fencing etcd until this cluster was open.
    pub(crate) pause: Option<Duration>,
}

impl Migrated {
    async fn read(
        client: &Client,
        revision: u64,
        source: &Source,
        pause: Option<Duration>,
    ) -> Result<Migrated, Failure> {
        let reply = destination::show(client).await?;
        Ok(Migrated {
            revision,
            first_revision: reply.migration.map_or(0, |migration| migration.copied_revision),
            compared_revision: source.compared_revision,
            keys: source.compared_keys,
            leases: leases::key_counts(client).await?.len() as u64,
            pause,
        })
    }
}

/// A cluster that has caught up with etcd.
struct Prepared {
    transfer: Transfer,
    access: Access,
    passwords: PasswordCheck,
    source: Source,
    members: Members,
}

/// Migrates until the goal is reached. The preflight check must have found no error.
pub(crate) async fn migrate(
    client: &Client,
    etcd: &Etcd,
    plan: &Plan,
    preflight: Preflight,
) -> Result<Migrated, Failure> {
    let etcd = etcd.with_patience(ETCD_PATIENCE);
    let prepared = tokio::select! {
        prepared = prepare(client, &etcd, plan, preflight) => prepared,
        Ok(()) = interrupt::interrupted() => Err(Failure::new(Code::Interrupted, "interrupted; the migration is paused")
            .with_next("run the command again to continue, with --cut-over to finish the migration")),
    };
    // etcd has probably enabled access control since the preflight check, and this cluster lacks it.
    if prepared
        .as_ref()
        .is_err_and(|it| it.code == Code::Permission && it.endpoint.as_deref() == Some(etcd.endpoints()))
    {
        describe_source(client, &Source { was_denied: true, ..Notes::read(client).await?.source() }).await?;
    }
    let Prepared { mut transfer, access, passwords, source, members } = prepared?;
    let Goal::CutOver { stop_command } = &plan.goal else {
        finish_if_unchanged(&mut transfer).await?;
        return Migrated::read(client, transfer.destination.revision(), &source, None).await;
    };
    let latest = transfer.destination.attempt();
    let coordinator = Coordinator::begin(latest, latest.owner, stop_command.is_some());
    let cut_over =
        CutOver::new(client, &etcd, members, stop_command.as_deref()).copying(&mut transfer, &access, passwords);
    let ended = cut_over.run(coordinator).await?;
    Migrated::read(client, ended.attempt.revision, &source, ended.pause).await
}

/// Copies everything and compares it. With [`Goal::Follow`], this returns only after a failure.
async fn prepare(client: &Client, etcd: &Etcd, plan: &Plan, preflight: Preflight) -> Result<Prepared, Failure> {
    let Preflight { scope, mut source, guards, revision, .. } = preflight;
    source.is_for_cut_over = match plan.goal {
        Goal::CutOver { .. } => true,
        Goal::Follow => Notes::read(client).await?.source().is_for_cut_over,
        Goal::Copy => false,
    };
    let destination = Destination::claim(client.clone(), plan.source(source.cluster_id)).await?;
    let owner = destination.owner;
    let mut members = Members::new(etcd, &plan.options, &source);
    // The claim has abandoned any earlier attempt, so etcd can accept writes during the preparation.
    if destination.attempt().stage() == Stage::Abandoned {
        members.lift(destination.attempt()).await?;
    }
    describe_source(client, &source).await?;
    // Access control comes first, so that the keys are never unprotected.
    let mut access = users::copy(client, owner, etcd, guards).await?;
    let lag = revision.saturating_sub(destination.revision());
    let mut transfer = Transfer::new(etcd.clone(), scope, destination, revision);
    if transfer.destination.is_complete() && lag > transfer.scope.history_max.max(LONG_HISTORY) {
        transfer.start_copy(0).await?;
    }
    let verified = verify::while_following(&mut transfer).await?;
    print_stderr(&format!(
        "compared {} at revision {}: values, revisions, versions and leases are the same",
        format_count(verified.keys, "key"),
        verified.revision
    ));
    (source.compared_revision, source.compared_keys) = (verified.revision, verified.keys);
    describe_source(client, &source).await?;
    let is_following = matches!(plan.goal, Goal::Follow);
    if is_following {
        print_stderr("following etcd's changes; to finish the migration, run this command with --cut-over");
    }
    let is_last_chance = matches!(plan.goal, Goal::CutOver { .. }) && passwords::can_change_unnoticed(&access);
    let passwords = if is_last_chance {
        transfer.follow_during(PasswordCheck::begin(etcd, plan)).await??
    } else {
        PasswordCheck::default()
    };
    loop {
        if is_last_chance || transfer.follow_during(access.is_outdated(etcd)).await?? {
            access = transfer.follow_during(users::copy(client, owner, etcd, guards)).await??;
        }
        if !is_following {
            break;
        }
        transfer.follow_during(sleep(REPORT_INTERVAL)).await?;
        transfer.follow_compaction().await?;
    }
    if matches!(plan.goal, Goal::CutOver { .. }) {
        passwords::check(client, etcd, &access, plan).await?;
        approach(&mut transfer, &mut members).await?;
    }
    Ok(Prepared { transfer, access, passwords, source, members })
}

/// Does the remaining work that would otherwise lengthen the pause.
async fn approach(transfer: &mut Transfer, members: &mut Members) -> Result<(), Failure> {
    verify::counts(transfer).await?;
    let survey = async {
        members.keep_running(None).await;
        members.watch().await;
    };
    transfer.follow_during(survey).await?;
    for _ in 0..CATCH_UP_ATTEMPTS_MAX {
        let began = Instant::now();
        transfer.catch_up().await?;
        transfer.synchronize_leases(false).await?;
        if began.elapsed() <= CATCH_UP_TIME_MAX {
            return Ok(());
        }
    }
    Err(Failure::new(Code::Unavailable, "this cluster does not keep up with etcd's writes, so etcd was not fenced")
        .with_next("run the command again at a time with less load, on a machine that is close to both clusters"))
}

/// Opens the cluster, unless the keys have changed in etcd since the command started.
async fn finish_if_unchanged(transfer: &mut Transfer) -> Result<(), Failure> {
    if transfer.destination.attempt().stage() != Stage::NotBegun {
        return Err(recovery::incomplete_cut_over());
    }
    transfer.synchronize_leases(true).await?;
    transfer.catch_up().await?;
    if !transfer.has_changed() {
        transfer.destination.finish().await?;
        print_stderr("warning: etcd was not fenced, and writes that it accepts from now on are not copied");
        return Ok(());
    }
    let cause = "programs have written to etcd during the migration, so this cluster stays closed";
    let next = "stop them and run the command again, or add --cut-over; `raftkv-cli migrate --finish` opens this \
                cluster without their later writes";
    Err(Failure::new(Code::PreconditionFailed, cause).with_next(next))
}
