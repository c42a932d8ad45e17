//! `raftkv recover`: makes a surviving node the only member after the quorum is permanently lost
//! (`docs/decisions/0015-backup-and-recovery.md`).
//!
//! The whole log is applied to a copy of the state, because any entry may have been acknowledged.
//! The copy then receives its new membership and revision, and is installed like a snapshot. A
//! crash before the installation changes nothing. After a later crash, starting the node or
//! repeating the command completes the recovery.

mod survivors;

use super::node::{NodeArguments, StoppedNode, become_owner, require_disk_space};
use super::restore::new_start::NewStartArguments;
use super::{Failure, tell};
use anyhow::{Context, anyhow};
use protocol::formats::{date, unix_seconds};
use raft::{LogPosition, LogRange, Membership, NodeId, RepairId, Restored};
use raftkv::StartError;
use raftkv::config::Configuration;
use replica::cluster::directory::MemberDirectory;
use replica::consensus::apply_worker::ApplyWorker;
use replica::consensus::driver::{ApplyEntries, ApplyJob};
use replica::disk::marker::{InstallIntent, Marker};
use replica::errors::exit::{UNSAFE, USAGE};
use replica::startup::data_loss::{DamageNote, RepairMarker};
use replica::startup::recovery::reconcile;
use std::io::{self, IsTerminal, Write};
use std::path::PathBuf;
use std::time::SystemTime;
use storage::state::{AuditSettings, Bootstrap, RocksOptions, StateMachine, StateStore};
use storage::wal::disk::RealDisk;
use storage::wal::{LogConfig, LogStore, Preparation, SegmentedLog, holds_log};
use survivors::{Survey, Survivor};

/// The name of the recovery record until the recovery is complete.
const PENDING_RECORD: &str = "RECOVERING";

#[derive(clap::Args)]
#[command(after_help = "Stop this node first. Leave the other survivors running, so that their logs are compared.

Example:
  raftkv recover --dir n1 --dry-run
  raftkv recover --config /etc/raftkv/raftkv.toml --data-dir /var/lib/raftkv")]
pub(crate) struct Arguments {
    #[command(flatten)]
    node: NodeArguments,
    /// Also compare with the stopped survivor in this directory, which may be a copy
    #[arg(long = "survivor", value_name = "DIR")]
    survivors: Vec<PathBuf>,
    /// Show what would be kept and lost, without recovering
    #[arg(long)]
    dry_run: bool,
    /// Do not ask for confirmation
    #[arg(long, short)]
    yes: bool,
    /// Recover even if a majority or a more recent survivor was found, or this node's state may be
    /// corrupt
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    start: NewStartArguments,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let config = arguments.node.load()?;
    become_owner(&config)?;
    super::close_new_files();
    let stopped = StoppedNode::lock(&config)?;
    if !arguments.dry_run {
        require_disk_space(&arguments.node.load()?, 0)?;
    }
    let storage = Storage::open(&config, &stopped)?;
    let mut survey = storage.survey(&config);
    let (name, own) = (&config.own_member().name, survey.own);
    if survey.membership.voters() == [own] && !survey.membership.is_joint() {
        if Marker::new(stopped.disk.clone(), PENDING_RECORD).read()?.is_some() && !arguments.dry_run {
            return finish(&stopped, name, survey.directory.epoch());
        }
        tell(&format!("{name} is already the only voter, so there is nothing to recover. Start the node."));
        return Ok(());
    }
    survey.find_others(&config, &arguments.survivors)?;
    let report = report(&config, &survey);
    tell(&report);
    let is_in_doubt = Marker::diverged(stopped.disk.clone()).read()?.is_some()
        || DamageNote::new(stopped.disk.clone()).read()?.is_some();
    let doubt = is_in_doubt.then(|| {
        "this node's data is damaged or differs from the majority's data: recover from another survivor, or restore a backup".to_owned()
    });
    let refusal = Marker::refused(stopped.disk.clone()).read()?.map(|peer| {
        format!("node {} has continued without this node, so that node's data is newer: recover from that node, or restore a backup", peer.trim())
    });
    if let Some(objection) = refusal.or(survey.objection()).or(doubt).filter(|_| !arguments.force) {
        return Err(Failure::new(UNSAFE, anyhow!("{objection}; nothing was changed (--force overrides this check)")));
    }
    if arguments.dry_run {
        return Ok(());
    }
    if !arguments.yes {
        confirm(name)?;
    }
    let founding = MemberDirectory::founding(&config);
    let member = survey.directory.member(own).or(founding.member(own)).expect("a configuration names its own node");
    let directory = survey.directory.next_epoch(member.clone());
    let recovered = storage.recover(&stopped, &directory, &arguments.start, &report);
    recovered.context("the recovery is not complete; fix the cause and run `raftkv recover` again")?;
    // Opening the storage resets the log.
    drop(Storage::open(&config, &stopped)?);
    finish(&stopped, name, directory.epoch())
}

fn report(config: &Configuration, survey: &Survey) -> String {
    let (name, last) = (&config.own_member().name, survey.survivors[&survey.own].last.index);
    format!(
        "The members of cluster {}:\n{}\n\
         {name} becomes the only member and keeps its whole log, including entries that were never acknowledged.\n\
         May be missing: every write after entry {last} that the other members acknowledged without {name}.\n\
         If {name} was running and connected until the cluster failed, only the most recent writes may be missing.\n\
         Otherwise, all writes since {name} stopped or lost its connection may be missing.\n\
         After the recovery, the cluster rejects the other members. Their machines can join as new members.\n",
        config.cluster.id,
        survey.table(),
    )
}

fn confirm(name: &str) -> Result<(), Failure> {
    write!(io::stderr(), "This cannot be undone. To continue, type the name of this node ({name}): ")?;
    let answer = pki::small_file::read_line(io::stdin().lock())
        .map_err(|cause| Failure::new(USAGE, anyhow!("cannot read the answer from standard input: {cause}")))?;
    if !io::stdin().is_terminal() {
        tell("");
    }
    if answer.trim() == name {
        Ok(())
    } else {
        Err(Failure::new(USAGE, anyhow!("not confirmed, so nothing was changed; in a script, pass --yes")))
    }
}

fn finish(StoppedNode { disk, .. }: &StoppedNode, name: &str, epoch: u64) -> Result<(), Failure> {
    // No other member remains that could repair this node or diverge from it.
    RepairMarker::new(disk.clone()).finish()?;
    DamageNote::new(disk.clone()).remove()?;
    Marker::diverged(disk.clone()).remove()?;
    Marker::refused(disk.clone()).remove()?;
    let record = format!("recovery-{epoch}.txt");
    disk.rename(PENDING_RECORD, &record).and_then(|()| disk.sync_directory())?;
    tell(&format!(
        "{name} is the only member, in epoch {epoch}. The recovery report is saved in {}. Next:\n  \
         1. Start {name}.\n  \
         2. Stop the other old members, and delete their data.\n  \
         3. Add members until there are three or more: raftkv-cli member add NAME --token",
        disk.path(&record).display()
    ));
    Ok(())
}

/// A node's log and state. Unlike a normal start, opening them never quarantines damaged files,
/// because they may be the last copy.
struct Storage {
    log: SegmentedLog,
    store: StateStore,
    machine: StateMachine,
    restored: Restored,
}

impl Storage {
    fn open(config: &Configuration, StoppedNode { disk, .. }: &StoppedNode) -> Result<Storage, Failure> {
        let (wal, state) = (disk.path("wal"), disk.path("state"));
        let empty = || {
            Failure::new(
                UNSAFE,
                anyhow!("this node's log or state is missing; use another survivor, or `raftkv restore`"),
            )
        };
        if !state.exists() || !holds_log(&RealDisk::read_only(&wal)).unwrap_or(false) {
            return Err(empty());
        }
        let segment_bytes = config.storage.log_segment_bytes();
        let log_config = LogConfig { segment_bytes, preparation: Preparation::Inline, ..LogConfig::default() };
        let (mut log, found) = SegmentedLog::open(&wal, log_config).map_err(StartError::from)?;
        let bootstrap = Bootstrap { cluster: config.cluster.id.clone(), membership: config.membership() };
        let (store, machine) =
            StateStore::open(&state, RocksOptions::default(), &bootstrap).map_err(StartError::from)?;
        let repair = RepairMarker::new(disk.clone()).pending(RepairId(rand::random()))?;
        let intent = InstallIntent::new(disk.clone());
        let restored = reconcile(&intent, &mut log, found, machine.applied(), machine.membership().clone(), repair)?;
        if restored.log_last.0 == 0 { Err(empty()) } else { Ok(Storage { log, store, machine, restored }) }
    }

    /// Returns the membership at the end of the log, with this node as the only survivor so far.
    fn survey(&self, config: &Configuration) -> Survey {
        let Restored { membership, memberships, log_start, log_last, term_runs, repair, .. } = &self.restored;
        let membership = memberships.last().map_or(membership, |(_, newest)| newest).clone();
        let last = LogPosition { term: term_runs.last().map_or(log_start.term, |(_, term)| *term), index: *log_last };
        let (own, survivor) =
            (NodeId(config.node.id), Survivor { last, can_vote: repair.is_none(), has_leader: false });
        let directory = MemberDirectory::of(&membership, &MemberDirectory::founding(config));
        Survey { own, membership, directory, survivors: [(own, survivor)].into() }
    }

    fn recover(
        self,
        StoppedNode { disk, .. }: &StoppedNode,
        directory: &MemberDirectory,
        options: &NewStartArguments,
        report: &str,
    ) -> anyhow::Result<()> {
        let Storage { log, store, machine, restored } = self;
        // Auditing stays on, so that auditors see the recovery.
        let audit = AuditSettings::of(restored.memberships.last().map_or(&restored.membership, |(_, newest)| newest));
        let context = AuditSettings::context(&directory.to_context(), audit);
        let membership = Membership::new([NodeId(directory.members[0].id)]).with_context(context);
        let last = LogPosition { term: restored.hard_state.term, index: restored.log_last };
        let start = options.after(last, machine.cluster(), membership);
        store.rewrite(machine, |mut copy| {
            let entries = ApplyEntries::OnDisk(LogRange { first: copy.applied().index.next(), last: last.index });
            ApplyWorker::new(log.reader()).apply(
                &mut copy,
                ApplyJob { entries, waiters: Vec::new(), forwarded: None },
                |_, _| {},
            )?;
            let (kept, revision) = (copy.revision(), copy.start_anew(&start)?);
            let result = format!("The last revision kept is {kept}. Revisions continue from {revision}.");
            let (when, who) = (date(unix_seconds(SystemTime::now())), pki::describe_holder());
            let record =
                format!("Recovery into epoch {} at {when} by {who}\n\n{report}\n{result}\n", directory.epoch());
            Marker::new(disk.clone(), PENDING_RECORD).write(&record)?;
            InstallIntent::new(disk.clone()).begin(start.position)?;
            tell(&result);
            Ok(())
        })
    }
}
