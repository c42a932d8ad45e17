//! `scan`: reads a range as a stream, in bounded memory.

use crate::commands::revisions::times::revision_at;
use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::LevelArguments;
use crate::options::bytes_of;
use crate::output::{
    Output, columns_of, print_stderr, printable, printable_key, table, text_column_widths, write_table,
};
use crate::quoting::quoted;
use bytes::Bytes;
use clap::{Args, ValueEnum};
use client::{KeyValue, Range, Scan, SortBy};
use protocol::formats::{self, Parts};
use serde_json::json;
use std::ffi::{OsStr, OsString};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;

/// The number of table rows that are laid out together. A table keeps at most this many rows in
/// memory.
const TABLE_ROWS_MAX: usize = 1000;
/// The maximum display width of a key or a value in a table.
const DISPLAY_WIDTH_MAX: usize = 72;
/// Keys identify the rows, so values are shortened to this width before any key is shortened.
const VALUE_WIDTH_MIN: usize = 16;

/// Read a range of keys
///
/// All keys are read at one revision, in key order unless --sort or --reverse is given.
///
/// If --limit omits keys, a message on standard error says so and names the options for the next
/// page: --from with the next key (or --to, with --reverse), and --rev to read all pages at the
/// same revision. With -o json the message is an object: {"more":true,"from":"KEY","revision":N},
/// with "to" instead of "from" for --reverse. If the key is not UTF-8, the field is "from_base64"
/// or "to_base64". With a --sort other than key, there is no such field.
///
/// A scan that is in progress continues even if its revision is compacted: the node keeps the data
/// that is still to be read, for up to an hour.
///
/// In key order, a range of any size is streamed and uses little memory. For any other order, the
/// node sorts the range in memory, and rejects the scan if it needs more than 64 MiB; --limit
/// reduces the memory that is needed.
///
/// -o table, the default on a terminal, shows keys and values shortened and escaped. -o plain
/// writes `KEY<tab>VALUE` lines with the exact bytes. -o json writes one object per line and is
/// exact for any bytes; `import` reads this format.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli scan --prefix service/
  raftkv-cli scan --from a --to m --limit 10 --reverse
  raftkv-cli scan --prefix service/ --from service/k --limit 100
  raftkv-cli scan --count
  raftkv-cli scan --prefix log/ --keys-only -o plain | head
  raftkv-cli scan --sort mod --reverse --limit 10
  raftkv-cli scan --min-mod-rev 1200
  raftkv-cli scan --rev 12 -o json")]
pub(crate) struct ScanArguments {
    /// All keys with this prefix; --from and --to narrow the range further
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<OsString>,
    /// Start of the range (inclusive)
    #[arg(long, value_name = "KEY")]
    pub(crate) from: Option<OsString>,
    /// End of the range (exclusive)
    #[arg(long, value_name = "KEY")]
    pub(crate) to: Option<OsString>,
    /// Return at most N keys, and say whether there are more
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) limit: Option<u64>,
    /// Print keys without their values
    #[arg(long, conflicts_with = "count")]
    pub(crate) keys_only: bool,
    /// Print only the number of keys in the range. To count the keys that pass a revision filter,
    /// count the lines of --keys-only -o json
    #[arg(long, conflicts_with_all = ["limit", "sort", "reverse"])]
    #[arg(conflicts_with_all = ["min_mod_rev", "max_mod_rev", "min_create_rev", "max_create_rev"])]
    pub(crate) count: bool,
    /// At the end, print the total number of keys in the range to standard error, including omitted
    /// keys
    #[arg(long, conflicts_with = "count")]
    pub(crate) total: bool,
    /// Sort by this field; keys with equal fields stay in key order
    #[arg(long, value_enum, value_name = "BY", default_value = "key")]
    pub(crate) sort: Sort,
    /// Reverse the order
    #[arg(long)]
    pub(crate) reverse: bool,
    /// Only keys last written at this revision or later
    #[arg(long, value_name = "REVISION")]
    pub(crate) min_mod_rev: Option<u64>,
    /// Only keys last written at this revision or earlier
    #[arg(long, value_name = "REVISION")]
    pub(crate) max_mod_rev: Option<u64>,
    /// Only keys created at this revision or later
    #[arg(long, value_name = "REVISION")]
    pub(crate) min_create_rev: Option<u64>,
    /// Only keys created at this revision or earlier
    #[arg(long, value_name = "REVISION")]
    pub(crate) max_create_rev: Option<u64>,
    /// Read the keys as they were at this revision
    #[arg(long, value_name = "REVISION", value_parser = clap::value_parser!(u64).range(1..))]
    pub(crate) rev: Option<u64>,

    /// Read the keys as they were at this time: 10m, "2 hours ago", 14:05, "2026-12-29 14:05", or RFC 3339
    #[arg(long, value_name = "TIME", allow_hyphen_values = true, conflicts_with = "rev")]
    pub(crate) at: Option<String>,
    #[command(flatten)]
    pub(crate) level: LevelArguments,
}

/// The sort order, as written on the command line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, ValueEnum)]
pub(crate) enum Sort {
    /// The key
    #[default]
    Key,
    /// Number of writes since the key was created
    Version,
    /// Revision at which the key was created
    Create,
    /// Revision of the last write
    Mod,
    /// The value, compared as bytes
    Value,
}

pub(crate) async fn run(mut arguments: ScanArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    if let Some(time) = &arguments.at {
        arguments.rev = Some(revision_at(&client, time, arguments.level.level()?).await?);
    }
    if let Some(prefix) = &arguments.prefix {
        crate::options::warn_if_pattern(prefix);
    }
    let failed = |error| Failure::of_read(&error, "--rev");
    let mut stream = client.scan(request(&arguments)?).await.map_err(failed)?;
    let mut output = Output::escaping();
    let format = output.format(globals);
    if arguments.count {
        while stream.next().await.map_err(failed)?.is_some() {}
        let summary = stream.summary().expect("a scan that has ended has a summary");
        output.write(|out| match format {
            Format::Json => writeln!(out, "{}", json!({ "count": summary.count, "revision": summary.revision })),
            Format::Table | Format::Plain => writeln!(out, "{}", summary.count),
        })?;
        return output.finish();
    }
    let parts = if arguments.keys_only { Parts::KeyOnly } else { Parts::KeyAndValue };
    let mut printer = Printer::new(format, parts, output.width());
    let mut left = arguments.limit.unwrap_or(u64::MAX);
    let mut last = None;
    let mut more = None;
    while let Some(kv) = stream.next().await.map_err(|error| Failure::of_aborted_scan(&error))? {
        if left == 0 {
            more = Some(NextPage { last: last.take(), next: kv.key, revision: stream.revision() });
            continue;
        }
        left -= 1;
        if left == 0 {
            last = Some(kv.key.clone());
        }
        output.write(|out| printer.print(out, kv))?;
    }
    output.write(|out| printer.finish(out))?;
    output.finish()?;
    if let Some(total) = stream.summary().and_then(|summary| summary.total) {
        print_stderr(&format!("total: {total}"));
    }
    if let Some(more) = more {
        print_stderr(&more.hint(&arguments, format));
    }
    Ok(())
}

/// The position at which to continue, if a limit omitted some keys.
struct NextPage {
    /// The last key that was shown.
    last: Option<Bytes>,
    /// The first key that was not shown.
    next: Bytes,
    revision: u64,
}

impl NextPage {
    /// Returns a hint on how to continue: a sentence, or an object if the output is JSON.
    fn hint(&self, arguments: &ScanArguments, format: Format) -> String {
        let NextPage { last, next, revision } = self;
        // --to is exclusive, so a backward scan continues from the last key that was shown.
        let (flag, key) = match last {
            Some(last) if arguments.reverse => ("--to", last),
            Some(_) | None => ("--from", next),
        };
        // In any other order, there is no key from which to continue.
        let is_by_key = arguments.sort == Sort::Key;
        if format == Format::Json {
            let mut object = json!({ "more": true });
            if is_by_key {
                let (name, key) = formats::key_field(key);
                object[format!("{}{}", &flag[2..], &name["key".len()..])] = key.into();
            }
            object["revision"] = json!(revision);
            return object.to_string();
        }
        // A command-line argument cannot contain a zero byte.
        if !is_by_key || key.contains(&0) {
            return "there are more keys; increase --limit to see them".to_owned();
        }
        let key = quoted(OsStr::from_bytes(key));
        // A leading dash would look like a flag.
        let option = match key.strip_prefix("-- ") {
            Some(key) => format!("{flag}={key}"),
            None => format!("{flag} {key}"),
        };
        let rev = match arguments.rev {
            Some(_) if arguments.at.is_some() => format!(", and with --rev {revision} instead of --at"),
            Some(_) => String::new(),
            None => format!(", and add --rev {revision} to read the same revision"),
        };
        format!("there are more keys; to continue, repeat the command with {option}{rev}")
    }
}

/// Returns the range of keys that have the prefix and lie between both bounds. An empty range is
/// rejected, because it indicates a typing error.
fn range(arguments: &ScanArguments) -> Result<Range, Failure> {
    let bytes = |argument: &Option<OsString>| argument.clone().map(bytes_of);
    let Range { start, end } = Range::prefix(bytes(&arguments.prefix).unwrap_or_default());
    let ends = [end, bytes(&arguments.to)];
    let range =
        Range { start: start.max(bytes(&arguments.from).unwrap_or_default()), end: ends.into_iter().flatten().min() };
    if !range.is_empty() {
        return Ok(range);
    }
    let flags = [("--prefix", &arguments.prefix), ("--from", &arguments.from), ("--to", &arguments.to)];
    let given = flags.into_iter().filter_map(|(flag, key)| Some(format!("{flag} {}", quoted(key.as_ref()?))));
    let given = given.collect::<Vec<_>>().join(" ");
    let failure = Failure::usage(format!("no key lies within {given}: --from is inclusive, --to is exclusive"));
    Err(failure.with_next(match (&arguments.prefix, &arguments.from, &arguments.to) {
        (None, Some(from), Some(to)) if from > to => {
            format!("--from {} --to {}, if the bounds are swapped", quoted(to), quoted(from))
        }
        (Some(_), _, _) => "use --prefix alone, or bounds that begin with the prefix".to_owned(),
        (None, _, _) => "use a --to that sorts after --from, or raftkv-cli get KEY to read one key".to_owned(),
    }))
}

impl From<Sort> for SortBy {
    fn from(sort: Sort) -> SortBy {
        match sort {
            Sort::Key => SortBy::Key,
            Sort::Version => SortBy::Version,
            Sort::Create => SortBy::CreateRevision,
            Sort::Mod => SortBy::ModRevision,
            Sort::Value => SortBy::Value,
        }
    }
}

/// A method of [`Scan`] that sets an option to a revision.
type WithRevision = fn(Scan, u64) -> Scan;

fn request(arguments: &ScanArguments) -> Result<Scan, Failure> {
    let range = range(arguments)?;
    // Request one more key than is shown, to learn whether there are more keys and where to
    // continue.
    let limit = arguments.limit.map_or(0, |limit| limit.saturating_add(1));
    let mut scan = Scan::new(range).limit(limit).level(arguments.level.level()?).sort_by(arguments.sort.into());
    let with: [(Option<u64>, WithRevision); 6] = [
        (arguments.min_mod_rev, Scan::min_mod_revision),
        (arguments.max_mod_rev, Scan::max_mod_revision),
        (arguments.min_create_rev, Scan::min_create_revision),
        (arguments.max_create_rev, Scan::max_create_revision),
        (arguments.level.at_least_rev, Scan::at_least_revision),
        (arguments.rev, Scan::at_revision),
    ];
    for (revision, set) in with {
        if let Some(revision) = revision {
            scan = set(scan, revision);
        }
    }
    if arguments.total {
        scan = scan.count_total();
    }
    if arguments.keys_only {
        scan = scan.keys_only();
    }
    if arguments.count {
        scan = scan.count_only();
    }
    if arguments.reverse {
        scan = scan.reverse();
    }
    Ok(scan)
}

/// Prints key-value pairs as they arrive.
struct Printer {
    format: Format,
    parts: Parts,
    /// The width of the terminal, or `None` if the output is not a terminal.
    width: Option<usize>,
    /// The table rows that have not been printed yet, because the column widths depend on them.
    rows: Vec<KeyValue>,
    has_header: bool,
}

impl Printer {
    fn new(format: Format, parts: Parts, width: Option<usize>) -> Printer {
        Printer { format, parts, width, rows: Vec::new(), has_header: false }
    }

    fn print(&mut self, out: &mut dyn Write, kv: KeyValue) -> io::Result<()> {
        match self.format {
            Format::Json => formats::write_line(out, &kv, self.parts),
            Format::Plain => {
                out.write_all(&kv.key)?;
                if self.parts == Parts::KeyAndValue {
                    out.write_all(b"\t")?;
                    out.write_all(&kv.value)?;
                }
                out.write_all(b"\n")
            }
            Format::Table => {
                // Truncate immediately, so that a thousand large values are never in memory
                // together.
                self.rows.push(shortened(kv));
                if self.rows.len() >= TABLE_ROWS_MAX { self.finish(out) } else { Ok(()) }
            }
        }
    }

    fn finish(&mut self, out: &mut dyn Write) -> io::Result<()> {
        if self.rows.is_empty() {
            return Ok(());
        }
        let with_value = self.parts == Parts::KeyAndValue;
        let headers: &[&str] =
            if with_value { &["KEY", "VALUE", "CHANGED", "VERSION"] } else { &["KEY", "CHANGED", "VERSION"] };
        let mut rows = table(if self.has_header { &[] } else { headers });
        self.has_header = true;
        let [key_width, value_width] = self.column_widths(with_value);
        // Programs may rely on the beginning of a shortened key.
        let show_key = if self.width.is_some() { printable_key } else { printable };
        for kv in self.rows.drain(..) {
            let mut row = vec![show_key(&kv.key, key_width)];
            if with_value {
                row.push(printable(&kv.value, value_width));
            }
            row.extend([kv.mod_revision.to_string(), kv.version.to_string()]);
            rows.add_row(row);
        }
        write_table(out, &rows)
    }

    /// Returns the widths for keys and values that keep each row on one line of the terminal.
    fn column_widths(&self, with_value: bool) -> [usize; 2] {
        let longest = |text: &dyn Fn(&KeyValue) -> String| self.rows.iter().map(|kv| columns_of(&text(kv))).max();
        let key = longest(&|kv| printable(&kv.key, DISPLAY_WIDTH_MAX)).unwrap_or(0);
        let value = longest(&|kv| printable(&kv.value, DISPLAY_WIDTH_MAX)).unwrap_or(0);
        let changed = longest(&|kv| kv.mod_revision.to_string()).unwrap_or(0).max("CHANGED".len());
        let version = longest(&|kv| kv.version.to_string()).unwrap_or(0).max("VERSION".len());
        // A column is at least as wide as its header.
        let value = if with_value { value.max("VALUE".len()) } else { 0 };
        let fit = |value: usize| text_column_widths(self.width, &[changed, version], [key.max("KEY".len()), value]);
        let [key_width, _] = fit(value.min(VALUE_WIDTH_MIN));
        [key_width, fit(value).iter().sum::<usize>().saturating_sub(key_width)]
    }
}

/// Truncates a value to the length that a table can show. One extra character is kept, so that the
/// table marks the truncation. A character has at most four bytes.
fn shortened(mut kv: KeyValue) -> KeyValue {
    let bytes_max = 4 * (DISPLAY_WIDTH_MAX + 1);
    if kv.value.len() > bytes_max {
        // Copy the bytes, because a slice would keep the whole value in memory.
        kv.value = bytes::Bytes::copy_from_slice(&kv.value[..bytes_max]);
    }
    kv
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Code;
    use client::Level;

    fn pair(key: &[u8], value: &[u8]) -> KeyValue {
        let (key, value) = (Bytes::copy_from_slice(key), Bytes::copy_from_slice(value));
        KeyValue { key, value, create_revision: 1, mod_revision: 4, version: 2, lease: None }
    }

    fn printed(format: Format, parts: Parts, pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
        printed_in(None, format, parts, pairs)
    }

    fn printed_in(width: Option<usize>, format: Format, parts: Parts, pairs: &[(&[u8], &[u8])]) -> Vec<u8> {
        let mut printer = Printer::new(format, parts, width);
        let mut out = Vec::new();
        for (key, value) in pairs {
            printer.print(&mut out, pair(key, value)).unwrap();
        }
        printer.finish(&mut out).unwrap();
        out
    }

    #[test]
    fn plain_lines_hold_the_bytes_as_they_are() {
        assert_eq!(printed(Format::Plain, Parts::KeyAndValue, &[(b"a", b"\xff"), (b"b", b"")]), b"a\t\xff\nb\t\n");
        assert_eq!(printed(Format::Plain, Parts::KeyOnly, &[(b"a", b""), (b"b", b"")]), b"a\nb\n");
    }

    #[test]
    fn json_is_one_object_a_line() {
        let out = printed(Format::Json, Parts::KeyAndValue, &[(b"a", b"1\n2"), (b"b", b"\xff")]);
        let lines: Vec<serde_json::Value> =
            out.split_inclusive(|byte| *byte == b'\n').map(|line| serde_json::from_slice(line).unwrap()).collect();
        assert_eq!((lines.len(), lines[0]["value"].as_str()), (2, Some("1\n2")));
        assert_eq!(lines[1]["value_base64"], "/w==");
    }

    #[test]
    fn a_table_has_one_header_however_long_it_is() {
        let pairs: Vec<(&[u8], &[u8])> = vec![(b"key", b"value"); 2 * TABLE_ROWS_MAX + 1];
        let text = String::from_utf8(printed(Format::Table, Parts::KeyAndValue, &pairs)).unwrap();
        assert_eq!(text.lines().count(), pairs.len() + 1);
        assert_eq!(text.matches("KEY").count(), 1);
        assert!(printed(Format::Table, Parts::KeyAndValue, &[]).is_empty());
    }

    #[test]
    fn a_table_keeps_no_more_of_a_value_than_it_shows() {
        let kept = shortened(pair(b"k", &vec![b'v'; 8 << 20]));
        assert!(kept.value.len() <= 4 * (DISPLAY_WIDTH_MAX + 1), "{} bytes are kept", kept.value.len());
        let text = String::from_utf8(printed(Format::Table, Parts::KeyAndValue, &[(b"k", &[b'v'; 5000])])).unwrap();
        assert!(text.contains('…'), "{text}");
    }

    #[test]
    fn each_row_is_one_line_of_the_terminal() {
        let (long, wide) = ([b'x'; 300], "漢".repeat(100));
        let pairs: [(&[u8], &[u8]); 4] =
            [(b"k", &long), (&long, b"v"), (&long, &long), (wide.as_bytes(), wide.as_bytes())];
        for (number, pair) in pairs.iter().enumerate() {
            for parts in [Parts::KeyAndValue, Parts::KeyOnly] {
                let text = String::from_utf8(printed_in(Some(80), Format::Table, parts, &[*pair])).unwrap();
                assert!(text.lines().all(|line| columns_of(line) <= 80), "pair {number}: {text}");
                assert_eq!(text.lines().count(), 2, "{text}");
            }
        }
        let text =
            String::from_utf8(printed_in(Some(80), Format::Table, Parts::KeyAndValue, &[(b"k", &long)])).unwrap();
        assert!(
            text.contains(&format!("{}…", "x".repeat(50))),
            "a short key leaves more columns for the value: {text}"
        );
    }

    /// Parses the arguments that follow `scan` on a command line.
    fn arguments(line: &[&str]) -> ScanArguments {
        let command = ScanArguments::augment_args(clap::Command::new("scan"));
        let matches = command.try_get_matches_from([&["scan"], line].concat()).unwrap();
        clap::FromArgMatches::from_arg_matches(&matches).unwrap()
    }

    #[test]
    fn what_a_limit_leaves_out_is_told_with_how_to_go_on() {
        let hint = |line: &[&str], last: &'static [u8], next: &'static [u8], format| {
            let more = NextPage { last: Some(Bytes::from_static(last)), next: Bytes::from_static(next), revision: 9 };
            more.hint(&arguments(line), format)
        };
        let plain = |line: &[&str], last, next| hint(line, last, next, Format::Plain);
        assert_eq!(
            plain(&["--limit", "1"], b"a", b"b c"),
            "there are more keys; to continue, repeat the command with --from 'b c', and add --rev 9 to read the same revision"
        );
        let at = ["--limit", "1", "--rev", "4"];
        assert_eq!(plain(&at, b"a", b"-b"), "there are more keys; to continue, repeat the command with --from='-b'");
        assert!(plain(&at, b"a", b"b\x1b").ends_with("--from $'b\\033'"));
        assert!(plain(&["--limit", "1", "--reverse"], b"b", b"a").contains("repeat the command with --to b,"));
        for line in [&["--limit", "1", "--sort", "mod"][..], &["--limit", "1"]] {
            assert_eq!(plain(line, b"a", b"b\0"), "there are more keys; increase --limit to see them", "{line:?}");
        }
        let json = |line: &[&str], last, next| hint(&[&["--limit", "1"], line].concat(), last, next, Format::Json);
        assert_eq!(json(&[], b"a", b"b"), "{\"more\":true,\"from\":\"b\",\"revision\":9}");
        assert_eq!(json(&[], b"a", b"\xff"), "{\"more\":true,\"from_base64\":\"/w==\",\"revision\":9}");
        assert_eq!(json(&["--reverse"], b"b", b"a"), "{\"more\":true,\"to\":\"b\",\"revision\":9}");
        assert_eq!(json(&["--sort", "mod"], b"b", b"a"), "{\"more\":true,\"revision\":9}");
    }

    #[test]
    fn a_prefix_and_ends_together_are_what_lies_in_both() {
        let range = |line: &[&str]| request(&arguments(line)).unwrap();
        assert_eq!(range(&["--prefix", "p/", "--from", "p/k"]), Scan::new(Range::between("p/k", "p0")));
        assert_eq!(range(&["--prefix", "p/", "--from", "a", "--to", "z"]), Scan::new(Range::prefix("p/")));
        assert_eq!(range(&["--prefix", "p/", "--to", "p/k"]), Scan::new(Range::between("p/", "p/k")));
        assert_eq!(range(&["--from", "a"]), Scan::new(Range::from("a")));
        assert_eq!(range(&[]), Scan::new(Range::all()));
    }

    #[test]
    fn ends_between_which_nothing_can_lie_are_refused() {
        for (line, next) in [
            (&["--from", "b", "--to", "a"][..], "--from a --to b,"),
            (&["--from", "a", "--to", "a"], "get KEY"),
            (&["--to", ""], "after --from"),
            (&["--prefix", "p/", "--from", "q"], "--prefix alone"),
            (&["--prefix", "p/", "--to", "p/"], "--prefix alone"),
        ] {
            let failure = request(&arguments(line)).unwrap_err();
            assert_eq!(failure.code, Code::Usage, "{line:?}");
            assert!(
                line[1..].iter().filter(|word| !word.is_empty()).all(|word| failure.cause.contains(word)),
                "{failure}"
            );
            assert!(failure.next.as_ref().is_some_and(|text| text.contains(next)), "{failure}");
        }
    }

    #[test]
    fn flags_become_the_request() {
        let arguments = ScanArguments {
            at: None,
            prefix: None,
            from: Some("a".into()),
            to: None,
            limit: Some(3),
            keys_only: true,
            count: false,
            total: true,
            sort: Sort::Mod,
            reverse: true,
            min_mod_rev: Some(1),
            max_mod_rev: Some(2),
            min_create_rev: Some(3),
            max_create_rev: Some(4),
            rev: Some(9),
            level: LevelArguments { level: None, at_least_rev: Some(5) },
        };
        let sorted = Scan::new(Range::from("a")).limit(4).keys_only().count_total().sort_by(SortBy::ModRevision);
        let chosen = sorted.min_mod_revision(1).max_mod_revision(2).min_create_revision(3).max_create_revision(4);
        let stale = chosen.at_least_revision(5).level(Level::Stale { age_max: None });
        assert_eq!(request(&arguments).unwrap(), stale.reverse().at_revision(9));
    }
}
