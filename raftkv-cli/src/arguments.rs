//! The command line and its help.

use crate::commands::{
    audit, auth, bench, cert, compact, completions, context, dashboard, del, elect, export, get, import, leader, lease,
    lock, login, man, member, put, receipt, role, scan, shell, snapshot, status, token, txn, user, watch,
};
use crate::failure::{Code, Failure};
use crate::habits;
use crate::output::Format;
use crate::quoting::quoted;
use crate::session::Session;
use crate::settings::Given;
use crate::source::bytes_of;
use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, Args, CommandFactory, FromArgMatches, Parser, Subcommand};
use client::notation::{LEASE_ID_MAX, level};
use client::{LEASE_TTL_MAX, LEASE_TTL_MIN, Level, Range};
use humantime::format_duration;
use std::ffi::{OsStr, OsString};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  other error
  2  usage error, missing file, or key or value too large
  3  key or lease not found
  4  precondition failed, or already exists
  5  unavailable or overloaded: the write was certainly not applied
  6  timed out: the outcome of the write is unknown
  7  TLS or permission error
  8  refused as unsafe
  9  corruption or failed verification

lock NAME -- CMD exits with the exit code of CMD, or with 127 if CMD is not found and 126 if it cannot be run.

Examples:
  . /tmp/demo/env                                set endpoints and certificates
  raftkv-cli context add demo --from /tmp/demo   or keep them under a name
  raftkv-cli put color green
  raftkv-cli get color
  raftkv-cli put photo @photo.jpg && raftkv-cli get photo > copy.jpg
  raftkv-cli scan --prefix service/
  raftkv-cli watch --prefix service/
  raftkv-cli status
  raftkv-cli shell";

/// Read and write a raftkv cluster.
#[derive(Debug, Parser)]
#[command(name = "raftkv-cli", version, after_help = EXIT_CODES, disable_help_subcommand = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Arguments {
    /// Parses a command line, with the program's name first, and notes which global options it had.
    pub(crate) fn parse_line(line: impl IntoIterator<Item = OsString>) -> Result<Arguments, clap::Error> {
        let line: Vec<OsString> = line.into_iter().collect();
        let mut command = Arguments::command();
        let matches = command.try_get_matches_from_mut(&line).map_err(|error| {
            // A usage line should name only options that were typed, not those from the
            // environment.
            let without = Arguments::command().mut_args(|argument| argument.env(None));
            habits::with_tip(without.try_get_matches_from(&line).err().unwrap_or(error), &line)
        })?;
        let mut arguments = Arguments::from_arg_matches(&matches).map_err(|error| error.format(&mut command))?;
        arguments.globals.given = Given::of(&matches);
        Ok(arguments)
    }
}

/// Flags of every command. A flag wins over its environment variable, and that over the context.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Global options")]
pub(crate) struct Globals {
    /// Client addresses of one or more nodes; one is enough
    #[arg(long, global = true, env = "RAFTKV_ENDPOINTS", value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) endpoints: Vec<String>,
    /// The cluster's CA certificate
    #[arg(long, global = true, env = "RAFTKV_CA", value_name = "FILE", value_parser = path())]
    pub(crate) ca: Option<PathBuf>,
    /// The client's certificate
    #[arg(long, global = true, env = "RAFTKV_CERT", value_name = "FILE", value_parser = path())]
    pub(crate) cert: Option<PathBuf>,
    /// The client's private key
    // The name of its own keeps it apart from the positional KEY of commands.
    #[arg(id = "key_file", long = "key", global = true, env = "RAFTKV_KEY", value_name = "FILE", value_parser = path())]
    pub(crate) key: Option<PathBuf>,
    /// Use this context instead of the current one; see `raftkv-cli context`. Given on the command
    /// line, it takes precedence over environment variables
    #[arg(long, global = true, env = "RAFTKV_CONTEXT", value_name = "NAME")]
    pub(crate) context: Option<String>,
    /// How long a request may take, like 500ms, 5s or 1m
    #[arg(long, global = true, env = "RAFTKV_TIMEOUT", value_name = "DURATION", default_value = "5s", value_parser = timeout)]
    pub(crate) timeout: Duration,
    /// The output format. The default depends on the command and on whether the output goes to a
    /// terminal. For commands without a table, such as put, table is the same as plain
    #[arg(short, long, global = true, value_enum, value_name = "FORM")]
    pub(crate) output: Option<Format>,
    /// Write a log to standard error; RUST_LOG sets what is logged
    #[arg(short, long, global = true)]
    pub(crate) verbose: bool,
    /// Which global options were on the command line.
    #[arg(skip)]
    pub(crate) given: Given,
    /// The connections of a shell, shared by its commands.
    #[arg(skip)]
    pub(crate) session: Option<Arc<Session>>,
}

#[cfg(test)]
impl Globals {
    /// Only endpoints. For tests.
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
            given: Given::default(),
            session: None,
        }
    }
}

/// The commands.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(alias = "set")]
    Put(put::PutArguments),
    Get(get::GetArguments),
    #[command(aliases = ["rm", "delete"])]
    Del(del::DelArguments),
    Scan(scan::ScanArguments),
    Watch(watch::WatchArguments),
    Txn(txn::TxnArguments),
    /// Manage leases
    ///
    /// A lease has a time to live. When it expires, the keys that are attached to it are deleted.
    ///
    /// Without a command, lists the leases.
    Lease {
        #[command(subcommand)]
        command: Option<lease::LeaseCommand>,
    },
    Lock(lock::LockArguments),
    Elect(elect::ElectArguments),
    /// Show the status of every node
    ///
    /// Asks all members, not only the given endpoints. Says how many more may fail, what is wrong,
    /// and what to do next. Exits with 0 if a leader is known and a majority of the voters answers,
    /// and with 5 otherwise. `-o json` prints one object per line for each node.
    ///
    /// On a terminal, each node takes one line, and columns that do not fit are left out. If the
    /// terminal has at least 120 columns, or the output does not go to a terminal, the table also
    /// shows the first digits of the state hash. Nodes with the same APPLIED index must have the
    /// same HASH. `-o json` has the full hash.
    Status(status::StatusArguments),
    /// Like status, for monitoring: also exits with 7 if a certificate expires within 30 days
    Health(status::StatusArguments),
    Dashboard(dashboard::DashboardArguments),
    /// Manage the members of the cluster
    ///
    /// Without a command, lists the members. A change is refused with exit code 8 if too few voters
    /// could be reached for a quorum afterwards. The quorums before and after the change are shown.
    Member {
        #[command(subcommand)]
        command: Option<member::MemberCommand>,
    },
    /// Show or transfer leadership
    ///
    /// Without a command, shows the leader.
    Leader {
        #[command(subcommand)]
        command: Option<leader::LeaderCommand>,
    },
    /// Manage certificates
    ///
    /// Without a command, lists those of the nodes.
    Cert {
        #[command(subcommand)]
        command: Option<cert::CertCommand>,
    },
    Login(login::LoginArguments),
    /// Manage tokens: for the HTTP API, for logins, and for new members
    ///
    /// Without a command, lists them.
    Token {
        #[command(subcommand)]
        command: Option<token::TokenCommand>,
    },
    /// Manage users
    ///
    /// A user is a name: that of a client certificate or of a token. While access control is on,
    /// users may do what their roles allow. See `raftkv-cli role` and `raftkv-cli auth`.
    ///
    /// Without a command, lists the users.
    User {
        #[command(subcommand)]
        command: Option<user::UserCommand>,
    },
    /// Manage roles and what they allow
    ///
    /// The role `root` always exists and allows everything.
    ///
    /// Without a command, lists the roles.
    Role {
        #[command(subcommand)]
        command: Option<role::RoleCommand>,
    },
    /// Switch access control on or off
    ///
    /// Without a command, shows whether it is on.
    Auth {
        #[command(subcommand)]
        command: Option<auth::AuthCommand>,
    },
    #[command(alias = "compaction")]
    Compact(compact::CompactArguments),
    /// Save and check backups
    #[command(subcommand)]
    Snapshot(snapshot::SnapshotCommand),
    /// Get and check proofs of writes
    ///
    /// A receipt shows to anybody, without the cluster, that a majority wrote a value to a key. It
    /// needs `audit enable`.
    #[command(subcommand)]
    Receipt(receipt::ReceiptCommand),
    Audit(audit::AuditArguments),
    Import(import::ImportArguments),
    Export(export::ExportArguments),
    /// Measure throughput and latency
    #[command(subcommand)]
    Bench(bench::BenchCommand),
    /// Manage contexts: saved connection settings of clusters
    ///
    /// A context stores the endpoints and certificate paths of one cluster. Command-line options
    /// and environment variables take precedence over the current context. Contexts are stored in
    /// $RAFTKV_CONTEXTS, or else in raftkv/contexts.toml under $XDG_CONFIG_HOME or ~/.config.
    ///
    /// Without a command, lists the contexts.
    Context {
        #[command(subcommand)]
        command: Option<context::ContextCommand>,
    },
    Shell(shell::ShellArguments),
    Completions(completions::CompletionsArguments),
    Man(man::ManArguments),
    /// Show the version of this program, and of the nodes if endpoints are given
    ///
    /// Exits with 5 if endpoints are given and no node answers.
    Version,
}

/// A duration above zero.
fn timeout(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("give more than zero".to_owned()),
        more => Ok(more),
    }
}

/// A duration with its unit.
pub(crate) fn duration(text: &str) -> Result<Duration, String> {
    humantime::parse_duration(text).map_err(|cause| format!("{cause}; write it like 500ms, 5s or 1m"))
}

/// A duration with its unit, or a number of seconds.
pub(crate) fn duration_or_seconds(text: &str) -> Result<Duration, String> {
    text.parse().map_or_else(|_| duration(text), |seconds| Ok(Duration::from_secs(seconds)))
}

/// A time to live, within the limits of every node. A number alone is seconds, as in other stores.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    match duration_or_seconds(text)? {
        short if short < LEASE_TTL_MIN => {
            Err(format!("the shortest time to live is {}", format_duration(LEASE_TTL_MIN)))
        }
        long if long > LEASE_TTL_MAX => Err(format!("the longest time to live is {}s", LEASE_TTL_MAX.as_secs())),
        ttl => Ok(ttl),
    }
}

/// A path, which may be empty. An empty environment variable counts as not set;
/// [`settings`](crate::settings) handles that.
fn path() -> impl TypedValueParser<Value = PathBuf> {
    OsStringValueParser::new().map(PathBuf::from)
}

/// A key, in any encoding, but not empty. An empty key usually comes from a variable that is not
/// set.
pub(crate) fn key() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(|key| if key.is_empty() { Err("a key has at least one byte") } else { Ok(key) })
}

/// The keys that a command is about: one, those with a prefix, or a range.
#[derive(Debug, Args)]
#[group(id = "what", required = true, multiple = false)]
pub(crate) struct KeysArguments {
    /// The key: any bytes
    #[arg(value_name = "KEY", value_parser = key())]
    pub(crate) key: Option<OsString>,
    /// All keys with this prefix; "" means all keys
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<OsString>,
    /// All keys from FROM (inclusive) to TO (exclusive)
    #[arg(long, num_args = 2, value_names = ["FROM", "TO"])]
    pub(crate) range: Option<Vec<OsString>>,
}

impl KeysArguments {
    pub(crate) fn range(&self) -> Result<Range, Failure> {
        let bytes = |argument: &OsString| bytes_of(argument.clone());
        match (&self.key, &self.prefix, self.range.as_deref()) {
            (Some(key), _, _) => Ok(Range::key(bytes(key))),
            (None, Some(prefix), _) => Ok(Range::prefix(bytes(prefix))),
            (None, None, Some(ends)) => range(ends),
            (None, None, None) => unreachable!("clap wants exactly one of key, prefix and range"),
        }
    }
}

/// The keys of `--range FROM TO`. An empty range is refused: it is a mistake that would look like
/// "no keys found".
fn range(ends: &[OsString]) -> Result<Range, Failure> {
    let [from, to] = ends else { unreachable!("clap takes two values for a range, not {}", ends.len()) };
    let range = Range::between(bytes_of(from.clone()), bytes_of(to.clone()));
    if !range.is_empty() {
        return Ok(range);
    }
    let (from, to) = (quoted(from), quoted(to));
    let failure = Failure::usage(format!("no key lies from {from} (inclusive) to {to} (exclusive)"));
    Err(failure.with_next(if from == to {
        "an end after the beginning; KEY alone, for one key; --prefix, for all that begin with it".to_owned()
    } else {
        format!("--range {to} {from}, if the ends have changed places")
    }))
}

/// The name of a lock or an election. Its keys start with it.
pub(crate) fn name() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new()
        .try_map(|name| if name.is_empty() { Err("a name has at least one byte") } else { Ok(name) })
}

/// The number of a lease.
pub(crate) fn lease_id(text: &str) -> Result<u64, String> {
    let in_range = text.parse().ok().filter(|id| (1..=LEASE_ID_MAX).contains(id));
    in_range.ok_or_else(|| format!("leases have numbers from 1 to {LEASE_ID_MAX}"))
}

/// [`level`], with completions for the shell.
#[derive(Debug, Clone)]
pub(crate) struct LevelParser;

impl TypedValueParser for LevelParser {
    type Value = Level;

    fn parse_ref(&self, command: &clap::Command, argument: Option<&Arg>, value: &OsStr) -> Result<Level, clap::Error> {
        TypedValueParser::parse_ref(&level, command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(["linearizable", "lease", "stale", "local"].into_iter().map(PossibleValue::new)))
    }
}

/// How current a read must be.
#[derive(Debug, Default, Args)]
pub(crate) struct LevelArguments {
    /// Consistency level: linearizable (the default), lease, stale=AGE, or stale (also called
    /// local)
    #[arg(long, value_name = "LEVEL", value_parser = LevelParser, hide_possible_values = true)]
    pub(crate) level: Option<Level>,
    /// Read from a node whose state is at this revision or later; makes this a stale read
    #[arg(long, value_name = "REVISION")]
    pub(crate) at_least_rev: Option<u64>,
}

impl LevelArguments {
    /// The level. With a minimum revision it is always stale, so no other may be given.
    pub(crate) fn level(&self) -> Result<Level, Failure> {
        match (self.level, self.at_least_rev) {
            (None, None) => Ok(Level::Linearizable),
            (None, Some(_)) => Ok(Level::Stale { age_max: None }),
            (Some(level), None) | (Some(level @ Level::Stale { .. }), Some(_)) => Ok(level),
            (Some(Level::Linearizable | Level::Lease), Some(_)) => {
                let message = "--at-least-rev is for stale reads; the others see every acknowledged write anyway";
                Err(Failure::new(Code::Usage, message).with_next("without --level, or without --at-least-rev"))
            }
        }
    }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use clap::error::ErrorKind;

    fn parse(line: &[&str]) -> Result<Arguments, clap::Error> {
        Arguments::try_parse_from([&["raftkv-cli"], line].concat())
    }

    #[test]
    fn the_definition_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn the_help_lists_every_exit_code() {
        let help = Arguments::command().render_help().to_string();
        for code in 0..=9 {
            assert!(help.lines().any(|line| line.starts_with(&format!("  {code}  "))), "{code} is missing: {help}");
        }
    }

    /// Wider lines wrap on a usual terminal and can then no longer be copied.
    #[test]
    fn examples_are_no_wider_than_a_terminal() {
        fn wider(command: &clap::Command) -> Vec<String> {
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            let lines = examples.lines().filter(|line| line.starts_with("  ") && line.chars().count() > 80);
            lines.map(str::to_owned).chain(command.get_subcommands().flat_map(wider)).collect()
        }
        assert_eq!(wider(&Arguments::command()), Vec::<String>::new());
    }

    #[test]
    fn levels() {
        assert_eq!(level("linearizable"), Ok(Level::Linearizable));
        assert_eq!(level("stale"), Ok(Level::Stale { age_max: None }));
        assert_eq!(level("stale=1500ms"), Ok(Level::Stale { age_max: Some(Duration::from_millis(1500)) }));
        assert_eq!(level("lease"), Ok(Level::Lease));
        for bad in ["", "lease=1s", "stale=", "stale=5", "linearizable=1s"] {
            assert!(level(bad).is_err(), "{bad:?} was taken for a level");
        }
    }

    #[test]
    fn a_range_that_can_hold_nothing_is_refused_with_both_its_ends() {
        let of = |from: &str, to: &str| range(&[from.into(), to.into()]);
        assert_eq!(of("a", "b").unwrap(), Range::between("a", "b"));
        let inverted = of("b c", "a").unwrap_err();
        assert_eq!(inverted.code, Code::Usage);
        assert_eq!(inverted.cause, "no key lies from 'b c' (inclusive) to a (exclusive)");
        assert_eq!(inverted.next.as_deref(), Some("--range a 'b c', if the ends have changed places"));
        assert!(of("a", "a").unwrap_err().next.is_some_and(|next| next.contains("KEY alone")));
        assert_eq!(of("a", "").unwrap_err().code, Code::Usage);
    }

    #[test]
    fn keys_are_named_in_three_ways() {
        let of = |key: Option<&str>, prefix: Option<&str>, ends: Option<[&str; 2]>| {
            let range = ends.map(|ends| ends.map(Into::into).to_vec());
            KeysArguments { key: key.map(Into::into), prefix: prefix.map(Into::into), range }.range().unwrap()
        };
        assert_eq!(of(Some("k"), None, None), Range::key("k"));
        assert_eq!(of(None, Some("k/"), None), Range::prefix("k/"));
        assert_eq!(of(None, None, Some(["a", "m"])), Range::between("a", "m"));
    }

    #[test]
    fn a_least_revision_makes_a_read_stale() {
        let stale = Level::Stale { age_max: None };
        let level_at_least = |level, at_least_rev| LevelArguments { level, at_least_rev }.level();
        assert_eq!(level_at_least(None, None).unwrap(), Level::Linearizable);
        assert_eq!(level_at_least(Some(Level::Linearizable), None).unwrap(), Level::Linearizable);
        assert_eq!(level_at_least(None, Some(3)).unwrap(), stale);
        let aged = Level::Stale { age_max: Some(Duration::from_secs(1)) };
        assert_eq!(level_at_least(Some(aged), Some(3)).unwrap(), aged);
        for other in [Level::Lease, Level::Linearizable] {
            assert_eq!(level_at_least(Some(other), Some(3)).unwrap_err().code, Code::Usage);
        }
    }

    #[test]
    fn global_flags_may_stand_before_and_after_the_command() {
        for line in [["--timeout", "2s", "get", "k"], ["get", "k", "--timeout", "2s"]] {
            assert_eq!(parse(&line).unwrap().globals.timeout, Duration::from_secs(2), "{line:?}");
        }
        let endpoints = parse(&["--endpoints", "a:1,b:2", "status"]).unwrap().globals.endpoints;
        assert_eq!(endpoints, ["a:1", "b:2"]);
    }

    #[test]
    fn bad_values_are_usage_errors() {
        for line in [
            vec!["get", "k", "--timeout", "0s"],
            vec!["get", "k", "--timeout", "5"],
            vec!["get", "k", "--rev", "-1"],
            vec!["get"],
            vec!["put"],
            vec!["put", "", "v"],
            vec!["get", ""],
            vec!["del", ""],
            vec!["watch", ""],
            vec!["lock", ""],
            vec!["elect", "", "v"],
            vec!["del"],
            vec!["del", "k", "--prefix", "p"],
            vec!["del", "k", "--range", "a", "b"],
            vec!["del", "--range", "a"],
            vec!["scan", "--keys-only", "--count"],
            vec!["scan", "--sort", "colour"],
            vec!["scan", "--count", "--total"],
            vec!["compact"],
            vec!["compact", "0"],
            vec!["put", "k", "v", "--if-absent", "--if-rev", "3"],
            vec!["bench", "put", "--clients", "0"],
            vec!["watch"],
            vec!["watch", "k", "--prefix", "p"],
            vec!["watch", "k", "--from-rev", "0"],
            vec!["watch", "k", "--count", "0"],
            vec!["put", "k", "v", "--lease", "7", "--ttl", "10s"],
            vec!["put", "k", "v", "--ttl", "500ms"],
            vec!["lock", "n", "--ttl", "500ms"],
            vec!["elect", "n", "v", "--ttl", "0s"],
            vec!["lease", "grant", "999ms"],
            vec!["lease", "revoke"],
            vec!["lease", "revoke", "0"],
            vec!["lease", "grant", "60s", "--id", "0"],
            vec!["lease", "grant", "60s", "--id", "9223372036854775808"],
            vec!["put", "k", "v", "--lease", "9223372036854775808"],
            vec!["put", "k", "v", "--lease", "0"],
            vec!["lock"],
            vec!["lock", "n", "sh"],
            vec!["elect"],
            vec!["nonsense"],
        ] {
            let error = parse(&line).unwrap_err();
            assert_eq!(error.exit_code(), 2, "{line:?}");
            assert_ne!(error.kind(), ErrorKind::DisplayHelp, "{line:?}");
        }
    }

    #[test]
    fn a_time_to_live_is_one_that_nodes_take() {
        for (text, lasts) in
            [("1s", Some(LEASE_TTL_MIN)), ("9000000000s", Some(LEASE_TTL_MAX)), ("999ms", None), ("9000000001s", None)]
        {
            assert_eq!(ttl(text).ok(), lasts, "{text}");
        }
        assert_eq!(ttl("500ms"), Err("the shortest time to live is 1s".to_owned()));
        assert_eq!(ttl("60"), Ok(Duration::from_secs(60)));
        assert_eq!(ttl("soon"), duration("soon"), "what is wrong with a duration is told as of any other");
    }

    #[test]
    fn leases_have_numbers_that_etcd_has_too() {
        assert_eq!(lease_id("9223372036854775807"), Ok(LEASE_ID_MAX));
        for bad in ["0", "-1", "9223372036854775808", "99999999999999999999", "seven"] {
            let problem = lease_id(bad).unwrap_err();
            assert_eq!(problem, "leases have numbers from 1 to 9223372036854775807", "{bad}");
        }
    }

    #[test]
    fn a_negative_number_is_a_value_and_other_dashes_go_after_two_dashes() {
        let Command::Put(put) = parse(&["put", "balance", "-5"]).unwrap().command else { panic!("not put") };
        assert_eq!(put.value.unwrap(), "-5");
        let Command::Put(put) = parse(&["put", "k", "--prev", "--", "--v"]).unwrap().command else { panic!("not put") };
        assert_eq!((put.value.unwrap().to_str(), put.prev), (Some("--v"), true));
    }
}
