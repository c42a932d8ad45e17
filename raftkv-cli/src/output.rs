//! Standard output, the output formats, and messages on standard error.

pub(crate) use protocol::formats::human_bytes;

use crate::connection::globals::{Format, Globals};
use crate::failure::Failure;
use comfy_table::presets;
use comfy_table::{ColumnConstraint, ContentArrangement, Table};
use serde_json::Value;
use std::fmt::Display;
use std::io::{self, BufWriter, IsTerminal, Stdout, Write};
use std::time::Duration;
use terminal_size::Width;

use protocol::formats::wrapped;
pub(crate) use protocol::formats::{affects_terminal, columns_of, printable};

/// The programs that advice tells the user to run.
const PROGRAMS: [&str; 3] = ["raftkv", "etcdctl", "systemctl"];
/// The size of the output buffer.
const BUFFER_BYTES: usize = 64 << 10;
/// The number of spaces around each column of a table.
pub(crate) const PADDING: usize = 2;
/// The minimum width of a text column, however narrow the terminal is.
const TEXT_MIN: usize = 8;
/// Names, IDs, times and addresses up to this width are never split, so that they can be copied.
const WORD_MAX: usize = 40;
/// The maximum display width of an escaped value on a terminal, which is about one screen.
const ESCAPED_MAX: usize = 2000;

/// Standard output, buffered.
pub(crate) struct Output {
    inner: BufWriter<Stdout>,
    is_terminal: bool,
    is_escaping: bool,
    width: Option<usize>,
}

impl Output {
    /// Returns standard output for text that other people can influence, such as keys, values and
    /// names. A terminal gets that text through [`Escaping`], and a program gets the exact bytes.
    pub(crate) fn escaping() -> Output {
        let output = Output::standard();
        Output { is_escaping: output.is_terminal, ..output }
    }

    /// Returns standard output that passes control sequences on to a terminal.
    pub(crate) fn standard() -> Output {
        let stdout = io::stdout();
        let is_terminal = stdout.is_terminal();
        let width = terminal_width().map(usize::from);
        Output { inner: BufWriter::with_capacity(BUFFER_BYTES, stdout), is_terminal, is_escaping: false, width }
    }

    /// Returns the width of the terminal in columns. Returns `None` if the output is not a
    /// terminal, in which case lines may have any length.
    pub(crate) fn width(&self) -> Option<usize> {
        self.width
    }

    pub(crate) fn is_terminal(&self) -> bool {
        self.is_terminal
    }

    /// Returns whether the output may be in color (<https://no-color.org>).
    pub(crate) fn has_color(&self) -> bool {
        self.is_terminal
            && std::env::var_os("NO_COLOR").is_none_or(|value| value.is_empty())
            && std::env::var_os("TERM").is_none_or(|name| name != "dumb")
    }

    /// Returns the requested output format. The default is a table on a terminal and plain lines
    /// otherwise.
    pub(crate) fn format(&self, globals: &Globals) -> Format {
        globals.output.unwrap_or(if self.is_terminal { Format::Table } else { Format::Plain })
    }

    /// Lets `fill` write to the buffer.
    pub(crate) fn write(&mut self, fill: impl FnOnce(&mut dyn Write) -> io::Result<()>) -> Result<(), Failure> {
        let written = if self.is_escaping { fill(&mut Escaping(&mut self.inner)) } else { fill(&mut self.inner) };
        written.map_err(|cause| failed(&cause))
    }

    /// Flushes the buffer at the end of a command. Without this call, a failed write would go
    /// unnoticed and data would be lost.
    pub(crate) fn finish(mut self) -> Result<(), Failure> {
        self.inner.flush().map_err(|cause| failed(&cause))
    }

    /// Flushes the buffer.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        self.inner.flush().map_err(|cause| failed(&cause))
    }
}

fn terminal_width() -> Option<u16> {
    // A terminal that does not know its size reports zero.
    terminal_size::terminal_size_of(io::stdout()).map(|(Width(columns), _)| columns).filter(|columns| *columns > 0)
}

/// Escapes the text for a terminal, as [`Output::escaping`] does.
pub(crate) fn escaped(text: &str) -> String {
    let mut shown = Vec::new();
    Escaping(&mut shown).write_all(text.as_bytes()).expect("writing to a vector cannot fail");
    String::from_utf8(shown).expect("escaped text is UTF-8")
}

/// Escapes everything that is not plain text. Characters are escaped as in JSON, so JSON output keeps
/// its meaning.
struct Escaping<W>(W);

impl<W: Write> Write for Escaping<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let mut shown = String::with_capacity(bytes.len());
        for chunk in bytes.utf8_chunks() {
            for character in chunk.valid().chars() {
                if is_plain(character) {
                    shown.push(character);
                } else {
                    shown.push_str(&format!("\\u{:04x}", u32::from(character)));
                }
            }
            shown.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
        }
        self.0.write_all(shown.as_bytes()).map(|()| bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.0.flush()
    }
}

fn failed(cause: &io::Error) -> Failure {
    let failure = Failure::io("standard output", cause);
    if cause.kind() == io::ErrorKind::BrokenPipe {
        return failure;
    }
    failure.with_next(
        "check where the output is redirected; if the command was a write, it has been applied, so read the key before you retry",
    )
}

/// Prints the single result of a command: `object` if JSON output was requested, and `line`
/// otherwise.
pub(crate) fn print_result(globals: &Globals, line: impl Display, object: &Value) -> Result<(), Failure> {
    let mut output = Output::escaping();
    output.write(|out| match globals.output {
        Some(Format::Json) => writeln!(out, "{object}"),
        Some(Format::Table | Format::Plain) | None => writeln!(out, "{line}"),
    })?;
    output.finish()
}

/// Prints a prompt to standard error. The user answers on the same line.
pub(crate) fn print_prompt(question: &str) {
    // The command reads the answer even if nobody saw the question.
    let _written = write!(io::stderr(), "{question}");
}

/// Prints a message to standard error. Messages quote keys and names, so they are escaped.
pub(crate) fn print_stderr(message: &str) {
    let message = if message.starts_with("warning: ") { &fit_to_stderr(message) } else { message };
    // A closed standard error is not a failure of the command.
    let _written = Escaping(io::stderr()).write_all(format!("{message}\n").as_bytes());
}

/// Prints an error.
pub(crate) fn print_failure(failure: &Failure) {
    print_stderr(&fit_to_stderr(&failure.to_string()));
}

/// Breaks a message between words if standard error is a terminal.
pub(crate) fn fit_to_stderr(message: &str) -> String {
    let width = terminal_size::terminal_size_of(io::stderr()).map(|(Width(columns), _)| usize::from(columns));
    fitted(message, width.filter(|width| *width > 0).unwrap_or(usize::MAX))
}

/// Breaks the first line of a message, its advice and a list of choices. Other lines may quote input, and stay as they are.
fn fitted(message: &str, width: usize) -> String {
    let fit = |(number, line): (usize, &str)| match number {
        0 => wrapped(line, width, 0, "  "),
        _ if line.starts_with("  try: ") => wrapped_advice(line, width),
        _ if line.starts_with("  [possible values: ") => wrapped(line, width, 0, "   "),
        _ => line.to_owned(),
    };
    message.split('\n').enumerate().map(fit).collect::<Vec<_>>().join("\n")
}

/// Breaks a line of advice between its clauses. A clause that is too long is also broken between words,
/// unless it contains a command, which the user may want to copy.
pub(crate) fn wrapped_advice(line: &str, width: usize) -> String {
    const INDENT: &str = "       ";
    // A comma in a quoted argument does not end a clause.
    let unquoted = [" '", " $'"].iter().filter_map(|quote| line.find(quote)).min().map_or(line, |at| &line[..at]);
    let ends = unquoted.match_indices(' ').map(|(at, _)| at).filter(|at| line[..*at].ends_with([',', ';']));
    let (mut text, mut start) = (String::new(), 0);
    for end in ends.chain([line.len()]) {
        let mut clause = &line[start..end];
        let mut used = columns_of(text.rsplit('\n').next().unwrap_or_default());
        if start > 0 && used + columns_of(clause) > width {
            text.extend(["\n", INDENT]);
            (clause, used) = (clause.trim_start(), INDENT.len());
        }
        let has_command = PROGRAMS.iter().any(|program| clause.contains(program));
        text += &wrapped(clause, if has_command { usize::MAX } else { width }, used, INDENT);
        start = end;
    }
    text
}

/// Returns a table without border lines, which people can read and tools such as `cut` can split.
pub(crate) fn table(headers: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    if !headers.is_empty() {
        table.set_header(headers.iter().copied());
    }
    table
}

/// Writes a table without trailing whitespace. If it is wider than the terminal, its widest cells continue
/// on further lines.
pub(crate) fn write_table(out: &mut dyn Write, table: &Table) -> io::Result<()> {
    // Unit tests must not depend on the terminal in which they run.
    write_table_within(out, table, terminal_width().filter(|_| !cfg!(test)))
}

fn write_table_within(out: &mut dyn Write, table: &Table, width: Option<u16>) -> io::Result<()> {
    let mut lines: Vec<String> = table.lines().collect();
    if let Some(width) = width
        && lines.iter().any(|line| columns_of(line.trim_end()) > usize::from(width))
    {
        let mut wrapped = table.clone();
        for (index, column) in wrapped.column_iter_mut().enumerate() {
            let is_word = |text: String| !text.contains(' ') && columns_of(&text) <= WORD_MAX;
            if table.column_cells_iter(index).flatten().all(|cell| is_word(cell.content())) {
                column.set_constraint(ColumnConstraint::ContentWidth);
            }
        }
        lines = wrapped.set_content_arrangement(ContentArrangement::Dynamic).set_width(width).lines().collect();
    }
    lines.iter().try_for_each(|line| writeln!(out, "{}", line.trim_end()))
}

/// Formats a duration with its two largest units, which are precise enough for a person.
pub(crate) fn rough_duration(duration: Duration) -> String {
    let seconds = duration.as_secs();
    let parts = [(seconds / 86_400, 'd'), (seconds / 3600 % 24, 'h'), (seconds / 60 % 60, 'm'), (seconds % 60, 's')];
    let largest = parts.iter().skip_while(|(count, _)| *count == 0).take(2).filter(|(count, _)| *count > 0);
    let text = largest.map(|(count, unit)| format!("{count}{unit}")).collect::<Vec<_>>().join(" ");
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Returns the widths of the key and value columns, given the widths of the other columns in
/// `others`. If the keys or the values are short, the other column gets the remaining width.
pub(crate) fn text_column_widths(width: Option<usize>, others: &[usize], longest: [usize; 2]) -> [usize; 2] {
    let Some(width) = width else { return longest };
    let taken = others.iter().map(|other| other + PADDING).sum::<usize>() + 2 * PADDING;
    let available = width.saturating_sub(taken).max(2 * TEXT_MIN);
    let half = available / 2;
    match longest {
        [key, value] if key + value <= available => [key, value],
        [key, _] if key <= half => [key, available - key],
        [_, value] if value <= half => [available - value, value],
        _ => [half, available - half],
    }
}

/// Like [`printable`], but shortens a key in its middle, because the keys in a list usually differ at their end.
pub(crate) fn printable_key(key: &[u8], columns_max: usize) -> String {
    let whole = printable(key, usize::MAX);
    if columns_of(&whole) <= columns_max {
        return whole;
    }
    let start = printable(key, columns_max / 3);
    let available = columns_max.saturating_sub(columns_of(&start));
    let ends = whole.char_indices().rev().map(|(position, _)| &whole[position..]);
    start + ends.take_while(|end| columns_of(end) <= available).last().unwrap_or_default()
}

/// The consumer of a printed value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reader {
    /// A program that wants only the value.
    Program,
    /// A program that reads the output of a whole `raftkv-cli shell`, where one value follows
    /// another.
    Script,
    /// A person at a terminal.
    Terminal,
}

impl Reader {
    pub(crate) fn of(output: &Output, globals: &Globals) -> Reader {
        match (output.is_terminal(), &globals.session) {
            (true, _) => Reader::Terminal,
            (false, Some(_)) => Reader::Script,
            (false, None) => Reader::Program,
        }
    }
}

/// Writes a value for its reader. A program gets the exact bytes. The other readers also get a
/// trailing newline, unless the value already ends with a newline. On a terminal, a value that is
/// not plain text is escaped, because it may contain control sequences.
pub(crate) fn write_value(out: &mut dyn Write, value: &[u8], reader: Reader) -> io::Result<()> {
    if reader == Reader::Terminal && !is_plain_text(value) {
        return writeln!(out, "{}", printable(value, ESCAPED_MAX));
    }
    out.write_all(value)?;
    if reader == Reader::Program || value.ends_with(b"\n") { Ok(()) } else { out.write_all(b"\n") }
}

/// If [`write_value`] escapes this value on a terminal, prints a note that says so and explains how
/// to get the exact bytes.
pub(crate) fn warn_if_escaped(value: &[u8], exactly: &str) {
    if !is_plain_text(value) {
        print_stderr(&format!(
            "the value ({}) is not plain text, so it is shown escaped and limited to one page; to get the exact bytes: {exactly}",
            human_bytes(value.len() as u64)
        ));
    }
}

/// Returns whether a value is UTF-8 without control characters, except for newlines and tabs.
fn is_plain_text(value: &[u8]) -> bool {
    std::str::from_utf8(value).is_ok_and(|text| text.chars().all(is_plain))
}

fn is_plain(character: char) -> bool {
    !affects_terminal(character) || character == '\n' || character == '\t'
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_short_text_leaves_its_room_to_the_other() {
        assert_eq!(text_column_widths(None, &[7, 7], [72, 72]), [72, 72]);
        assert_eq!(text_column_widths(Some(80), &[7, 7], [5, 10]), [5, 10]);
        assert_eq!(text_column_widths(Some(80), &[7, 7], [5, 72]), [5, 53]);
        assert_eq!(text_column_widths(Some(80), &[7, 7], [72, 5]), [53, 5]);
        assert_eq!(text_column_widths(Some(80), &[7, 7], [72, 72]), [29, 29]);
        assert_eq!(text_column_widths(Some(10), &[7, 7], [72, 72]), [8, 8]);
    }

    #[test]
    fn a_shortened_key_keeps_its_start_and_its_end() {
        assert_eq!(printable_key(b"services/a/1", 12), "services/a/1");
        assert_eq!(printable_key(b"services/web/1", 12), "ser…es/web/1");
        assert_eq!(printable_key("漢字漢字漢字漢字1".as_bytes(), 9), "漢…漢字1");
        assert_eq!(printable_key(b"services/web/\n\xff", 12), "ser…b/\\n\\xff");
    }

    #[test]
    fn a_large_binary_value_is_a_page_on_a_terminal() {
        let mut out = Vec::new();
        write_value(&mut out, &[0; 8 << 20], Reader::Terminal).expect("writing to a vector cannot fail");
        assert!(out.len() <= ESCAPED_MAX + "…\n".len(), "{} bytes", out.len());
    }

    #[test]
    fn a_message_breaks_between_words_except_in_a_command() {
        assert_eq!(fitted("error: one two /a/long/path end", 14), "error: one two\n  /a/long/path\n  end");
        assert_eq!(fitted("error:  as it is", usize::MAX), "error:  as it is");
        assert_eq!(fitted("error: a\n  try: one two three", 14), "error: a\n  try: one two\n       three");
        assert_eq!(fitted("error: a\n  try: raftkv-cli put a b", 14), "error: a\n  try: raftkv-cli put a b");
    }

    #[test]
    fn advice_with_a_command_breaks_between_its_clauses() {
        let advice = "  try: raftkv-cli status, to see which nodes respond; --timeout 30s, to wait longer";
        assert_eq!(fitted(&format!("a\n{advice}"), usize::MAX), format!("a\n{advice}"));
        assert_eq!(
            fitted(&format!("a\n{advice}"), 80),
            "a\n  try: raftkv-cli status, to see which nodes respond; --timeout 30s,\n       to wait longer"
        );
        for command in ["raftkv-cli get 'one, two; three'", "raftkv-cli get $'one, two\\n'"] {
            let advice = format!("a\n  try: wait; {command}");
            assert_eq!(fitted(&advice, 20), format!("a\n  try: wait;\n       {command}"));
        }
    }

    #[test]
    fn sizes_have_units() {
        assert_eq!(human_bytes(1023), "1023 B");
        assert_eq!(human_bytes(1024), "1.0 KiB");
        assert_eq!(human_bytes(3 << 29), "1.5 GiB");
        assert_eq!(human_bytes(8 << 20), "8.0 MiB");
        assert_eq!(human_bytes((1 << 20) - 1), "1.0 MiB");
        assert_eq!(human_bytes(u64::MAX), "16.0 EiB");
    }

    #[test]
    fn a_wide_table_fits_the_terminal_and_loses_nothing() {
        let mut rows = table(&["ID", "TEXT"]);
        rows.add_row(["9223372036854775807", &"word ".repeat(30)]);
        let mut out = Vec::new();
        write_table_within(&mut out, &rows, Some(80)).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.lines().all(|line| line.len() <= 80), "{text}");
        assert!(text.contains("9223372036854775807") && text.matches("word").count() == 30, "{text}");
    }

    #[test]
    fn a_rough_duration_has_at_most_two_units() {
        for (milliseconds, wanted) in
            [(2_894_900, "48m 14s"), (90_061_000, "1d 1h"), (7_776_000_000, "90d"), (900, "0s")]
        {
            assert_eq!(rough_duration(Duration::from_millis(milliseconds)), wanted);
        }
    }

    #[test]
    fn tables_have_no_blanks_at_the_end() {
        let mut rows = table(&["KEY", "VALUE"]);
        rows.add_row(["a", ""]).add_row(["longer", "x"]);
        let mut out = Vec::new();
        write_table(&mut out, &rows).expect("writing to a vector cannot fail");
        let text = String::from_utf8_lossy(&out).into_owned();
        assert!(text.lines().all(|line| line == line.trim_end()), "{text:?}");
        assert_eq!(text.lines().count(), 3);
    }
}
