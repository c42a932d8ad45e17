//! `import`: writes many key-value pairs from a file.
//!
//! A thread reads the file ([`import`]) while many puts are in progress. At most one put per key is
//! in progress, so that the last value of a key wins. After the first error no more puts are sent,
//! and the message says how many pairs were certainly imported.

mod preview;
mod selection;

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::etcd::access::check_import;
use crate::etcd::copy_in::copy_in;
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::{Code, Failure};
use crate::formats::import::{self, Columns, FileFormat, Options, Pair, Problem, Summary, VariableMode};
use crate::options::{bytes_of, warn_if_pattern};
use crate::output::{Output, print_stderr};
use crate::pending_writes::Writes;
use crate::process::input::{self, StdinArgument};
use crate::process::interrupt;
use crate::process::source::open;
use clap::Args;
use client::{Client, Error, Put, Range};
use encoding_rs::Encoding;
use indicatif::{ProgressBar, ProgressStyle};
use preview::Preview;
use selection::Selection;
use serde_json::json;
use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// The maximum number of key-value pairs that the thread reads ahead.
const PAIRS_AHEAD: usize = 64;
/// The maximum size of those key-value pairs. A larger pair waits alone.
const BYTES_AHEAD: usize = 32 << 20;
/// The arguments that apply only to a file.
const FILE_OPTIONS: [&str; 10] = [
    "file",
    "add_prefix",
    "leased",
    "encoding",
    "format",
    "dry_run",
    "flatten",
    "key_column",
    "value_column",
    "variables",
];
/// The wording of the error if no file is given.
const STDIN_ARGUMENT: StdinArgument =
    StdinArgument { name: "file", direct_example: "raftkv-cli import FILE", stdin_example: "raftkv-cli import -" };

/// Import keys and values from a file
///
/// Detects the format of the file: NDJSON as `export` and `scan -o json` write it, JSON, CSV with a
/// header, .env, and the exports of Consul and etcd. YAML, TOML and Java properties are recognized by
/// their extension. The encoding is UTF-8, unless a byte order mark or --encoding names another
/// encoding. If a key occurs several times, the last value wins. With --prefix, the other keys of the
/// file are skipped. An import from a file never deletes a key.
///
/// With --flatten, the sections and lists of JSON, YAML and TOML become folders, as in db/host and
/// servers/0. Values stay as they are written, so 007, 1.10, no and null do not change. Such a file
/// can have 4 MiB and 64 levels, and its aliases can expand to two million keys.
///
/// If the contents fit two formats, the file extension decides. Without an extension, such a file
/// is rejected unless --format names its format. --dry-run shows how a file would be read.
///
/// A key with a "ttl" such as "60s" expires that long after it is imported. Keys that had a lease
/// in their old store are skipped, because they would never expire here. These are the keys of
/// locks and elections, keys that were put with --ttl, and keys of Consul's sessions and locks.
/// --leased imports them without a lease.
///
/// Before format 9, keys under .raftkv/ are not imported, because they could bring back a revoked token.
///
/// Prints the number of imported key-value pairs. At the first error, or on Ctrl-C, the import
/// stops and reports how many pairs were certainly imported. It is safe to import the same file
/// again.
///
/// NDJSON and CSV files can be of any size. They are imported while they are read, so the keys
/// before an error may already be imported. Files in other formats are limited to 256 MiB, and
/// nothing is imported if such a file contains an error.
///
/// --from-etcd copies the keys and leases of a running etcd, and then compares both sides. With
/// --follow it also copies later changes, until Ctrl-C. The keys get new revisions; `migrate` keeps
/// the revisions of etcd.
#[derive(Debug, Args)]
#[command(mut_args(EtcdOptions::only_with("from_etcd", &FILE_OPTIONS)))]
#[command(after_help = r#"Formats:
  NDJSON   {"key": "color", "value": "green"}
           {"key": "photo", "value_base64": "/9j/4AAQ"}
           {"key": "session/7", "value": "ann", "ttl": "60s"}
  JSON     {"color": "green", "port": 8080}
           [{"key": "color", "value": "green"}]
  CSV      key,value
           color,"green, or blue"
           other columns: key_base64, value_base64, ttl
  .env     COLOR=green   # a comment
           MOTD="two\nlines"
  YAML     db:
             host: db1
  TOML     [db]
           host = "db1"
  Java     db.host = db1
  Consul   consul kv export | raftkv-cli import
  etcd     etcdctl get --prefix '' -w json | raftkv-cli import

Examples:
  raftkv-cli export backup.ndjson && raftkv-cli import backup.ndjson
  raftkv-cli import backup.ndjson --prefix config/
  raftkv-cli import settings.env --dry-run
  raftkv-cli import config.yaml --flatten --add-prefix app/
  raftkv-cli import settings.csv --encoding windows-1252
  jq -c '.[] | {key, value}' pairs.json | raftkv-cli import
  raftkv-cli import --from-etcd https://10.0.0.1:2379 --etcd-ca ca.crt --follow"#)]
pub(crate) struct ImportArguments {
    /// The file, or - for standard input (the default)
    #[arg(value_name = "FILE|-")]
    pub(crate) file: Option<PathBuf>,
    /// Also import keys that had a lease. They remain until they are deleted, like a lock that is
    /// never released
    #[arg(long)]
    pub(crate) leased: bool,
    /// The encoding of the file, such as windows-1252 or utf-16le, unless it has a byte order mark
    #[arg(long, value_name = "NAME", value_parser = encoding)]
    pub(crate) encoding: Option<&'static Encoding>,
    /// The format of the file [default: detected]
    #[arg(long, value_name = "FORMAT")]
    pub(crate) format: Option<FileFormat>,
    /// Import the sections and lists of JSON, YAML or TOML as folders of keys
    #[arg(long)]
    pub(crate) flatten: bool,
    /// The column of a CSV file that has the keys [default: key]
    #[arg(long, value_name = "NAME")]
    pub(crate) key_column: Option<String>,
    /// The column of a CSV file that has the values [default: value]
    #[arg(long, value_name = "NAME")]
    pub(crate) value_column: Option<String>,
    /// In a .env file, keep $NAME and ${NAME} as text, or expand them from the earlier lines and then from
    /// the environment [default: refuse the file]
    #[arg(long, value_name = "MODE")]
    pub(crate) variables: Option<VariableMode>,
    /// Check the whole file, and print its format and its first key-value pairs. Does not connect
    /// to the cluster, so the cluster's size limits are not checked
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Copy from a running etcd; one endpoint is enough. HOST:PORT is unencrypted unless
    /// --etcd-ca or --etcd-cert is given; an https endpoint always uses TLS
    #[arg(long, value_name = "ENDPOINT,…", conflicts_with_all = FILE_OPTIONS)]
    pub(crate) from_etcd: Option<String>,
    /// With --from-etcd, keep copying changes from etcd until Ctrl-C
    #[arg(long, requires = "from_etcd", conflicts_with_all = FILE_OPTIONS)]
    pub(crate) follow: bool,
    /// With --from-etcd, delete the keys in raftkv that etcd does not have, at the end
    #[arg(long, requires = "from_etcd", conflicts_with_all = FILE_OPTIONS)]
    pub(crate) prune: bool,
    /// Import only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<OsString>,
    /// Put this prefix before each key of the file; the opposite of `export --strip-prefix`
    #[arg(long, value_name = "PREFIX")]
    pub(crate) add_prefix: Option<OsString>,
    /// Copy from etcd even if this cluster has no access control, although etcd has
    #[arg(long, requires = "from_etcd", conflicts_with_all = FILE_OPTIONS)]
    pub(crate) allow_open: bool,
    #[command(flatten)]
    pub(crate) etcd: EtcdOptions,
}

fn encoding(name: &str) -> Result<&'static Encoding, String> {
    Encoding::for_label(name.as_bytes())
        .ok_or_else(|| "unknown encoding; the supported encodings are utf-8, utf-16le, windows-1250 to -1258, iso-8859-1 to -16, shift_jis, gbk, big5 and euc-kr".to_owned())
}

/// A key-value pair with its line number and its share of [`BYTES_AHEAD`], or the error that stopped
/// the reader thread.
type Read = Result<(u64, Pair, OwnedSemaphorePermit), Problem>;

pub(crate) async fn run(arguments: ImportArguments, globals: &Globals) -> Result<(), Failure> {
    if let Some(prefix) = &arguments.prefix {
        warn_if_pattern(prefix);
    }
    if arguments.dry_run {
        return dry_run(&arguments, globals).await;
    }
    let client = connect::client(globals)?;
    if let Some(endpoints) = &arguments.from_etcd {
        arguments.etcd.check_use_of_tls(endpoints)?;
        let etcd = Etcd::connect(endpoints, &arguments.etcd, globals.timeout, "raftkv-cli import --from-etcd ENDPOINT")
            .await?;
        let range = arguments.prefix.map_or_else(Range::all, |prefix| Range::prefix(bytes_of(prefix)));
        if !arguments.allow_open {
            check_import(&client, &etcd).await?;
        }
        let copied = copy_in(client.clone(), etcd, range, arguments.follow, arguments.prune).await;
        connect::close_session(&client, globals).await;
        return copied?.print(globals.output, false);
    }
    let (file, options) = open_input(&arguments)?;
    let implied = arguments.file.is_none().then(|| file.try_clone().ok()).flatten();
    let bytes_total = file.metadata().ok().filter(|metadata| metadata.is_file()).map(|metadata| metadata.len());
    let bar = progress(bytes_total);
    let mut selection = selection(&arguments);
    selection.skips_own_keys = client.reserves_own_keys().await?;
    let (receiver, reader) = spawn_reader(bar.wrap_read(file), options, selection);
    interrupt::listen()?;
    let outcome = Import::new(client.clone()).run(receiver, &bar, interrupt::interrupted()).await;
    bar.finish_and_clear();
    if let Some(implied) = implied {
        input::warn_if_shared(&implied, STDIN_ARGUMENT, bar.position());
    }
    connect::close_session(&client, globals).await;
    let imported = outcome?.imported;
    let (summary, selection) = reader.join().expect("reading a file does not panic");
    print_warnings(&summary, &selection);
    let mut output = Output::escaping();
    output.write(|out| match globals.output {
        Some(Format::Json) => writeln!(out, "{}", json!({ "imported": imported, "left_out": selection.leased })),
        Some(Format::Plain) => writeln!(out, "{imported}"),
        Some(Format::Table) | None => writeln!(out, "{imported} imported"),
    })?;
    output.finish()
}

/// Starts the thread that reads the file, and sends the selected key-value pairs to the receiver.
fn spawn_reader(
    input: impl io::Read + Send + 'static,
    options: Options,
    mut selection: Selection,
) -> (mpsc::Receiver<Read>, JoinHandle<(Summary, Selection)>) {
    let (sender, receiver) = mpsc::channel(PAIRS_AHEAD);
    let runtime = Handle::current();
    let budget = Arc::new(Semaphore::new(BYTES_AHEAD));
    let reader = std::thread::spawn(move || {
        let read = import::read(input, options, &mut |line, mut pair| {
            if !selection.select(&mut pair) {
                return !sender.is_closed();
            }
            let bytes = (pair.key.len() + pair.value.len()).min(BYTES_AHEAD) as u32;
            let share = runtime.block_on(budget.clone().acquire_many_owned(bytes));
            sender.blocking_send(Ok((line, pair, share.expect("the semaphore is never closed")))).is_ok()
        });
        let summary = read.unwrap_or_else(|problem| {
            // If the receiver is gone, the command has failed already.
            let _sent = sender.blocking_send(Err(problem));
            Summary::default()
        });
        (summary, selection)
    });
    (receiver, reader)
}

fn selection(arguments: &ImportArguments) -> Selection {
    let [prefix, added] = [&arguments.prefix, &arguments.add_prefix].map(|it| it.clone().unwrap_or_default());
    Selection::new(prefix, added, arguments.leased)
}

async fn dry_run(arguments: &ImportArguments, globals: &Globals) -> Result<(), Failure> {
    let (file, options) = open_input(arguments)?;
    let selection = selection(arguments);
    let read = tokio::task::spawn_blocking(move || Preview::read(file, options, selection));
    let preview = read.await.expect("reading a file does not panic").map_err(|problem| {
        let cause = problem.to_string();
        Failure { cause, ..Failure::from(problem) }
    })?;
    print_warnings(&preview.summary, &preview.selection);
    preview.print(globals)
}

fn open_input(arguments: &ImportArguments) -> Result<(File, Options), Failure> {
    let file = match arguments.file.as_deref() {
        None => input::implied(STDIN_ARGUMENT)?,
        Some(file) if file == Path::new("-") => input::explicit()?,
        Some(file) => open(file)?,
    };
    if file.is_terminal() {
        print_stderr("reading from the terminal; press Ctrl-D to end the input");
    }
    if let (Some(extension), None) = (arguments.file.as_deref().and_then(import::foreign_extension), arguments.format) {
        return Err(Failure::usage(format!("import does not read .{extension} files, and could misread their values"))
            .with_next("convert the file to JSON; or, if it has only plain KEY=VALUE lines, --format env --dry-run"));
    }
    let extension = arguments.file.as_deref().and_then(FileFormat::of_path);
    let ImportArguments { encoding, format, flatten, variables, .. } = *arguments;
    let columns = Columns { key: arguments.key_column.clone(), value: arguments.value_column.clone() };
    Ok((file, Options { encoding, format, extension, flatten, columns, variables }))
}

fn print_warnings(summary: &Summary, selection: &Selection) {
    selection.report_skipped();
    if !summary.ignored.is_empty() {
        let names: Vec<&str> = summary.ignored.iter().map(String::as_str).collect();
        print_stderr(&format!("ignored unknown fields: {}", names.join(", ")));
    }
    for warning in &summary.warnings {
        print_stderr(&format!("warning: {warning}"));
    }
}

fn progress(bytes_total: Option<u64>) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let (bar, template) = match bytes_total {
        Some(bytes) => (ProgressBar::new(bytes), "{bar:32} {percent}% {bytes}/{total_bytes} {msg} ({eta} left)"),
        None => (ProgressBar::new_spinner(), "{spinner} {bytes} {msg}"),
    };
    bar.with_style(ProgressStyle::with_template(template).expect("the template is well-formed"))
}

/// A completed put, with its line number.
struct CompletedPut {
    number: u64,
    outcome: Result<(), Error>,
}

struct Import {
    client: Client,
    puts: Writes<CompletedPut>,
    imported: u64,
    unknown: u64,
    /// The failure with the lowest line number.
    failed: Option<(u64, Failure)>,
}

impl Import {
    fn new(client: Client) -> Import {
        Import { client, puts: Writes::new(), imported: 0, unknown: 0, failed: None }
    }

    /// Sends the pairs until there are no more, a put fails, or `interrupted` completes. Then waits
    /// for the puts in progress.
    async fn run(
        mut self,
        mut pairs: mpsc::Receiver<Read>,
        bar: &ProgressBar,
        interrupted: impl Future<Output = Result<(), Failure>>,
    ) -> Result<Import, Failure> {
        let mut interrupted = std::pin::pin!(interrupted);
        let mut is_interrupted = false;
        while self.failed.is_none() {
            let read = tokio::select! {
                biased;
                Ok(()) = &mut interrupted => {
                    is_interrupted = true;
                    break;
                }
                read = pairs.recv() => read,
            };
            match read {
                None => break,
                Some(Ok((line, pair, _share))) => self.send(line, pair).await,
                Some(Err(problem)) => self.fail(problem.line, problem.into()),
            }
            bar.set_message(format!("{} pairs", self.imported));
        }
        while let Some(completed) = self.puts.next().await {
            self.take(completed);
        }
        match self.failed.take() {
            None if is_interrupted => {
                let interrupt = Failure::new(Code::Interrupted, "interrupted");
                Err(report(None, interrupt, self.imported, self.unknown))
            }
            None => Ok(self),
            Some((number, failure)) => Err(report(Some(number), failure, self.imported, self.unknown)),
        }
    }

    /// Sends a pair as soon as the limits allow it. Does nothing if an earlier put fails in the
    /// meantime.
    async fn send(&mut self, number: u64, pair: Pair) {
        let Pair { key, value, ttl, had_lease: _ } = pair;
        let bytes = key.len() + value.len();
        while self.failed.is_none() && !self.puts.can_start(&key, bytes) {
            let completed = self.puts.next().await.expect("a put has to wait only while other puts are in progress");
            self.take(completed);
        }
        if self.failed.is_some() {
            return;
        }
        let client = self.client.clone();
        self.puts.start(key.clone(), bytes, async move {
            let put = Put::new(key, value);
            let put = match ttl {
                Some(ttl) => put.ttl(ttl),
                None => put,
            };
            let outcome = client.put(put).await.map(|_| ());
            CompletedPut { number, outcome }
        });
    }

    fn take(&mut self, completed: CompletedPut) {
        match completed.outcome {
            Ok(()) => self.imported += 1,
            Err(error) => {
                self.unknown += u64::from(!error.is_certainly_not_applied());
                let failure = Failure::from(error);
                // For a usage error, the only possible step is to correct the line.
                let next = failure.next.filter(|_| failure.code != Code::Usage);
                self.fail(completed.number, Failure { next, ..failure });
            }
        }
    }

    fn fail(&mut self, number: u64, failure: Failure) {
        if self.failed.as_ref().is_none_or(|(earlier, _)| number < *earlier) {
            self.failed = Some((number, failure));
        }
    }
}

/// Adds the number of imported pairs to the failure of one line, or of the whole import.
fn report(line: Option<u64>, failure: Failure, imported: u64, unknown: u64) -> Failure {
    let location = line.map_or(String::new(), |number| format!("line {number}: "));
    let known = match imported {
        0 if unknown == 0 => "nothing was imported".to_owned(),
        1 => "1 key was imported".to_owned(),
        _ => format!("{imported} keys were imported"),
    };
    let mut cause = format!("{location}{}; {known}", failure.cause);
    if unknown > 0 {
        cause.push_str(&format!(", and the outcome is unknown for {unknown} more"));
    }
    let may_have_imported = imported + unknown > 0;
    let first = match (&failure.next, failure.code, line) {
        (Some(_), Code::Usage, _) if !may_have_imported => return Failure { cause, ..failure },
        // The failure's own advice comes first, for example to free disk space.
        (Some(next), Code::Usage | Code::Unavailable, _) => format!("{next}; then "),
        (None, Code::Usage, Some(number)) => format!("correct line {number}, then "),
        _ => String::new(),
    };
    let safe =
        if may_have_imported { ": keys that were already imported are written again with the same values" } else { "" };
    let code = if unknown > 0 && failure.code == Code::Unavailable { Code::OutcomeUnknown } else { failure.code };
    Failure { code, cause, next: Some(format!("{first}import again{safe}")), ..failure }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_names_the_line_and_what_is_certain() {
        let failure = || Failure::new(Code::OutcomeUnknown, "the outcome of the write is unknown").at("n1:1");
        let reported = report(Some(17), failure(), 16, 2);
        assert_eq!((reported.code, reported.endpoint.as_deref()), (Code::OutcomeUnknown, Some("n1:1")));
        assert_eq!(
            reported.cause,
            "line 17: the outcome of the write is unknown; 16 keys were imported, and the outcome is unknown for 2 more"
        );
        assert!(!report(Some(17), failure(), 16, 0).cause.contains("is unknown for"));
    }

    #[test]
    fn a_rejected_line_does_not_hide_the_unknown_outcome_of_another_line() {
        let code = |unknown| report(Some(1), Failure::new(Code::Unavailable, "overloaded"), 0, unknown).code;
        assert_eq!([code(0), code(1)], [Code::Unavailable, Code::OutcomeUnknown]);
    }
}
