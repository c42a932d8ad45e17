//! `ls`: lists the keys and folders directly below a prefix.

use crate::commands::access::readable::{self, intersection};
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::options::{bytes_of, warn_if_pattern};
use crate::output::{Output, print_stderr, printable};
use crate::quoting::quoted;
use bytes::Bytes;
use clap::Args;
use client::{Client, Error, Range, Scan};
use protocol::formats;
use protocol::kv::successor;
use serde_json::json;
use std::ffi::OsString;
use std::io::{self, Write};

/// The number of keys in one read. A folder that is larger costs one read, however large it is.
const PAGE_KEYS: u64 = 256;

/// List the keys and folders below a prefix
///
/// A folder is the part of a key up to the next slash, and is printed with that slash. `ls app` lists
/// the key app and the folder app/ if that folder has keys, and otherwise everything that begins with app.
///
/// Only the keys that you may read are included. Prints one name on each line, in order. -o json prints objects with the fields
/// `key` and `folder`. `scan` lists all keys at any depth, and `du` shows the sizes of folders.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli ls
  raftkv-cli ls service/")]
pub(crate) struct LsArguments {
    /// The folder, or any other prefix
    prefix: Option<OsString>,
}

pub(crate) async fn run(arguments: LsArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let given = arguments.prefix.unwrap_or_default();
    warn_if_pattern(&given);
    let prefix = bytes_of(given.clone());
    let mut output = Output::escaping();
    let format = output.format(globals);
    let mut print_name = |name: &[u8], is_folder: bool| output.write(|out| print(out, name, is_folder, format));
    let is_whole_name = !prefix.is_empty() && !prefix.ends_with(b"/");
    let folder = Bytes::from([&prefix[..], b"/"].concat());
    let parts = readable::parts(&client, Range::prefix(prefix.clone())).await?;
    let has_names = if is_whole_name && has_keys(&client, &parts, Range::prefix(folder.clone())).await? {
        if has_keys(&client, &parts, Range::key(prefix.clone())).await? {
            print_name(&prefix, false)?;
        }
        list(&client, &parts, folder, &mut print_name).await?
    } else {
        list(&client, &parts, prefix, &mut print_name).await?
    };
    if !has_names && output.is_terminal() {
        print_stderr(&if given.is_empty() {
            "the store has no keys".to_owned()
        } else {
            format!("no key begins with {}", quoted(&given))
        });
    }
    output.finish()
}

/// `parts` are the ranges that the user may read.
async fn has_keys(client: &Client, parts: &[Range], range: Range) -> Result<bool, Error> {
    for part in parts.iter().map(|part| intersection(part, &range)).filter(|part| !part.is_empty()) {
        if client.scan(Scan::new(part).keys_only().limit(1)).await?.next().await?.is_some() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Passes each name below `prefix` to `take`, and returns whether there was one.
async fn list(
    client: &Client,
    parts: &[Range],
    prefix: Bytes,
    take: &mut impl FnMut(&[u8], bool) -> Result<(), Failure>,
) -> Result<bool, Failure> {
    let mut rest = Range::prefix(prefix.clone());
    let mut revision = None;
    let mut has_names = false;
    let mut parts = parts.iter().peekable();
    while let Some(part) = parts.peek().map(|part| intersection(part, &rest)) {
        if part.is_empty() {
            parts.next();
            continue;
        }
        let mut scan = Scan::new(part).keys_only().limit(PAGE_KEYS);
        scan.revision = revision;
        let mut page = client.scan(scan).await.map_err(|error| Failure::of_aborted_scan(&error))?;
        revision = Some(page.revision());
        while let Some(kv) = page.next().await.map_err(|error| Failure::of_aborted_scan(&error))? {
            if kv.key < rest.start {
                continue;
            }
            has_names = true;
            if let Some(slash) = kv.key[prefix.len()..].iter().position(|byte| *byte == b'/') {
                let folder = kv.key.slice(..=prefix.len() + slash);
                take(&folder, true)?;
                rest.start = Range::prefix(folder).end.expect("a prefix that ends with a slash has an end");
            } else {
                take(&kv.key, false)?;
                rest.start = successor(&kv.key);
            }
        }
        if !page.summary().is_some_and(|summary| summary.more) {
            parts.next();
        }
    }
    Ok(has_names)
}

fn print(out: &mut dyn Write, name: &[u8], is_folder: bool, format: Format) -> io::Result<()> {
    match format {
        Format::Json => {
            let (field, name) = formats::key_field(name);
            writeln!(out, "{}", json!({ field: name, "folder": is_folder }))
        }
        Format::Plain => out.write_all(name).and_then(|()| out.write_all(b"\n")),
        Format::Table => writeln!(out, "{}", printable(name, usize::MAX)),
    }
}
