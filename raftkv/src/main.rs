//! The binary `raftkv`: the server, and what an operator does beside it.

mod commands;

use clap::{CommandFactory, Parser, Subcommand};
use std::io::Write;

/// Most memory is freed by another thread than the one that took it, which is slow in glibc.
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
    /// Join a running cluster with a token, and run the new node
    Join(commands::join::Arguments),
    /// Store a backup in a folder or in S3, and remove old ones
    Backup(commands::backup::Arguments),
    /// Create the files of a new cluster from a backup
    Restore(commands::restore::Arguments),
    /// Make a stopped node the only member, after a majority is lost for good
    Recover(commands::recover::Arguments),
    /// Replace the data of a stopped node with that of the other members
    Repair(commands::repair::Arguments),
    /// Give a stopped node the new addresses of the members
    Readdress(commands::readdress::Arguments),
    /// Run a demo cluster on this machine until Ctrl-C
    Demo(commands::demo::Arguments),
    /// Inspect the data directory of a stopped node, without changing it
    Inspect(commands::inspect::Arguments),
    /// Generate a completion script for a shell
    Completions(commands::completions::Arguments),
    /// Generate the manual pages
    Man(commands::man::Arguments),
}

fn main() {
    let command = Arguments::parse().command;
    if matches!(command, Command::Backup(_) | Command::Restore(_)) {
        // They free many large buffers, and promise to stay within 64 MiB.
        mimalloc::option_set(mimalloc::sys::mi_option_purge_delay, 0);
    }
    let outcome = match command {
        Command::Init(arguments) => commands::init::run(&arguments),
        Command::Start(arguments) => commands::start::run(&arguments),
        Command::Join(arguments) => commands::join::run(&arguments),
        Command::Backup(arguments) => commands::backup::run(&arguments),
        Command::Restore(arguments) => commands::restore::run(&arguments),
        Command::Recover(arguments) => commands::recover::run(&arguments),
        Command::Repair(arguments) => commands::repair::run(&arguments),
        Command::Readdress(arguments) => commands::readdress::run(&arguments),
        Command::Demo(arguments) => commands::demo::run(&arguments),
        Command::Inspect(arguments) => commands::inspect::run(&arguments),
        Command::Completions(arguments) => commands::completions::run(&arguments, Arguments::command()),
        Command::Man(arguments) => commands::man::run(&arguments, Arguments::command()),
    };
    let code = outcome.map_or_else(|error| commands::report(&error), |()| 0);
    let _closed = (std::io::stdout().flush(), raftkv::log_output::LogOutput.flush());
    // A usual exit destroys RocksDB's static objects, and a thread that still uses one aborts.
    signal_hook::low_level::exit(code.into());
}
