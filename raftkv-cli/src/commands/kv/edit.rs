//! `edit`: changes a value in a text editor.

use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::options::{self, bytes_of};
use crate::output::{print_result, print_stderr};
use crate::process::editor::Editor;
use crate::process::source::Source;
use crate::process::{confirmation, interrupt};
use crate::quoting::quoted;
use bytes::Bytes;
use clap::Args;
use client::{Client, Error, KeyValue, Put, PutOutcome};
use protocol::formats;
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

/// The longest extension of a key that the temporary file gets too.
const EXTENSION_BYTES_MAX: usize = 10;

/// Change a value in your text editor
///
/// Opens the value in $VISUAL, $EDITOR or vi, and writes it when the editor exits. A key that does not
/// exist is created, and a key with a lease keeps its lease. Prints the new revision.
///
/// Nothing is written if the value is unchanged, or if the editor fails. If another client has changed
/// the key in the meantime, nothing is written either, and the command exits with code 4. After a
/// failure, the message names a file that contains your text.
///
/// On a terminal, the command asks before it writes an emptied value, or JSON that has become invalid.
///
/// Editors end a file with a line break. It is removed again if the old value had none at its end, and
/// from a new value of a single line.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli edit app/config.yaml
  EDITOR='code --wait' raftkv-cli edit app/config.yaml")]
pub(crate) struct EditArguments {
    /// The key, whose value must be text
    #[arg(value_parser = options::key())]
    key: OsString,
}

pub(crate) async fn run(EditArguments { key }: EditArguments, globals: &Globals) -> Result<(), Failure> {
    let editor = Editor::choose()?;
    let client = connect::client(globals)?;
    let old = client.get(bytes_of(key.clone())).await?.kv;
    let old_value = old.as_ref().map(|kv| kv.value.clone()).unwrap_or_default();
    if old_value.contains(&0) || std::str::from_utf8(&old_value).is_err() {
        let key = quoted(&key);
        return Err(Failure::usage(format!("the value of {key} is not text, so an editor could damage it"))
            .with_next(format!("raftkv-cli get {key} > FILE, and then raftkv-cli put {key} @FILE")));
    }
    // The directory also hides the editor's swap and backup files, because values may be secrets.
    let directory =
        tempfile::Builder::new().prefix("raftkv-edit-").permissions(Permissions::from_mode(0o700)).tempdir();
    let directory = directory.map_err(|cause| Failure::io("cannot create a temporary directory", &cause))?;
    let path = directory.path().join(file_name(&key));
    let unwritable = |cause| Failure::io(&path.display().to_string(), &cause);
    fs::write(&path, &old_value).map_err(unwritable)?;

    let outcome = async {
        editor.open(&path).await?;
        let saved = Source::File(path.clone()).read().await?;
        let value = without_added_line_break(saved.clone(), old.as_ref().map(|kv| &kv.value[..]));
        if value == old_value {
            return Ok(None);
        }
        if value != saved {
            // After a failure, `put` must get the same value from this file.
            fs::write(&path, &value).map_err(unwritable)?;
        }
        if let Some(doubt) = doubt_about(&old_value, &value).filter(|_| confirmation::can_ask())
            && (!confirmation::ask(&format!("{doubt}. Write it anyway?"))? || interrupt::is_interrupted())
        {
            return Err(Failure::other("nothing was written"));
        }
        tokio::select! {
            written = write(&client, &key, value, old.as_ref()) => written.map(Some),
            Ok(()) = interrupt::interrupted() => {
                Err(Failure::new(Code::Interrupted, "interrupted; the value may or may not have been written"))
            }
        }
    };
    let outcome = outcome.await;
    connect::close_session(&client, globals).await;
    match outcome {
        Ok(Some(PutOutcome { revision, index, .. })) => {
            let (name, key) = formats::key_field(key.as_encoded_bytes());
            print_result(globals, revision, &json!({ name: key, "revision": revision, "index": index }))
        }
        Ok(None) => {
            print_stderr("the value is unchanged, so nothing was written");
            Ok(())
        }
        Err(failure) if !has_changed(&path, &old_value) => Err(failure),
        Err(failure) => {
            let _kept = directory.keep();
            Err(Failure { cause: format!("{}; your text is in {}", failure.cause, path.display()), ..failure })
        }
    }
}

async fn write(client: &Client, key: &OsStr, value: Bytes, old: Option<&KeyValue>) -> Result<PutOutcome, Failure> {
    let put = Put::new(bytes_of(key.to_owned()), value);
    let put = match old {
        Some(old) if old.lease.is_some() => put.if_revision(old.mod_revision).keep_lease(),
        Some(old) => put.if_revision(old.mod_revision),
        None => put.if_absent(),
    };
    client.put(put).await.map_err(|error| {
        if !matches!(error, Error::PreconditionFailed { .. } | Error::KeyUnknown { .. }) {
            return Failure::of_write(&error, key);
        }
        let key = quoted(key);
        Failure::new(Code::PreconditionFailed, format!("{key} changed while you edited it, so nothing was written"))
            .with_next(format!("raftkv-cli history {key}, to see the other change; then edit the key again"))
    })
}

/// Describes a change that is more likely a slip than intended.
fn doubt_about(old: &[u8], new: &[u8]) -> Option<String> {
    let parse = serde_json::from_slice::<serde::de::IgnoredAny>;
    if new.trim_ascii().is_empty() && !old.trim_ascii().is_empty() {
        return Some("The new value is empty".to_owned());
    }
    // A number or `true` is valid JSON too, but is usually just text.
    let was_json = matches!(old.trim_ascii_start().first(), Some(b'{' | b'[')) && parse(old).is_ok();
    Some(format!("The value is no longer valid JSON: {}", parse(new).err().filter(|_| was_json)?))
}

fn has_changed(path: &Path, old: &[u8]) -> bool {
    // The length is compared first, because the file may be too large to read.
    fs::metadata(path).is_ok_and(|file| file.len() != old.len() as u64 || fs::read(path).map_or(true, |now| now != old))
}

/// Returns a name with the key's extension, from which editors choose their syntax highlighting.
fn file_name(key: &OsStr) -> String {
    let is_usable = |it: &&str| it.len() <= EXTENSION_BYTES_MAX && it.bytes().all(|byte| byte.is_ascii_alphanumeric());
    format!("value.{}", Path::new(key).extension().and_then(OsStr::to_str).filter(is_usable).unwrap_or("txt"))
}

fn without_added_line_break(saved: Bytes, old: Option<&[u8]>) -> Bytes {
    let Some(start) = saved.strip_suffix(b"\n") else { return saved };
    let is_added = old.map_or(!start.contains(&b'\n'), |old| !old.ends_with(b"\n"));
    // In a text with CRLF, the editor adds both bytes.
    let has_crlf = old.is_some_and(|old| !old.ends_with(b"\r") && old.windows(2).any(|pair| pair == b"\r\n"));
    let start = start.strip_suffix(b"\r").filter(|_| has_crlf).unwrap_or(start);
    if is_added { saved.slice(..start.len()) } else { saved }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_line_break_of_the_editor_is_removed() {
        for (old, saved, wanted) in [
            (Some("green"), "red\n", "red"),
            (Some("green"), "red\n\n", "red\n"),
            (Some("green\n"), "red\n", "red\n"),
            (Some("a\r\nb"), "a\r\nc\r\n", "a\r\nc"),
            (None, "red\n", "red"),
            (None, "a\nb\n", "a\nb\n"),
            (None, "", ""),
        ] {
            assert_eq!(without_added_line_break(saved.into(), old.map(str::as_bytes)), wanted, "{old:?}, {saved:?}");
        }
    }

    #[test]
    fn only_an_emptied_value_and_broken_json_raise_a_question() {
        let asks = |(old, new): (&str, &str)| doubt_about(old.as_bytes(), new.as_bytes()).is_some();
        assert_eq!([("a", " \n"), ("{\"a\": 1}", "{\"a\": 1,}")].map(asks), [true; 2]);
        assert_eq!([("", "a"), ("1", "one"), ("[1]", "[2]"), ("[a", "[b")].map(asks), [false; 4]);
    }

    #[test]
    fn a_key_chooses_only_the_extension_of_the_file() {
        for (key, wanted) in [("app/config.yaml", "value.yaml"), ("../x", "value.txt"), ("a.$(b)", "value.txt")] {
            assert_eq!(file_name(OsStr::new(key)), wanted);
        }
    }
}
