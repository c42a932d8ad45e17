//! Tab completion in the shell.
//!
//! Commands, options and their values come from the definition of the command line. The name of an
//! argument determines whether keys, members or contexts are offered. For example, keys are offered
//! for every argument that is called `key` or `prefix`.
//!
//! Keys are read with a short scan of the typed prefix. If the cluster does not respond within a
//! second, no keys are offered. If there are more keys than the scan returns, the last key with
//! that prefix is added to the candidates. Tab inserts the common prefix of the candidates. The
//! common prefix of the first and the last key is also a prefix of every key between them, so Tab
//! never inserts too much.
//!
//! There is no completion for the FILE of `@FILE`, for the lines of a transaction, or for keys that
//! cannot be typed because they are not UTF-8 or contain control characters.

use super::line::{self, PartialLine};
use crate::commands::arguments::Arguments;
use crate::connection::connect;
use crate::connection::contexts::Contexts;
use crate::connection::globals::Globals;
use crate::output::affects_terminal;
use clap::{Arg, Command, CommandFactory};
use client::{Client, Error, Range, Scan};
use rustyline::completion::{Completer, FilenameCompleter, Pair};
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{Context, Helper};
use std::time::Duration;
use tokio::runtime::Handle;

/// The maximum number of keys that one completion reads.
const KEYS_MAX: u64 = 100;
/// The timeout of one completion.
const TIMEOUT: Duration = Duration::from_secs(1);

/// The kind of line that is being typed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum InputMode {
    /// A command.
    Command,
    /// A line of a transaction, which has its own rules for quotes.
    Transaction,
}

/// The line editor's helper, which completes and validates the typed text.
pub(super) struct ShellHelper {
    pub(super) mode: InputMode,
    globals: Globals,
    runtime: Handle,
    /// The definition of the command line, with the global options in every command.
    root: Command,
}

impl ShellHelper {
    pub(super) fn new(globals: Globals, runtime: Handle) -> ShellHelper {
        ShellHelper { mode: InputMode::Command, globals, runtime, root: root() }
    }

    /// Returns the candidates of one source, including those that do not begin with the typed word.
    fn candidates(&self, source: &Source, word: &str) -> Vec<String> {
        match source {
            Source::Words(words) => words.clone(),
            Source::Keys => self.query_cluster(async |client| keys(client, word).await),
            Source::Members => self.query_cluster(async |client| {
                Ok(client.member_list().await?.into_iter().map(|member| member.name).collect())
            }),
            Source::Contexts => Contexts::path()
                .and_then(|path| Contexts::read(&path))
                .map(|contexts| contexts.contexts.into_keys().collect())
                .unwrap_or_default(),
            Source::Files => Vec::new(),
        }
    }

    /// Queries the cluster for candidates. Returns an empty list if the query fails or times out.
    fn query_cluster(&self, query: impl AsyncFnOnce(&Client) -> Result<Vec<String>, Error>) -> Vec<String> {
        let Ok(client) = connect::client(&self.globals) else { return Vec::new() };
        let response = self.runtime.block_on(async { tokio::time::timeout(TIMEOUT, query(&client)).await });
        response.ok().and_then(Result::ok).unwrap_or_default()
    }
}

/// Returns the definition of the command line, built completely so that it can be inspected.
fn root() -> Command {
    let mut root = Arguments::command();
    root.build();
    root
}

/// Returns the first keys with a prefix, and also the last key if there are more.
async fn keys(client: &Client, prefix: &str) -> Result<Vec<String>, Error> {
    let scan = || Scan::new(Range::prefix(prefix.to_owned())).keys_only();
    let mut first = client.scan(scan().limit(KEYS_MAX)).await?;
    let mut keys = Vec::new();
    while let Some(kv) = first.next().await? {
        keys.push(kv.key);
    }
    if keys.len() as u64 == KEYS_MAX {
        let mut last = client.scan(scan().reverse().limit(1)).await?;
        keys.extend(last.next().await?.map(|kv| kv.key).filter(|last| !keys.contains(last)));
    }
    let typeable = |key: &str| !key.chars().any(affects_terminal);
    Ok(keys
        .iter()
        .filter_map(|key| std::str::from_utf8(key).ok())
        .filter(|key| typeable(key))
        .map(str::to_owned)
        .collect())
}

/// A source of completion candidates.
#[derive(Debug, PartialEq, Eq)]
enum Source {
    Words(Vec<String>),
    Keys,
    Members,
    Contexts,
    Files,
}

impl Source {
    /// Returns the source for an argument's values; `None` if it is unknown.
    fn of_argument(argument: &Arg) -> Option<Source> {
        let possible = argument.get_possible_values();
        if !possible.is_empty() {
            return Some(Source::Words(possible.iter().map(|value| value.get_name().to_owned()).collect()));
        }
        match argument.get_id().as_str() {
            "key" | "prefix" | "from" | "to" | "range" => Some(Source::Keys),
            "member" => Some(Source::Members),
            "context" | "context_name" => Some(Source::Contexts),
            _ => {
                let names = argument.get_value_names().unwrap_or_default();
                let is_file = names.iter().any(|name| name.starts_with("FILE") || name.as_str() == "DIR");
                is_file.then_some(Source::Files)
            }
        }
    }
}

/// Returns the sources for the typed word, which depend on the words before it.
fn sources(root: &Command, words: &[String], word: &str) -> Vec<Source> {
    let mut command = root;
    let mut positionals = 0;
    let mut options_end = false;
    // The option whose values come next, and how many of them are missing.
    let mut open: Option<(&Arg, usize)> = None;
    if words.first().is_some_and(|first| first == "help") {
        return sources(root, &words[1..], word);
    }
    for before in words {
        if let Some((argument, missing)) = open {
            open = (missing > 1).then(|| (argument, missing - 1));
        } else if before == "--" && !options_end {
            options_end = true;
        } else if before.starts_with('-') && before.len() > 1 && !options_end {
            open = option(command, before).and_then(|argument| Some((argument, values_of(argument)?)));
        } else if positionals == 0
            && !options_end
            && let Some(inner) = command.find_subcommand(before)
        {
            command = inner;
        } else {
            positionals += 1;
        }
    }
    if let Some((argument, _)) = open {
        return Source::of_argument(argument).into_iter().collect();
    }
    if word.starts_with('-') && !options_end {
        let options = command.get_arguments().filter(|argument| !argument.is_hide_set());
        let longs = options.filter_map(Arg::get_long).map(|long| format!("--{long}")).collect();
        return vec![Source::Words(longs)];
    }
    let mut sources = Vec::new();
    if positionals == 0 && !options_end && command.has_subcommands() {
        let commands = command.get_subcommands().filter(|inner| !inner.is_hide_set());
        sources.push(Source::Words(commands.map(|inner| inner.get_name().to_owned()).collect()));
    }
    sources.extend(command.get_positionals().nth(positionals).and_then(Source::of_argument));
    sources
}

/// Returns the option that a word names. Returns `None` if the option is unknown, or if the word
/// also contains its value.
fn option<'a>(command: &'a Command, word: &str) -> Option<&'a Arg> {
    command.get_arguments().find(|argument| match word.strip_prefix("--") {
        Some(long) => argument.get_long() == Some(long),
        None => argument.get_short().is_some_and(|short| word.strip_prefix('-') == Some(short.to_string().as_str())),
    })
}

/// Returns the number of values that an option takes, or `None` for a flag.
fn values_of(argument: &Arg) -> Option<usize> {
    let takes = argument.get_action().takes_values();
    takes.then(|| argument.get_num_args().map_or(1, |range| range.min_values().max(1)))
}

impl Completer for ShellHelper {
    type Candidate = Pair;

    fn complete(&self, text: &str, cursor: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        if self.mode == InputMode::Transaction
            || line::transaction_of(&text[..cursor]).is_some_and(|(_, rest)| !rest.is_empty())
        {
            return Ok((cursor, Vec::new()));
        }
        let PartialLine { words, start, word } = PartialLine::of(&text[..cursor]);
        let sources = sources(&self.root, &words, &word);
        if sources.contains(&Source::Files) {
            return FilenameCompleter::new().complete_path(text, cursor);
        }
        let mut candidates: Vec<String> = sources
            .iter()
            .flat_map(|source| self.candidates(source, &word))
            .filter(|found| found.starts_with(&word))
            .collect();
        candidates.sort_unstable();
        candidates.dedup();
        let is_only = candidates.len() == 1;
        let pair = |candidate: String| {
            let quoted = shell_words::quote(&candidate);
            // Append a space to a unique candidate, so that the next word can be typed immediately.
            let replacement = if is_only { format!("{quoted} ") } else { quoted.into_owned() };
            Pair { display: candidate, replacement }
        };
        Ok((start, candidates.into_iter().map(pair).collect()))
    }
}

impl Validator for ShellHelper {
    /// Lets the user continue on the next line if the command ends within quotes or with a
    /// backslash.
    ///
    /// Transactions are always accepted. Their lines are normally read one by one, but a history
    /// entry or pasted text contains them all at once, possibly after other commands.
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let last = line::last_command(context.input());
        let is_command = self.mode == InputMode::Command && line::transaction_of(last).is_none();
        let is_incomplete = is_command && line::open(last).is_some();
        Ok(if is_incomplete { ValidationResult::Incomplete } else { ValidationResult::Valid(None) })
    }
}

impl Hinter for ShellHelper {
    type Hint = String;
}

impl Highlighter for ShellHelper {}

impl Helper for ShellHelper {}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the sources for the last word of a line.
    fn after(text: &str) -> Vec<Source> {
        let PartialLine { words, word, .. } = PartialLine::of(text);
        sources(&root(), &words, &word)
    }

    fn words_after(text: &str) -> Vec<String> {
        let mut sources = after(text);
        let Some(Source::Words(words)) = sources.pop() else { panic!("{text:?} has {sources:?}") };
        words
    }

    #[test]
    fn commands_come_first_and_their_own_follow() {
        let commands = words_after("");
        for command in ["put", "get", "status", "member", "context", "shell"] {
            assert!(commands.iter().any(|known| known == command), "{command} is missing in {commands:?}");
        }
        assert_eq!(words_after("leader "), ["show", "transfer"]);
        assert_eq!(words_after("help leader "), ["show", "transfer"]);
        assert!(words_after("--timeout 3s ").contains(&"put".to_owned()));
    }

    #[test]
    fn options_are_those_of_the_command_and_of_all() {
        let options = words_after("put k v --");
        assert!(
            options.contains(&"--if-absent".to_owned()) && options.contains(&"--timeout".to_owned()),
            "{options:?}"
        );
        assert!(!options.contains(&"--reverse".to_owned()), "{options:?}");
        assert_eq!(words_after("get k -o "), ["table", "json", "plain"]);
        assert_eq!(words_after("completions ")[0], "bash");
        assert_eq!(words_after("get k --level "), ["linearizable", "lease", "stale", "local"]);
    }

    #[test]
    fn keys_members_and_contexts_stand_where_they_belong() {
        for keys in
            ["get ", "get color", "put ", "del --prefix ", "del --range a ", "scan --from ", "get --meta ", "del -- -x"]
        {
            assert_eq!(after(keys), [Source::Keys], "{keys:?}");
        }
        assert_eq!(after("member remove "), [Source::Members]);
        assert_eq!(after("leader transfer "), [Source::Members]);
        for contexts in ["context use ", "get k --context ", "context remove p"] {
            assert_eq!(after(contexts).pop(), Some(Source::Contexts), "{contexts:?}");
        }
        assert_eq!(after("export "), [Source::Files]);
        assert_eq!(after("put k v "), []);
        assert_eq!(after("scan --limit "), []);
    }
}
