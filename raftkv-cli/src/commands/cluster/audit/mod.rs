//! `audit`: checks a cluster from the outside, and enables and disables auditing.

mod auditor;
mod key_changes;

pub(crate) use key_changes::{KeyChange, extend_trust};

use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::formats::proof_files::{self, invalid};
use crate::options::{self};
use crate::output::{print_result, print_stderr};
use auditor::Auditor;
use clap::{Args, Subcommand};
use client::audit::{INTERVAL_MAX, INTERVAL_MIN};
use client::proof::{DoubleVote, Trust};
use protocol::formats::format_duration;
use serde_json::json;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const FOLLOW_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Check that the log was only appended to, and that no node voted twice
///
/// Asks every node for its checkpoint, its elections and the votes that it received. Reads no keys
/// or values, and requires no role. Prints a line for each item that it has checked. If it finds a
/// double vote or a rewritten log, it saves the evidence and exits with code 9. Exits with code 4
/// if auditing was never enabled.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli audit enable
  raftkv-cli receipt keys > cluster.keys
  raftkv-cli audit --trust cluster.keys --checkpoint last.checkpoint --follow")]
pub(crate) struct AuditArguments {
    #[command(subcommand)]
    pub(crate) command: Option<AuditCommand>,
    /// A file from `receipt keys` [default: trust the keys that the cluster reports]
    #[arg(long, value_name = "KEYS")]
    trust: Option<PathBuf>,
    /// The log must extend the checkpoint in this file. The file is updated after each successful
    /// check. If it does not exist, it is created, with a warning
    #[arg(long, value_name = "FILE")]
    checkpoint: Option<PathBuf>,
    /// The log must still contain this receipt's entry; can be given several times
    #[arg(long = "receipt", value_name = "FILE")]
    receipts: Vec<PathBuf>,
    /// Repeat the check every second, until it finds a problem
    #[arg(long, short)]
    follow: bool,
    /// The directory in which evidence is saved [default: .]
    #[arg(long, value_name = "DIR")]
    evidence: Option<PathBuf>,
}

/// The subcommands of `audit`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuditCommand {
    /// Enable auditing: signed votes, checkpoints and receipts
    ///
    /// Every member must respond, because each member generates a signing key.
    Enable {
        /// The time between checkpoints while there are writes, from 1s to 1h
        #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = interval)]
        interval: Duration,
    },
    /// Disable auditing; existing receipts stay valid
    Disable,
    /// Verify the evidence of a double vote, without a cluster
    ///
    /// Exits with code 0 if the evidence proves a double vote, and with code 9 if it does not.
    Verify {
        /// A file that `audit` has saved
        file: PathBuf,
        /// A file from `receipt keys`
        #[arg(long, value_name = "KEYS")]
        trust: PathBuf,
    },
}

pub(crate) async fn run(arguments: AuditArguments, globals: &Globals) -> Result<(), Failure> {
    let AuditArguments { command, trust, checkpoint, receipts, follow, evidence } = &arguments;
    let has_path = trust.is_some() || checkpoint.is_some() || evidence.is_some() || !receipts.is_empty();
    if command.is_some() && (has_path || *follow) {
        return Err(Failure::usage("the options before the subcommand apply only to `audit` without a subcommand")
            .with_next("raftkv-cli audit --help"));
    }
    match command {
        None => check(&arguments, globals).await,
        Some(AuditCommand::Enable { interval }) => {
            connect::client(globals)?.set_auditing(Some(*interval)).await.map_err(Failure::of_repeatable)?;
            print_stderr(
                "auditing is on. Keep the public keys outside the cluster:  raftkv-cli receipt keys > cluster.keys",
            );
            Ok(())
        }
        Some(AuditCommand::Disable) => {
            connect::client(globals)?.set_auditing(None).await.map_err(Failure::of_repeatable)?;
            print_stderr("auditing is off: no checkpoint covers the writes from now on");
            Ok(())
        }
        Some(AuditCommand::Verify { file, trust }) => verify(file, trust, globals),
    }
}

async fn check(arguments: &AuditArguments, globals: &Globals) -> Result<(), Failure> {
    let mut auditor = Auditor::new(arguments, globals)?;
    let (began, mut told) = (Instant::now(), None);
    loop {
        match auditor.round().await {
            Ok(()) if arguments.follow => told = None,
            Err(failure) if failure.code == Code::Unavailable && arguments.follow => {
                if told.replace(failure.cause.clone()).is_none() {
                    print_stderr(&format!("waiting: {}", failure.cause));
                }
            }
            Err(failure) if failure.code == Code::Unavailable && began.elapsed() < globals.timeout => {}
            outcome => return outcome,
        }
        tokio::time::sleep(if arguments.follow { FOLLOW_INTERVAL } else { RETRY_INTERVAL }).await;
    }
}

fn verify(path: &Path, keys: &Path, globals: &Globals) -> Result<(), Failure> {
    let (proof, trust): (DoubleVote, Trust) = (proof_files::read(path)?, proof_files::read(keys)?);
    proof.verify(&trust).map_err(|cause| invalid(path.display(), &cause))?;
    let [first, second] = [proof.0[0].vote(), proof.0[1].vote()];
    let object = json!({ "voter": first.voter, "term": first.term, "candidates": [first.candidate, second.candidate] });
    print_result(globals, describe_double_vote(&proof), &object)
}

fn describe_double_vote(DoubleVote([first, second]): &DoubleVote) -> String {
    let (vote, mut candidates) = (first.vote(), [first.vote().candidate, second.vote().candidate]);
    candidates.sort_unstable();
    let [one, other] = candidates;
    format!("node {} voted twice in term {}: for node {one} and for node {other}", vote.voter, vote.term)
}

fn interval(text: &str) -> Result<Duration, String> {
    let interval = options::duration_or_seconds(text)?;
    let bounds = || format!("must be between {} and {}", format_duration(INTERVAL_MIN), format_duration(INTERVAL_MAX));
    (INTERVAL_MIN..=INTERVAL_MAX).contains(&interval).then_some(interval).ok_or_else(bounds)
}

pub(crate) fn auditing_disabled() -> Failure {
    Failure::new(Code::PreconditionFailed, "auditing is off in this cluster").with_next("raftkv-cli audit enable")
}

/// Formats node IDs as a comma-separated list.
pub(crate) fn nodes(numbers: &[u64]) -> String {
    numbers.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
}
