//! `raftkv check`: finds the problems that would keep a node from starting, without starting it.
//!
//! The command changes nothing, so it can run while the node does. It reports all problems at once,
//! and exits with the code that `raftkv start` would use for the first of them.

mod data;
mod disk;
mod members;
mod ports;
mod report;

use super::Failure;
use super::node::{NodeArguments, become_owner};
use super::start::log_filter;
use anyhow::anyhow;
use protocol::formats::{date, unix_seconds};
use raftkv::Configuration;
use raftkv::launch::preflight;
use replica::disk::marker::FIRST_START;
use replica::errors::exit::{TLS, USAGE};
use report::{Report, Section};
use std::time::SystemTime;
use storage::identity::{DataDirectory, DirectoryError};

#[derive(clap::Args)]
#[command(after_help = "The command changes nothing, and the node may be running. If root runs it, it switches to the
owner of the data directory. It exits with code 0 if there are only warnings, and otherwise with the
code that `raftkv start` uses for the first error. A setting that would keep the node from connecting
to the members that are running is an error too, with code 2.

Example:
  raftkv check --dir n1
  raftkv check --config /etc/raftkv/raftkv.toml --data-dir /var/lib/raftkv && systemctl restart raftkv")]
pub(crate) struct Arguments {
    #[command(flatten)]
    node: NodeArguments,
}

/// The process that has locked the data directory.
#[derive(Clone, Copy)]
struct RunningNode {
    process: Option<u32>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let config = arguments.node.load()?;
    if config.node.data_dir.is_dir() {
        // Root can read files that the node cannot.
        become_owner(&config)?;
    }
    let running = match DataDirectory::check_unused(&config.node.data_dir) {
        Err(DirectoryError::InUse { holder, .. }) => Some(RunningNode { process: holder }),
        // The check of the disk reports a lock that cannot be opened.
        Ok(()) | Err(_) => None,
    };
    let mut report = Report::default();
    check_configuration(&config, &arguments.node, &mut report.section("configuration"));
    check_certificates(&config, &mut report.section("certificates"));
    ports::check(&config, running, &mut report.section("ports"));
    members::check(&config, &mut report.section("members"));
    if disk::check(&config, running.is_none(), &mut report.section("disk")) {
        data::check(&config, running, &mut report.section("data"));
    }
    report.finish(&config.own_member().name, if running.is_some() { "restart" } else { "start" })
}

fn check_configuration(config: &Configuration, node: &NodeArguments, section: &mut Section<'_>) {
    let path = node.path();
    if config.node.data_dir.join(FIRST_START).exists()
        && let Err(error) = config.check_new(&path)
    {
        section.error(Failure::new(USAGE, error));
    }
    let level = &config.logging.level;
    match log_filter::parse(level) {
        Ok(_) => log_filter::warning(level).into_iter().for_each(|warning| section.warning(warning)),
        Err(cause) => section.error(Failure::new(USAGE, cause)),
    }
    if !section.has_errors() {
        section.ok(format!("{} describes node {} of cluster {}", path.display(), config.node.id, config.cluster.id));
    }
    preflight::warnings(config).into_iter().for_each(|warning| section.warning(warning));
}

fn check_certificates(config: &Configuration, section: &mut Section<'_>) {
    let certificates = match preflight::certificates(config) {
        Ok(certificates) => certificates,
        Err(error) => return section.error(error),
    };
    if certificates.is_empty() {
        section.ok("the certificates and keys are usable".to_owned());
    }
    let issuer = config.tls.cert.with_file_name("issuer.crt");
    if issuer.exists() && certificates.iter().all(|certificate| certificate.name != "issuer") {
        let advice = "restore issuer.crt and issuer.key, or remove both so that another voter provides them";
        let cause = anyhow!(
            "{} has no matching key, is revoked or is from another CA, so it cannot renew certificates; {advice}",
            issuer.display()
        );
        section.error(Failure::new(TLS, cause));
    }
    let now = unix_seconds(SystemTime::now());
    for certificate in certificates {
        let (name, expiry) = (certificate.name, date(certificate.expires));
        match certificate.advice {
            Some(advice) if certificate.expires < now => {
                section.error(Failure::new(
                    TLS,
                    anyhow!("the {name} certificate expired at {expiry}; next step: {advice}"),
                ));
            }
            Some(advice) => section.warning(format!("the {name} certificate expires at {expiry}; next step: {advice}")),
            None => section.ok(format!("the {name} certificate is valid until {expiry}")),
        }
    }
}
