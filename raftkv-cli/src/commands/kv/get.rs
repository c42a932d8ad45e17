//! `get`: reads one key.

use crate::commands::revisions::times::revision_at;
use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::bytes_of;
use crate::options::{self, LevelArguments};
use crate::output::{
    Output, Reader, columns_of, printable, table, text_column_widths, warn_if_escaped, write_table, write_value,
};
use crate::quoting::quoted;
use clap::Args;
use client::{Get, KeyValue};
use protocol::formats::{self, Parts};
use std::ffi::OsString;
use std::io::{self, Write};

/// The maximum display width of a key or a value in a table.
const DISPLAY_WIDTH_MAX: usize = 200;

/// Read one key
///
/// Writes exactly the stored bytes. On a terminal, text is followed by a newline, and any other
/// value is escaped and truncated to a page. In `raftkv-cli shell`, the output always ends with a
/// newline. Exits with code 3 if the key does not exist.
///
/// Any node can serve linearizable reads. With --level stale, the first endpoint responds from its
/// own state, even without a leader.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli get color
  raftkv-cli get photo > photo.jpg
  raftkv-cli get color -o json
  raftkv-cli get color --rev 12 --meta
  raftkv-cli get color --at 10m
  raftkv-cli get color --level stale=2s --endpoints n3:7420
  raftkv-cli get color --at-least-rev 12 --endpoints n3:7420")]
pub(crate) struct GetArguments {
    /// The key, which may contain any bytes
    #[arg(value_parser = options::key())]
    pub(crate) key: OsString,
    /// Read the value as it was at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rev: Option<u64>,

    /// Read the value as it was at this time: 10m, "2 hours ago", 14:05, "2026-12-29 14:05", or RFC 3339
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "rev")]
    pub(crate) at: Option<String>,
    #[command(flatten)]
    pub(crate) level: LevelArguments,
    /// Print revisions and version to standard error
    #[arg(long)]
    pub(crate) meta: bool,
}

pub(crate) async fn run(mut arguments: GetArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    if let Some(time) = &arguments.at {
        arguments.rev = Some(revision_at(&client, time, arguments.level.level()?).await?);
    }
    let mut get = Get::new(bytes_of(arguments.key.clone())).level(arguments.level.level()?);
    if let Some(revision) = arguments.level.at_least_rev {
        get = get.at_least_revision(revision);
    }
    if let Some(revision) = arguments.rev {
        get = get.at_revision(revision);
    }
    let found = client.get(get).await.map_err(|error| Failure::of_read(&error, "--rev"))?;
    let Some(kv) = found.kv else {
        return Err(match arguments.rev {
            Some(revision) => Failure::key_not_found_at(&arguments.key, revision, &found.endpoint),
            None => Failure::key_not_found(&arguments.key, &found.endpoint),
        });
    };
    if arguments.meta {
        // If standard error is closed, nobody reads the metadata, but the value is still printed.
        let _written = write_meta(&mut io::stderr(), &kv);
    }
    let mut output = Output::escaping();
    let (reader, width) = (Reader::of(&output, globals), output.width());
    output.write(|out| print(out, &kv, globals.output, reader, width))?;
    output.finish()?;
    if reader == Reader::Terminal && matches!(globals.output, None | Some(Format::Plain)) {
        warn_if_escaped(&kv.value, &format!("raftkv-cli get {} > FILE", quoted(&arguments.key)));
    }
    Ok(())
}

fn write_meta(out: &mut dyn Write, kv: &KeyValue) -> io::Result<()> {
    writeln!(out, "create_revision: {}", kv.create_revision)?;
    writeln!(out, "mod_revision: {}", kv.mod_revision)?;
    writeln!(out, "version: {}", kv.version)?;
    match kv.lease {
        Some(lease) => writeln!(out, "lease: {lease}"),
        None => writeln!(out, "lease: none"),
    }
}

fn print(
    out: &mut dyn Write,
    kv: &KeyValue,
    format: Option<Format>,
    reader: Reader,
    width: Option<usize>,
) -> io::Result<()> {
    match format {
        Some(Format::Json) => formats::write_line(out, kv, Parts::KeyAndValue),
        Some(Format::Table) => {
            let numbers = [
                kv.create_revision.to_string(),
                kv.mod_revision.to_string(),
                kv.version.to_string(),
                kv.lease.map_or("-".to_owned(), |lease| lease.to_string()),
            ];
            let headers = ["KEY", "VALUE", "CREATED", "CHANGED", "VERSION", "LEASE"];
            let texts = [printable(&kv.key, DISPLAY_WIDTH_MAX), printable(&kv.value, DISPLAY_WIDTH_MAX)]
                .map(|text| columns_of(&text));
            let taken = headers[2..].iter().zip(&numbers).map(|(header, number)| header.len().max(number.len()));
            let widths = text_column_widths(
                width,
                &taken.collect::<Vec<_>>(),
                [texts[0].max(headers[0].len()), texts[1].max(headers[1].len())],
            );
            let mut rows = table(&headers);
            rows.add_row([printable(&kv.key, widths[0]), printable(&kv.value, widths[1])].into_iter().chain(numbers));
            write_table(out, &rows)
        }
        Some(Format::Plain) | None => write_value(out, &kv.value, reader),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn printed(value: &'static [u8], format: Option<Format>, reader: Reader) -> Vec<u8> {
        printed_in(None, value, format, reader)
    }

    fn printed_in(width: Option<usize>, value: &'static [u8], format: Option<Format>, reader: Reader) -> Vec<u8> {
        let (key, value) = (Bytes::from_static(b"k"), Bytes::from_static(value));
        let kv = KeyValue { key, value, create_revision: 1, mod_revision: 2, version: 2, lease: None };
        let mut out = Vec::new();
        print(&mut out, &kv, format, reader, width).unwrap();
        out
    }

    #[test]
    fn a_program_gets_exactly_the_stored_bytes() {
        for value in [&b""[..], b"\n", b"a\0\xff"] {
            assert_eq!(printed(value, None, Reader::Program), value);
            assert_eq!(printed(value, Some(Format::Plain), Reader::Program), value);
        }
    }

    #[test]
    fn who_reads_what_several_commands_write_gets_lines() {
        for (value, line) in [(&b""[..], &b"\n"[..]), (b"a\0\xff", b"a\0\xff\n"), (b"a\n", b"a\n")] {
            assert_eq!(printed(value, None, Reader::Script), line);
            assert_eq!(printed(value, Some(Format::Plain), Reader::Script), line);
        }
    }

    #[test]
    fn a_terminal_gets_a_line() {
        assert_eq!(printed(b"green", None, Reader::Terminal), b"green\n");
        assert_eq!(printed(b"two\nlines\tand a tab\n", None, Reader::Terminal), b"two\nlines\tand a tab\n");
        assert_eq!(printed(b"", None, Reader::Terminal), b"\n");
    }

    #[test]
    fn nothing_stored_can_steer_a_terminal() {
        for format in [None, Some(Format::Plain)] {
            assert_eq!(printed(b"\x1b[2Jboo\x07", format, Reader::Terminal), b"\\u{1b}[2Jboo\\u{7}\n");
            assert_eq!(printed(b"a\0\xff", format, Reader::Terminal), b"a\\u{0}\\xff\n");
            assert_eq!(printed("\u{9b}31m".as_bytes(), format, Reader::Terminal), b"\\u{9b}31m\n");
            assert_eq!(printed(b"over\rwritten", format, Reader::Terminal), b"over\\rwritten\n");
        }
    }

    #[test]
    fn a_table_fits_a_terminal() {
        let text =
            String::from_utf8(printed_in(Some(80), &[b'v'; 500], Some(Format::Table), Reader::Terminal)).unwrap();
        assert!(text.lines().all(|line| line.chars().count() <= 80), "{text}");
        assert!(text.contains("vvvvvvvv…"), "{text}");
    }

    #[test]
    fn json_is_one_line() {
        let line = printed(b"a\nb", Some(Format::Json), Reader::Program);
        assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
        let object: serde_json::Value = serde_json::from_slice(&line).unwrap();
        assert_eq!((object["value"].as_str(), object["mod_revision"].as_u64()), (Some("a\nb"), Some(2)));
    }

    #[test]
    fn metadata_is_complete() {
        let kv = KeyValue {
            key: Bytes::new(),
            value: Bytes::new(),
            create_revision: 1,
            mod_revision: 2,
            version: 3,
            lease: None,
        };
        let mut out = Vec::new();
        write_meta(&mut out, &kv).unwrap();
        assert_eq!(out, b"create_revision: 1\nmod_revision: 2\nversion: 3\nlease: none\n");
    }
}
