//! `put`: writes one key.

use crate::commands::cluster::receipt::ReceiptFile;
use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::bytes_of;
use crate::options::{self};
use crate::output::{Output, Reader, warn_if_escaped, write_value};
use crate::process::input::StdinArgument;
use crate::process::source::Source;
use bytes::Bytes;
use clap::Args;
use client::proof::Attestation;
use client::{Condition, Put, PutOutcome};
use protocol::formats::{self, Parts};
use serde_json::{Value, json};
use std::ffi::OsString;
use std::io::{self, Write};
use std::path::PathBuf;
use std::time::Duration;

/// The wording of the error if no value is given.
const STDIN_ARGUMENT: StdinArgument = StdinArgument {
    name: "value",
    direct_example: "raftkv-cli put KEY -- \"$value\", with quotes, and with -- if the value may begin with a dash",
    stdin_example: "raftkv-cli put KEY -",
};

/// Write one key
///
/// VALUE is stored byte for byte. @FILE reads the value from a file, and - or no VALUE reads it
/// from standard input; @@x is the literal text @x. Exits with code 4 if a condition does not hold,
/// and with code 3 if the lease does not exist. In both cases, nothing is written.
///
/// Without VALUE, standard input must be a pipe with data or a file that has not been read yet.
/// Anything else is an error; with - there is no such check. In a loop such as
/// `while read -r key value`, write "$value" in quotes. Otherwise a line without a value makes
/// `put` read standard input: if the loop reads a pipe, `put` consumes the rest of the pipe and
/// prints a warning.
///
/// Prints the new revision. With --prev it prints the previous value of the key instead, as `get`
/// would; -o json prints both. -o table is the same as -o plain.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli put color green
  raftkv-cli put photo @photo.jpg
  tar c etc | raftkv-cli put backup/etc -
  raftkv-cli put java/options -- -Xmx2g
  raftkv-cli put lock me --if-absent --ttl 30s
  raftkv-cli put counter 8 --if-value 7 --prev")]
pub(crate) struct PutArguments {
    /// The key, which may contain any bytes
    #[arg(value_parser = options::key())]
    pub(crate) key: OsString,
    /// The value, @FILE, or - for standard input; write -- before a value that begins with a dash
    #[arg(value_name = "VALUE|@FILE|-", allow_negative_numbers = true)]
    pub(crate) value: Option<OsString>,
    /// Write only if the key does not exist
    #[arg(long, group = "condition")]
    pub(crate) if_absent: bool,
    /// Write only if the key was last changed at this revision
    #[arg(long, group = "condition", value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) if_rev: Option<u64>,
    /// Write only if the key has this value; @FILE as above
    #[arg(long, group = "condition", value_name = "VALUE|@FILE", allow_negative_numbers = true)]
    pub(crate) if_value: Option<OsString>,
    /// Attach the key to this lease: the key is deleted when the lease expires
    #[arg(long, group = "lifetime", value_name = "ID", value_parser = options::lease_id)]
    pub(crate) lease: Option<u64>,
    /// Delete the key after this time, such as 60s. Another put without --ttl removes the time
    /// limit
    #[arg(long, group = "lifetime", value_name = "DURATION", value_parser = options::ttl)]
    pub(crate) ttl: Option<Duration>,
    /// Print the previous value of the key
    #[arg(long)]
    pub(crate) prev: bool,
    /// Also create this file with a proof of the write; see `raftkv-cli receipt`
    #[arg(long, value_name = "FILE")]
    pub(crate) receipt: Option<PathBuf>,
}

pub(crate) async fn run(arguments: PutArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let condition = condition(&arguments).await?;
    let value = Source::of_value(arguments.value.as_deref(), STDIN_ARGUMENT).read().await?;
    let key = bytes_of(arguments.key.clone());
    let receipt = match &arguments.receipt {
        Some(path) => Some(ReceiptFile::begin(&client, path).await?),
        None => None,
    };
    let mut put = Put::new(key.clone(), value.clone());
    if let Some(condition) = condition {
        put = put.only_if(condition);
    }
    if arguments.prev {
        put = put.with_previous();
    }
    put = match (arguments.lease, arguments.ttl) {
        (Some(id), _) => put.lease(id),
        (None, Some(ttl)) => put.ttl(ttl),
        (None, None) => put,
    };
    let outcome = client.put(put).await;
    connect::close_session(&client, globals).await;
    let outcome = outcome.map_err(|error| Failure::of_write(&error, &arguments.key))?;
    // Save the receipt before printing, because printing fails if the output pipe is closed.
    if let Some(receipt) = receipt {
        receipt.finish_put(&client, &arguments.key, &Attestation::new(key.clone(), outcome.revision, &value)).await?;
    }
    let mut output = Output::escaping();
    let reader = Reader::of(&output, globals);
    output.write(|out| print(out, &key, &outcome, arguments.prev, globals.output, reader))?;
    output.finish()?;
    if let Some(previous) =
        outcome.previous.filter(|_| reader == Reader::Terminal && globals.output != Some(Format::Json))
    {
        warn_if_escaped(&previous.value, "use -o json");
    }
    Ok(())
}

async fn condition(arguments: &PutArguments) -> Result<Option<Condition>, Failure> {
    if arguments.if_absent {
        return Ok(Some(Condition::Absent));
    }
    if let Some(revision) = arguments.if_rev {
        return Ok(Some(Condition::Revision(revision)));
    }
    match &arguments.if_value {
        Some(value) => Ok(Some(Condition::Value(Source::of_argument(value).read().await?))),
        None => Ok(None),
    }
}

fn print(
    out: &mut dyn Write,
    key: &Bytes,
    outcome: &PutOutcome,
    prev: bool,
    format: Option<Format>,
    reader: Reader,
) -> io::Result<()> {
    match (format, &outcome.previous) {
        (Some(Format::Json), previous) => {
            let (name, key) = formats::key_field(key);
            let mut object = json!({ name: key, "revision": outcome.revision, "index": outcome.index });
            if prev {
                object["previous"] =
                    previous.as_ref().map_or(Value::Null, |kv| formats::pair_json(kv, Parts::KeyAndValue));
            }
            writeln!(out, "{object}")
        }
        (_, Some(previous)) if prev => write_value(out, &previous.value, reader),
        (_, _) if prev => Ok(()),
        (_, _) => writeln!(out, "{}", outcome.revision),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::KeyValue;

    fn printed(previous: Option<&'static [u8]>, prev: bool, format: Option<Format>, reader: Reader) -> Vec<u8> {
        let key = Bytes::from_static(b"k");
        let previous = previous.map(|value| KeyValue {
            key: key.clone(),
            value: Bytes::from_static(value),
            create_revision: 1,
            mod_revision: 2,
            version: 2,
            lease: None,
        });
        let outcome = PutOutcome { revision: 3, index: 7, previous };
        let mut out = Vec::new();
        print(&mut out, &key, &outcome, prev, format, reader).unwrap();
        out
    }

    #[test]
    fn prints_the_revision_or_exactly_what_was_there() {
        assert_eq!(printed(None, false, None, Reader::Program), b"3\n");
        assert_eq!(printed(Some(b"a\xff\n"), true, None, Reader::Program), b"a\xff\n");
        assert_eq!(printed(Some(b"a"), true, None, Reader::Script), b"a\n");
        assert_eq!(printed(Some(b"a"), true, None, Reader::Terminal), b"a\n");
        assert_eq!(printed(Some(b"a\x1b"), true, None, Reader::Terminal), b"a\\u{1b}\n");
        assert_eq!(
            printed(Some(b"a"), false, Some(Format::Table), Reader::Terminal),
            printed(Some(b"a"), false, Some(Format::Plain), Reader::Terminal)
        );
        assert_eq!(printed(None, true, None, Reader::Program), b"");
    }

    #[test]
    fn json_has_both() {
        let object: serde_json::Value =
            serde_json::from_slice(&printed(Some(b"\xff"), true, Some(Format::Json), Reader::Program)).unwrap();
        assert_eq!(object["key"], "k");
        assert_eq!(object["revision"], 3);
        assert_eq!(object["previous"]["value_base64"], "/w==");
        let nothing: serde_json::Value =
            serde_json::from_slice(&printed(None, true, Some(Format::Json), Reader::Program)).unwrap();
        assert!(nothing["previous"].is_null() && nothing.get("previous").is_some());
    }
}
