//! Continues or ends a cut-over that an earlier process has begun, from what the cluster has recorded.

use super::cut_over::{CutOver, Members};
use super::destination::{Destination, Notes};
use super::{Goal, Migrated, Plan, source};
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use client::Client;
use protocol::migration::cut_over::Coordinator;
use protocol::proto::control::{Phase, Stage};

/// How to reach etcd, as far as the command line says.
pub(crate) struct Given {
    pub(crate) endpoints: Option<String>,
    pub(crate) options: EtcdOptions,
}

/// Finishes a cut-over that has nothing left to copy. Returns `None` if the migration must go through
/// its preflight check instead.
pub(crate) async fn resume(client: &Client, etcd: &Etcd, plan: &Plan) -> Result<Option<Migrated>, Failure> {
    let notes = Notes::read(client).await?;
    let attempt = notes.attempt();
    let Goal::CutOver { stop_command } = &plan.goal else { return Ok(None) };
    let source = notes.source();
    let is_same = notes.migration().is_some_and(|migration| migration.source == plan.source(source.cluster_id));
    if !is_same || !(attempt.stage() == Stage::Sealed || (attempt.stage() == Stage::Opened && stop_command.is_some())) {
        return Ok(None);
    }
    let mut members = members(etcd, &plan.options, &notes).await;
    if !members.has_answered() {
        // The endpoints may belong to another etcd, which the command must not stop.
        let cause = "an earlier cut-over has copied all of etcd's writes, but that etcd does not respond or does not admit this client";
        let failure = Failure::new(Code::Unavailable, cause).with_next(
            "check --from-etcd and its options, or stop all members of etcd and run `raftkv-cli migrate --finish`",
        );
        return if attempt.has_opened() { Ok(None) } else { Err(failure) };
    }
    print_stderr("an earlier cut-over has finished copying etcd's writes; continuing it");
    members.watch().await;
    let coordinator = Coordinator::resume(attempt, stop_command.is_some());
    let ended = CutOver::new(client, etcd, members, stop_command.as_deref()).run(coordinator).await?;
    Migrated::read(client, ended.attempt.revision, &source, None).await.map(Some)
}

/// Opens the cluster with what it has copied. Returns its revision.
pub(crate) async fn finish(
    client: &Client,
    given: Given,
    accepts_loss: bool,
    allow_open: bool,
) -> Result<u64, Failure> {
    let notes = Notes::read(client).await?;
    let migration = notes.migration().ok_or_else(|| refused("no migration has started in this cluster"))?;
    let attempt = notes.attempt();
    if notes.source().was_denied && migration.phase() != Phase::Finished && !allow_open {
        let cause =
            "etcd's access control has changed during the migration, so this cluster may admit more clients than etcd";
        return Err(Failure::new(Code::Unsafe, cause)
            .with_next("run the migration again with --etcd-user, or add --allow-open"));
    }
    match (migration.phase(), attempt.stage()) {
        (Phase::Finished, Stage::NotBegun | Stage::Complete) => return Ok(notes.revision()),
        (Phase::Following, Stage::NotBegun) if notes.source().is_for_cut_over && !accepts_loss => {
            return Err(incomplete_cut_over());
        }
        (Phase::Following, Stage::NotBegun) => {
            let mut destination = Destination::claim(client.clone(), migration.source).await?;
            destination.finish().await?;
            let revision = destination.revision();
            print_stderr(&format!(
                "warning: this cluster has recorded no cut-over, so any writes after revision {revision} are not copied"
            ));
            return Ok(revision);
        }
        (Phase::Following | Phase::Finished, _) => {}
        (Phase::Unknown | Phase::Claimed | Phase::Copying, _) => {
            return Err(refused("the migration has not copied all keys yet"));
        }
    }
    let coordinator = Coordinator::finish(attempt, accepts_loss).ok_or_else(incomplete_cut_over)?;
    let (etcd, options) = source::reconnect(&notes, given.endpoints.as_deref(), given.options, client.timeout())?;
    let members = members(&etcd, &options, &notes).await;
    CutOver::new(client, &etcd, members, None).run(coordinator).await?;
    if accepts_loss && !attempt.has_opened() && attempt.stage() != Stage::Sealed {
        print_stderr(&format!(
            "warning: any writes that etcd has accepted after revision {} are lost",
            notes.revision()
        ));
    }
    Ok(Notes::read(client).await?.revision())
}

/// Abandons the cut-over, and lifts its fence.
pub(crate) async fn abort(client: &Client, given: Given) -> Result<(), Failure> {
    let notes = Notes::read(client).await?;
    let migration = notes.migration().ok_or_else(|| refused("no migration has started in this cluster"))?;
    if migration.phase() == Phase::Finished {
        let cause = "the migration has already finished, and this cluster accepts writes, so etcd must stay fenced";
        return Err(Failure::new(Code::Unsafe, cause).with_next("see \"The way back\" in docs/migration.md"));
    }
    if notes.source().endpoints.is_empty() {
        let cause = "an older version has started this migration, and has not recorded its cut-over";
        return Err(Failure::new(Code::PreconditionFailed, cause)
            .with_next("run `raftkv-cli migrate --cut-over` again, or see \"The way back\" in docs/migration.md"));
    }
    let (etcd, options) = source::reconnect(&notes, given.endpoints.as_deref(), given.options, client.timeout())?;
    let members = Members::new(&etcd, &options, &notes.source());
    // A sealed attempt can still be finished, which is the only way forward if etcd has stopped for good.
    let has_alarm = members.lift(notes.attempt()).await.map_err(|failure| {
        let next = "start etcd, or give --from-etcd, its options and --etcd-user";
        Failure { cause: format!("{}; nothing was changed", failure.cause), ..failure }.with_next(next)
    })?;
    match notes.attempt().stage() {
        Stage::NotBegun if has_alarm => {
            let cause = "etcd has an alarm of the type CORRUPT, but no cut-over of this cluster has raised it";
            Err(Failure::new(Code::Unsafe, cause).with_next(
                "if no raftkv cluster has opened with etcd's data, see \"The way back\" in docs/migration.md",
            ))
        }
        Stage::NotBegun => Ok(()),
        Stage::Begun | Stage::Sealed | Stage::Abandoned | Stage::Opened | Stage::Complete => {
            CutOver::new(client, &etcd, members, None).run(Coordinator::abort(notes.attempt())).await.map(drop)
        }
    }
}

async fn members(etcd: &Etcd, options: &EtcdOptions, notes: &Notes) -> Members {
    let source = notes.source();
    let mut members = Members::new(etcd, options, &source);
    members.keep_running(Some(source.members.iter().filter(|member| !member.is_learner).count())).await;
    members
}

fn refused(cause: &str) -> Failure {
    Failure::new(Code::PreconditionFailed, cause).with_next("raftkv-cli migrate --from-etcd ENDPOINT")
}

pub(super) fn incomplete_cut_over() -> Failure {
    let cause = "a cut-over was started but has not copied etcd's last revision behind the fence, so opening this cluster could lose writes";
    let next = "start etcd, and run `raftkv-cli migrate --cut-over` again; if etcd is gone for good, run `raftkv-cli migrate --finish --accept-data-loss`";
    Failure::new(Code::Unsafe, cause).with_next(next)
}
