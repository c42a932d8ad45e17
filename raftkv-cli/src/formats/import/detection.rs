//! Decides in which format a file is read.
//!
//! The first lines of most files fit only one format. If they fit both CSV and `.env`, the file
//! extension decides, and without an extension the file is rejected. The extension does not
//! override unambiguous contents, because `export` writes NDJSON under any file name. YAML, TOML and
//! Java properties resemble the other formats, so only their extension selects them. `--format` overrides
//! everything.

use super::text::utf8_start;
use super::{HEADER_BYTES, HEADER_LINES, Options, Problem, TEXT_BYTES_MAX, csv, env, excerpt, ndjson, read_line};
use clap::ValueEnum;
use std::fmt;
use std::io::BufRead;
use std::path::Path;

/// The formats, for the error message.
const FORMATS: &str = "raftkv-cli import --help, which describes the formats: NDJSON, JSON, CSV with the header key,value, .env, YAML, TOML, properties, Consul and etcd";

/// A format that `import` reads.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum FileFormat {
    Ndjson,
    Json,
    Csv,
    Env,
    Consul,
    Etcd,
    Yaml,
    Toml,
    Properties,
}

impl FileFormat {
    /// Returns the format that the name of a file suggests.
    pub(crate) fn of_path(path: &Path) -> Option<FileFormat> {
        let name = path.file_name()?.to_string_lossy().to_lowercase();
        match name.rsplit_once('.')?.1 {
            "ndjson" | "jsonl" => Some(FileFormat::Ndjson),
            "json" => Some(FileFormat::Json),
            "csv" | "tsv" => Some(FileFormat::Csv),
            "env" => Some(FileFormat::Env),
            "yaml" | "yml" => Some(FileFormat::Yaml),
            "toml" => Some(FileFormat::Toml),
            "properties" => Some(FileFormat::Properties),
            _ => name.starts_with(".env.").then_some(FileFormat::Env),
        }
    }
}

/// Returns the extension of a file whose format resembles `.env`, but has other rules for escapes,
/// quotes and continued lines.
pub(crate) fn foreign_extension(path: &Path) -> Option<String> {
    let extension = path.extension()?.to_string_lossy().to_lowercase();
    ["ini", "hcl", "tfvars"].contains(&extension.as_str()).then_some(extension)
}

impl fmt::Display for FileFormat {
    /// Writes the name that `--format` accepts.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.to_possible_value().expect("no format is hidden from --format").get_name())
    }
}

/// The syntax of a file. The formats that are based on JSON are told apart after parsing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Json,
    Csv { delimiter: u8 },
    Env,
    Properties,
    Nested(FileFormat),
}

/// Detects the syntax from the first lines, which it reads into `head`. Returns `None` for a blank
/// file. For JSON it reads only one line, so that a line from a pipe is imported before the next
/// line arrives.
pub(super) fn syntax_of(
    text: &mut impl BufRead,
    head: &mut Vec<u8>,
    options: &Options,
) -> Result<Option<Syntax>, Problem> {
    let Some((first_line, start)) = read_first_line(text, head)? else { return Ok(None) };
    let first = utf8_start(head)?.trim();
    let is_json = first.starts_with(['{', '[']) && !env::is_section(first);
    // The title above a CSV header may begin with a bracket.
    let may_be_title = options.extension == Some(FileFormat::Csv) && !first.starts_with("{\"");
    let is_export = ndjson::is_first_line(first, &mut Vec::new()) || first.split(',').take(2).eq(["key", "value"]);
    let is_by_extension =
        |it: &FileFormat| !is_export && matches!(it, FileFormat::Yaml | FileFormat::Toml | FileFormat::Properties);
    let by_columns = options.columns.are_named().then_some(FileFormat::Csv);
    let format = options.format.or(options.extension.filter(is_by_extension)).or(by_columns);
    match format {
        Some(format @ (FileFormat::Yaml | FileFormat::Toml)) => return Ok(Some(Syntax::Nested(format))),
        Some(FileFormat::Json) if options.flatten => return Ok(Some(Syntax::Nested(FileFormat::Json))),
        None if options.flatten && is_json => return Ok(Some(Syntax::Nested(FileFormat::Json))),
        Some(FileFormat::Properties) => return Ok(Some(Syntax::Properties)),
        Some(FileFormat::Env) => return Ok(Some(Syntax::Env)),
        Some(FileFormat::Csv) => {}
        Some(FileFormat::Ndjson | FileFormat::Json | FileFormat::Consul | FileFormat::Etcd) => {
            return Ok(Some(Syntax::Json));
        }
        None if is_json && !may_be_title => return Ok(Some(Syntax::Json)),
        None => {}
    }
    for line in (first_line + 1..).take(HEADER_LINES - 1) {
        let is_full = (head.len() - start) as u64 >= HEADER_BYTES;
        if is_full || read_line(text, head, HEADER_BYTES).map_err(|cause| Problem::of_io(line, &cause))? == 0 {
            break;
        }
    }
    let head = utf8_start(head)?;
    match (csv::find_header(head, &options.columns), format) {
        (Some(header), Some(_)) => Ok(Some(Syntax::Csv { delimiter: header.delimiter })),
        (None, Some(_)) => Err(csv::no_header(first_line, &options.columns)),
        (None, None) if is_json => Ok(Some(Syntax::Json)),
        (header, None) => csv_or_env(head, header, options.extension).map(Some),
    }
}

/// Reads blank lines, and the beginning of the first line that is not blank. Returns the number of
/// that line and its offset in `head`.
fn read_first_line(text: &mut impl BufRead, head: &mut Vec<u8>) -> Result<Option<(u64, usize)>, Problem> {
    let mut line = 1;
    while (head.len() as u64) < TEXT_BYTES_MAX {
        let start = head.len();
        if read_line(text, head, HEADER_BYTES).map_err(|cause| Problem::of_io(line, &cause))? == 0 {
            return Ok(None);
        }
        if !String::from_utf8_lossy(&head[start..]).trim().is_empty() {
            return Ok(Some((line, start)));
        }
        line += u64::from(head.ends_with(b"\n"));
    }
    Err(Problem::new(1, format!("the first {TEXT_BYTES_MAX} bytes are blank")).with_next(FORMATS))
}

fn csv_or_env(
    head: &str,
    header: Option<csv::HeaderPosition>,
    extension: Option<FileFormat>,
) -> Result<Syntax, Problem> {
    let lines =
        || (1_u64..).zip(head.split('\n').flat_map(|line| line.trim_end_matches('\r').split('\r')).map(str::trim));
    let first = lines().find(|(_, text)| !text.is_empty() && !text.starts_with('#'));
    let may_be_env = first.is_none_or(|(_, text)| env::is_assignment(text) || env::is_section(text));
    let Some(header) = header else {
        return match (first, extension) {
            (Some((line, _)), Some(FileFormat::Csv)) => Err(csv::no_header(line, &csv::Columns::default())),
            (Some((line, text)), Some(FileFormat::Json)) if text.starts_with("//") || text.starts_with("/*") => {
                Err(Problem::new(line, "JSON does not allow comments").with_next("remove the comments"))
            }
            (Some((line, text)), _) if !may_be_env => {
                let cause = format!("`{}` is not in a format that import knows", excerpt(text));
                Err(Problem::new(line, cause).with_next(FORMATS))
            }
            (Some((line, text)), Some(FileFormat::Json | FileFormat::Ndjson)) => {
                let cause = format!("the file name says JSON, but `{}` is not JSON", excerpt(text));
                Err(Problem::new(line, cause).with_next("--format env, if this is a .env file"))
            }
            _ => Ok(Syntax::Env),
        };
    };
    // Spreadsheets name the delimiter in a first line such as `sep=;`.
    if !may_be_env || extension == Some(FileFormat::Csv) || first.is_some_and(|(_, text)| csv::is_sep_line(text)) {
        return Ok(Syntax::Csv { delimiter: header.delimiter });
    }
    let text = lines().find(|(line, _)| *line == header.line).map_or("", |(_, text)| text);
    // In `COLUMNS=id,key,value`, the supposed header is itself a line of a `.env` file.
    if extension == Some(FileFormat::Env) || env::is_assignment(text) || text.starts_with('#') {
        return Ok(Syntax::Env);
    }
    let cause = format!("`{}` looks like a CSV header, but the lines above it look like a .env file", excerpt(text));
    Err(Problem::new(header.line, cause).with_next("--format csv or --format env"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_name_of_a_file_suggests_a_format() {
        for (name, format) in [
            ("a/.env", Some(FileFormat::Env)),
            (".env.production", Some(FileFormat::Env)),
            (".env.csv", Some(FileFormat::Csv)),
            ("KEYS.TSV", Some(FileFormat::Csv)),
            ("keys.jsonl", Some(FileFormat::Ndjson)),
            ("keys.txt", None),
            ("a.csv/env", None),
            ("-", None),
        ] {
            assert_eq!(FileFormat::of_path(Path::new(name)), format, "{name}");
        }
    }
}
