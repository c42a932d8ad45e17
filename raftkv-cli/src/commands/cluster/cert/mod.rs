//! `cert`: shows, renews and revokes certificates, and replaces the CA.

mod clients;
mod files;
mod nodes;
mod rotate;

use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::connection::{connect, settings};
use crate::failure::Failure;
use crate::output::{Output, print_stderr, table, write_table};
use clap::{Args, Subcommand};
use nodes::Nodes;
use pki::authority_directory::AuthorityDirectory;
use pki::check_lifetime;
use protocol::formats::date;
use protocol::formats::parse_exact_duration;
use serde_json::json;
use std::path::PathBuf;
use std::time::Duration;
use transport::Renewal;

/// The subcommands of `cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// List the certificates of every node, and when they expire
    List,
    /// List the certificates of clients, and the revocations
    ///
    /// The CA keeps no record of the certificates that it issues, so this lists the certificates with
    /// which clients have connected since each node started.
    Clients,
    Revoke(clients::RevokeArguments),
    Renew(RenewArguments),
    RotateCa(rotate::RotateArguments),
}

/// Renew the certificates of all nodes while they run, and your own
///
/// Give the CA's directory as --ca DIR. Each node generates new keys, and sends only the public
/// keys over the network. This also works when certificates have expired, and without a quorum.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli cert renew --ca out/ca
  raftkv-cli cert renew --ca out/ca --dir frontend")]
pub(crate) struct RenewArguments {
    #[command(flatten)]
    signing: SigningArguments,
    /// Instead, renew the .crt files in this directory, which belongs to a client or to a node that
    /// does not start. The private keys do not change, and need not be present
    #[arg(long = "dir", value_name = "DIR")]
    pub(crate) dirs: Vec<PathBuf>,
    /// Renew these files even if their dates suggest that this machine's clock is wrong
    #[arg(long, requires = "dirs")]
    trust_clock: bool,
}

/// Options of the commands that use the CA's key.
#[derive(Debug, Args)]
struct SigningArguments {
    /// The directory with ca.crt and ca.key, which `raftkv init` wrote; --ca DIR is the same
    #[arg(long, value_name = "DIR")]
    ca_dir: Option<PathBuf>,
    /// The lifetime of the nodes' certificates, or of those in --dir [default: a node's current
    /// lifetime, and two years for a client]
    #[arg(long, value_name = "DURATION", value_parser = |text: &str| parse_exact_duration(text).and_then(check_lifetime))]
    valid_for: Option<Duration>,
}

impl SigningArguments {
    /// Returns the CA and the settings. If `--ca` names the CA's directory, it is removed from the
    /// settings.
    fn load(&self, globals: &Globals) -> Result<(AuthorityDirectory, Globals), Failure> {
        let (given, globals) = settings::take_ca_directory(globals.clone());
        if let (Some(one), Some(other)) = (&self.ca_dir, &given)
            && one.canonicalize().ok() != other.canonicalize().ok()
        {
            return Err(Failure::usage("--ca and --ca-dir name different directories").with_next("omit one of them"));
        }
        let directory = self.ca_dir.clone().or(given).ok_or_else(|| {
            Failure::usage("this command needs the CA's key")
                .with_next("--ca DIR, with the directory `ca` that `raftkv init` wrote (ca.crt and ca.key)")
        })?;
        Ok((AuthorityDirectory::load(&directory).map_err(ca_directory_failure)?, settings::complete(globals)?))
    }
}

fn ca_directory_failure(error: client::NodeDirectoryError) -> Failure {
    Failure::from(error)
        .with_next("--ca DIR, with ca.crt and ca.key as `raftkv init` wrote them, on a disk with free space")
}

/// Runs a `cert` subcommand. The settings in `globals` are not complete yet, because `--ca` may
/// name a directory here.
pub(crate) async fn run(command: CertCommand, globals: &Globals) -> Result<(), Failure> {
    match command {
        CertCommand::List => list(&settings::complete(globals.clone())?).await,
        CertCommand::Clients => clients::list(&settings::complete(globals.clone())?).await,
        CertCommand::Revoke(arguments) => clients::revoke(&arguments, &settings::complete(globals.clone())?).await,
        CertCommand::Renew(arguments) => renew(&arguments, globals).await,
        CertCommand::RotateCa(arguments) => rotate::run(&arguments, globals).await,
    }
}

async fn renew(arguments: &RenewArguments, globals: &Globals) -> Result<(), Failure> {
    let ((ca, globals), lifetime) = (arguments.signing.load(globals)?, arguments.signing.valid_for);
    let has_expired = files::has_expired(ca.current());
    let warn_if_expired = || {
        if has_expired {
            print_stderr(
                "The CA has expired, so HTTPS clients reject it. Once all nodes are running, replace it: raftkv-cli cert rotate-ca --ca DIR",
            );
        }
    };
    if !arguments.dirs.is_empty() {
        arguments.dirs.iter().try_for_each(|dir| files::renew_directory(&ca, dir, lifetime, arguments.trust_clock))?;
        warn_if_expired();
        return Ok(());
    }
    let nodes = Nodes::find(&ca.trusted_pem(), ca.current(), &globals).await?;
    let lifetime = nodes.lifetime(lifetime).await;
    // During a rotation, the issuer certificates belong to the new CA.
    let issuer = ca.next().is_none() && !has_expired;
    let renewal = Renewal { authority: ca.current(), trusted: None, leaves: Some(lifetime), issuer };
    let renewed = nodes.apply(&renewal, "has new certificates").await;
    files::renew_own(&ca, &globals)?;
    warn_if_expired();
    if !ca.current().certificate().allows_issuers() && ca.next().is_none() {
        print_stderr(
            "With this CA the nodes cannot renew their certificates automatically. To enable that, replace the CA: raftkv-cli cert rotate-ca --ca DIR",
        );
    }
    renewed
}

async fn list(globals: &Globals) -> Result<(), Failure> {
    let (client, mut output) = (connect::client(globals)?, Output::escaping());
    let (format, mut outcome) = (output.format(globals), Ok(()));
    let mut rows = table(&["NODE", "CERTIFICATE", "ALGORITHM", "EXPIRES", "RENEWS ITSELF"]);
    for member in connect::all_members(&client).await? {
        let status =
            client.certificates_at(&member.client_address).await.inspect_err(|error| outcome = Err(error.clone()));
        for it in status.unwrap_or_default().certificates {
            let object = json!({
                "node": member.name, "certificate": it.name, "algorithm": it.algorithm, "expires": date(it.expires), "renews": it.renews
            });
            let row = [&*member.name, &it.name, &it.algorithm, &date(it.expires), if it.renews { "yes" } else { "no" }];
            match format {
                Format::Json => output.write(|out| writeln!(out, "{object}"))?,
                Format::Plain => output.write(|out| writeln!(out, "{}", row.join("\t")))?,
                Format::Table => _ = rows.add_row(row),
            }
        }
    }
    if format == Format::Table {
        output.write(|out| write_table(out, &rows))?;
    }
    output.finish().and(outcome.map_err(Failure::from))
}
