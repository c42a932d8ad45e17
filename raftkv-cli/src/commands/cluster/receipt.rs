//! `receipt`: saves and verifies proofs of writes, and prints the public keys that verify them.

use super::audit::{KeyChange, auditing_disabled, extend_trust, nodes};
use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::formats::proof_files::{self, invalid};
use crate::options::bytes_of;
use crate::options::{self};
use crate::output::{Output, print_stderr, printable, table, write_table};
use crate::process::source::Source;
use crate::quoting::quoted;
use clap::Subcommand;
use client::Client;
use client::audit::KeySets;
use client::proof::{Attestation, Receipt, Signer, Trust};
use pki::atomic_file::AtomicFile;
use protocol::formats::{date, key_field};
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::path::{Path, PathBuf};

/// The subcommands of `receipt`.
#[derive(Debug, Subcommand)]
pub(crate) enum ReceiptCommand {
    /// Print the cluster's public keys, past and present
    ///
    /// Store the keys where the cluster's operators cannot change them. They verify every receipt
    /// until the voters next change.
    #[command(after_help = "Examples:
  raftkv-cli receipt keys > cluster.keys
  raftkv-cli receipt keys --trust cluster.keys > newer.keys")]
    Keys {
        /// A file with earlier keys. Exits with code 9 unless each later change was signed by the
        /// preceding voters
        #[arg(long, value_name = "KEYS")]
        trust: Option<PathBuf>,
    },
    /// Save a receipt for a key that has already been written
    ///
    /// Exits with code 3 if the key does not exist, and with code 4 if the file already exists.
    Save {
        /// The key, which may contain any bytes
        #[arg(value_parser = options::key())]
        key: OsString,
        /// The file to create
        file: PathBuf,
        /// Save the receipt for the value that the key had at this revision
        #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
        rev: Option<u64>,
    },
    /// Verify a receipt and show what it proves, without a cluster
    ///
    /// Exits with code 9 if the receipt is invalid.
    #[command(after_help = "Examples:
  raftkv-cli receipt verify color.receipt --trust cluster.keys
  raftkv-cli receipt verify logo.receipt --trust cluster.keys --value @logo.png")]
    Verify {
        /// A file from `put --receipt` or `receipt save`
        file: PathBuf,
        /// A file from `receipt keys`
        #[arg(long, value_name = "KEYS")]
        trust: PathBuf,
        /// Also check that the receipt is for this value; the receipt contains only its SHA-256
        /// hash
        #[arg(long, value_name = "VALUE|@FILE", allow_negative_numbers = true)]
        value: Option<OsString>,
    },
}

pub(crate) async fn run(command: ReceiptCommand, globals: &Globals) -> Result<(), Failure> {
    match command {
        ReceiptCommand::Keys { trust } => keys(trust.as_deref(), globals).await,
        ReceiptCommand::Save { key, file, rev } => {
            let client = connect::client(globals)?;
            let attestation = ReceiptFile::begin(&client, &file).await?.finish(&client, &key, rev, None).await?;
            print_stderr(&format!("{} proves the write at revision {}", file.display(), attestation.revision));
            Ok(())
        }
        ReceiptCommand::Verify { file, trust, value } => verify(&file, &trust, value.as_deref(), globals).await,
    }
}

/// A receipt file that has not been written yet.
pub(crate) struct ReceiptFile<'a> {
    file: AtomicFile,
    path: &'a Path,
    /// The index of the newest key set. An earlier key set cannot sign the receipt.
    key_set: u64,
}

impl<'a> ReceiptFile<'a> {
    /// Checks that a receipt can be saved, before anything is written to the cluster.
    pub(crate) async fn begin(client: &Client, path: &'a Path) -> Result<ReceiptFile<'a>, Failure> {
        // Never overwrite a receipt, because it cannot be created again after a compaction.
        if path.symlink_metadata().is_ok() {
            let cause = format!("{} already exists, and may be the only proof of another write", path.display());
            return Err(Failure::new(Code::PreconditionFailed, cause).with_next("another name for the receipt"));
        }
        let file = proof_files::create(path)?;
        let KeySets { is_on, total, .. } = client.key_sets(u64::MAX).await?;
        if is_on { Ok(ReceiptFile { file, path, key_set: total.saturating_sub(1) }) } else { Err(auditing_disabled()) }
    }

    /// Fetches the receipt, verifies it, and writes it to the file.
    pub(crate) async fn finish(
        self,
        client: &Client,
        key: &OsStr,
        revision: Option<u64>,
        expected: Option<&Attestation>,
    ) -> Result<Attestation, Failure> {
        let receipt = client.receipt(bytes_of(key.to_owned()), revision).await;
        let receipt = receipt.map_err(|error| failure_of_receipt(&error))?.ok_or_else(|| match revision {
            Some(revision) => Failure::key_not_found_at(key, revision, ""),
            None => Failure::key_not_found(key, ""),
        })?;
        let trust = client.key_sets(self.key_set).await?.into_trust().ok_or_else(auditing_disabled)?;
        let (attestation, _) = receipt.verify(&trust).map_err(|cause| invalid("the leader's receipt", &cause))?;
        if attestation.key != key.as_encoded_bytes() || expected.is_some_and(|expected| *expected != attestation) {
            let cause = "the leader's receipt is for another write";
            return Err(Failure::new(Code::Corruption, cause).with_next("raftkv-cli audit"));
        }
        proof_files::write(self.file, self.path, &receipt).map(|()| attestation)
    }

    /// Finishes the receipt after a put. On failure, the exit code must not imply that the put was
    /// not applied.
    pub(crate) async fn finish_put(self, client: &Client, key: &OsStr, written: &Attestation) -> Result<(), Failure> {
        // The quoted key may already include a `--`, so the path must not need another.
        let has_dash = self.path.as_os_str().as_encoded_bytes().starts_with(b"-");
        let (path, revision) = (Path::new(if has_dash { "." } else { "" }).join(self.path), written.revision);
        self.finish(client, key, Some(revision), Some(written)).await.map(drop).map_err(|failure| Failure {
            code: if failure.code == Code::Corruption { failure.code } else { Code::Other },
            cause: format!("the key is written at revision {revision}, but there is no receipt: {}", failure.cause),
            next: Some(format!(
                "raftkv-cli receipt save --rev {revision} {} {}",
                quoted(key),
                quoted(path.as_os_str())
            )),
            ..failure
        })
    }
}

fn failure_of_receipt(error: &client::Error) -> Failure {
    let failure = Failure::of_read(error, "--rev");
    if matches!(error, client::Error::CompactedRevision { .. }) {
        // Do not suggest another revision, because its receipt would prove a different write.
        return failure
            .with_next("use a receipt that was saved earlier, or omit --rev to get a receipt for the current value");
    }
    failure
}

async fn keys(earlier: Option<&Path>, globals: &Globals) -> Result<(), Failure> {
    let earlier: Option<Trust> = earlier.map(proof_files::read).transpose()?;
    let client = connect::client(globals)?;
    let trust = match earlier {
        None => client.key_sets(0).await?.into_trust().ok_or_else(auditing_disabled)?,
        Some(mut trust) => {
            let known = trust.sets().len();
            extend_trust(&mut trust, client.timeout(), |first| client.key_sets(first)).await?;
            (known..trust.sets().len()).for_each(|number| print_stderr(&KeyChange::of(&trust, number).to_string()));
            trust
        }
    };
    let mut output = Output::escaping();
    output.write(|out| match globals.output {
        Some(Format::Json) => writeln!(out, "{}", json!({ "cluster": trust.cluster(), "keys": trust.to_string() })),
        Some(Format::Table | Format::Plain) | None => write!(out, "{trust}"),
    })?;
    output.finish()
}

async fn verify(path: &Path, keys: &Path, value: Option<&OsStr>, globals: &Globals) -> Result<(), Failure> {
    let (receipt, trust): (Receipt, Trust) = (proof_files::read(path)?, proof_files::read(keys)?);
    let (attestation, signers) = receipt.verify(&trust).map_err(|cause| invalid(path.display(), &cause))?;
    if let Some(value) = value
        && !attestation.has_value(&Source::of_argument(value).read().await?)
    {
        let cause = format!("{} is valid, but for another value", path.display());
        return Err(
            Failure::new(Code::Corruption, cause).with_next("pass the value byte for byte, including its line endings")
        );
    }
    print(trust.cluster(), &attestation, &signers, globals)
}

fn print(cluster: &str, attestation: &Attestation, signers: &[Signer], globals: &Globals) -> Result<(), Failure> {
    let Attestation { key, revision, value_hash } = attestation;
    // Use the latest signing time, so that a minority cannot make a write look older.
    let signed = signers.iter().try_fold(0, |latest, signer| Some(signer.time?.max(latest))).map(date);
    let (voters, value_hash) = (signers.iter().map(|signer| signer.node).collect::<Vec<_>>(), hex::encode(value_hash));
    let (field, text) = key_field(key);
    let object = json!({
        "cluster": cluster, field: text, "revision": revision, "value_sha256": value_hash, "signers": voters, "signed": signed
    });
    let rows = [
        ["cluster".to_owned(), printable(cluster.as_bytes(), usize::MAX)],
        ["key".to_owned(), printable(key, usize::MAX)],
        ["revision".to_owned(), revision.to_string()],
        ["value_sha256".to_owned(), value_hash],
        ["signers".to_owned(), nodes(&voters)],
        ["signed".to_owned(), signed.unwrap_or_else(|| "-".to_owned())],
    ];
    let mut output = Output::escaping();
    let format = output.format(globals);
    output.write(|out| match format {
        Format::Json => writeln!(out, "{object}"),
        Format::Plain => rows.iter().try_for_each(|row| writeln!(out, "{}", row.join("\t"))),
        Format::Table => write_table(out, table(&[]).add_rows(rows)),
    })?;
    output.finish()
}
