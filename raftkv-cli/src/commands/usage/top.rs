//! `top`: who causes the load of the cluster.

use super::{Replies, align_numbers, ask_all};
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::{Code, Failure};
use crate::output::{Output, human_bytes, print_stderr, printable, printable_key, table, write_table};
use crate::process::interrupt::interrupted;
use crate::process::keyboard::quit_pressed;
use clap::{Args, ValueEnum};
use client::Client;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{CallerLoad, Empty, Load, PrefixLoad};
use std::cmp::Reverse;
use std::io::{self, Write};
use std::time::Duration;
use terminal_size::Height;

/// A node measures for one second. The command waits this long, so that a dead member delays it little.
const PATIENCE: Duration = Duration::from_secs(3);
/// The pause after a report has failed.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// The widths that the numbers of the two tables need, in columns.
const CALLER_NUMBERS_WIDTH: usize = 58;
const PREFIX_NUMBERS_WIDTH: usize = 34;
/// The lines of a screen that are not rows: two headers, a gap, a note, and the line of the cursor.
const FRAME_LINES: usize = 5;
/// Moves the cursor to the top left corner, and clears the screen.
const CLEAR: &[u8] = b"\x1b[H\x1b[J";

/// Show who causes the load of the cluster
///
/// Shows the callers of all nodes and the busiest prefixes, and updates them every second until you press q or
/// Ctrl-C. A caller is all connections with one name from one IP address. REQ, IN, OUT and REFUSED are
/// per second. This command needs the role root, but no leader.
///
/// `-o json` prints one object for each update. If the output is not a terminal, each line is
/// `caller<tab>NAME<tab>ADDRESS` or `prefix<tab>PREFIX`, followed by the numbers of the table.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli top
  raftkv-cli top --sort watches
  raftkv-cli top --once -o json | jq '.callers[0]'")]
pub(crate) struct TopArguments {
    /// Measure for one second, print the result, and exit
    #[arg(long)]
    once: bool,
    /// The figure by which the callers are sorted
    #[arg(long, value_name = "FIGURE", default_value = "requests")]
    sort: Figure,
}

/// In the order of [`CallerLoad::figures`].
#[derive(Debug, Clone, Copy, ValueEnum)]
enum Figure {
    Requests,
    In,
    Out,
    Refusals,
    Connections,
    Watches,
    Leases,
}

pub(crate) async fn run(arguments: TopArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    if arguments.once {
        return report(&client, &arguments, globals).await;
    }
    let updates = async {
        report(&client, &arguments, globals).await?;
        loop {
            match report(&client, &arguments, globals).await {
                // The view is needed most while the cluster is in trouble.
                Err(failure) if matches!(failure.code, Code::Unavailable | Code::OutcomeUnknown) => {
                    print_stderr("warning: no member responds; retrying");
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                result => result?,
            }
        }
    };
    tokio::select! {
        failed = updates => failed,
        stopped = interrupted() => stopped,
        // In a pipeline, the keyboard belongs to a pager.
        () = quit_pressed(), if Output::escaping().is_terminal() => Ok(()),
    }
}

async fn report(client: &Client, arguments: &TopArguments, globals: &Globals) -> Result<(), Failure> {
    let Replies { received, missing } = ask_all(client, &Kind::Load(Empty {}), PATIENCE).await?;
    let mut load = Load::combine(received);
    load.callers.sort_by_key(|caller| Reverse(caller.figures()[arguments.sort as usize]));

    let mut output = Output::escaping();
    let (format, width) = (output.format(globals), output.width());
    if format == Format::Table && output.is_terminal() && !arguments.once {
        fit_to_screen(&mut load);
        let mut screen = Output::standard();
        screen.write(|out| out.write_all(CLEAR))?;
        screen.finish()?;
    }
    output.write(|out| match format {
        Format::Json => {
            let mut json = load.to_json();
            json["missing"] = missing.clone().into();
            writeln!(out, "{json}")
        }
        Format::Plain => write_lines(out, &load),
        Format::Table => write_tables(out, &load, width),
    })?;
    output.finish()?;
    if !missing.is_empty() {
        print_stderr(&format!("warning: no report from {}", missing.join(", ")));
    }
    Ok(())
}

/// Drops the rows that would scroll the busiest ones out of sight.
fn fit_to_screen(load: &mut Load) {
    let height = terminal_size::terminal_size().map(|(_, Height(lines))| usize::from(lines));
    let rows = height.filter(|lines| *lines > 0).unwrap_or(24).saturating_sub(FRAME_LINES).max(2);
    load.prefixes.truncate((rows / 3).max(rows.saturating_sub(load.callers.len())));
    load.callers.truncate(rows - load.prefixes.len());
}

fn write_lines(out: &mut dyn Write, load: &Load) -> io::Result<()> {
    for caller in &load.callers {
        let (name, figures) =
            (printable(caller.name.as_bytes(), usize::MAX), caller.figures().map(|it| it.to_string()));
        writeln!(out, "caller\t{name}\t{}\t{}", caller.address, figures.join("\t"))?;
    }
    load.prefixes.iter().try_for_each(|PrefixLoad { prefix, reads, writes, bytes }| {
        writeln!(out, "prefix\t{}\t{reads}\t{writes}\t{bytes}", printable(prefix, usize::MAX))
    })
}

fn write_tables(out: &mut dyn Write, load: &Load, width: Option<usize>) -> io::Result<()> {
    let rest = |taken: usize| width.map_or(usize::MAX, |width| width.saturating_sub(taken).max(12));
    let mut callers = table(&["CALLER", "REQ", "IN", "OUT", "REFUSED", "CONNS", "WATCHES", "LEASES"]);
    for caller in &load.callers {
        let mut figures = caller.figures().map(|figure| figure.to_string());
        (figures[1], figures[2]) = (short_size(caller.bytes_in), short_size(caller.bytes_out));
        callers.add_row([name_of(caller, rest(CALLER_NUMBERS_WIDTH))].into_iter().chain(figures));
    }
    let mut prefixes = table(&["PREFIX", "READS", "WRITES", "BYTES"]);
    for PrefixLoad { prefix, reads, writes, bytes } in &load.prefixes {
        let name = if prefix.is_empty() {
            "(no folder)".to_owned()
        } else {
            printable_key(prefix, rest(PREFIX_NUMBERS_WIDTH))
        };
        prefixes.add_row([name, reads.to_string(), writes.to_string(), short_size(*bytes)]);
    }
    align_numbers(&mut callers, 1);
    align_numbers(&mut prefixes, 1);
    write_table(out, &callers)?;
    writeln!(out)?;
    write_table(out, &prefixes)
}

/// Returns `NAME@ADDRESS`, or the part of it that is known.
fn name_of(caller: &CallerLoad, width: usize) -> String {
    let parts: Vec<&str> = [&*caller.name, &*caller.address].into_iter().filter(|part| !part.is_empty()).collect();
    if parts.is_empty() { "(others)".to_owned() } else { printable(parts.join("@").as_bytes(), width) }
}

/// Returns a size such as `1.5M`, so that the table fits into 80 columns.
fn short_size(bytes: u64) -> String {
    human_bytes(bytes).replace("iB", "").replace(' ', "")
}
