//! The options that every command accepts.

use crate::connection::session::Session;
use crate::connection::settings::GivenFlags;
use clap::builder::{OsStringValueParser, TypedValueParser};
use clap::{Args, ValueEnum};
use protocol::formats::parse_exact_duration;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

/// The flags of every command. A flag overrides its environment variable, which overrides the
/// context.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// Client addresses of one or more nodes; one address is enough
    #[arg(long, global = true, env = "RAFTKV_ENDPOINTS", value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) endpoints: Vec<String>,
    /// The cluster's CA certificate
    #[arg(long, global = true, env = "RAFTKV_CA", value_name = "FILE", value_parser = path())]
    pub(crate) ca: Option<PathBuf>,
    /// The client's certificate
    #[arg(long, global = true, env = "RAFTKV_CERT", value_name = "FILE", value_parser = path())]
    pub(crate) cert: Option<PathBuf>,
    /// The client's private key
    // A separate ID distinguishes this option from the positional KEY of some commands.
    #[arg(id = "key_file", long = "key", global = true, env = "RAFTKV_KEY", value_name = "FILE", value_parser = path())]
    pub(crate) key: Option<PathBuf>,
    /// Use this context instead of the current one; see `raftkv-cli context`. When given on the
    /// command line, the context takes precedence over environment variables
    #[arg(long, global = true, env = "RAFTKV_CONTEXT", value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// The request timeout, such as 500ms, 5s or 1m
    #[arg(long, global = true, env = "RAFTKV_TIMEOUT", value_name = "DURATION", default_value = "5s", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// The output format. The default depends on the command and on whether the output goes to a
    /// terminal. For commands without a table, such as put, table is the same as plain
    #[arg(short, long, global = true, value_enum, value_name = "FORM")]
    pub(crate) output: Option<Format>,
    /// Log to standard error; RUST_LOG sets the log filter
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// Which global options were on the command line.
    #[arg(skip)]
    pub(crate) given: GivenFlags,
    /// The number of connections to each node. Only `bench` needs more than one.
    #[arg(skip = 1_usize)]
    pub(crate) connections: usize,
    /// The connections of a shell, shared by its commands.
    #[arg(skip)]
    pub(crate) session: Option<Arc<Session>>,
}

#[cfg(test)]
impl Globals {
    /// Returns options with only the endpoints set, for tests.
    pub(crate) fn of(endpoints: &[&str]) -> Globals {
        Globals {
            endpoints: endpoints.iter().map(|endpoint| (*endpoint).to_owned()).collect(),
            ca: None,
            cert: None,
            key: None,
            context: None,
            timeout: Duration::from_secs(1),
            output: None,
            verbose: false,
            given: GivenFlags::default(),
            connections: 1,
            session: None,
        }
    }
}

/// The output format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Format {
    /// For people: aligned columns
    Table,
    /// For programs: one JSON object per line
    Json,
    /// For shell scripts: tab-separated fields, or raw bytes
    Plain,
}

/// Parses a duration that is greater than zero.
fn timeout(text: &str) -> Result<Duration, String> {
    match parse_exact_duration(text)? {
        Duration::ZERO => Err("the duration must be greater than zero".to_owned()),
        more => Ok(more),
    }
}

/// Returns a parser for a path, which may be empty. An empty environment variable counts as not
/// set; [`settings`](crate::connection::settings) handles that.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}
