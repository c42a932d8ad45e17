//! `raftkv start`.

pub(crate) mod log_filter;
pub(crate) mod watchdog;

mod allocator;
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod old_glibc;

use super::Failure;
use super::node::NodeArguments;
use super::start::watchdog::Watchdog;
use anyhow::{Context, anyhow, bail};
use client::hang_up::HangUps;
use jiff::Timestamp;
use pki::CredentialsError;
use raftkv::config::{Configuration, LogFormat};
use raftkv::log_output::{self, LogOutput};
use raftkv::{Bootstrap, NoObserver, Node, NodeFailure, StartError};
use replica::disk::marker::FIRST_START;
use replica::errors::exit::{OTHER, USAGE};
use rustix::process::{Pid, Resource, Rlimit, Signal, getppid, getrlimit, set_parent_process_death_signal, setrlimit};
use sd_notify::NotifyState;
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::pin::{Pin, pin};
use std::process::Command;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::MissedTickBehavior;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{fmt, reload};

/// How often a clock that is behind is checked.
const CLOCK_INTERVAL: Duration = Duration::from_millis(500);
/// How much longer systemd is asked to wait each time. Well above the interval, because a booting
/// machine is busy.
const CLOCK_EXTENSION: Duration = Duration::from_secs(60);
/// mimalloc returns free memory only while it is in use, so an idle node has to ask.
const RELEASE_INTERVAL: Duration = Duration::from_secs(2);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(1);
/// A node with this little memory returns freed memory at once, although that costs CPU time.
const SMALL_MEMORY_MIB: u64 = 512;

#[derive(clap::Args)]
#[command(
    after_help = "Example:\n  raftkv start --dir n1\n  raftkv start --config /etc/raftkv/raftkv.toml --data-dir /var/lib/raftkv"
)]
pub(crate) struct Arguments {
    #[command(flatten)]
    node: NodeArguments,
    /// How an initial member with an empty data directory knows that the cluster is new [default:
    /// bootstrap.mode in the configuration, or marker]
    #[arg(long, value_name = "MODE", value_enum, env = "RAFTKV_BOOTSTRAP")]
    bootstrap: Option<BootstrapMode>,
    /// End when the process with this id, which must be the parent, ends
    #[arg(long, value_name = "PID", hide = true)]
    exit_with_parent: Option<i32>,
}

#[derive(Clone, Copy, Default, clap::ValueEnum)]
pub(super) enum BootstrapMode {
    /// From the file FIRST_START; a majority of the initial members is enough to start
    #[default]
    Marker,
    /// All other initial members confirm that they are empty too; only a single node needs FIRST_START
    Unanimous,
}

impl From<BootstrapMode> for Bootstrap {
    fn from(mode: BootstrapMode) -> Bootstrap {
        match mode {
            BootstrapMode::Marker => Bootstrap::Marker,
            BootstrapMode::Unanimous => Bootstrap::Unanimous,
        }
    }
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    if let Some(parent) = arguments.exit_with_parent {
        die_with_parent(parent)?;
    }
    run_node_until(&arguments.node, arguments.bootstrap.map(Bootstrap::from), std::future::pending())
}

/// Runs a node that this command has just created, until it is stopped. The node restarts as
/// `raftkv start`, because the command would need its token again, or could create a second cluster.
/// `upkeep` is called regularly while the node runs.
pub(super) fn run_node(node: &NodeArguments, upkeep: &mut dyn FnMut(&Node)) -> Result<(), Failure> {
    let mut again = vec!["start".into(), "--config".into(), node.path().into()];
    again.extend(node.data_dir.iter().flat_map(|path| ["--data-dir".into(), path.into()]));
    launch(node, None, &again, upkeep, std::future::pending())
}

/// Runs a node until it is stopped, or until `end` completes. The node restarts with the same command.
pub(super) fn run_node_until(
    node: &NodeArguments,
    bootstrap: Option<Bootstrap>,
    end: impl Future<Output = ()>,
) -> Result<(), Failure> {
    launch(node, bootstrap, &std::env::args_os().skip(1).collect::<Vec<_>>(), &mut |_| {}, end)
}

/// `bootstrap` overrides the configuration. `again` holds the arguments with which the program starts the
/// node again.
fn launch(
    node: &NodeArguments,
    bootstrap: Option<Bootstrap>,
    again: &[OsString],
    upkeep: &mut dyn FnMut(&Node),
    end: impl Future<Output = ()>,
) -> Result<(), Failure> {
    super::close_new_files();
    let config = node.load()?;
    let bootstrap = bootstrap.unwrap_or(config.bootstrap.mode);
    if config.node.data_dir.join(FIRST_START).exists() {
        config.check_new(&node.path()).map_err(|error| Failure::new(USAGE, error))?;
    }
    if config.memory_mib() <= SMALL_MEMORY_MIB {
        allocator::release_at_once();
    }
    start_logging(&config)?;
    for warning in raftkv::config::check_environment()? {
        tracing::warn!("{warning}");
    }
    abort_on_panic();
    raise_open_files_limit();
    client_runtime()?.block_on(serve(config, again, bootstrap, upkeep, pin!(end)))
}

/// Creates the runtime for the connections of clients. It leaves one core to the driver's thread. On
/// two cores, that also keeps an idle worker from being woken for every request.
fn client_runtime() -> anyhow::Result<Runtime> {
    let mut builder = Builder::new_multi_thread();
    if std::env::var_os("TOKIO_WORKER_THREADS").is_none() {
        builder.worker_threads(std::thread::available_parallelism().map_or(1, |cores| (cores.get() - 1).max(1)));
    }
    builder.enable_all().build().context("cannot start the runtime")
}

async fn serve(
    config: Configuration,
    again: &[OsString],
    bootstrap: Bootstrap,
    upkeep: &mut dyn FnMut(&Node),
    mut end: Pin<&mut dyn Future<Output = ()>>,
) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut hang_ups = HangUps::listen().context("cannot listen for SIGHUP")?;
    let mut has_warned = false;
    let mut server = loop {
        let cause = match Node::start(config.clone(), Box::new(NoObserver), bootstrap).await {
            Err(StartError::Credentials(cause @ CredentialsError::NotYetValid { .. })) => cause,
            started => break started?,
        };
        warn_that_clock_is_behind(&cause, &mut has_warned);
        tokio::select! {
            () = tokio::time::sleep(CLOCK_INTERVAL) => {}
            _ = interrupt.recv() => return Ok(()),
            _ = terminate.recv() => return Ok(()),
            () = terminal_closed(&mut hang_ups) => return Ok(()),
        }
    };
    notify(&[NotifyState::Ready, NotifyState::Status("serving")]);
    tokio::spawn(release_memory());
    let mut watchdog = Watchdog::new(sd_notify::watchdog_enabled());
    let mut upkeep_times = tokio::time::interval(UPKEEP_INTERVAL);
    upkeep_times.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let failure = loop {
        tokio::select! {
            failure = server.failed() => break Some(failure),
            _ = interrupt.recv() => break None,
            _ = terminate.recv() => break None,
            () = terminal_closed(&mut hang_ups) => break None,
            () = &mut end => break None,
            () = watchdog.due() => watchdog.ping(&server),
            _ = upkeep_times.tick() => upkeep(&server),
        }
    };
    if matches!(failure, Some(NodeFailure::Reinstalled { .. })) {
        tracing::warn!(
            "a peer has recorded a different data directory for this node, so this node is restarting to be repaired"
        );
        // There is no graceful shutdown. The node has nothing to flush, and while it drained, it would
        // go on voting and look healthy.
        return Err(restart(again).into());
    }
    let is_repairable = failure.as_ref().is_some_and(|failure| server.remember(failure));
    if is_repairable && matches!(failure, Some(NodeFailure::Displaced { .. })) {
        tracing::warn!("this node is restarting to be repaired");
        return Err(restart(again).into());
    }
    notify(&[NotifyState::Stopping]);
    match failure {
        // The next start repairs this by itself. An ordinary failure makes systemd start the node
        // again.
        Some(failure) if is_repairable => Err(Failure::new(OTHER, failure)),
        // The reason is in the log already.
        Some(NodeFailure::Removed { .. }) => Ok(server.stop().await?),
        Some(failure) => {
            server.abandon().await;
            Err(failure.into())
        }
        None => {
            tracing::info!("stopping");
            Ok(server.stop().await?)
        }
    }
}

/// Waits for a SIGHUP that means that the node's terminal was closed. Under systemd there is no
/// terminal, and the signal asks for a reload. A node that stopped would not be restarted, because
/// it would exit with code 0.
async fn terminal_closed(hang_ups: &mut HangUps) {
    loop {
        hang_ups.next().await;
        if std::env::var_os("NOTIFY_SOCKET").is_none() {
            return;
        }
        tracing::info!(
            "the node keeps running after SIGHUP: certificates are reloaded automatically, and a changed configuration needs a restart; `raftkv-cli settings` and `raftkv-cli log-level` need none"
        );
    }
}

/// Replaces the process with a new run of the program. It keeps its ID, so a supervisor is not
/// needed and notices nothing. Returns only after an error.
fn restart(arguments: &[OsString]) -> anyhow::Error {
    log_output::finish();
    let error = match std::env::current_exe() {
        Ok(program) => Command::new(program).args(arguments).exec(),
        Err(error) => error,
    };
    anyhow!(error).context("cannot restart the node; start the node again to begin the repair")
}

async fn release_memory() {
    while tokio::task::spawn_blocking(|| mimalloc::collect(true)).await.is_ok() {
        tokio::time::sleep(RELEASE_INTERVAL).await;
    }
}

/// A machine without a battery boots with a clock that is years behind, until it has asked the
/// network. So the node waits for a certificate that is not valid yet. It does not wait for an
/// expired one, which stays expired.
fn warn_that_clock_is_behind(cause: &CredentialsError, has_warned: &mut bool) {
    let now = format!("{:.0}", Timestamp::now());
    if !*has_warned {
        tracing::warn!("{cause}: the clock says {now}; the node starts as soon as the certificate is valid");
        *has_warned = true;
    }
    let status = format!("waiting for the clock, which says {now}: the certificate is not valid yet");
    let extension = u32::try_from(CLOCK_EXTENSION.as_micros()).expect("a minute has fewer microseconds");
    notify(&[NotifyState::Status(&status), NotifyState::ExtendTimeoutUsec(extension)]);
}

/// Notifies systemd, if it listens.
pub(super) fn notify(states: &[NotifyState<'_>]) {
    if let Err(error) = sd_notify::notify(states) {
        tracing::warn!("cannot notify the service manager: {error}");
    }
}

/// The usual soft limit of 1,024 exists for programs that use `select`. Others are meant to raise it.
fn raise_open_files_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, "cannot raise the limit on open files");
    }
}

fn die_with_parent(parent: i32) -> anyhow::Result<()> {
    set_parent_process_death_signal(Some(Signal::KILL))
        .context("cannot ask the kernel to terminate this process when its parent exits")?;
    if getppid() != Pid::from_raw(parent) {
        bail!("process {parent} is not the parent, or has already exited");
    }
    Ok(())
}

fn start_logging(config: &Configuration) -> Result<(), Failure> {
    let filter = log_filter::parse(&config.logging.level).map_err(|cause| Failure::new(USAGE, cause))?;
    if let Some(warning) = log_filter::warning(&config.logging.level) {
        super::tell(&format!("warning: {warning}"));
    }
    log_output::start();
    let (filter, handle) = reload::Layer::new(filter);
    let (subscriber, lines) = (tracing_subscriber::registry().with(filter), fmt::layer().with_writer(|| LogOutput));
    match config.logging.format {
        LogFormat::Text => subscriber.with(lines.with_ansi(false)).init(),
        LogFormat::Json => subscriber.with(lines.json()).init(),
    }
    let configured = config.logging.level.clone();
    log_output::level::allow_changes(configured.clone(), move |text| {
        let filter = if text == configured { log_filter::parse(text).ok() } else { log_filter::parse_strictly(text) };
        handle.reload(filter.ok_or_else(|| log_filter::expected(text))?).map_err(|cause| cause.to_string())
    });
    Ok(())
}

/// A panic in any thread ends the process: a node with a missing thread must not go on.
fn abort_on_panic() {
    std::panic::set_hook(Box::new(|panic| {
        let backtrace = std::backtrace::Backtrace::force_capture();
        tracing::error!("the node stops because of a panic: {panic}\n{backtrace}");
        log_output::finish();
        std::process::abort();
    }));
}
