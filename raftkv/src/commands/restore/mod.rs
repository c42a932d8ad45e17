//! `raftkv restore`: creates the files of a new cluster from a backup, or from a snapshot of etcd.
//!
//! Every node receives the same state, and an empty log that starts after that state. As with
//! `init`, no file appears in the output directory until all files are complete.

mod etcd;
mod later;
pub(super) mod new_start;
mod old_ca;
mod point_in_time;
mod source;

use super::init::{BootstrapArguments, limit_history};
use super::{Failure, runtime, tell};
use anyhow::{Context, anyhow};
use backup::{Contents, Inherited};
use etcd::EtcdSource;
use indicatif::{ProgressBar, ProgressFinish};
use jiff::Timestamp;
use later::{LaterBackups, Newest};
use new_start::NewStartArguments;
use old_ca::OldCa;
use pki::NewDirectory;
use protocol::formats::{counted, date};
use raft::{HardState, LogPosition, Membership, NodeId};
use raftkv::StartError;
use raftkv::config::{ClusterConfig, Configuration, RecordedSettings};
use raftkv::provision::ClusterSettings;
use replica::errors::exit::{UNSAFE, USAGE};
use source::{Selection, Source};
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::time::Duration;
use storage::identity::{DataDirectory, Identity};
use storage::state::{
    AuditSettings, RocksEngine, RocksOptions, StateError, StateMachine, StateStore, StoreError, Summary,
};
use storage::wal::{LogConfig, LogStore, LogWrite, Preparation, SegmentedLog};

/// The directory for the unpacked state. Its name is not a valid node name.
const UNPACKED: &str = "state.tmp";
/// A backup dated further in the future than this suggests that the clock is wrong.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(24 * 3600);
/// A backup older than this also suggests that the clock is wrong.
const AGE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// The file that names the backup and the nodes. It distinguishes a repeated command from a
/// different restore.
const RECORD: &str = "restored.txt";

#[derive(clap::Args)]
#[command(after_help = "Install each restored data directory only once, whichever --bootstrap mode you choose.

Example:
  raftkv restore backup.snapshot --dir out --node n1=10.0.0.1 --node n2=10.0.0.2 --node n3=10.0.0.3
  raftkv restore backup.snapshot --ca-dir old/ca --dir out --node n1=10.0.0.1
  raftkv restore s3://backups/raftkv --at 14:05 --dir out --node n1=10.0.0.1
  raftkv restore etcd-snapshot.db --dir out --node n1=10.0.0.1")]
pub(crate) struct Arguments {
    /// A file from `raftkv backup`, `raftkv-cli snapshot save`, or `etcdctl snapshot save` against
    /// raftkv or etcd 3.4 to 3.7. For a directory or s3://BUCKET/PREFIX, the newest backup in it, with all
    /// its changes
    file: PathBuf,
    #[command(flatten)]
    selection: Selection,
    /// Keep the old cluster's name and its CA, which is in this directory, so that clients need no
    /// new files. All old members must be stopped
    #[arg(long, value_name = "DIR", conflicts_with_all = ["cluster", "algorithm"])]
    ca_dir: Option<PathBuf>,
    /// Restore even if, by this machine's clock, the backup is more than a year old or is dated in
    /// the future
    #[arg(long)]
    trust_clock: bool,
    /// For a snapshot of etcd with access control: let a password log in without a client certificate, and let a
    /// certificate from etcd's CA act as the user that it names, although etcd may have refused either
    #[arg(long)]
    allow_unknown: bool,
    #[command(flatten)]
    founding: BootstrapArguments,
    #[command(flatten)]
    start: NewStartArguments,
}

/// A summary of the state after it was prepared for the new cluster.
struct Prepared {
    position: LogPosition,
    revision: u64,
    keys: u64,
    /// The users with the role `root`. Empty unless access control is on and `admin`, the user of
    /// the new certificate, lacks that role.
    other_roots: Vec<String>,
    was_audited: bool,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (file, BootstrapArguments { dir: out, nodes, .. }) = (&arguments.file, &arguments.founding);
    if EtcdSource::is_at(file) {
        return from_etcd(arguments);
    }
    let runtime = file.to_string_lossy().starts_with("s3://").then(runtime).transpose()?;
    let _context = runtime.as_ref().map(tokio::runtime::Runtime::enter);
    let source = Source::choose(file, &arguments.selection)?;
    let contents = source.contents()?;
    if !arguments.trust_clock {
        check_clock(&contents.created)?;
    }
    let old_ca = arguments.ca_dir.as_deref().map(|path| OldCa::load(path, &contents.cluster)).transpose()?;
    let mut founding = arguments.founding.founding(ClusterSettings::default());
    let cluster = if old_ca.is_some() { contents.cluster.clone() } else { founding.cluster.id.clone() };
    if old_ca.is_none() && cluster == contents.cluster {
        let cause = anyhow!(
            "the backup is from cluster {cluster}, and a restored cluster needs another name; omit --cluster, and \
             pass --ca-dir to keep both the name and the CA"
        );
        return Err(Failure::new(USAGE, cause));
    }
    let RecordedSettings { cluster: settings, retention } = RecordedSettings::from_json(contents.settings.clone())
        .context("the backup contains settings from a newer version of raftkv")?;
    founding.retention = retention;
    let later = source.later_backups(arguments.selection.identity.as_deref());
    founding.inherited = inherited(&contents, later.as_ref());
    let old_addresses: Vec<String> = settings.members.iter().map(|member| member.client.clone()).collect();
    founding.cluster = ClusterConfig { id: cluster.clone(), ..settings };
    let record = record(&contents, &source, arguments);
    if finish_interrupted(out, &record)? {
        return Ok(());
    }
    let directory =
        old_ca.as_ref().map_or_else(|| founding.begin(out, nodes, None), |ca| ca.begin(&founding, out, nodes));
    let directory = directory.map_err(|error| Failure::new(USAGE, error))?;

    super::close_new_files();
    let unpacked = directory.unfinished().join(UNPACKED);
    let known = source.known_revision();
    let (contents, revocations) = unpack(source, later, &unpacked)?;
    let bar = ProgressBar::new_spinner().with_message("checking").with_finish(ProgressFinish::AndClear);
    bar.tick();
    let ids = (old_ca.as_ref().map_or(1, |ca| ca.first_id().0)..).map(NodeId);
    let prepared = prepare(&unpacked, &cluster, file, &arguments.start, known, |old| match &old_ca {
        Some(ca) => ca.succeed(old, &old_addresses, &directory.unfinished(), nodes),
        None => Ok(Membership::new(ids.clone().take(nodes.len()))),
    })?;
    for (node, id) in nodes.iter().zip(ids) {
        bar.set_message(format!("writing {}", node.name));
        write_node(&directory, &node.name, &Identity { cluster: cluster.clone(), node: id }, prepared.position)?;
    }
    finish(directory, out, &record)?;
    drop(bar);
    print_summary(&contents, &cluster, &prepared, arguments);
    tell(&revocations);
    Ok(())
}

/// Returns the restrictions of the restored backup, unless a later backup has newer ones.
fn inherited(contents: &Contents, later: Option<&LaterBackups>) -> Inherited {
    let own = contents.inherited.clone();
    let later = later.and_then(LaterBackups::inherited).unwrap_or_default();
    Inherited {
        logs_writes: own.logs_writes || later.logs_writes,
        revocation_lists: if later.revocation_lists.is_empty() { own.revocation_lists } else { later.revocation_lists },
    }
}

/// Unpacks the state, and revokes in it what later backups know to be revoked. Returns its description, and a message
/// about the revocations.
fn unpack(source: Source<'_>, later: Option<LaterBackups>, folder: &Path) -> Result<(Contents, String), Failure> {
    let newest = later.map(|later| later.newest(folder)).transpose()?.flatten();
    let contents = source.unpack(folder)?;
    let (kept, known_until) = match newest.map(|newest| keep_revocations(&newest, folder)).transpose()?.flatten() {
        Some((count, until)) => (format!("Kept {} from later backups. ", counted(count as u64, "revocation")), until),
        None => (String::new(), contents.created.clone()),
    };
    let message = format!(
        "{kept}The backups cannot know what was revoked after {known_until}, so revoke those certificates, tokens and \
         passwords again. Users and roles are as they were at the restored time."
    );
    Ok((contents, message))
}

/// Returns the number of revocations and the time up to which they are known, unless the restored state is newer.
fn keep_revocations(newest: &Newest, folder: &Path) -> anyhow::Result<Option<(usize, String)>> {
    let machine = StateMachine::open_existing(RocksEngine::open(folder, &RocksOptions::SMALL)?)?;
    if newest.applied < machine.applied().index {
        return Ok(None);
    }
    Ok(Some((machine.keep_revocations(&newest.credentials)?, date(newest.time_ms / 1000))))
}

/// A snapshot of etcd has no settings, no name and no date, so the cluster is provisioned as by `init`.
fn from_etcd(arguments: &Arguments) -> Result<(), Failure> {
    let Arguments { file, selection, ca_dir, trust_clock, allow_unknown, founding: options, start } = arguments;
    let BootstrapArguments { dir: out, nodes, .. } = options;
    if *selection != Selection::default() || ca_dir.is_some() || *trust_clock {
        let cause = anyhow!(
            "{} is a snapshot of etcd, to which --at, --rev, --history, --instance-role, --identity, --ca-dir and \
             --trust-clock do not apply; omit them",
            file.display()
        );
        return Err(Failure::new(USAGE, cause));
    }
    let source = EtcdSource::open(file)?;
    let record = format!("Revision {}, for{}\n", source.describe(), members(arguments));
    if finish_interrupted(out, &record)? {
        return Ok(());
    }
    let mut founding = options.founding(ClusterSettings::default());
    limit_history(&mut founding);
    source.raise_limits(&mut founding.cluster);
    source.handle_signals()?;
    let directory = founding.begin(out, nodes, None).map_err(|error| Failure::new(USAGE, error))?;
    let cluster = founding.cluster.id;

    super::close_new_files();
    let unpacked = directory.unfinished().join(UNPACKED);
    source.unpack(&unpacked, *allow_unknown)?;
    let bar = ProgressBar::new_spinner().with_message("checking").with_finish(ProgressFinish::AndClear);
    bar.tick();
    let ids = (1..).map(NodeId);
    let prepared =
        prepare(&unpacked, &cluster, file, start, 0, |_| Ok(Membership::new(ids.clone().take(nodes.len()))))?;
    for (node, id) in nodes.iter().zip(ids) {
        source.check_signals()?;
        bar.set_message(format!("writing {}", node.name));
        write_node(&directory, &node.name, &Identity { cluster: cluster.clone(), node: id }, prepared.position)?;
    }
    source.check_signals()?;
    finish(directory, out, &record)?;
    drop(bar);
    let keys = counted(prepared.keys, "key");
    tell(&format!(
        "Restored {keys} from revision {}. Revisions continue from {}.",
        source.describe(),
        prepared.revision
    ));
    options.print_next_steps(&cluster);
    tell("etcd's clients need the new CA, or the nodes need etcd's certificates: see docs/migration.md");
    print_other_roots(&prepared);
    Ok(())
}

/// Cleans up after a restore that was killed. Returns whether it was the same restore, and is now complete.
fn finish_interrupted(out: &Path, record: &str) -> Result<bool, Failure> {
    let is_same = NewDirectory::clean_up(out).with_context(|| format!("cannot use {}", out.display()))?
        && pki::small_file::read_to_string(out.join(RECORD)).is_ok_and(|found| found == record);
    if is_same {
        tell(&format!(
            "The interrupted restore had already written all files. The restored cluster is now in {}.",
            out.display()
        ));
    }
    Ok(is_same)
}

fn write_node(directory: &NewDirectory, name: &str, identity: &Identity, position: LogPosition) -> anyhow::Result<()> {
    let staging = directory.unfinished();
    write_data(&staging.join(name).join("data"), identity, &staging.join(UNPACKED), position).context(
        "nothing was restored; a restore needs disk space for one copy of the backup per node, plus one more copy",
    )
}

/// Moves the files of all nodes to `out`.
fn finish(directory: NewDirectory, out: &Path, record: &str) -> anyhow::Result<()> {
    fs::remove_dir_all(directory.unfinished().join(UNPACKED))?;
    let noted = pki::atomic_file::replace(&directory.unfinished().join(RECORD), record);
    noted.and_then(|()| directory.finish()).with_context(|| format!("cannot create {}", out.display()))
}

/// Creates the directory `data` in `folder` for the only node of a new cluster.
pub(super) fn as_single_node(
    (file, secret_key): (&Path, Option<&Path>),
    allows_unknown: bool,
    start: &NewStartArguments,
    identity: &Identity,
    config: &Configuration,
    folder: &Path,
) -> Result<(), Failure> {
    let unpacked = folder.join(UNPACKED);
    let (known, origin) = if EtcdSource::is_at(file) {
        (0, unpack_etcd(file, secret_key, allows_unknown, &unpacked)?)
    } else {
        unpack_backup(file, secret_key, config, &unpacked)?
    };
    let prepared = prepare(&unpacked, &identity.cluster, file, start, known, |_| Ok(Membership::new([identity.node])))?;
    write_data(&folder.join("data"), identity, &unpacked, prepared.position)?;
    fs::remove_dir_all(&unpacked)?;
    tell(&format!("Restored {} from revision {origin}.", counted(prepared.keys, "key")));
    Ok(())
}

/// Returns a description of the state. The caller has already chosen the cluster's limits.
fn unpack_etcd(
    file: &Path,
    secret_key: Option<&Path>,
    allows_unknown: bool,
    unpacked: &Path,
) -> Result<String, Failure> {
    if secret_key.is_some() {
        let cause = anyhow!("{} is a snapshot of etcd, which is not encrypted; omit the secret key", file.display());
        return Err(Failure::new(USAGE, cause));
    }
    let source = EtcdSource::open(file)?;
    for (setting, value) in source.raised_limits() {
        tell(&format!("warning: set {} to {} for the data of this snapshot", setting.key(), setting.show(value)));
    }
    source.unpack(unpacked, allows_unknown).map(|()| source.describe())
}

/// Returns the highest revision that the old cluster is known to have had, and a description of the state.
fn unpack_backup(
    file: &Path,
    secret_key: Option<&Path>,
    config: &Configuration,
    unpacked: &Path,
) -> Result<(u64, String), Failure> {
    let source = if file.is_dir() {
        Source::choose(file, &Selection { identity: secret_key.map(Path::to_owned), ..Selection::default() })?
    } else {
        Source::file(file, secret_key)?
    };
    let contents = source.contents()?;
    let cluster = &contents.cluster;
    if *cluster == config.cluster.id {
        let cause = anyhow!(
            "the backup is from cluster {cluster}, and a restored cluster needs another name and CA; delete the \
             Secrets of the old cluster, and if cert-manager creates them, set certificates.clusterName"
        );
        return Err(Failure::new(USAGE, cause));
    }
    let later = source.later_backups(secret_key);
    check_restrictions(&inherited(&contents, later.as_ref()), config)?;
    let known = source.known_revision();
    let (Contents { revision, created, .. }, revocations) = unpack(source, later, unpacked)?;
    tell(&revocations);
    Ok((known, format!("{revision} of cluster {cluster}, taken {created}")))
}

/// A pod takes its configuration from the chart, so it cannot inherit the restrictions.
fn check_restrictions(inherited: &Inherited, config: &Configuration) -> Result<(), Failure> {
    let missing = if !inherited.revocation_lists.is_empty() && config.tls.crl.is_none() {
        "revocation lists; set RAFTKV_TLS_CRL"
    } else if inherited.logs_writes && !config.access_log.writes {
        "a log of all writes; set RAFTKV_ACCESS_LOG_WRITES=true"
    } else {
        return Ok(());
    };
    Err(Failure::new(UNSAFE, anyhow!("the cluster of the backup had {missing} in the chart's values too")))
}

/// Returns the contents of the file [`RECORD`].
fn record(
    Contents { revision, cluster, created, .. }: &Contents,
    source: &Source<'_>,
    arguments: &Arguments,
) -> String {
    let members = members(arguments);
    let ca = if arguments.ca_dir.is_some() { ", with the old CA" } else { "" };
    let changes = if let Source::Point(point) = source {
        format!(" with its changes until {}", point.describe())
    } else {
        String::new()
    };
    format!("Revision {revision} of cluster {cluster}, taken {created}{changes}, for{members}{ca}\n")
}

fn members(arguments: &Arguments) -> String {
    arguments.founding.nodes.iter().map(|it| format!(" {}={}:{}", it.name, it.host, it.port)).collect()
}

fn print_summary(contents: &Contents, cluster: &str, prepared: &Prepared, arguments: &Arguments) {
    tell(&format!(
        "Restored {} from revision {} of cluster {}, taken {}. Revisions continue from {}.",
        counted(prepared.keys, "key"),
        contents.revision,
        contents.cluster,
        contents.created,
        prepared.revision
    ));
    arguments.founding.print_next_steps(cluster);
    if arguments.ca_dir.is_some() {
        tell(
            "The CA is the same, so clients keep their files.\n\
             A watch that has seen later changes ends with a compaction error, and must read its keys again.\n\
             Delete the data of the old members: this cluster rejects them, but clients would still trust them.",
        );
    } else {
        tell("The CA is new, so every client needs a new certificate: raftkv-cli user certificate NAME");
    }
    if prepared.was_audited {
        tell("Auditing is disabled in the restored cluster. To enable it: raftkv-cli audit enable");
    }
    print_other_roots(prepared);
}

fn print_other_roots(prepared: &Prepared) {
    if !prepared.other_roots.is_empty() {
        tell(&format!(
            "Access control is enabled, and the user admin does not have the role root. These users have the role root: {}",
            prepared.other_roots.join(", ")
        ));
    }
}

/// With a wrong clock, no other machine would accept the new certificates.
fn check_clock(created: &str) -> Result<(), Failure> {
    let now = Timestamp::now();
    if created.parse().is_ok_and(|created: Timestamp| !(now - AGE_MAX..=now + CLOCK_SKEW_MAX).contains(&created)) {
        let cause = anyhow!(
            "the backup was taken {created}, but this machine's clock says {now:.0}; set the clock, or pass \
             --trust-clock if it is correct"
        );
        return Err(Failure::new(UNSAFE, cause));
    }
    Ok(())
}

/// `members_after` returns the new membership, given the membership in the backup.
fn prepare(
    unpacked: &Path,
    cluster: &str,
    file: &Path,
    start: &NewStartArguments,
    known_revision: u64,
    members_after: impl FnOnce(&Membership) -> Result<Membership, Failure>,
) -> Result<Prepared, Failure> {
    let unusable = |source| StartError::Store(StoreError::State { path: file.to_owned(), source });
    let keys = Summary::of(unpacked, true).map_err(unusable)?.keys_estimate;
    let engine = RocksEngine::open(unpacked, &RocksOptions::SMALL).map_err(StateError::from);
    let machine = engine.and_then(StateMachine::open_existing).map_err(unusable)?;
    let access = machine.access().clone();
    let is_other_root = |user: &&str| access.is_on() && access.is_root(user) && !access.is_root(pki::FIRST_USER);
    let other_roots = access.users().map(|(user, _)| user).filter(is_other_root).map(str::to_owned).collect();
    let was_audited = AuditSettings::of(machine.membership()).is_some_and(|audit| audit.is_on());
    let mut start = start.after(machine.applied(), cluster, members_after(machine.membership())?);
    let lost_revisions = known_revision.saturating_sub(machine.revision());
    // The new cluster begins at the end of the margin, so that revision must be new too.
    start.margin = lost_revisions + start.margin.max(u64::from(lost_revisions > 0));
    let reader = machine.reader();
    let revision = machine.start_anew(&start).map_err(unusable)?;
    reader.drop_compacted().map_err(unusable)?;
    Ok(Prepared { position: start.position, revision, keys, other_roots, was_audited })
}

fn write_data(data: &Path, identity: &Identity, state: &Path, position: LogPosition) -> anyhow::Result<()> {
    let _directory = DataDirectory::create(data, identity)?;
    StateStore::create_from(&data.join("state"), state)?;
    let config = LogConfig { preparation: Preparation::Inline, ..LogConfig::default() };
    let (mut log, _) = SegmentedLog::open(&data.join("wal"), config)?;
    log.write(&[LogWrite { hard_state: Some(HardState { term: position.term, vote: None }), entries: Vec::new() }])?;
    log.reset(position)?;
    Ok(data.ancestors().take(2).try_for_each(|folder| File::open(folder)?.sync_all())?)
}
