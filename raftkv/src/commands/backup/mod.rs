//! `raftkv backup`: takes a single backup, and is meant to be run by a timer, or follows the cluster.
//!
//! Older backups are removed only after the new backup has passed two checks: the node has read every row
//! of the backup, and this command has read the stored copy back.

pub(super) mod catalog;
pub(super) mod chain;
pub(super) mod destination;
mod environment;
mod follow;
mod full;
pub(super) mod inventory;
pub(crate) mod list;
mod location;
pub(super) mod names;
mod s3;

use super::node::{self, NodeArguments};
use super::{Failure, runtime};
use anyhow::{anyhow, ensure};
use backup::Recipients;
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use client::{Client, CredentialPaths, Credentials};
use destination::Destination;
use full::FullBackup;
use protocol::formats::parse_duration;
use raftkv::StartError;
use replica::errors::exit::USAGE;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

const FULL_INTERVAL_DEFAULT: Duration = Duration::from_secs(24 * 3600);

#[derive(clap::Args)]
#[command(mut_arg("dir", |dir| dir.required_unless_present("endpoints")))]
#[command(after_help = "With --dir or --config, the command connects to that node with the node's certificate.
Otherwise it connects to --endpoints with a client certificate.
For S3, it reads AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT.
An unknown variable whose name starts with RAFTKV_BACKUP is an error.

Example:
  raftkv backup --dir n1 --to /mnt/backups --keep 48
  . out/admin/env && raftkv backup --to s3://backups/raftkv --recipient age1… --keep 48
  raftkv backup --dir n1 --to /mnt/backups --follow --keep 7")]
pub(crate) struct Arguments {
    /// Where to store the backup: a directory, or s3://BUCKET/PREFIX
    #[arg(long, env = "RAFTKV_BACKUP_TO", value_name = "DESTINATION")]
    to: String,
    /// Encrypt the backup to this age public key; may be repeated
    #[arg(long = "recipient", env = "RAFTKV_BACKUP_RECIPIENTS", value_name = "KEY", value_delimiter = ',')]
    recipients: Vec<String>,
    /// Verify the new backup, then keep only this many backups of the cluster [default: keep all]
    #[arg(long, env = "RAFTKV_BACKUP_KEEP", value_name = "COUNT")]
    keep: Option<NonZeroUsize>,
    /// Read the stored file back, and verify it
    #[arg(long)]
    check: bool,
    /// Keep running, and store all changes every few seconds, so that `raftkv restore --at` can restore any time
    #[arg(long)]
    follow: bool,
    /// With --follow: the time between two full backups [default: 24h]
    #[arg(long, env = "RAFTKV_BACKUP_FULL_EVERY", value_name = "DURATION", value_parser = |text: &str| parse_duration(text, None))]
    full_every: Option<Duration>,
    /// For S3: use the role of this machine or container instead of access keys
    #[arg(long, env = "RAFTKV_BACKUP_INSTANCE_ROLE")]
    instance_role: bool,
    #[command(flatten)]
    node: NodeArguments,
    /// The client addresses of the nodes
    #[arg(long, env = "RAFTKV_ENDPOINTS", value_delimiter = ',', value_name = "HOST:PORT,…")]
    endpoints: Vec<String>,
    /// The cluster's CA certificate
    #[arg(long, env = "RAFTKV_CA", value_name = "FILE")]
    ca: Option<PathBuf>,
    /// The client's certificate
    #[arg(long, env = "RAFTKV_CERT", value_name = "FILE")]
    cert: Option<PathBuf>,
    /// The client's private key
    #[arg(long, env = "RAFTKV_KEY", value_name = "FILE")]
    key: Option<PathBuf>,
}

impl Arguments {
    fn parsed_recipients(&self) -> anyhow::Result<Option<Recipients>> {
        let recipients = (!self.recipients.is_empty()).then(|| Recipients::parse(&self.recipients));
        recipients.transpose().map_err(|cause| anyhow!("--recipient: {cause}"))
    }

    fn checks(&self) -> bool {
        self.check || self.keep.is_some()
    }

    fn destination(&self) -> anyhow::Result<Destination> {
        Destination::open_shared(&self.to, self.instance_role)
    }

    fn full_interval(&self) -> Duration {
        self.full_every.unwrap_or(FULL_INTERVAL_DEFAULT)
    }
}

pub(crate) fn run(arguments: Arguments, matches: &ArgMatches) -> Result<(), Failure> {
    refuse_unused(&arguments, matches).map_err(|cause| Failure::new(USAGE, cause))?;
    let variables = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    environment::refuse_unknown(&Arguments::augment_args(clap::Command::new("backup")), variables)
        .map_err(|cause| Failure::new(USAGE, cause))?;
    let (to, runtime) = (&arguments.to, runtime()?);
    let _context = runtime.enter();
    let recipients = arguments.parsed_recipients().map_err(|cause| Failure::new(USAGE, cause))?;
    let client = client(&arguments)?;
    let unusable = |cause: anyhow::Error| Failure::new(USAGE, cause.context(format!("cannot use {to}")));
    if arguments.follow {
        let destination = arguments.destination().map_err(unusable)?;
        let _new = destination.create_folder().map_err(unusable)?;
        return follow::run(arguments, client, destination);
    }
    let mut destination = Destination::open(to, arguments.instance_role).map_err(unusable)?;
    let backup = FullBackup { client: &client, to, recipients: recipients.as_ref(), check: arguments.checks() };
    let name = backup.store(client.configured_endpoints(), &mut destination, |_| Ok(()))?;
    Ok(arguments.keep.map_or(Ok(()), |keep| inventory::remove_expired(&destination, &name, keep.get()))?)
}

/// Rejects options on the command line that would have no effect. clap's own conflicts would also
/// reject their environment variables, which are only defaults.
fn refuse_unused(arguments: &Arguments, matches: &ArgMatches) -> anyhow::Result<()> {
    let is_given = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
    if arguments.node.dir.is_some() || arguments.node.config.is_some() {
        for id in ["endpoints", "ca", "cert", "key"] {
            ensure!(
                !is_given(id),
                "--{id} cannot be used with --dir or --config, which connect to that node with its own certificate; omit one of them"
            );
        }
    } else {
        ensure!(!is_given("data_dir"), "--data-dir needs --dir or --config; to store backups in a directory, use --to");
    }
    ensure!(
        arguments.follow || !is_given("full_every"),
        "--full-every applies only to --follow; add that option, or omit it"
    );
    ensure!(arguments.full_every != Some(Duration::ZERO), "--full-every must be longer than zero, such as 24h");
    if is_given("instance_role") {
        ensure!(arguments.to.starts_with("s3://"), "--instance-role applies only to s3://BUCKET/PREFIX; omit it");
        ensure!(
            std::env::var_os("AWS_ACCESS_KEY_ID").is_none(),
            "AWS_ACCESS_KEY_ID would take precedence over --instance-role; unset the access keys, or omit the option"
        );
    }
    Ok(())
}

fn client(arguments: &Arguments) -> Result<Client, Failure> {
    if arguments.node.dir.is_some() || arguments.node.config.is_some() {
        let config = arguments.node.load()?;
        // The address in the configuration may be outdated.
        let own = config.local_client_address().to_string();
        // A follower must get its full backups while this node is down too.
        let others = config.cluster.members.iter().filter(|it| arguments.follow && it.id != config.node.id);
        return node::client(&config, std::iter::once(own).chain(others.map(|it| it.client.clone())));
    }
    let (Some(authority), Some(certificate), Some(key)) =
        (arguments.ca.clone(), arguments.cert.clone(), arguments.key.clone())
    else {
        return Err(Failure::new(
            USAGE,
            anyhow!("--endpoints needs --ca, --cert and --key; `. out/admin/env` sets them"),
        ));
    };
    let credentials = Credentials::load(&CredentialPaths { authority, certificate, key }).map_err(StartError::from)?;
    let client = Client::builder().endpoints(arguments.endpoints.clone()).credentials(credentials).build();
    client.map_err(|cause| Failure::new(USAGE, cause))
}
