//! `raftkv-cli`, the command-line client of raftkv.
//!
//! Data goes to standard output, everything else to standard error. `failure::Code` lists the exit
//! codes. Each command has a module under `commands/`, where the commands are grouped by subject.
//! `shell` runs the same commands repeatedly through `run`.
//!
//! This is a library only so that the fuzz targets can reach the parsers. It has no public API.

mod commands;
mod connection;
mod etcd;
mod failure;
mod formats;
pub mod fuzzing;
mod options;
mod output;
mod pending_writes;
mod process;
mod quoting;
mod tokens;

use commands::access::auth::AuthCommand;
use commands::access::role::RoleCommand;
use commands::access::token::TokenCommand;
use commands::access::user::UserCommand;
use commands::arguments::{Arguments, Command};
use commands::cluster::cert::CertCommand;
use commands::cluster::leader::LeaderCommand;
use commands::cluster::member::MemberCommand;
use commands::cluster::settings::SettingsCommand;
use commands::coordination::lease::LeaseCommand;
use commands::local::context::ContextCommand;
use commands::{access, cluster, coordination, global_options, kv, local, transfer};
use connection::globals::Globals;
use connection::settings;
use failure::Failure;
use std::io::IsTerminal;
use std::process::ExitCode;

/// Parses the command line, runs the command and returns the exit code.
pub fn main() -> ExitCode {
    let Arguments { globals, command } =
        Arguments::parse_line(std::env::args_os()).unwrap_or_else(|error| exit_with_usage(&error));
    if globals.verbose {
        log_to_stderr();
    } else {
        warn_on_stderr();
    }
    let runtime = match tokio::runtime::Builder::new_multi_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(cause) => return report(&Failure::other(format!("cannot start the async runtime: {cause}"))),
    };
    let outcome = runtime.block_on(run(command, globals));
    runtime.block_on(transport::end_tunnels());
    // Does not wait for threads: one of them may be blocked reading standard input.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => report(&failure),
    }
}

/// Runs one command, after filling in missing settings from the context.
async fn run(command: Command, globals: Globals) -> Result<(), Failure> {
    settings::check_given(&globals)?;
    global_options::warn_about_unused(&command, &globals);
    // A command that needs no cluster must also work if the selected context does not exist, because
    // `context` is the command that fixes that problem. `cert` completes the settings by itself.
    let needs_context = global_options::uses_selected_cluster(&command) && !matches!(command, Command::Cert { .. });
    let globals = &if needs_context { settings::complete(globals)? } else { globals };
    match command {
        Command::Put(arguments) => kv::put::run(arguments, globals).await,
        Command::Get(arguments) => kv::get::run(arguments, globals).await,
        Command::Del(arguments) => kv::del::run(arguments, globals).await,
        Command::Edit(arguments) => kv::edit::run(arguments, globals).await,
        Command::Ls(arguments) => kv::ls::run(arguments, globals).await,
        Command::Locks(arguments) => coordination::locks::run(arguments, globals).await,
        Command::Scan(arguments) => kv::scan::run(arguments, globals).await,
        Command::History(arguments) => kv::history::run(arguments, globals).await,
        Command::Diff(arguments) => commands::undo::diff::run(arguments, globals).await,
        Command::Rollback(arguments) => commands::undo::rollback::run(arguments, globals).await,
        Command::Ttl(arguments) => kv::ttl::run(arguments, globals).await,
        Command::Txn(arguments) => kv::txn::run(arguments, globals).await,
        Command::Lease { command } => coordination::lease::run(command.unwrap_or(LeaseCommand::List), globals).await,
        Command::Lock(arguments) => coordination::lock::run(arguments, globals).await,
        Command::Elect(arguments) => coordination::elect::run(arguments, globals).await,
        Command::Watch(arguments) => kv::watch::run(arguments, globals).await,
        Command::Status(arguments) => cluster::status::status(&arguments, globals).await,
        Command::Health(arguments) => cluster::status::health(&arguments, globals).await,
        Command::Doctor(arguments) => cluster::doctor::run(&arguments, globals).await,
        Command::Cert { command } => cluster::cert::run(command.unwrap_or(CertCommand::List), globals).await,
        Command::Login(arguments) => access::login::run(arguments, globals).await,
        Command::Snapshot(command) => cluster::snapshot::run(command, globals).await,
        Command::Receipt(command) => cluster::receipt::run(command, globals).await,
        Command::Audit(arguments) => cluster::audit::run(arguments, globals).await,
        Command::Dashboard(arguments) => cluster::dashboard::run(arguments, globals).await,
        Command::Leader { command } => cluster::leader::run(command.unwrap_or(LeaderCommand::Show), globals).await,
        Command::Settings { command } => {
            cluster::settings::run(command.unwrap_or(SettingsCommand::List), globals).await
        }
        Command::Top(arguments) => commands::usage::top::run(arguments, globals).await,
        Command::Du(arguments) => commands::usage::du::run(arguments, globals).await,
        Command::Quota { command } => {
            commands::usage::quota::run(command.unwrap_or(commands::usage::quota::QuotaCommand::List), globals).await
        }
        Command::LogLevel(arguments) => cluster::log_level::run(arguments, globals).await,
        Command::Member { command } => cluster::member::run(command.unwrap_or(MemberCommand::List), globals).await,
        Command::Token { command } => access::token::run(command.unwrap_or(TokenCommand::List), globals).await,
        Command::User { command } => access::user::run(command.unwrap_or(UserCommand::List), globals).await,
        Command::Role { command } => access::role::run(command.unwrap_or(RoleCommand::List), globals).await,
        Command::Auth { command } => access::auth::run(command.unwrap_or(AuthCommand::Status), globals).await,
        Command::Compact(arguments) => kv::compact::run(arguments, globals).await,
        Command::Import(arguments) => transfer::import::run(arguments, globals).await,
        Command::Export(arguments) => transfer::export::run(arguments, globals).await,
        Command::Migrate(arguments) => transfer::migrate::run(arguments, globals).await,
        Command::Bench(command) => cluster::bench::run(command, globals).await,
        Command::Context { command } => local::context::run(command.unwrap_or(ContextCommand::List), globals),
        Command::Shell(arguments) => local::shell::run(arguments, globals).await,
        Command::Completions(arguments) => local::completions::run(&arguments),
        Command::Man(arguments) => local::man::run(&arguments),
        Command::Version => cluster::version::run(globals).await,
    }
}

fn report(failure: &Failure) -> ExitCode {
    if !failure.code.is_quiet() {
        output::print_failure(failure);
    }
    ExitCode::from(failure.code.number())
}

/// Prints help or a usage error. clap fits only its help to the terminal.
fn exit_with_usage(error: &clap::Error) -> ! {
    let text = error.to_string();
    let fitted = output::fit_to_stderr(&text);
    if !error.use_stderr() || fitted == text {
        error.exit();
    }
    output::print_stderr(fitted.trim_end());
    std::process::exit(error.exit_code());
}

/// Prints the client library's warnings, which report that a guarantee does not hold.
fn warn_on_stderr() {
    tracing_subscriber::fmt()
        .with_env_filter("raftkv_client=warn")
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .with_target(false)
        .with_level(false)
        .without_time()
        .init();
}

fn log_to_stderr() {
    use tracing_subscriber::EnvFilter;
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).ok().filter(|directives| !directives.is_empty());
    let directives = directives.as_deref().unwrap_or("raftkv_client=debug,raftkv_transport=debug");
    // A misspelled level counts as the name of a module, and on its own would turn the log off.
    let filter = EnvFilter::new(format!("warn,{directives}"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(std::io::stderr)
        .with_ansi(std::io::stderr().is_terminal())
        .init();
}
