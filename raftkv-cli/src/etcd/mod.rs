//! Access to a running etcd cluster, for `migrate`, `import --from-etcd` and `export --to-etcd`.
//!
//! | module | contents |
//! |---|---|
//! | `connection` | calls to etcd, with logins and retries |
//! | `dial` | TCP and TLS |
//! | `pairs`, `changes` | reads key-value pairs, and watches them |
//! | `feed` | reads all changes in order, for both `migrate` and `copy_in` |
//! | `access` | reads users and roles |
//! | `snapshot` | reads the password hashes from a snapshot |
//! | `migrate` | copies keys with their revisions, and cuts over |
//! | `copy_in` | writes etcd's keys to this cluster as new revisions, and follows etcd's changes |
//! | `leases` | keeps the leases of `copy_in` in sync with etcd |
//! | `copy_out` | copies keys to etcd |
//! | `compare` | reports the differences between etcd and this cluster after such a copy |

pub(crate) mod access;
mod changes;
pub(crate) mod compare;
mod connection;
pub(crate) mod copy_in;
pub(crate) mod copy_out;
mod dial;
mod feed;
mod leases;
pub(crate) mod migrate;
mod pairs;
mod snapshot;

pub(crate) use connection::Etcd;

use crate::failure::Failure;
use crate::output::printable;
use clap::{Arg, Args};
use client::{Client, Range, Scan};
use indicatif::{ProgressBar, ProgressStyle};
use std::io::{self, IsTerminal};
use std::path::PathBuf;

/// The options for connecting to etcd.
#[derive(Debug, Clone, Default, Args)]
#[command(next_help_heading = "Options for etcd")]
pub(crate) struct EtcdOptions {
    /// Use TLS and trust this CA. Without this option, an https endpoint is verified against the
    /// system's CAs
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// The client certificate to present to etcd
    #[arg(long, value_name = "FILE", requires = "etcd_key")]
    etcd_cert: Option<PathBuf>,
    /// The private key of the client certificate for etcd
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// The etcd user to log in as. If the password is omitted, it is read from standard input
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    etcd_user: Option<String>,
}

impl EtcdOptions {
    /// Makes these options depend on the option `endpoints`. clap waives a requirement if an option
    /// that conflicts with the required option is present, so those `conflicts` apply here too.
    pub(crate) fn only_with(endpoints: &'static str, conflicts: &'static [&'static str]) -> impl Fn(Arg) -> Arg {
        move |option| {
            let is_own = option.get_id().as_str().starts_with("etcd_");
            if is_own { option.requires(endpoints).conflicts_with_all(conflicts) } else { option }
        }
    }

    /// Rejects certificates if no endpoint would use them. The user expects TLS, but the keys and the
    /// password would be sent without it.
    pub(crate) fn check_use_of_tls(&self, endpoints: &str) -> Result<(), Failure> {
        let has_certificates = self.etcd_ca.is_some() || self.etcd_cert.is_some();
        let mut listed = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty()).peekable();
        if has_certificates && listed.peek().is_some() && listed.all(|endpoint| endpoint.starts_with("http://")) {
            return Err(Failure::usage("--etcd-ca, --etcd-cert and --etcd-key need TLS, but http:// turns it off")
                .with_next("write the endpoints with https://, or omit these options"));
        }
        Ok(())
    }
}

/// Formats a count with its noun, such as "1 key" or "2 keys".
pub(crate) fn format_count(count: u64, what: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {what}{plural}")
}

/// Lists names from etcd, which may contain any characters.
fn format_names(names: &[impl AsRef<str>]) -> String {
    let names: Vec<String> = names.iter().map(|name| printable(name.as_ref().as_bytes(), 64)).collect();
    names.join(", ")
}

/// Counts the keys of a scan in this cluster.
async fn count_keys(client: &Client, scan: Scan) -> Result<u64, Failure> {
    let mut scan = client.scan(scan.count_only()).await?;
    while scan.next().await?.is_some() {}
    Ok(scan.summary().map_or(0, |summary| summary.count))
}

/// Returns a progress bar for the given number of keys.
fn progress(keys: u64) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let template = "{bar:32} {percent}% {human_pos}/{human_len} keys ({eta} left)";
    ProgressBar::new(keys).with_style(ProgressStyle::with_template(template).expect("the template is well-formed"))
}

fn is_within(range: &Range, key: &[u8]) -> bool {
    range.start <= key && range.end.as_ref().is_none_or(|end| key < end)
}
