//! `shell`: runs commands one after another over the same connections.
//!
//! A line is a command line without `raftkv-cli`, quoted as in a POSIX shell ([`mod@line`]). The
//! settings of the session are fixed when the shell starts, and the flags on a line override them.
//! Output and exit codes are the same as outside the shell, except that a newline is appended to a
//! value that does not end with a newline.
//!
//! On a terminal, the shell offers line editing, history ([`history`]) and completion
//! ([`completion`]). Ctrl-C interrupts the running command or clears the line, and Ctrl-D exits. As
//! in other shells, several lines that are pasted at once can be reviewed before Enter runs them in
//! order. After a failure, the shell shows the exit code and continues.
//!
//! Without a terminal, lines come from standard input. The shell exits with the code of the first
//! command that fails, so that a script does not continue after an error.
//!
//! The transaction of a `txn` is on the following lines, up to an empty line. On a terminal, these
//! lines have their own prompt.
//!
//! Variables, pipes, redirections and several commands on one line are not supported. For those,
//! call `raftkv-cli` from a system shell. Commands other than `txn` cannot read standard input,
//! because the shell reads its lines from there; use `@FILE` instead. `--verbose` applies to the
//! whole session and cannot be enabled for a single line.

mod completion;
mod history;
mod line;

use crate::commands::arguments::Arguments;
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::connection::session::Session;
use crate::connection::settings;
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::process::input::{self, StdinArgument};
use crate::process::interrupt::{self, ShellCommand};
use crate::process::source::without_byte_order_mark;
use clap::Args;
use completion::{InputMode, ShellHelper};
use history::History;
use line::Line;
use rustyline::config::Configurer;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};
use std::io::{self, BufRead, IsTerminal, Read, Write};
use std::sync::Arc;
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::block_in_place;

/// The maximum number of lines in the history.
const HISTORY_LINES_MAX: usize = 1000;
/// The maximum size of a command in a script, including the lines on which it continues.
const COMMAND_BYTES_MAX: usize = 16 << 20;
/// The maximum number of those lines. The command is scanned again after each of them.
const COMMAND_LINES_MAX: u64 = 16_384;
/// The wording of the error if standard input cannot be used as the script.
const STDIN_ARGUMENT: StdinArgument = StdinArgument {
    name: "script",
    direct_example: "raftkv-cli shell < FILE",
    stdin_example: "cat | raftkv-cli shell",
};
/// The prompt for the lines of a transaction.
const TRANSACTION_PROMPT: &str = "txn> ";

/// Start an interactive shell
///
/// Runs commands one after another over one connection, with history and completion.
///
/// A line is a command without the leading `raftkv-cli`, quoted as in a shell; a \ at its end
/// continues it on the next line. Tab completes commands, options, keys, members and contexts.
/// Ctrl-C interrupts the running command, and Ctrl-D exits the shell. If several lines are pasted,
/// Enter runs them in order until a command is interrupted. `help` and `help COMMAND` show help.
/// Nonzero exit codes are printed.
///
/// After `txn`, write the transaction on the following lines. An empty line ends it, unless braces
/// are open; Ctrl-C cancels it.
///
/// If standard input is not a terminal, commands are read from it, and the shell exits with the
/// code of the first command that fails. Empty lines and comments after # are ignored.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli shell
  raftkv-cli --context prod shell
  printf 'put a 1\\nput b 2\\n' | raftkv-cli shell
  printf 'txn\\nif { absent(a) } then { put a 1 }\\n\\nget a\\n' | raftkv-cli shell

Files:
  $XDG_STATE_HOME/raftkv/history, or ~/.local/state/raftkv/history
  Lines that begin with a space are not saved")]
pub(crate) struct ShellArguments {
    /// Do not read or write the history
    #[arg(long)]
    pub(crate) no_history: bool,
}

pub(crate) async fn run(arguments: ShellArguments, globals: &Globals) -> Result<(), Failure> {
    if globals.session.is_some() {
        return Err(Failure::usage("you are already in a raftkv-cli shell").with_next("exit, or Ctrl-D, to leave it"));
    }
    let session = Arc::<Session>::default();
    let globals = Globals { session: Some(session.clone()), ..globals.clone() };
    // Report invalid settings once at startup, not for every command.
    connect::client(&globals)?;
    input::check_position(io::stdin(), STDIN_ARGUMENT)?;
    input::reserve_standard_input();
    let outcome =
        if io::stdin().is_terminal() { interactive(&arguments, &globals).await } else { script(&globals).await };
    session.close_all().await;
    outcome
}

/// Runs the lines of standard input until one fails.
async fn script(globals: &Globals) -> Result<(), Failure> {
    let mut number = 0_u64;
    loop {
        let first = number + 1;
        let Some(text) = block_in_place(|| read_script_command(&mut number))? else { return Ok(()) };
        let at_line = |failure: Failure| {
            // A command normally exits quietly when its output pipe is closed. In a script this is
            // a failure, because the remaining lines are not run.
            let code = if failure.code == Code::BrokenPipe { Code::Other } else { failure.code };
            Failure { code, cause: format!("line {first}: {}", failure.cause), ..failure }
        };
        match line::read(&text).map_err(at_line)? {
            Line::Nothing => {}
            Line::Exit => return Ok(()),
            Line::Command(arguments) => run_line(*arguments, globals).await.map_err(at_line)?,
            Line::Help(text) => show_help(&text)?,
        }
    }
}

/// Reads the next command of a script, and adds its lines to `number`. Returns `None` at the end.
fn read_script_command(number: &mut u64) -> Result<Option<String>, Failure> {
    let first = *number + 1;
    let mut text = String::new();
    while text.is_empty() || line::is_incomplete(&text) {
        let mut bytes = Vec::new();
        let bytes_left = COMMAND_BYTES_MAX.saturating_sub(text.len());
        *number += 1;
        let failed = |cause| Failure::io(&format!("line {number} of the input"), &cause);
        if io::stdin().lock().take(bytes_left as u64 + 1).read_until(b'\n', &mut bytes).map_err(failed)? == 0 {
            break;
        }
        if bytes.len() > bytes_left || *number - first >= COMMAND_LINES_MAX {
            let limit = format!("{} MiB or {COMMAND_LINES_MAX} lines", COMMAND_BYTES_MAX >> 20);
            return Err(Failure::usage(format!("line {first}: the command is longer than the limit of {limit}"))
                .with_next("close its quotes and braces; for a large value, use @FILE"));
        }
        let read = io::read_to_string(bytes.as_slice()).map_err(failed)?;
        let read = read.lines().next().unwrap_or_default();
        text.extend([if *number == 1 { without_byte_order_mark(read) } else { read }, "\n"]);
    }
    Ok((!text.is_empty()).then_some(text))
}

/// Runs the typed commands until Ctrl-D.
async fn interactive(arguments: &ShellArguments, globals: &Globals) -> Result<(), Failure> {
    // With a handler installed, Ctrl-C never terminates the process.
    let _handler = signal(SignalKind::interrupt()).map_err(|cause| Failure::io("the signal handler", &cause))?;
    interrupt::leave_to_shell();
    let helper = ShellHelper::new(globals.clone(), tokio::runtime::Handle::current());
    let mut editor = editor(helper).map_err(|cause| Failure::other(format!("the terminal cannot be used: {cause}")))?;
    let mut history = if arguments.no_history { None } else { History::open(&mut editor) };
    print_stderr(&format!(
        "raftkv-cli {}: type help for the commands, Tab to complete, Ctrl-D to exit",
        env!("CARGO_PKG_VERSION")
    ));
    let prompt = format!("{}> ", globals.context.as_deref().unwrap_or("raftkv"));
    let mut pasted = String::new();
    loop {
        let text = match block_in_place(|| read_command(&mut editor, &prompt, &mut pasted)) {
            Ok(text) => text,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(cause) => return Err(Failure::other(format!("the terminal cannot be read: {cause}"))),
        };
        if let Some(history) = &mut history {
            history.append_new(&mut editor);
        }
        let outcome = match line::read(&text) {
            Ok(Line::Nothing) => Ok(()),
            Ok(Line::Exit) => return Ok(()),
            Ok(Line::Command(arguments)) => {
                let (outcome, is_interrupted) = run_until_interrupted(*arguments, globals).await;
                if is_interrupted {
                    // Ctrl-C also discards the pasted commands after this one.
                    pasted.clear();
                }
                outcome
            }
            Ok(Line::Help(text)) => show_help(&text),
            Err(failure) => Err(failure),
        };
        if let Err(failure) = outcome {
            let _ = crate::report(&failure);
            if failure.code.number() != 0 {
                // Shows the exit code that a script would get.
                print_stderr(&format!("exit code {}", failure.code.number()));
            }
        }
    }
}

/// Reads a command, including the following lines if it is a transaction, and adds it to the
/// history as one entry. Commands that remain in `pasted` are returned before new input is read.
fn read_command(
    editor: &mut Editor<ShellHelper, FileHistory>,
    prompt: &str,
    pasted: &mut String,
) -> rustyline::Result<String> {
    let is_pasted = !pasted.is_empty();
    let mut text = if is_pasted {
        std::mem::take(pasted)
    } else {
        without_byte_order_mark(&editor.readline(prompt)?).to_owned() + "\n"
    };
    *pasted = split_first(&mut text);
    if is_pasted || !pasted.is_empty() {
        show_pasted(prompt, &text);
    }
    while line::is_incomplete(&text) {
        set_mode(editor, InputMode::Transaction);
        let read = editor.readline(TRANSACTION_PROMPT);
        set_mode(editor, InputMode::Command);
        match read {
            Ok(line) => text.extend([&line, "\n"]),
            // Ctrl-D ends the transaction, as it does outside the shell.
            Err(ReadlineError::Eof) => break,
            Err(other) => return Err(other),
        }
        *pasted = split_first(&mut text);
    }
    editor.add_history_entry(text.trim_end_matches('\n'))?;
    Ok(text)
}

/// Truncates a text to its first command, and returns the remaining lines.
fn split_first(text: &mut String) -> String {
    let (first, rest) = line::split_first_command(text);
    let (end, rest) = (first.len(), rest.to_owned());
    text.truncate(end);
    rest
}

/// Prints a pasted command before it runs, as if it had been typed.
fn show_pasted(prompt: &str, text: &str) {
    let sanitize = |character: char| {
        if character == '\n' || character == '\t' || !character.is_control() { character } else { ' ' }
    };
    print_stderr(&format!("{prompt}{}", text.trim_matches('\n').chars().map(sanitize).collect::<String>()));
}

fn set_mode(editor: &mut Editor<ShellHelper, FileHistory>, mode: InputMode) {
    editor.helper_mut().expect("the shell's editor always has a helper").mode = mode;
}

fn editor(helper: ShellHelper) -> rustyline::Result<Editor<ShellHelper, FileHistory>> {
    let config = Config::builder()
        .completion_type(CompletionType::List)
        .history_ignore_space(true)
        .max_history_size(HISTORY_LINES_MAX)?
        .build();
    let mut editor = Editor::with_config(config)?;
    editor.set_helper(Some(helper));
    editor.set_history_ignore_dups(true)?;
    Ok(editor)
}

/// Runs one command of the session.
async fn run_line(arguments: Arguments, session: &Globals) -> Result<(), Failure> {
    if arguments.globals.verbose && !session.verbose {
        print_stderr("warning: --verbose has no effect on a single line; start the shell with --verbose");
    }
    let globals = settings::of_line(session, arguments.globals);
    let _command = ShellCommand::begin();
    // The future is boxed, because `crate::run` can call the shell and therefore contains it.
    Box::pin(crate::run(arguments.command, globals)).await
}

/// Runs one command of the session until it finishes or Ctrl-C is pressed, and also returns whether
/// Ctrl-C was pressed. A command that handles Ctrl-C may finish its cleanup, unless Ctrl-C is
/// pressed again.
async fn run_until_interrupted(arguments: Arguments, session: &Globals) -> (Result<(), Failure>, bool) {
    // Listen before the command starts, because the user may press Ctrl-C at its first output.
    let mut ctrl_c = match signal(SignalKind::interrupt()) {
        Ok(ctrl_c) => ctrl_c,
        Err(cause) => return (Err(Failure::other(format!("signals cannot be received: {cause}"))), false),
    };
    let mut command = std::pin::pin!(run_line(arguments, session));
    let interrupted = || {
        // The terminal shows ^C, and the next output belongs on a new line.
        print_stderr("");
        (Err(Failure::new(Code::Interrupted, "interrupted")), true)
    };
    tokio::select! {
        biased;
        outcome = &mut command => {
            // Ctrl-C may be the reason why the command ended.
            let has_signal = tokio::select! { biased; _ = ctrl_c.recv() => true, () = std::future::ready(()) => false };
            let was_interrupted = outcome.as_ref().is_err_and(|failure| failure.code.number() == 130);
            return (outcome, has_signal || was_interrupted);
        }
        _ = ctrl_c.recv() => {}
    }
    if !interrupt::is_handled() {
        return interrupted();
    }
    tokio::select! {
        biased;
        outcome = &mut command => (outcome, true),
        _ = ctrl_c.recv() => interrupted(),
    }
}

fn show_help(text: &clap::builder::StyledStr) -> Result<(), Failure> {
    let mut stdout = io::stdout();
    let shown = if stdout.is_terminal() { text.ansi().to_string() } else { text.to_string() };
    stdout.write_all(shown.as_bytes()).map_err(|cause| Failure::io("standard output", &cause))
}
