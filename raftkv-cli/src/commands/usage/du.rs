//! `du`: the keys and bytes in each folder below a prefix.

use super::align_numbers;
use crate::commands::access::readable;
use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use crate::options::{bytes_of, warn_if_pattern};
use crate::output::{Output, human_bytes, printable, printable_key, table, write_table};
use clap::Args;
use client::Range;
use protocol::proto::operations::{Folder, FoldersRequest};
use std::ffi::OsString;
use std::io::{self, Write};

/// The width that the numbers of a table need, in columns.
const NUMBERS_WIDTH: usize = 28;

/// Show the keys and bytes in each folder
///
/// A folder ends at the next slash after the prefix. The largest folder comes first, and the row of
/// the prefix itself stands for the keys that are in no folder. The bytes are those of the keys and
/// their current values, as in `quota`. Only the keys that you may read are counted.
///
/// If the output is not a terminal, each line is `FOLDER<tab>KEYS<tab>BYTES`.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli du
  raftkv-cli du /registry/")]
pub(crate) struct DuArguments {
    /// Count only the keys with this prefix
    prefix: Option<OsString>,
}

pub(crate) async fn run(arguments: DuArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let prefix = arguments.prefix.unwrap_or_default();
    let mut parts = Vec::new();
    for Range { start, end } in readable::parts(&client, Range::prefix(bytes_of(prefix.clone()))).await? {
        let mut request = FoldersRequest { prefix: bytes_of(prefix.clone()), from: Some(start), until: end };
        while request.from.is_some() {
            let page = client.folders(request.clone()).await?;
            parts.extend(page.folders);
            request.from = page.next;
        }
    }
    if parts.is_empty() {
        warn_if_pattern(&prefix);
    }
    let mut output = Output::escaping();
    let (format, width) = (output.format(globals), output.width());
    output.write(|out| print(out, &Folder::combine(parts), format, width))?;
    output.finish()
}

fn print(out: &mut dyn Write, folders: &[Folder], format: Format, width: Option<usize>) -> io::Result<()> {
    match format {
        Format::Json => folders.iter().try_for_each(|folder| writeln!(out, "{}", folder.to_json())),
        Format::Plain => folders
            .iter()
            .try_for_each(|it| writeln!(out, "{}\t{}\t{}", printable(&it.prefix, usize::MAX), it.keys, it.bytes)),
        Format::Table => {
            let name_width = width.map_or(usize::MAX, |width| width.saturating_sub(NUMBERS_WIDTH).max(8));
            let row = |name: String, folder: &Folder| [name, folder.keys.to_string(), human_bytes(folder.bytes)];
            let (mut rows, mut total) = (table(&["FOLDER", "KEYS", "SIZE"]), Folder::default());
            for folder in folders {
                let name = printable_key(&folder.prefix, name_width);
                rows.add_row(row(if name.is_empty() { "(no folder)".to_owned() } else { name }, folder));
                total.add(folder);
            }
            rows.add_row(row("(total)".to_owned(), &total));
            align_numbers(&mut rows, 1);
            write_table(out, &rows)
        }
    }
}
