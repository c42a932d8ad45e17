//! `migrate`: moves a running etcd into this cluster, with its revisions.

use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::etcd::migrate::{ConfigurationFile, check_addresses};
use crate::etcd::migrate::{Given, Goal, Migrated, Plan, Preflight, abort, finish, migrate, resume};
use crate::etcd::{Etcd, EtcdOptions, format_count};
use crate::failure::{Code, Failure};
use crate::options::bytes_of;
use crate::output::{print_result, print_stderr};
use clap::Args;
use client::{Client, Range};
use pki::revocation_list::{Sha256Digest, digests_of};
use serde_json::json;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The options that have no effect without a copy.
const COPY_OPTIONS: [&str; 11] = [
    "dry_run",
    "follow",
    "cut_over",
    "stop_etcd",
    "prefix",
    "history_revisions",
    "certificate_users",
    "etcd_config",
    "etcd_crl",
    "allow_unknown",
    "allow_unserved",
];

/// Move a running etcd into this cluster, with its revisions
///
/// Copies keys, leases, users, roles, passwords and history into an empty cluster. Each key keeps its revisions,
/// its version and its lease, so programs can continue without a restart. The cluster refuses writes until the migration has finished.
///
/// The command starts with a preflight report, and exits with code 8 if the report has an error. It
/// then copies the keys, and compares both sides. It can be interrupted at any time, and continues
/// when it is run again.
///
/// Without --follow or --cut-over, nobody may write to etcd meanwhile. Otherwise the cluster stays
/// closed, and the command exits with code 4.
///
/// --cut-over fences etcd with its alarm CORRUPT, copies the last changes, and opens this cluster.
/// If the copy fails, the fence is lifted. docs/migration.md describes the whole procedure.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli migrate --from-etcd 10.0.0.1:2379 --dry-run
  raftkv-cli migrate --from-etcd https://10.0.0.1:2379 --etcd-ca ca.crt --follow
  raftkv-cli migrate --from-etcd 10.0.0.1:2379 --cut-over --stop-etcd ./stop.sh
  raftkv-cli migrate --abort")]
pub(crate) struct MigrateArguments {
    /// The members of etcd. HOST:PORT is unencrypted unless --etcd-ca or --etcd-cert is given; an
    /// https endpoint always uses TLS
    #[arg(long, value_name = "ENDPOINT,…", required_unless_present_any = ["finish", "abort"])]
    from_etcd: Option<String>,
    /// Print the preflight report, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Apply each later revision of etcd as the same revision, until Ctrl-C. The cluster stays closed
    #[arg(long, conflicts_with_all = ["cut_over", "stop_etcd"])]
    follow: bool,
    /// Follow until this cluster has caught up, then fence etcd and open this cluster
    #[arg(long)]
    cut_over: bool,
    /// A shell command that stops all members of etcd. This cluster opens when etcd no longer
    /// responds, or when the command has exited
    #[arg(long, value_name = "COMMAND", requires = "cut_over")]
    stop_etcd: Option<String>,
    /// Migrate only the keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    prefix: Option<OsString>,
    /// Copy at most this many revisions of history, instead of all that etcd still has
    #[arg(long, value_name = "COUNT")]
    history_revisions: Option<u64>,
    /// Migrate even if it cannot be determined whether this cluster would admit clients that etcd refuses. Every known
    /// restriction still applies
    #[arg(long)]
    allow_unknown: bool,
    /// Like --allow-unknown, and migrate even if the report shows that this cluster would admit such clients
    #[arg(long)]
    allow_open: bool,
    /// Migrate even if the nodes take over only some of the addresses on which etcd serves clients
    #[arg(long)]
    allow_unserved: bool,
    /// The settings of the first member in --from-etcd, if it runs on another machine: a copy of its
    /// /proc/PID/cmdline followed by /proc/PID/environ. Repeat the option for the file of its --config-file
    #[arg(long, value_name = "FILE")]
    etcd_config: Vec<PathBuf>,
    /// A copy of the file of etcd's --client-crl-file, if etcd runs on another machine
    #[arg(long, value_name = "FILE")]
    etcd_crl: Option<PathBuf>,
    /// The users of etcd who have only certificates, and need no password here
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    certificate_users: Vec<String>,
    /// Cut over even if some users have no password here that etcd has verified
    #[arg(long)]
    allow_missing_passwords: bool,
    /// Open this cluster with what has been copied. After a cut-over has begun, this requires that etcd's
    /// last revision was copied; otherwise, later writes to etcd are not copied
    #[arg(long, conflicts_with_all = COPY_OPTIONS)]
    finish: bool,
    /// With --finish, open this cluster even if a cut-over has not copied etcd's last writes
    #[arg(long, requires = "finish", conflicts_with_all = COPY_OPTIONS, conflicts_with = "abort")]
    accept_data_loss: bool,
    /// Abandon the cut-over, and lift the fence so that etcd accepts writes again
    #[arg(long, conflicts_with_all = COPY_OPTIONS, conflicts_with_all = ["finish", "allow_open", "allow_missing_passwords"])]
    abort: bool,
    #[command(flatten)]
    etcd: EtcdOptions,
}

pub(crate) async fn run(arguments: MigrateArguments, globals: &Globals) -> Result<(), Failure> {
    if let Some(endpoints) = &arguments.from_etcd {
        arguments.etcd.check_use_of_tls(endpoints)?;
    }
    let client = connect::client(globals)?;
    let outcome = if arguments.finish || arguments.abort {
        end_cut_over(&client, arguments, globals).await
    } else {
        copy(&client, arguments, globals).await
    };
    connect::close_session(&client, globals).await;
    outcome
}

async fn end_cut_over(client: &Client, arguments: MigrateArguments, globals: &Globals) -> Result<(), Failure> {
    let given = Given { endpoints: arguments.from_etcd.clone(), options: arguments.etcd.clone() };
    if arguments.abort {
        abort(client, given).await?;
        return print_result(
            globals,
            "etcd is not fenced, and this cluster stays closed".to_owned(),
            &json!({ "fenced": false }),
        );
    }
    let revision = finish(client, given, arguments.accept_data_loss, arguments.allow_open).await?;
    print_result(globals, format!("this cluster is open at revision {revision}"), &json!({ "revision": revision }))?;
    check_addresses(client, arguments.from_etcd.as_deref(), arguments.etcd, false).await
}

fn read_lists(path: &Path) -> Result<Vec<Sha256Digest>, Failure> {
    let file = pki::small_file::read(path).map_err(|cause| Failure::named_file(path, &cause))?;
    digests_of(&file).map_err(|cause| {
        Failure::usage(format!("{} cannot be used: {cause}", path.display()))
            .with_next("give a copy of the file of etcd's --client-crl-file")
    })
}

async fn copy(client: &Client, arguments: MigrateArguments, globals: &Globals) -> Result<(), Failure> {
    let endpoints = arguments.from_etcd.expect("clap requires the option");
    let etcd_files = ConfigurationFile::read_all(&arguments.etcd_config)?;
    let has_stop_command = arguments.stop_etcd.is_some();
    let etcd =
        Etcd::unconnected(&endpoints, &arguments.etcd, globals.timeout, "raftkv-cli migrate --from-etcd ENDPOINT")?;
    let plan = Plan {
        range: arguments.prefix.map_or_else(Range::all, |prefix| Range::prefix(bytes_of(prefix))),
        goal: match (arguments.cut_over, arguments.follow) {
            (true, _) => Goal::CutOver { stop_command: arguments.stop_etcd },
            (false, true) => Goal::Follow,
            (false, false) => Goal::Copy,
        },
        history_revisions: arguments.history_revisions,
        certificate_users: arguments.certificate_users,
        allow_open: arguments.allow_open,
        allow_unknown: arguments.allow_unknown || arguments.allow_open,
        etcd_lists: arguments.etcd_crl.as_deref().map(read_lists).transpose()?,
        allow_unserved: arguments.allow_unserved,
        etcd_files,
        allow_missing_passwords: arguments.allow_missing_passwords,
        options: arguments.etcd,
    };
    let conclude = async |migrated: Migrated| {
        print_migrated(&migrated, globals)?;
        check_addresses(client, Some(&endpoints), plan.options.clone(), has_stop_command).await
    };
    if !arguments.dry_run
        && let Some(migrated) = resume(client, &etcd, &plan).await?
    {
        return conclude(migrated).await;
    }
    let preflight = Preflight::run(client, &etcd, &plan, arguments.dry_run).await?;
    for finding in &preflight.findings {
        let line = format!("{:<8} {}", finding.level, finding.text);
        if arguments.dry_run { print_result(globals, line, &json!(finding))? } else { print_stderr(&line) }
    }
    if preflight.has_finished {
        let next = "use this cluster, and stop etcd if it is still running; another migration needs a new cluster";
        return Err(
            Failure::new(Code::Unsafe, "the migration has already finished, and nothing was changed").with_next(next)
        );
    }
    if preflight.errors() > 0 {
        let cause = format!(
            "the preflight check has found {}, and nothing was changed",
            format_count(preflight.errors(), "error")
        );
        return Err(Failure::new(Code::Unsafe, cause).with_next("fix each error above, and run the command again"));
    }
    if arguments.dry_run {
        return Ok(());
    }
    conclude(migrate(client, &etcd, &plan, preflight).await?).await
}

fn print_migrated(migrated: &Migrated, globals: &Globals) -> Result<(), Failure> {
    let Migrated { revision, first_revision, compared_revision, keys, leases, pause } = *migrated;
    let pause_ms = pause.map(|pause| pause.as_millis());
    let mut line = format!("migrated revision {revision} with {}\n", format_count(leases, "lease"));
    line += &format!(
        "{} at revision {compared_revision}: same values, revisions, versions and leases",
        format_count(keys, "key")
    );
    if compared_revision < revision {
        line += "\nthe metadata of each later change was checked when it was applied";
    }
    line.extend(pause_ms.map(|pause_ms| format!("\nthis cluster opened {pause_ms} ms after etcd was fenced")));
    print_stderr(&format!("the history begins at revision {first_revision}"));
    let object = json!({
        "revision": revision, "leases": leases, "compared_revision": compared_revision, "compared_keys": keys,
        "pause_ms": pause_ms, "first_revision": first_revision,
    });
    print_result(globals, line, &object)
}
