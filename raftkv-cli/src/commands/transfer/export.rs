//! `export`: writes all keys, or the keys with a prefix, to a file at one revision.

use crate::commands::revisions::hold::Hold;
use crate::commands::revisions::times::revision_at;
use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::etcd::access::check_export;
use crate::etcd::copy_out::copy_out;
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::{Code, Failure};
use crate::formats::export::{Encoder, ExportFormat};
use crate::formats::import::FileFormat;
use crate::options::LevelArguments;
use crate::options::bytes_of;
use crate::output::{Output, escaped, print_stderr};
use crate::process::{confirmation, interrupt};
use clap::Args;
use client::{Level, Range, Scan, ScanStream};
use indicatif::{ProgressBar, ProgressState, ProgressStyle};
use pki::atomic_file::AtomicFile;
use protocol::access::records::KEYS_OF_FORMAT_8;
use protocol::formats::counted;
use std::ffi::OsString;
use std::fmt;
use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Write};
use std::path::{Path, PathBuf};

/// The size of the output buffer.
const BUFFER_BYTES: usize = 256 << 10;
/// The progress bar is updated each time this many keys have been exported.
const PROGRESS_EVERY: u64 = 256;
/// The arguments that apply only to a file.
const FILE_OPTIONS: [&str; 7] = ["file", "format", "strip_prefix", "rev", "at", "level", "at_least_rev"];

/// Export keys and values as NDJSON, CSV or .env
///
/// All keys are read at one revision, and `import` reads each format back unchanged. The file appears
/// when it is complete, is readable only by its owner, and replaces an existing file of the same name. On a
/// terminal, the command asks before an export without keys does that.
///
/// In NDJSON, each line is an object as `scan -o json` prints it.
///
/// In CSV, a cell that a spreadsheet would take for a formula, a number or a date begins with an
/// apostrophe, and its row has "yes" in the column `escaped`. Bytes that are not text, and text that an
/// apostrophe cannot protect, are written to the columns key_base64 and value_base64.
///
/// In a .env file, values have quotes only if a shell needs them. Values must be text, and keys may
/// contain only letters, digits and _-./:@ (a shell accepts only letters, digits and _). Otherwise nothing
/// is written, and the exit code is 2.
///
/// Automatic compaction normally waits for an export. If its revision is compacted, the node keeps the
/// data that is still to be read, for up to an hour.
///
/// --to-etcd copies keys and leases to a running etcd, and then compares both sides.
#[derive(Debug, Args)]
#[command(mut_args(EtcdOptions::only_with("to_etcd", &FILE_OPTIONS)))]
#[command(after_help = "Examples:
  raftkv-cli export backup.ndjson
  raftkv-cli export --prefix service/ | zstd > services.ndjson.zst
  raftkv-cli export --format csv keys.csv
  raftkv-cli export --format env --prefix app/ --strip-prefix app.env
  raftkv-cli export --level stale --endpoints 10.0.0.3:7420 rescued.ndjson
  raftkv-cli export --to-etcd https://10.0.0.1:2379 --etcd-ca ca.crt")]
pub(crate) struct ExportArguments {
    /// The file, or - for standard output
    #[arg(value_name = "FILE|-", default_value = "-")]
    pub(crate) file: PathBuf,
    /// Export only keys with this prefix
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<OsString>,
    /// Remove the prefix from the keys in the file; `import --add-prefix` puts it back
    #[arg(long, requires = "prefix")]
    pub(crate) strip_prefix: bool,
    /// The format of the file, whatever its name [default: ndjson]
    #[arg(long)]
    pub(crate) format: Option<ExportFormat>,
    /// Export as of this revision instead of the newest
    #[arg(long, value_name = "REVISION")]
    pub(crate) rev: Option<u64>,

    /// Export the keys as they were at this time: 10m, "2 hours ago", 14:05, "2026-12-29 14:05", or RFC 3339
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "rev")]
    pub(crate) at: Option<String>,

    #[command(flatten)]
    pub(crate) level: LevelArguments,

    /// Copy to a running etcd; one endpoint is enough. HOST:PORT is unencrypted unless
    /// --etcd-ca or --etcd-cert is given; an https endpoint always uses TLS
    #[arg(long, value_name = "ENDPOINT,…", conflicts_with_all = FILE_OPTIONS)]
    pub(crate) to_etcd: Option<String>,
    /// Copy to etcd even if it has no access control, although this cluster has
    #[arg(long, requires = "to_etcd", conflicts_with_all = FILE_OPTIONS)]
    pub(crate) allow_open: bool,
    #[command(flatten)]
    pub(crate) etcd: EtcdOptions,
}

pub(crate) async fn run(mut arguments: ExportArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    if let Some(time) = &arguments.at {
        arguments.rev = Some(revision_at(&client, time, arguments.level.level()?).await?);
    }
    let prefix = bytes_of(arguments.prefix.unwrap_or_default());
    let stripped_bytes = if arguments.strip_prefix { prefix.len() } else { 0 };
    let range = Range::prefix(prefix);
    if let Some(endpoints) = &arguments.to_etcd {
        arguments.etcd.check_use_of_tls(endpoints)?;
        let etcd =
            Etcd::connect(endpoints, &arguments.etcd, globals.timeout, "raftkv-cli export --to-etcd ENDPOINT").await?;
        if !arguments.allow_open {
            check_export(&client, &etcd).await?;
        }
        return copy_out(client, etcd, range).await?.print(globals.output, true);
    }
    let mut scan = Scan::new(range.clone()).level(arguments.level.level()?);
    if let Some(revision) = arguments.level.at_least_rev {
        scan = scan.at_least_revision(revision);
    }
    if let Some(revision) = arguments.rev {
        scan = scan.at_revision(revision);
    }
    let scan = client.scan(scan).await.map_err(|error| Failure::of_read(&error, "--rev"))?;
    let revision = scan.revision();
    let skips_own_keys = client.reserves_own_keys().await?;
    let export =
        Export { scan, encoder: Encoder::new(arguments.format.unwrap_or_default()), stripped_bytes, skips_own_keys };
    let writing = write_out(export, &arguments.file, arguments.format);
    // A stale export must work without a leader, and a hold needs one.
    if matches!(arguments.level.level()?, Level::Stale { .. }) {
        writing.await
    } else {
        Hold::during(&client, range, revision, writing).await
    }
}

async fn write_out(export: Export, file: &Path, format: Option<ExportFormat>) -> Result<(), Failure> {
    if file == Path::new("-") {
        let mut output = Output::escaping();
        export.write(&ProgressBar::hidden(), |text| output.write(|out| out.write_all(text))).await?;
        return output.finish();
    }
    if let (None, Some(named @ (FileFormat::Csv | FileFormat::Env))) = (format, FileFormat::of_path(file)) {
        print_stderr(&format!("warning: the file gets NDJSON despite its name; add --format {named} to change that"));
    }
    let (exported, revision) = tokio::select! {
        outcome = to_file(file, export) => outcome?,
        // Dropping the future removes the unfinished file. Without this handler, the signal would
        // terminate the process first.
        Ok(()) = interrupt::interrupted() => return Err(Failure::new(Code::Interrupted, "interrupted; no file was written")),
    };
    let shown = file.display();
    print_stderr(&format!("{} at revision {revision} exported to {shown}", counted(exported, "pair")));
    Ok(())
}

/// The keys to export, and their conversion to text.
struct Export {
    scan: ScanStream,
    encoder: Encoder,
    /// The length of the prefix that is removed from each key.
    stripped_bytes: usize,
    /// Whether the cluster still keeps its tokens in keys.
    skips_own_keys: bool,
}

impl Export {
    /// Passes the text to `write`. Returns the number of keys and their revision.
    async fn write(
        mut self,
        bar: &ProgressBar,
        mut write: impl FnMut(&[u8]) -> Result<(), Failure>,
    ) -> Result<(u64, u64), Failure> {
        let mut exported = 0;
        while let Some(mut kv) = self.scan.next().await.map_err(|error| Failure::of_aborted_scan(&error))? {
            if self.skips_own_keys && kv.key.starts_with(KEYS_OF_FORMAT_8.as_bytes()) {
                continue;
            }
            kv.key = kv.key.slice(self.stripped_bytes..);
            if kv.key.is_empty() {
                return Err(Failure::usage("the prefix is itself a key, whose name would be empty without the prefix")
                    .with_next("omit --strip-prefix, or use a shorter --prefix"));
            }
            self.encoder.add(&kv, &mut write)?;
            exported += 1;
            if exported % PROGRESS_EVERY == 0 {
                bar.set_position(exported);
            }
        }
        let (rest, warnings) = self.encoder.finish();
        write(&rest)?;
        bar.finish_and_clear();
        warnings.iter().for_each(|warning| print_stderr(&format!("warning: {warning}")));
        Ok((exported, self.scan.revision()))
    }
}

async fn to_file(path: &Path, export: Export) -> Result<(u64, u64), Failure> {
    let shown = path.display().to_string();
    let failed = |cause: io::Error| Failure::io(&shown, &cause);
    let mut destination = Destination::open(path).map_err(|cause| Failure::named_file(path, &cause))?;
    let exported = export.write(&progress(), |text| destination.out().write_all(text).map_err(failed)).await?;
    let replaces_data = std::fs::metadata(path).is_ok_and(|old| old.is_file() && old.len() > 0);
    if exported.0 == 0 && replaces_data && confirmation::can_ask() {
        let question = format!("No key was found. Replace {} with an empty export?", escaped(&shown));
        if !confirmation::ask(&question)? {
            return Err(Failure::other(format!("no key was found, so {shown} was not replaced"))
                .with_next("check --prefix with raftkv-cli ls"));
        }
    }
    destination.finish().map_err(failed)?;
    Ok(exported)
}

/// Returns a progress bar without a total, because the number of keys is not known in advance.
fn progress() -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let style =
        ProgressStyle::with_template("{spinner} {human_pos} pairs ({rate})").expect("the template is well-formed");
    let rate = |state: &ProgressState, out: &mut dyn fmt::Write| {
        // If drawing fails, the export continues without its progress bar.
        let _drawn = write!(out, "{:.0}/s", state.per_sec());
    };
    ProgressBar::new_spinner().with_style(style.with_key("rate", rate))
}

/// The destination of the export.
enum Destination {
    File(BufWriter<AtomicFile>),
    /// A device or a pipe. It is written directly, because renaming a file to its name would
    /// replace it.
    Other(BufWriter<File>),
}

impl Destination {
    fn open(path: &Path) -> io::Result<Destination> {
        if std::fs::metadata(path).is_ok_and(|found| !found.is_file()) {
            let file = File::options().write(true).open(path)?;
            return Ok(Destination::Other(BufWriter::with_capacity(BUFFER_BYTES, file)));
        }
        // A symbolic link is kept: the file that it points to is replaced.
        let file = path.canonicalize().unwrap_or_else(|_| path.to_owned());
        let file = AtomicFile::create(&file)?;
        Ok(Destination::File(BufWriter::with_capacity(BUFFER_BYTES, file)))
    }

    fn out(&mut self) -> &mut dyn Write {
        match self {
            Destination::File(out) => out,
            Destination::Other(out) => out,
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Destination::File(out) => out.into_inner().map_err(io::IntoInnerError::into_error)?.publish(),
            Destination::Other(mut out) => out.flush(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_stays_a_link_and_a_device_a_device() {
        let directory = tempfile::tempdir().unwrap();
        let (path, link) = (directory.path().join("backup.ndjson"), directory.path().join("latest"));
        std::fs::write(&path, "old").unwrap();
        std::os::unix::fs::symlink(&path, &link).unwrap();
        let mut destination = Destination::open(&link).unwrap();
        destination.out().write_all(b"new").unwrap();
        destination.finish().unwrap();
        assert!(link.is_symlink());
        assert_eq!(std::fs::read(&path).unwrap(), b"new");
        // Use a link, so that a bug in this test cannot replace the device itself.
        let null = directory.path().join("null");
        std::os::unix::fs::symlink("/dev/null", &null).unwrap();
        let mut destination = Destination::open(&null).unwrap();
        assert!(matches!(destination, Destination::Other(_)));
        destination.out().write_all(b"lines").unwrap();
        destination.finish().unwrap();
        assert!(null.is_symlink());
    }
}
