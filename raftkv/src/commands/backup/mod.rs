//! `raftkv backup`: takes a single backup, and is meant to be run by a timer.
//!
//! The snapshot is encrypted as it streams from the node to its destination, so an encrypted backup
//! never reaches a disk as plaintext. Older backups are removed only after the new backup has
//! passed two checks: the node has read every row of the backup, and this command has read the
//! stored copy back.

mod destination;
mod environment;
mod location;
mod retention;
mod s3;

use super::node::{self, NodeArguments};
use super::{Failure, progress_bar, runtime, tell, with_causes};
use anyhow::{Context, anyhow, ensure};
use backup::{Header, Recipients};
use clap::parser::ValueSource;
use clap::{ArgMatches, Args};
use client::internal::admin::messages::SnapshotOptions;
use client::internal::snapshot::{ATTEMPTS_MAX, Download};
use client::{Client, CredentialPaths, Credentials};
use destination::{Destination, wait};
use raftkv::StartError;
use replica::internal::exit::{CORRUPTION, USAGE};
use std::io::{self, Write};
use std::num::NonZeroUsize;
use std::path::PathBuf;
use xxhash_rust::xxh3::Xxh3;

#[derive(clap::Args)]
#[command(mut_arg("dir", |dir| dir.required_unless_present("endpoints")))]
#[command(after_help = "With --dir or --config, the command connects to that node with the node's certificate.
Otherwise it connects to --endpoints with a client certificate.
For S3, it reads AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY, AWS_REGION and AWS_ENDPOINT.
An unknown variable whose name starts with RAFTKV_BACKUP is an error.

Example:
  raftkv backup --dir n1 --to /mnt/backups --keep 48
  . out/admin/env && raftkv backup --to s3://backups/raftkv --recipient age1… --keep 48")]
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
    /// Verify the backup: the node reads every row, and the stored file is read back
    #[arg(long)]
    check: bool,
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

pub(crate) fn run(arguments: &Arguments, matches: &ArgMatches) -> Result<(), Failure> {
    refuse_unused(arguments, matches).map_err(|cause| Failure::new(USAGE, cause))?;
    let variables = std::env::vars_os().map(|(name, _)| name.to_string_lossy().into_owned());
    environment::refuse_unknown(&Arguments::augment_args(clap::Command::new("backup")), variables)
        .map_err(|cause| Failure::new(USAGE, cause))?;
    let (to, runtime) = (&arguments.to, runtime()?);
    let _context = runtime.enter();
    let recipients = (!arguments.recipients.is_empty()).then(|| Recipients::parse(&arguments.recipients)).transpose();
    let recipients = recipients.map_err(|cause| Failure::new(USAGE, anyhow!("--recipient: {cause}")))?;
    let client = client(arguments)?;
    let destination = Destination::open(to, arguments.instance_role);
    let mut destination =
        destination.map_err(|cause| Failure::new(USAGE, cause.context(format!("cannot use {to}"))))?;
    let check = arguments.check || arguments.keep.is_some();

    let mut attempt = 1;
    let (name, hash) = loop {
        let mut download = wait(Download::open(&client, SnapshotOptions { stale: false, check }))?;
        let stored = store(&mut download, &destination, recipients.as_ref());
        wait(download.close());
        match stored {
            Err(error) if error.is::<client::Error>() && attempt < ATTEMPTS_MAX => {
                tell(&format!("{error}; restarting the download"))
            }
            Err(error) if destination.drop_checksums_after(&error) => {
                tell(&format!("{}; retrying without checksums, which some S3 servers reject", with_causes(&error)))
            }
            stored => break stored.with_context(|| format!("no backup was stored in {to}, and none was removed"))?,
        }
        attempt += 1;
    };
    if check {
        let mut stored = Hashing(Xxh3::new(), io::sink());
        destination
            .read(&name, &mut stored)
            .with_context(|| format!("cannot read {name} back to verify it; nothing was removed"))?;
        if stored.0.digest128() != hash {
            destination.remove(&name)?;
            return Err(Failure::new(CORRUPTION, anyhow!("the new backup was corrupted in {to}; check that storage")));
        }
    }
    wait(client.record_backup());
    writeln!(io::stdout(), "{}/{name}", to.trim_end_matches('/'))?;
    let Some(keep) = arguments.keep else { return Ok(()) };
    for old in retention::backups_to_delete(&destination.list()?, &name, keep.get()) {
        destination.remove(old)?;
        tell(&format!("removed {old}"));
    }
    Ok(())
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
        return node::client(&config, [config.local_client_address().to_string()]);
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

/// Returns the name of the new file, and the hash of its bytes.
fn store(
    download: &mut Download,
    destination: &Destination,
    recipients: Option<&Recipients>,
) -> anyhow::Result<(String, u128)> {
    let header = Header::read(&mut &download.header()[..])?;
    header.contents.cluster.parse::<transport::ClusterId>()?;
    let name = retention::name_for(&header.contents, recipients.is_some());
    let mut out = Hashing(Xxh3::new(), destination.create(&name, header.file_bytes())?);
    let bar = progress_bar(header.file_bytes());
    let mut copy = |out: &mut dyn Write| {
        out.write_all(download.header())?;
        while let Some(block) = wait(download.next())? {
            out.write_all(&block)?;
            bar.inc(block.len() as u64);
        }
        anyhow::Ok(())
    };
    let written = match recipients {
        Some(recipients) => recipients.encrypt(&mut out).map_err(Into::into).and_then(|mut encrypted| {
            copy(&mut encrypted)?;
            Ok(encrypted.finish().map(drop)?)
        }),
        None => copy(&mut out),
    };
    let Hashing(hash, upload) = out;
    if let Err(error) = written {
        upload.abort();
        return Err(error);
    }
    upload.publish()?;
    Ok((name, hash.digest128()))
}

/// A writer that hashes the bytes that are written through it.
struct Hashing<W>(Xxh3, W);

impl<W: Write> Write for Hashing<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.1.write(bytes).inspect(|written| self.0.update(&bytes[..*written]))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.1.flush()
    }
}
