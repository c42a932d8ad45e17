//! `snapshot`: saves the whole state to a file, and inspects and verifies snapshot files.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::output::{Output, human_bytes, print_stderr, printable, table, write_table};
use crate::process::interrupt;
use backup::{Header, ReadError, Reader};
use clap::{Args, Subcommand};
use client::admin::snapshot::{ATTEMPTS_MAX, Download};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use pki::atomic_file::{AtomicFile, directory_of};
use protocol::proto::admin::SnapshotOptions;
use rustix::fs::FileType;
use rustix::io::Errno;
use serde_json::{Value, json};
use std::io::{self, IsTerminal, Write};
use std::path::{Path, PathBuf};

/// The maximum display width of a text field from a snapshot file, in columns.
const DISPLAY_WIDTH_MAX: usize = 80;

/// The subcommands of `snapshot`.
#[derive(Debug, Subcommand)]
pub(crate) enum SnapshotCommand {
    Save(SaveArguments),
    /// Show a summary of a snapshot file, without a cluster
    #[command(alias = "status")]
    Inspect(FileArguments),
    /// Verify every byte of a snapshot file, without a cluster
    ///
    /// Exits with code 9 if the file is truncated or modified.
    Verify(FileArguments),
}

/// Save keys, history, leases, sessions and users at one revision
///
/// The first endpoint that responds creates the snapshot; it does not have to be the leader. The
/// download resumes after a broken connection. The file appears when it is complete, is readable
/// only by its owner, and replaces an existing file of the same name. `raftkv restore` creates a
/// cluster from it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli snapshot save backup.snapshot
  raftkv-cli snapshot save - | age -r age1… > backup.snapshot.age")]
pub(crate) struct SaveArguments {
    /// The file, or - for standard output
    #[arg(value_name = "FILE|-")]
    pub(crate) file: PathBuf,
    /// The consistency level. A stale snapshot needs no quorum, but may lack the latest writes
    #[arg(long, default_value = "linearizable", value_parser = ["linearizable", "stale"])]
    level: String,
    /// Has no effect, because the node always reads every row first
    #[arg(long)]
    check: bool,
}

/// A snapshot file to read.
#[derive(Debug, Args)]
pub(crate) struct FileArguments {
    /// A file from `snapshot save` or `raftkv backup`
    file: PathBuf,
    /// The age-keygen file with the secret key, if the snapshot is encrypted
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
}

pub(crate) async fn run(command: SnapshotCommand, globals: &Globals) -> Result<(), Failure> {
    match command {
        SnapshotCommand::Save(arguments) => save(&arguments, globals).await,
        SnapshotCommand::Inspect(arguments) => print(arguments.open()?.header(), globals),
        SnapshotCommand::Verify(arguments) => {
            let reader = arguments.open()?;
            let (header, bar) = (reader.header().clone(), progress_bar(reader.header()));
            reader
                .verify(move |bytes| bar.set_position(bytes))
                .map_err(|cause| read_failure(&arguments.file, &cause))?;
            if !header.contents.checked {
                print_stderr(
                    "The snapshot was saved without --check, so corruption on the source node's disk would only be detected by a restore.",
                );
            }
            report(&header, &format!("{} is whole", arguments.file.display()), globals)
        }
    }
}

impl FileArguments {
    fn open(&self) -> Result<Reader, Failure> {
        Reader::open(&self.file, self.identity.as_deref()).map_err(|cause| read_failure(&self.file, &cause))
    }
}

fn read_failure(path: &Path, cause: &ReadError) -> Failure {
    if let ReadError::Io(cause) = cause {
        return Failure::named_file(path, cause);
    }
    Failure::new(if cause.is_damage() { Code::Corruption } else { Code::Usage }, format!("{}: {cause}", path.display()))
}

async fn save(arguments: &SaveArguments, globals: &Globals) -> Result<(), Failure> {
    let (client, path) = (connect::client(globals)?, &arguments.file);
    let is_piped = path == Path::new("-");
    if if is_piped { io::stdout().is_terminal() } else { path.exists() && !path.is_file() } {
        return Err(Failure::usage("a snapshot can only be written to a regular file, or to a pipe with -")
            .with_next("raftkv-cli snapshot save backup.snapshot"));
    }
    directory_of(path).metadata().map_err(|cause| Failure::named_file(path, &cause))?;
    let options = SnapshotOptions { stale: arguments.level == "stale", check: true };
    let addresses = client.configured_endpoints();
    let mut attempt = 1;
    loop {
        let mut download =
            unless_interrupted(async { Download::open(&client, &addresses, options).await.map_err(open_failure) })
                .await?;
        let saving =
            async { if is_piped { to_stdout(&mut download, path).await } else { to_file(&mut download, path).await } };
        let saved = unless_interrupted(saving).await;
        download.close().await;
        if saved.is_ok() && is_piped && is_stdout_discarded() {
            print_stderr("Standard output discards the snapshot, so it is not recorded as a backup.");
        } else if saved.is_ok() {
            client.record_backup(&addresses).await;
        }
        match saved {
            Ok(_) if is_piped => return Ok(()),
            Ok(header) => return report(&header, &format!("{} is saved", path.display()), globals),
            Err(failure) if failure.endpoint.is_some() && !is_piped && attempt < ATTEMPTS_MAX => {
                print_stderr(&format!("{}; starting again", failure.cause));
            }
            Err(failure) => return Err(failure),
        }
        attempt += 1;
    }
}

/// Runs `work` until it completes or is interrupted. Dropping the future removes its unfinished
/// file.
async fn unless_interrupted<T>(work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    tokio::select! {
        biased;
        Ok(()) = interrupt::interrupted() => Err(Failure::new(Code::Interrupted, "interrupted; no file was written")),
        outcome = work => outcome,
    }
}

fn open_failure(error: client::Error) -> Failure {
    let failure = Failure::from(error);
    if failure.code != Code::Unavailable {
        return failure;
    }
    failure.with_next("raftkv-cli status; without a majority, --level stale saves the state of a single node")
}

async fn to_file(download: &mut Download, path: &Path) -> Result<Header, Failure> {
    let failed = |cause| Failure::named_file(path, &cause);
    // A symbolic link is kept: the file that it points to is replaced.
    let mut file = AtomicFile::create(&path.canonicalize().unwrap_or_else(|_| path.to_owned())).map_err(failed)?;
    let header = copy(download, &mut file, path).await?;
    file.publish().map_err(failed).map(|()| header)
}

async fn to_stdout(download: &mut Download, path: &Path) -> Result<Header, Failure> {
    let header = copy(download, &mut io::stdout(), path).await?;
    // Some file systems report a full disk only now.
    match rustix::fs::fsync(io::stdout()) {
        // These errors mean that the output is not a file.
        Ok(()) | Err(Errno::INVAL | Errno::ROFS | Errno::NOTSUP) => Ok(header),
        Err(cause) => Err(Failure { code: Code::Other, ..Failure::named_file(path, &cause.into()) }),
    }
}

/// Returns whether standard output is a device that keeps nothing. What the reader of a pipe does with
/// a snapshot cannot be known, so a pipe counts as storage.
fn is_stdout_discarded() -> bool {
    let Ok(output) = rustix::fs::fstat(io::stdout()) else { return false };
    let is_output = |device: &&str| rustix::fs::stat(*device).is_ok_and(|device| device.st_rdev == output.st_rdev);
    FileType::from_raw_mode(output.st_mode).is_char_device() && ["/dev/null", "/dev/zero"].iter().any(is_output)
}

async fn copy(download: &mut Download, out: &mut impl Write, path: &Path) -> Result<Header, Failure> {
    let header = Header::read(&mut &download.header()[..]).map_err(|cause| read_failure(path, &cause))?;
    // A partial snapshot is a failure, even if the reader closed the pipe.
    let failed = |cause| Failure { code: Code::Other, ..Failure::named_file(path, &cause) };
    let bar = progress_bar(&header);
    out.write_all(download.header()).map_err(failed)?;
    while let Some(block) = download.next().await? {
        out.write_all(&block).map_err(failed)?;
        bar.inc(block.len() as u64);
    }
    out.flush().map_err(failed).map(|()| header)
}

/// Returns a progress bar that is shown only on a terminal.
fn progress_bar(header: &Header) -> ProgressBar {
    let style = ProgressStyle::with_template("{wide_bar} {bytes} of {total_bytes} ({bytes_per_sec}, {eta} left)");
    ProgressBar::new(header.file_bytes())
        .with_style(style.expect("the template is well-formed"))
        .with_finish(ProgressFinish::AndClear)
}

fn report(header: &Header, outcome: &str, globals: &Globals) -> Result<(), Failure> {
    if globals.output.is_some() {
        return print(header, globals);
    }
    print_stderr(&format!("{outcome}: revision {}, {}", header.contents.revision, human_bytes(header.file_bytes())));
    Ok(())
}

fn print(header: &Header, globals: &Globals) -> Result<(), Failure> {
    let mut object = json!(header.contents);
    object["bytes"] = header.file_bytes().into();
    let fields = object.as_object().into_iter().flatten().filter(|(_, value)| !value.is_object());
    let text = |value: &Value| {
        value.as_str().map_or_else(|| value.to_string(), |it| printable(it.as_bytes(), DISPLAY_WIDTH_MAX))
    };
    let mut rows = fields.map(|(name, value)| [name.clone(), text(value)]);
    let mut output = Output::escaping();
    let format = output.format(globals);
    output.write(|out| match format {
        Format::Json => writeln!(out, "{object}"),
        Format::Plain => rows.try_for_each(|row| writeln!(out, "{}", row.join("\t"))),
        Format::Table => write_table(out, table(&[]).add_rows(rows)),
    })?;
    output.finish()
}
