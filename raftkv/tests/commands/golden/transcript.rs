//! Runs commands and records their output.
//!
//! Some values differ from run to run and are always replaced: the addresses of nodes (`N1`,
//! `N1-PEER`), the directory of the test (`DIR`), the name of the cluster (`CLUSTER`), the time
//! spent waiting for a response (`TIME`), the user who runs the test (`USER@HOST`), the time of day
//! (`TIME`), and the index in the log (`INDEX`), which depends on elections. In a table, the new
//! word is padded to the old width. For commands that print measurements, a test also calls
//! [`Transcript::numbers_vary`].

use crate::common::Cluster;
use std::fmt::Write as _;
use std::io::Write as _;
use std::process::{Command, Output, Stdio};

/// The commands and their output, as a person would see them.
#[derive(Default)]
pub(crate) struct Transcript {
    text: String,
    replacements: Vec<(String, String)>,
    numbers_vary: bool,
}

impl Transcript {
    pub(crate) fn of(cluster: &Cluster) -> Transcript {
        let mut replacements = Vec::new();
        for node in &cluster.nodes {
            let member = node.config.own_member();
            let name = node.name.to_uppercase();
            replacements.push((member.client.clone(), name.clone()));
            replacements.push((member.peer.clone(), format!("{name}-PEER")));
            replacements.push((node.config.cluster.id.clone(), "CLUSTER".to_owned()));
        }
        replacements.push((cluster.folder.path().display().to_string(), "DIR".to_owned()));
        let own = client::describe_holder();
        let (who, _) = own.split_once(", process ").expect("it names a process");
        replacements.push((who.to_owned(), "USER@HOST".to_owned()));
        Transcript { replacements, ..Transcript::default() }
    }

    /// Replaces another text that differs from run to run.
    pub(crate) fn replace(&mut self, from: impl Into<String>, to: impl Into<String>) {
        self.replacements.push((from.into(), to.into()));
    }

    /// Replaces the versions of both programs.
    pub(crate) fn versions_vary(&mut self) {
        self.replace(raftkv::VERSION, "VERSION");
        self.replace(env!("CARGO_PKG_VERSION"), "VERSION");
    }

    /// Removes a line from the transcript so far, and returns how often it occurred.
    pub(crate) fn remove_line(&mut self, line: &str) -> usize {
        let line = format!("{line}\n");
        let count = self.text.matches(&line).count();
        self.text = self.text.replace(&line, "");
        count
    }

    /// From here on, also replaces numbers, sizes and hashes in the output, and ignores the width
    /// of columns.
    pub(crate) fn numbers_vary(&mut self) {
        self.numbers_vary = true;
    }

    /// Runs a command and records it.
    pub(crate) fn run(&mut self, command: Command, arguments: &[&str]) -> Output {
        self.run_with_input(command, arguments, "")
    }

    /// Runs a command with text on its standard input, and records it.
    pub(crate) fn run_with_input(&mut self, mut command: Command, arguments: &[&str], input: &str) -> Output {
        command.env("TZ", "UTC");
        let spawned =
            command.args(arguments).stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
        let mut child = spawned.expect("the command line starts");
        // Writing fails if the command has exited without reading its input. That is allowed.
        let _written = child.stdin.take().expect("it is piped").write_all(input.as_bytes());
        let output = child.wait_with_output().expect("it is our child");
        let line: Vec<String> = arguments.iter().map(|argument| quoted(argument)).collect();
        self.write(&format!("raftkv-cli {}", line.join(" ")), input, &output);
        output
    }

    /// Records a command that was run elsewhere, with its input and its result.
    pub(crate) fn write(&mut self, command: &str, input: &str, output: &Output) {
        let mut shown = if self.text.is_empty() { String::new() } else { "\n".to_owned() };
        let command = self.with_words(command);
        writeln!(shown, "$ {command}").expect("a string takes everything");
        for line in input.lines() {
            writeln!(shown, "< {line}").expect("a string takes everything");
        }
        let stdout = self.with_words(&escaped(&output.stdout));
        shown.push_str(&stdout);
        if !stdout.is_empty() && !stdout.ends_with('\n') {
            shown.push_str("⏎ no line end\n");
        }
        for line in self.with_words(&escaped(&output.stderr)).lines() {
            writeln!(shown, "{}", format!("! {line}").trim_end()).expect("a string takes everything");
        }
        match output.status.code() {
            Some(0) => {}
            Some(code) => writeln!(shown, "exit {code}").expect("a string takes everything"),
            None => writeln!(shown, "{}", output.status).expect("a string takes everything"),
        }
        self.text.push_str(&shown);
    }

    /// Compares the transcript with the snapshot of this name.
    #[track_caller]
    pub(crate) fn check(self, name: &str) {
        let mut settings = insta::Settings::clone_current();
        settings.set_prepend_module_to_snapshot(false);
        settings.set_omit_expression(true);
        settings.bind(|| insta::assert_snapshot!(name, self.text));
    }

    /// Replaces everything that differs from run to run.
    fn with_words(&self, text: &str) -> String {
        let mut text = text.to_owned();
        for (from, to) in &self.replacements {
            let width = from.len();
            text = text.replace(&format!("{from}  "), &format!("{to:width$}  ")).replace(from, to);
        }
        let text =
            after(&text, "\"index\":", |rest| rest.trim_start_matches(|digit: char| digit.is_ascii_digit()), "INDEX");
        let text = after(
            &text,
            "no response within ",
            |rest| &rest[rest.find([':', '(']).map_or(rest.len(), |end| end - 1)..],
            "TIME",
        );
        let is_of_time = |character: char| character.is_ascii_digit() || "-:TZ".contains(character);
        let text = after(&text, ", since ", |rest| rest.trim_start_matches(is_of_time), "TIME");
        let text = after(&text, "certificate expires at ", |rest| rest.trim_start_matches(is_of_time), "TIME");
        let text = after(&text, "\"certificate_expires\":", |rest| rest.trim_start_matches(is_of_time), "TIME");
        let text =
            after(&text, "\"time\":\"", |rest| rest.trim_start_matches(|it| it == '.' || is_of_time(it)), "TIME");
        let text = without_local_times(text);
        if self.numbers_vary { without_numbers(&text) } else { text }
    }
}

/// After each `marker`, replaces the beginning of the text by `word`. `rest` returns the part that
/// stays. If it returns everything, or if `word` is already there, nothing is replaced.
fn after(text: &str, marker: &str, rest: impl Fn(&str) -> &str, word: &str) -> String {
    let mut parts = text.split(marker);
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |shown, part| {
        let kept = if part.starts_with(word) { part } else { rest(part) };
        let word = if kept.len() < part.len() { word } else { "" };
        shown + marker + word + kept
    })
}

/// Replaces each time such as `2026-12-29 14:05:00 UTC`.
fn without_local_times(mut text: String) -> String {
    const FORM: &[u8] = b"0000-00-00 00:00:00 UTC";
    let fits = |(byte, form): (&u8, &u8)| byte == form || (*form == b'0' && byte.is_ascii_digit());
    while let Some(start) = text.as_bytes().windows(FORM.len()).position(|bytes| bytes.iter().zip(FORM).all(fits)) {
        text.replace_range(start..start + FORM.len(), &format!("{:1$}", "TIME", FORM.len()));
    }
    text
}

/// Replaces numbers with their units, and hashes. Several spaces become two, because the width of a
/// column depends on its contents.
fn without_numbers(text: &str) -> String {
    let is_word = |character: char| character.is_alphanumeric() || "_.-".contains(character);
    let mut shown = String::new();
    let mut rest = text;
    while let Some(first) = rest.chars().next() {
        let end = rest.find(|character| is_word(character) != is_word(first)).unwrap_or(rest.len());
        let (piece, after) = rest.split_at(end);
        rest = after;
        match piece {
            "B" | "KiB" | "MiB" | "ms" if shown.ends_with("# ") => shown.truncate(shown.len() - " ".len()),
            blanks if blanks.starts_with("  ") && !shown.ends_with('\n') => shown.push_str("  "),
            // Check for hashes before numbers, because a hash occasionally has only decimal digits.
            hash if [12, 32, 64].contains(&hash.len()) && hash.bytes().all(|byte| byte.is_ascii_hexdigit()) => {
                shown.push_str("HASH")
            }
            number if number.parse::<f64>().is_ok() => shown.push('#'),
            other => shown.push_str(other),
        }
    }
    shown
}

/// Returns the text unchanged, but escapes control characters and bytes that are not text.
fn escaped(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\n' | '\t' => text.push(character),
                _ if character.is_control() => text.extend(character.escape_default()),
                _ => text.push(character),
            }
        }
        text.extend(chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}")));
    }
    text
}

/// Quotes a word for the shell, if needed.
pub(crate) fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"/._-:=@%+,".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) { word.to_owned() } else { format!("'{word}'") }
}
