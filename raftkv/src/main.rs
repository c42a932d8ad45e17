//! The `raftkv` binary: the server, and the commands with which an operator manages it.

mod commands;

use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::io::Write;

/// Most memory is freed by a different thread than the thread that allocated it, which is slow with
/// glibc's allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// A replicated key-value store for the few keys that everything else depends on.
#[derive(Parser)]
#[command(name = "raftkv", version = raftkv::VERSION, max_term_width = 110)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Create the files of a new cluster: its CA, an admin certificate and a directory for each
    /// node
    Init(commands::init::Arguments),
    /// Run one node
    Start(commands::start::Arguments),
    /// Run a single node, and create its files first if they do not exist
    Run(commands::containers::run::Arguments),
    /// Check whether the node that runs on this machine is healthy
    Probe(commands::containers::probe::Arguments),
    /// Perform a step of the Helm chart
    #[command(subcommand)]
    Kubernetes(commands::containers::kubernetes::Step),
    /// Check a node's configuration, certificates, ports and disk before a start or a restart
    Check(commands::check::Arguments),
    /// Join a running cluster with a token, and run the new node
    Join(commands::join::Arguments),
    /// Store a backup in a directory or in S3, and remove old backups
    Backup(commands::backup::Arguments),
    /// List the times that the backups in a directory or a bucket can restore
    Catalog(commands::backup::list::Arguments),
    /// Create the files of a new cluster from a backup
    Restore(commands::restore::Arguments),
    /// Make a stopped node the only member, after a majority is permanently lost
    Recover(commands::recover::Arguments),
    /// Replace the data of a stopped node with a copy from the other members
    Repair(commands::repair::Arguments),
    /// Update the members' addresses on a stopped node
    Readdress(commands::readdress::Arguments),
    /// Run a demo cluster on this machine until Ctrl-C
    Demo(commands::demo::Arguments),
    /// Inspect the data directory of a stopped node, without changing it
    Inspect(commands::inspect::Arguments),
    /// Generate a completion script for a shell
    Completions(commands::generate::completions::Arguments),
    /// Generate the manual pages
    Man(commands::generate::man::Arguments),
}

fn main() {
    let matches = Arguments::command().try_get_matches().unwrap_or_else(|error| commands::exit_with_usage(&error));
    let command = Arguments::from_arg_matches(&matches).unwrap_or_else(|error| error.exit()).command;
    let (_, options) = matches.subcommand().expect("clap requires a command");
    if matches!(command, Command::Backup(_) | Command::Restore(_)) {
        // These commands free many large buffers, and must stay within 64 MiB of memory.
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    }
    let outcome = match command {
        Command::Init(arguments) => commands::init::run(&arguments),
        Command::Start(arguments) => commands::start::run(&arguments),
        Command::Run(arguments) => commands::containers::run::run(&arguments),
        Command::Probe(arguments) => commands::containers::probe::run(&arguments),
        Command::Kubernetes(step) => commands::containers::kubernetes::run(&step),
        Command::Check(arguments) => commands::check::run(&arguments),
        Command::Join(arguments) => commands::join::run(&arguments),
        Command::Backup(arguments) => commands::backup::run(arguments, options),
        Command::Catalog(arguments) => commands::backup::list::run(&arguments),
        Command::Restore(arguments) => commands::restore::run(&arguments),
        Command::Recover(arguments) => commands::recover::run(&arguments),
        Command::Repair(arguments) => commands::repair::run(&arguments),
        Command::Readdress(arguments) => commands::readdress::run(&arguments),
        Command::Demo(arguments) => commands::demo::run(&arguments),
        Command::Inspect(arguments) => commands::inspect::run(&arguments),
        Command::Completions(arguments) => commands::generate::completions::run(&arguments, Arguments::command()),
        Command::Man(arguments) => commands::generate::man::run(&arguments, Arguments::command()),
    };
    let code = outcome.map_or_else(|error| commands::report(&error), |()| 0);
    let _closed = std::io::stdout().flush();
    raftkv::log_output::finish();
    // An instrumented build writes its profile only during a normal exit (`scripts/optimize`).
    if std::env::var_os("LLVM_PROFILE_FILE").is_some() {
        std::process::exit(code.into());
    }
    // A normal exit destroys RocksDB's static objects, which aborts any thread that still uses
    // them.
    signal_hook::low_level::exit(code.into());
}
