//! `bench`: measures throughput and latency of puts, gets or both, with clients in a closed loop.
//! `bench watch` measures how quickly watchers receive changes.
//!
//! Each client is a task that sends its next operation when the previous operation completes, so
//! the number of clients is the number of operations in progress. The clients share connections.
//! Latency includes all retries of the client library, and the time that an operation waits for a
//! CPU on this machine. The loop is in the crate `load`.

mod builds;
mod report;
mod watch;

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::options::bytes_of;
use crate::options::{self, duration_or_seconds};
use crate::output::{self, Output};
use crate::process::interrupt;
use bytes::{BufMut, Bytes, BytesMut};
use clap::{Args, Subcommand};
use client::{CONNECTIONS_MAX, Client, Error, Get, Level, MemberStatus, Put};
use load::{Meter, Window};
use parking_lot::Mutex;
use protocol::formats::format_duration;
use report::Report;
use std::ffi::OsString;
use std::io::{self, IsTerminal};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

/// The maximum number of keys. The keys are generated before the run and kept in memory, because
/// generating them during the run would distort the measurement.
const KEYS_MAX: u64 = 4_000_000;
/// Puts cycle through this many values, so that no lower layer benefits from identical values.
/// Fewer values are used if they are large.
const VALUES: usize = 16;
const VALUES_BYTES_MAX: usize = 16 << 20;
/// The maximum durations of the measurement and of the warm-up before it.
const MEASURED_MAX: Duration = Duration::from_secs(86_400);
const WARMUP_MAX: Duration = Duration::from_secs(3600);
/// How many puts are in progress at the same time while the keys for gets are written.
const FILL_WINDOW: usize = 256;

/// The subcommands of `bench`.
#[derive(Debug, Subcommand)]
pub(crate) enum BenchCommand {
    /// Measure puts of random keys
    #[command(after_help = "Example:
  raftkv-cli bench put --clients 64 --conns 4 --value 256 --seconds 10")]
    Put(BenchArguments),
    /// Measure gets of random keys, which are written first
    #[command(after_help = "Example:
  raftkv-cli bench get --clients 64 --conns 4 --seconds 10 --level linearizable")]
    Get {
        #[command(flatten)]
        arguments: BenchArguments,
        /// Consistency level of gets: linearizable, lease, stale=AGE, or stale (also called local)
        ///
        /// Linearizable gets go directly to the leader, and stale ones to the first given endpoint.
        #[arg(long, value_name = "LEVEL", default_value = "linearizable", value_parser = options::LevelParser, hide_possible_values = true)]
        level: Level,
    },
    /// Measure a mix of gets and puts of random keys
    #[command(after_help = "Example:
  raftkv-cli bench mixed --gets 90 --clients 64 --seconds 10")]
    Mixed {
        #[command(flatten)]
        arguments: BenchArguments,
        /// Percentage of gets; the rest are puts
        #[arg(long, value_name = "PERCENT", default_value_t = 80, value_parser = clap::value_parser!(u8).range(1..=99))]
        gets: u8,
        /// Consistency level of gets: linearizable, lease, stale=AGE, or stale (also called local)
        #[arg(long, value_name = "LEVEL", default_value = "linearizable", value_parser = options::LevelParser, hide_possible_values = true)]
        level: Level,
    },
    /// Measure how quickly watchers see the puts of random keys
    ///
    /// Every watcher receives an event for each put. Latency is the time from the start of the put
    /// until a watcher receives its event. Each received event counts as an operation.
    #[command(after_help = "Example:
  raftkv-cli bench watch --watchers 100 --clients 1 --seconds 10")]
    Watch {
        #[command(flatten)]
        arguments: BenchArguments,
        /// Number of watchers; each watches all keys
        #[arg(long, value_name = "N", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=10_000))]
        watchers: u32,
    },
}

/// The options that describe the load.
#[derive(Debug, Clone, Args)]
pub(crate) struct BenchArguments {
    /// Number of clients; each has one operation in progress at a time
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=100_000))]
    pub(crate) clients: u32,
    /// Number of connections to each node, shared by the clients
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=CONNECTIONS_MAX as i64))]
    pub(crate) conns: u32,
    /// Size of each value in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 256, value_parser = clap::value_parser!(u32).range(0..=64 << 20))]
    pub(crate) value: u32,
    /// How long to measure, such as 10s or 1m; a plain number means seconds. Ctrl-C ends it early
    /// and prints the results so far
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_measured_time)]
    pub(crate) seconds: Duration,
    /// Number of different keys
    #[arg(long, value_name = "N", default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..=KEYS_MAX))]
    pub(crate) keys: u64,
    /// How long to run before measuring, in the same format
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_warmup)]
    pub(crate) warmup: Duration,
    /// The prefix of the keys. The keys are not deleted afterwards;
    /// `raftkv-cli del --prefix PREFIX` deletes them and all other keys with this prefix
    #[arg(long, value_name = "PREFIX", default_value = "bench/")]
    pub(crate) prefix: OsString,
    /// Send puts without a session: a put whose response is lost is not retried, and more than
    /// 1,024 puts may be in progress
    #[arg(long)]
    pub(crate) no_session: bool,
}

fn parse_measured_time(text: &str) -> Result<Duration, String> {
    let is_possible = |measured: &Duration| !measured.is_zero() && *measured <= MEASURED_MAX;
    let wanted = || format!("must be greater than zero and at most {}", format_duration(MEASURED_MAX));
    Some(duration_or_seconds(text)?).filter(is_possible).ok_or_else(wanted)
}

fn parse_warmup(text: &str) -> Result<Duration, String> {
    let wanted = || format!("must be at most {}", format_duration(WARMUP_MAX));
    Some(duration_or_seconds(text)?).filter(|warmup| *warmup <= WARMUP_MAX).ok_or_else(wanted)
}

pub(crate) async fn run(command: BenchCommand, globals: &Globals) -> Result<(), Failure> {
    let (mix, load) = match command {
        BenchCommand::Put(load) => (Mix { gets: 0, level: Level::Linearizable }, load),
        BenchCommand::Get { arguments, level } => (Mix { gets: 100, level }, arguments),
        BenchCommand::Mixed { arguments, gets, level } => (Mix { gets, level }, arguments),
        BenchCommand::Watch { arguments, watchers } => return watch::run(&arguments, watchers, globals).await,
    };
    let asks_leader = mix.gets > 0 && !matches!(mix.level, Level::Stale { .. });
    let client =
        if asks_leader { client_for(&load, &with_leader_first(globals).await?)? } else { client_for(&load, globals)? };
    builds::warn_if_unoptimized(&client).await;
    let keys = keys(&load);
    let values = values(load.value as usize);
    if mix.gets > 0 {
        print_if_terminal(&format!("writing {} keys", load.keys));
        fill(&client, &keys, &values).await?;
    }
    let (measured, warmup) = (format_duration(load.seconds), format_duration(load.warmup));
    print_if_terminal(&format!("{} clients for {measured}, after {warmup} of warm-up", load.clients));
    let bench = Arc::new(Bench::new(client, mix, keys, values, Window::after(load.warmup, load.seconds)));
    let clients = (0..load.clients).map(|_| BenchClient(bench.clone()));
    until_interrupted(&bench.window, load::run(&bench.window, &bench.meters, clients)).await?;
    bench.client.close_session().await;
    let reports = bench.reports(&load);
    let mut output = Output::standard();
    let format = globals.output.unwrap_or(Format::Table);
    for (number, report) in reports.iter().enumerate() {
        if number > 0 && format == Format::Table {
            output.write(|out| writeln!(out))?;
        }
        output.write(|out| report.print(out, format))?;
    }
    output.finish()?;
    match bench.last_error() {
        Some(error) if reports.iter().all(|report| report.operations == 0) => Err(error.into()),
        Some(error) => {
            print_if_terminal(&format!("the last error: {error} (endpoint {})", error.endpoint()));
            Ok(())
        }
        None => Ok(()),
    }
}

/// Returns a client with the requested number of connections, and with a session unless sessions
/// are disabled.
fn client_for(load: &BenchArguments, globals: &Globals) -> Result<Client, Failure> {
    let globals = &Globals { connections: load.conns as usize, ..globals.clone() };
    if load.no_session { connect::client_without_session(globals) } else { connect::client(globals) }
}

/// Returns the settings with the leader's endpoint first. A client keeps using the first endpoint
/// that responds, so the result would otherwise depend on the order of the endpoints.
async fn with_leader_first(globals: &Globals) -> Result<Globals, Failure> {
    let lines = connect::client(globals)?.cluster_status().await?;
    let mut globals = globals.clone();
    match leader(&lines) {
        Some(address) => {
            print_if_terminal(&format!("reading from the leader, {address}"));
            globals.endpoints.retain(|endpoint| endpoint.trim() != address);
            globals.endpoints.insert(0, address);
        }
        None => print_if_terminal("no leader is known; reading from the first endpoint"),
    }
    Ok(globals)
}

/// Returns the leader's client address. If several nodes claim to be the leader, the node with the
/// highest term is chosen.
fn leader(lines: &[MemberStatus]) -> Option<String> {
    let answers = lines.iter().filter_map(|line| Some((line, line.status.as_ref().ok()?)));
    let leaders = answers.filter(|(_, status)| status.leader == Some(status.node));
    leaders.max_by_key(|(_, status)| status.term).map(|(line, _)| line.address.clone())
}

/// Runs a load. Ctrl-C ends its window early, so that the measurements so far are reported.
async fn until_interrupted(window: &Window, load: impl Future<Output = Result<(), Failure>>) -> Result<(), Failure> {
    let mut load = std::pin::pin!(load);
    tokio::select! {
        ended = &mut load => return ended,
        interrupted = interrupt::interrupted() => interrupted?,
    }
    window.end_now();
    if window.length().is_zero() {
        return Err(Failure::new(Code::Interrupted, "interrupted before anything was measured"));
    }
    load.await
}

/// Prints a note to standard error, if it is a terminal.
fn print_if_terminal(text: &str) {
    if io::stderr().is_terminal() {
        output::print_stderr(text);
    }
}

fn keys(load: &BenchArguments) -> Vec<Bytes> {
    let prefix = bytes_of(load.prefix.clone());
    (0..load.keys)
        .map(|number| {
            let mut key = BytesMut::with_capacity(prefix.len() + 12);
            key.put_slice(&prefix);
            key.put_slice(format!("{number:012}").as_bytes());
            key.freeze()
        })
        .collect()
}

/// Returns random values. Repeated bytes would compress almost completely, unlike real values.
fn values(bytes: usize) -> Vec<Bytes> {
    let count = (VALUES_BYTES_MAX / bytes.max(1)).clamp(1, VALUES);
    let random = || {
        let mut value = vec![0_u8; bytes];
        rand::fill(value.as_mut_slice());
        value.into()
    };
    std::iter::repeat_with(random).take(count).collect()
}

/// Writes every key once, so that gets find them.
async fn fill(client: &Client, keys: &[Bytes], values: &[Bytes]) -> Result<(), Failure> {
    let mut puts: JoinSet<Result<(), Error>> = JoinSet::new();
    for (number, key) in keys.iter().enumerate() {
        if puts.len() >= FILL_WINDOW
            && let Some(ended) = puts.join_next().await
        {
            ended.expect("a put neither panics nor is cancelled")?;
        }
        let (client, put) = (client.clone(), Put::new(key.clone(), values[number % values.len()].clone()));
        puts.spawn(async move { client.put(put).await.map(|_| ()) });
    }
    while let Some(ended) = puts.join_next().await {
        ended.expect("a put neither panics nor is cancelled")?;
    }
    Ok(())
}

/// The proportion of gets and puts.
#[derive(Debug, Clone, Copy)]
struct Mix {
    /// The percentage of gets; the other operations are puts.
    gets: u8,
    /// The consistency level of the gets.
    level: Level,
}

// The positions of the kinds of operations in a `Bench`.
const GETS: usize = 0;
const PUTS: usize = 1;

/// The operations of one kind that have failed.
#[derive(Default)]
struct Errors {
    all: AtomicU64,
    /// Those whose outcome is unknown.
    unknown: AtomicU64,
}

/// The state that all clients of a run share.
struct Bench {
    client: Client,
    mix: Mix,
    keys: Vec<Bytes>,
    values: Vec<Bytes>,
    window: Window,
    turn: AtomicUsize,
    meters: [Meter; 2],
    errors: [Errors; 2],
    error: Mutex<Option<Error>>,
}

struct BenchClient(Arc<Bench>);

impl load::Client for BenchClient {
    type Error = Failure;

    async fn operate(&mut self) -> Result<Option<usize>, Failure> {
        let bench = &self.0;
        let kind = if rand::random_range(0..100) < bench.mix.gets { GETS } else { PUTS };
        let outcome = if kind == GETS { bench.get().await } else { bench.put().await };
        outcome.map_or_else(|error| bench.record_error(kind, error).map(|()| None), |()| Ok(Some(kind)))
    }
}

impl Bench {
    fn new(client: Client, mix: Mix, keys: Vec<Bytes>, values: Vec<Bytes>, window: Window) -> Bench {
        Bench {
            client,
            mix,
            keys,
            values,
            window,
            turn: AtomicUsize::new(0),
            meters: Default::default(),
            errors: Default::default(),
            error: Mutex::new(None),
        }
    }

    async fn put(&self) -> Result<(), Error> {
        let turn = self.turn.fetch_add(1, Ordering::Relaxed) % self.values.len();
        self.client.put(Put::new(self.key(), self.values[turn].clone())).await.map(|_| ())
    }

    async fn get(&self) -> Result<(), Error> {
        self.client.get(Get::new(self.key()).level(self.mix.level)).await.map(|_| ())
    }

    fn key(&self) -> Bytes {
        self.keys[rand::random_range(0..self.keys.len())].clone()
    }

    /// Records an error. If the error is permanent, returns a failure, which ends the run.
    fn record_error(&self, kind: usize, error: Error) -> Result<(), Failure> {
        if self.window.contains(Instant::now()) {
            self.errors[kind].all.fetch_add(1, Ordering::Relaxed);
            self.errors[kind].unknown.fetch_add(u64::from(!error.is_certainly_not_applied()), Ordering::Relaxed);
        }
        let failure = Failure::from(error.clone());
        *self.error.lock() = Some(error);
        if matches!(failure.code, Code::Unavailable | Code::OutcomeUnknown) { Ok(()) } else { Err(failure) }
    }

    fn last_error(&self) -> Option<Error> {
        self.error.lock().clone()
    }

    /// Returns the results for gets and for puts.
    fn reports(&self, load: &BenchArguments) -> Vec<Report> {
        let get = match self.mix.level {
            Level::Linearizable => "get linearizable",
            Level::Lease => "get lease",
            Level::Stale { .. } => "get stale",
        };
        let report = |kind: usize, operation: &str| Report {
            errors: self.errors[kind].all.load(Ordering::Relaxed),
            unknown: self.errors[kind].unknown.load(Ordering::Relaxed),
            ..Report::new(operation.to_owned(), load, &self.window, self.meters[kind].timings())
        };
        let mut reports = Vec::new();
        if self.mix.gets > 0 {
            reports.push(report(GETS, get));
        }
        if self.mix.gets < 100 {
            reports.push(report(PUTS, "put"));
        }
        reports
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load() -> BenchArguments {
        let prefix = OsString::from("bench/");
        let (seconds, warmup) = (Duration::from_secs(1), Duration::ZERO);
        BenchArguments { clients: 2, conns: 1, value: 100, seconds, keys: 3, warmup, prefix, no_session: false }
    }

    #[test]
    fn a_time_has_a_unit_or_is_of_seconds() {
        for (text, wanted) in [("10", 10_000), ("10s", 10_000), ("1m", 60_000), ("500ms", 500), ("1day", 86_400_000)] {
            assert_eq!(parse_measured_time(text), Ok(Duration::from_millis(wanted)), "{text}");
        }
        for bad in ["0", "0s", "2days", "86401", "-1", "1.5", "soon", ""] {
            assert!(parse_measured_time(bad).is_err(), "{bad:?}");
        }
        assert_eq!((parse_warmup("0"), parse_warmup("1h")), (Ok(Duration::ZERO), Ok(WARMUP_MAX)));
        assert!(parse_warmup("61m").is_err());
    }

    fn member(node: u64, term: u64, leader: Option<u64>) -> MemberStatus {
        let status = client::Status {
            cluster: "main".into(),
            node,
            name: format!("n{node}"),
            version: "0.1.0".into(),
            role: "follower".into(),
            term,
            leader,
            log_first: 1,
            log_last: 1,
            commit: 1,
            applied: 1,
            flushed: 1,
            revision: 1,
            state_hash: Vec::new(),
            members: Vec::new(),
            uptime: Duration::ZERO,
            state_bytes: 0,
            quota_bytes: None,
            full: false,
            background_errors: 0,
            log_bytes: 0,
            under_repair: false,
        };
        MemberStatus { member: None, address: format!("n{node}:7420"), status: Ok(status) }
    }

    #[test]
    fn gets_go_to_the_leader_of_the_newest_term() {
        let deposed = member(1, 4, Some(1));
        let lines = [deposed, member(2, 5, Some(3)), member(3, 5, Some(3))];
        assert_eq!(leader(&lines).as_deref(), Some("n3:7420"));
        assert_eq!(leader(&[member(1, 4, None), member(2, 4, Some(3))]), None);
    }

    #[test]
    fn keys_are_distinct_and_begin_with_the_prefix() {
        let keys = keys(&load());
        assert_eq!(keys, ["bench/000000000000", "bench/000000000001", "bench/000000000002"].map(Bytes::from));
    }

    #[test]
    fn values_have_their_size_and_take_bounded_memory() {
        assert_eq!((values(100).len(), values(100)[0].len()), (VALUES, 100));
        assert_eq!(values(8 << 20).len(), 2);
        assert_eq!((values(64 << 20).len(), values(0).len()), (1, VALUES));
    }
}
