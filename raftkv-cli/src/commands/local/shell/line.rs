//! Parses a line of the shell. The line is split into words as in a POSIX shell, and the words are
//! parsed as a command line.
//!
//! Outside the shell, `txn` can read its transaction from standard input. In the shell, such a
//! `txn` takes its transaction from the following lines, which are then not treated as commands. An
//! empty line ends the transaction, unless one of its braces or quotes is still open.

use crate::commands::arguments::{Arguments, Command};
use crate::failure::Failure;
use crate::formats::transaction;
use clap::builder::StyledStr;
use clap::error::ErrorKind;

/// A parsed line.
#[derive(Debug)]
pub(super) enum Line {
    /// A blank line or a comment.
    Nothing,
    /// A `raftkv-cli` command.
    Command(Box<Arguments>),
    /// Help or the version, to be printed.
    Help(StyledStr),
    /// A request to exit the shell.
    Exit,
}

/// Why a command continues on the next line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Continuation {
    /// A quote is not closed.
    Quote,
    /// The last character is a backslash outside of a comment. The backslash and the following
    /// newline are ignored.
    Backslash,
}

impl Continuation {
    /// Returns the error to report if no further line follows.
    fn failure(self) -> Failure {
        match self {
            Continuation::Quote => {
                Failure::usage("a quote is not closed").with_next("close the quote, or put a \\ before a literal quote")
            }
            Continuation::Backslash => Failure::usage("the line ends with a \\, but no continuation line follows")
                .with_next("remove the \\, or write \\\\ for a literal backslash"),
        }
    }
}

/// Returns whether the command that has been read so far continues on the next line.
pub(super) fn is_incomplete(text: &str) -> bool {
    match transaction_of(text) {
        Some((_, transaction)) => {
            let is_ended = transaction.lines().next_back().is_some_and(|last| last.trim().is_empty());
            !is_ended || transaction::is_open(transaction)
        }
        None => open(text).is_some(),
    }
}

/// Splits a text into its first command and the lines after it. Only the last command of a text can
/// be incomplete.
pub(super) fn split_first_command(text: &str) -> (&str, &str) {
    let mut line_ends = text.match_indices('\n').map(|(position, end)| position + end.len());
    let is_complete = |first: &str| !first.trim().is_empty() && !is_incomplete(first);
    let end = line_ends.find(|end| is_complete(&text[..*end])).unwrap_or(text.len());
    let (first, rest) = text.split_at(end);
    (first, if rest.trim().is_empty() { "" } else { rest })
}

/// Returns the last command of a text.
pub(super) fn last_command(mut text: &str) -> &str {
    loop {
        let (last, rest) = split_first_command(text);
        if rest.is_empty() {
            return last;
        }
        text = rest;
    }
}

/// If a `txn` has its transaction on the lines after it, returns the command and those lines, as
/// far as they have been read.
pub(super) fn transaction_of(text: &str) -> Option<(Arguments, &str)> {
    let end = first_line_end(text)?;
    let words = words(&text[..end]).ok()?;
    let mut arguments = parse(words).ok()?;
    let Command::Txn(transaction) = &mut arguments.command else { return None };
    transaction.reads_standard_input().then_some((arguments, &text[end..]))
}

/// Returns why a text continues on the next line; `None` if it is complete.
pub(super) fn open(text: &str) -> Option<Continuation> {
    let text = text.strip_suffix('\n').unwrap_or(text);
    let mut scanner = Scanner::default();
    text.chars().for_each(|character| scanner.take(character));
    scanner.open()
}

/// Returns the end of the first command line that is not blank, including the lines on which it
/// continues.
fn first_line_end(text: &str) -> Option<usize> {
    let mut scanner = Scanner::default();
    for (position, character) in text.char_indices() {
        let is_end = character == '\n' && scanner.open().is_none();
        if is_end && !text[..position].trim().is_empty() {
            return Some(position + 1);
        }
        scanner.take(character);
    }
    scanner.open().is_none().then_some(text.len())
}

/// Applies the quoting rules of `shell_words` one character at a time, and tracks whether the text
/// so far is complete.
#[derive(Debug, Default, Clone, Copy)]
struct Scanner {
    quote: Option<char>,
    is_escaped: bool,
    is_comment: bool,
    is_in_word: bool,
}

impl Scanner {
    fn take(&mut self, character: char) {
        let is_escaped = std::mem::take(&mut self.is_escaped);
        match (self.quote, character) {
            _ if self.is_comment => self.is_comment = character != '\n',
            // A newline after a backslash is ignored, so a word continues after it.
            _ if is_escaped => self.is_in_word |= character != '\n',
            (None | Some('"'), '\\') => self.is_escaped = true,
            (None, '\'' | '"') => (self.quote, self.is_in_word) = (Some(character), true),
            (Some(open), _) if open == character => self.quote = None,
            (Some(_), _) => {}
            (None, ' ' | '\t' | '\n') => self.is_in_word = false,
            (None, '#') if !self.is_in_word => self.is_comment = true,
            (None, _) => self.is_in_word = true,
        }
    }

    fn open(&self) -> Option<Continuation> {
        match (self.quote, self.is_escaped) {
            (Some(_), _) => Some(Continuation::Quote),
            (None, true) => Some(Continuation::Backslash),
            (None, false) => None,
        }
    }
}

/// Parses a line. The program's name may come first, because error messages suggest commands in
/// that form.
///
/// # Errors
/// Returns a usage error with the same message as outside the shell.
pub(super) fn read(text: &str) -> Result<Line, Failure> {
    if let Some((mut arguments, transaction)) = transaction_of(text) {
        if let Command::Txn(command) = &mut arguments.command {
            command.typed = Some(transaction.to_owned().into());
        }
        return Ok(Line::Command(Box::new(arguments)));
    }
    if let Some(open) = open(text) {
        return Err(open.failure());
    }
    let mut words = words(text).map_err(|_quote| Continuation::Quote.failure())?;
    match words.first().map(String::as_str) {
        None => return Ok(Line::Nothing),
        Some("exit" | "quit") if words.len() == 1 => return Ok(Line::Exit),
        Some("help") => {
            words.remove(0);
            words.push("--help".to_owned());
        }
        Some(_) => {}
    }
    match parse(words) {
        Ok(arguments) => Ok(Line::Command(Box::new(arguments))),
        Err(error) if matches!(error.kind(), ErrorKind::DisplayHelp | ErrorKind::DisplayVersion) => {
            Ok(Line::Help(error.render()))
        }
        Err(error) => {
            let text = error.render().to_string();
            Err(Failure::usage(text.trim_start_matches("error: ").trim_end()))
        }
    }
}

const PROGRAM: &str = "raftkv-cli";

/// Splits a line into words, without the program's name.
fn words(text: &str) -> Result<Vec<String>, shell_words::ParseError> {
    let mut words = shell_words::split(text)?;
    if words.first().is_some_and(|word| word == PROGRAM) {
        words.remove(0);
    }
    Ok(words)
}

fn parse(words: Vec<String>) -> Result<Arguments, clap::Error> {
    Arguments::parse_line(std::iter::once(PROGRAM.to_owned()).chain(words).map(Into::into))
}

/// The text before the cursor: the complete words, where the last word begins, and that word
/// without its quotes.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct PartialLine {
    pub(super) words: Vec<String>,
    pub(super) start: usize,
    pub(super) word: String,
}

impl PartialLine {
    /// Splits the text before the cursor. An open quote is treated as if it were closed at the
    /// cursor.
    pub(super) fn of(text: &str) -> PartialLine {
        let start = last_word(text);
        let mut words = shell_words::split(&text[..start]).unwrap_or_default();
        if words.first().is_some_and(|word| word == PROGRAM) {
            words.remove(0);
        }
        let raw = &text[start..];
        let closed = ["", "'", "\""].iter().find_map(|quote| shell_words::split(&format!("{raw}{quote}")).ok());
        PartialLine { words, start, word: closed.unwrap_or_default().concat() }
    }
}

/// Returns the position where the last word begins. If the text ends with whitespace, this is the
/// end of the text.
fn last_word(text: &str) -> usize {
    let (mut start, mut quote, mut is_escaped) = (None, None, false);
    for (position, character) in text.char_indices() {
        let begins_with_it = start.is_some_and(|start| start + '\\'.len_utf8() == position);
        // A backslash and the following newline are ignored. If no word has begun before them, the
        // next word begins after them.
        let is_continuation = character == '\n' && is_escaped && begins_with_it;
        if is_continuation || (character.is_ascii_whitespace() && quote.is_none() && !is_escaped) {
            (start, is_escaped) = (None, false);
            continue;
        }
        start = start.or(Some(position));
        match (quote, character) {
            _ if is_escaped => is_escaped = false,
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '\'' | '"') => quote = Some(character),
            (Some(open), _) if open == character => quote = None,
            (_, _) => {}
        }
    }
    start.unwrap_or(text.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Code;

    fn put(text: &str) -> (String, String) {
        let Line::Command(arguments) = read(text).unwrap() else { panic!("{text:?} is not a command") };
        let Command::Put(put) = arguments.command else { panic!("{text:?} is not a put") };
        (put.key.into_string().unwrap(), put.value.unwrap().into_string().unwrap())
    }

    /// Computes the result of `open` in another way, from the words that `shell_words` returns.
    fn is_open_by_words(text: &str) -> Option<Continuation> {
        let text = text.strip_suffix('\n').unwrap_or(text);
        let Ok(words) = shell_words::split(text) else { return Some(Continuation::Quote) };
        let backslashes = text.bytes().rev().take_while(|byte| *byte == b'\\').count();
        // In a comment, another character does not change the words.
        let is_comment = || shell_words::split(&format!("{text}x")).is_ok_and(|longer| longer == words);
        (backslashes % 2 == 1 && !is_comment()).then_some(Continuation::Backslash)
    }

    #[test]
    fn a_line_is_open_exactly_where_its_words_are() {
        const ALPHABET: [char; 7] = ['a', '\'', '"', '\\', '#', ' ', '\n'];
        for length in 0..=6 {
            for number in 0..ALPHABET.len().pow(length) {
                let text: String =
                    (0..length).map(|place| ALPHABET[number / ALPHABET.len().pow(place) % ALPHABET.len()]).collect();
                assert_eq!(open(&text), is_open_by_words(&text), "{text:?}");
            }
        }
    }

    #[test]
    fn blank_lines_before_a_transaction_do_not_take_its_lines_from_it() {
        let text = "\n \ntxn\nif { absent(lock) }\nthen {\nput lock me\n}\n\nget a\n";
        assert!(is_incomplete("\ntxn\n") && is_incomplete("\ntxn\nthen {\n"));
        let (first, rest) = split_first_command(text);
        assert_eq!((first.trim_start().starts_with("txn\nif"), rest), (true, "get a\n"), "{first:?}");
        assert!(matches!(read(first).unwrap(), Line::Command(_)));
        assert!(!is_incomplete("\n") && !is_incomplete("\nget a\n"));
    }

    #[test]
    fn long_values_in_quotes_are_read_in_no_time() {
        let value = "{\"some\": \"text\"}\n".repeat(1_500);
        let text = format!("put k '{value}'\n");
        let before = std::time::Instant::now();
        assert_eq!(split_first_command(&text), (&text[..], ""));
        let mut read = String::new();
        for line in text.split_inclusive('\n') {
            assert!(read.is_empty() || is_incomplete(&read));
            read.push_str(line);
        }
        assert!(!is_incomplete(&read));
        assert_eq!(put(&read), ("k".to_owned(), value));
        // The input is long enough that a cubic-time algorithm would take minutes.
        assert!(before.elapsed() < std::time::Duration::from_secs(30), "{:?}", before.elapsed());
    }

    #[test]
    fn words_are_quoted_as_in_a_shell() {
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(put("put a b"), pair("a", "b"));
        assert_eq!(put("put 'a b' \"it's\" # a remark"), pair("a b", "it's"));
        assert_eq!(put(r"put a\ b c\'d"), pair("a b", "c'd"));
        assert_eq!(put("put a 'two\nlines'"), pair("a", "two\nlines"));
        assert_eq!(put("raftkv-cli put a b"), pair("a", "b"));
    }

    #[test]
    fn what_is_no_command_is_told_apart() {
        for nothing in ["", "  ", "# a remark", "raftkv-cli"] {
            assert!(matches!(read(nothing).unwrap(), Line::Nothing), "{nothing:?}");
        }
        assert!(matches!(read(" exit ").unwrap(), Line::Exit));
        assert!(matches!(read("quit").unwrap(), Line::Exit));
        let Line::Help(all) = read("help").unwrap() else { panic!("expected the help text") };
        assert!(all.to_string().contains("Exit codes"));
        let Line::Help(one) = read("help put").unwrap() else { panic!("expected the help text") };
        assert!(one.to_string().contains("--if-absent"));
    }

    #[test]
    fn what_cannot_be_read_is_a_usage_error() {
        for (bad, wanted) in [
            ("put 'a", "not closed"),
            ("put a \\", "no continuation line"),
            ("put a \\\n", "no continuation line"),
            ("nonsense", "nonsense"),
            ("get", "<KEY>"),
        ] {
            let failure = read(bad).unwrap_err();
            assert_eq!(failure.code, Code::Usage, "{bad}");
            assert!(failure.cause.contains(wanted) && !failure.cause.starts_with("error"), "{bad}: {failure}");
        }
    }

    #[test]
    fn a_line_goes_on_after_an_open_quote_and_after_a_backslash() {
        for (text, wanted) in [
            ("put 'a", Some(Continuation::Quote)),
            ("put \"a\\", Some(Continuation::Quote)),
            ("put 'a'", None),
            ("put a \\", Some(Continuation::Backslash)),
            ("put a\\", Some(Continuation::Backslash)),
            ("\\", Some(Continuation::Backslash)),
            ("put a\\\n", Some(Continuation::Backslash)),
            (r"put a \\\", Some(Continuation::Backslash)),
            (r"put a \\", None),
            (r"put 'a\'", None),
            ("put a b # remark \\", None),
            ("# remark \\", None),
            ("put a \\\nb", None),
            ("put a b # remark \\\nget \\", Some(Continuation::Backslash)),
        ] {
            assert_eq!(open(text), wanted, "{text:?}");
        }
        let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
        assert_eq!(put("put a \\\n  b"), pair("a", "b"));
        assert_eq!(put("put lo\\\nng b"), pair("long", "b"));
        assert_eq!(put("put a \"two \\\nwords\""), pair("a", "two words"));
    }

    fn typed(text: &str) -> Option<String> {
        let Line::Command(arguments) = read(text).unwrap() else { panic!("{text:?} is not a command") };
        let Command::Txn(txn) = arguments.command else { panic!("{text:?} is not a transaction") };
        txn.typed.map(|typed| String::from_utf8(typed.to_vec()).unwrap())
    }

    #[test]
    fn a_transaction_stands_on_the_lines_after_its_command_up_to_an_empty_one() {
        for more in [
            "txn",
            "txn\n",
            "raftkv-cli txn -o json # remark\n",
            "txn -f -\nthen { get a }\n",
            "txn \\\n-o json\nthen { get a }\n",
            "txn\nif {\n",
            "txn\nif {\n\n",
            "txn\nthen { put a \"}\n\n",
            "txn\nthen { # }\n\n",
            "txn\n{\"then\": [{\"put\":\n\n",
        ] {
            assert!(is_incomplete(more), "{more:?}");
        }
        for ended in [
            "txn\n\n",
            "txn\nthen { get a }\n  \n",
            "txn\nthen {\n\n get a\n}\n\n",
            "txn\nthen { put a \"{\" }\n\n",
            "txn\n{\"then\": [{\"put\": {\"key\": \"#\", \"value\": \"\\\"\"}}]}\n\n",
            "txn -f file\n",
            "txn --nonsense\n",
            "txn --help\n",
            "get a\n",
        ] {
            assert!(!is_incomplete(ended), "{ended:?}");
        }
        assert_eq!(typed("txn \\\n-o json\nthen {\n put a 'b\n}\n").as_deref(), Some("then {\n put a 'b\n}\n"));
        assert_eq!(typed("txn -f file\n"), None);
    }

    #[test]
    fn several_lines_are_taken_apart_into_commands() {
        for (text, wanted) in [
            ("", &[""] as &[&str]),
            ("\n", &["\n"]),
            ("get a", &["get a"]),
            ("get a\n\n", &["get a\n"]),
            ("\nget a\nget b", &["\nget a\n", "get b"]),
            ("# it's\nget a\n", &["# it's\n", "get a\n"]),
            ("put a 'b\nget c'\nget d\n", &["put a 'b\nget c'\n", "get d\n"]),
            ("get a \\\n --meta\nget b", &["get a \\\n --meta\n", "get b"]),
            ("nonsense\nget a\n", &["nonsense\n", "get a\n"]),
            ("txn\nthen {\n\n}\n\nget a\n", &["txn\nthen {\n\n}\n\n", "get a\n"]),
            ("get a\ntxn\nthen {\nget b\n", &["get a\n", "txn\nthen {\nget b\n"]),
            ("get a\nput b 'c\nget d", &["get a\n", "put b 'c\nget d"]),
        ] {
            let (mut commands, mut rest) = (Vec::new(), text);
            while commands.is_empty() || !rest.is_empty() {
                let first;
                (first, rest) = split_first_command(rest);
                commands.push(first);
            }
            assert_eq!(commands, wanted, "{text:?}");
            assert_eq!(Some(&last_command(text)), wanted.last(), "{text:?}");
        }
    }

    #[test]
    fn the_word_under_the_cursor_is_found_in_and_out_of_quotes() {
        let typed = |text: &str| {
            let PartialLine { words, start, word } = PartialLine::of(text);
            (words.join("|"), start, word)
        };
        let of = |words: &str, start, word: &str| (words.to_owned(), start, word.to_owned());
        assert_eq!(typed(""), of("", 0, ""));
        assert_eq!(typed("ge"), of("", 0, "ge"));
        assert_eq!(typed("get "), of("get", 4, ""));
        assert_eq!(typed("get 'a b"), of("get", 4, "a b"));
        assert_eq!(typed("get \"a b\" c\\ "), of("get|a b", 10, "c "));
        assert_eq!(typed("get --level=st"), of("get", 4, "--level=st"));
        assert_eq!(typed("raftkv-cli get k"), of("get", 15, "k"));
        assert_eq!(typed("get grün"), of("get", 4, "grün"));
        assert_eq!(typed("get \\\nco"), of("get", 6, "co"));
        assert_eq!(typed("get co\\\nlor"), of("get", 4, "color"));
    }
}
