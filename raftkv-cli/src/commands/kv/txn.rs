//! `txn`: evaluates comparisons, then runs one of two lists of operations, all at one revision.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::formats::transaction;
use crate::options::{self};
use crate::output::{Output, printable};
use crate::process::input::StdinArgument;
use crate::process::source::Source;
use bytes::Bytes;
use clap::Args;
use client::{Error, KeyValue, Level, OperationOutcome, Transaction, TransactionOutcome};
use protocol::formats::{Parts, asked_parts, branch, outcome_json};
use std::io::{self, Write};
use std::path::{Path, PathBuf};

/// The maximum display width of a key or a value on a terminal, in columns.
const DISPLAY_WIDTH_MAX: usize = 72;
/// The wording of the error if no transaction is given.
const STDIN_ARGUMENT: StdinArgument = StdinArgument {
    name: "transaction",
    direct_example: "raftkv-cli txn -f FILE",
    stdin_example: "raftkv-cli txn -f -",
};

/// Run a transaction: compare keys, then read or write several keys atomically
///
/// Reads the transaction from FILE or from standard input. If all comparisons under "if" hold, the
/// operations under "then" are executed, otherwise the operations under "else". Each of the three
/// parts is optional. A transaction is atomic: everything happens at one revision.
///
/// Exits with code 0 in both cases. The first line of the output is "then" or "else", and says
/// which operations were executed. One line for each operation follows, with its keys or range and
/// the number of keys found. After that line come the key-value pairs that were read, or with
/// --prev the previous pairs. The result of a nested transaction is indented below its line.
///
/// A read-only transaction is served like other reads, without an entry in the log.
///
/// In `raftkv-cli shell`, write the transaction on the lines after `txn`, and end it with an empty
/// line. Inside braces, empty lines are allowed.
#[derive(Debug, Args)]
#[command(after_help = r#"The text format has one compare or operation per line; # begins a comment:
  if {
      value(color) = "dark green"      # also != < >
      version(color) < 3               # also create, mod and lease
      mod(--prefix jobs/) < 300        # of every key in a range
      lease(color) = 0                 # 0 means no lease
      exists(config)
      absent(lock)
  }
  then {
      put color blue --prev            # print the previous value
      put session/7 ann --ttl 60s      # or --lease ID, --keep-lease
      # Changes nothing but the revision:
      put config --keep-value --keep-lease
      # KEY, --prefix P, --range A B, --from A, --from A --to B, --all:
      del --prefix old/ --prev
      get --prefix jobs/ --limit 10 --keys-only --reverse
      get --range a b --count
      get --prefix log/ --limit 1 --total
      get color --rev 12               # at that revision
      # As in scan; also --max-mod-rev, --min-create-rev and
      # --max-create-rev:
      get --all --sort mod --min-mod-rev 7
      txn { if { exists(next) } then { get next } }
  }
  else {
      get color
  }
Write words with spaces or punctuation in double quotes. These may contain the
escapes \n \t \r \0 \\ \" \xNN. All compares, also those of a nested txn, see
the state before the transaction. A get sees the operations before it.

The same transaction as JSON:
  {"if":   [{"value": {"key": "color", "op": "=", "value": "dark green"}},
            {"version": {"key": "color", "op": "<", "number": 3}},
            {"mod": {"prefix": "jobs/", "op": "<", "number": 300}},
            {"lease": {"key": "color", "op": "=", "number": 0}},
            {"exists": {"key": "config"}},
            {"absent": {"key": "lock"}}],
   "then": [{"put": {"key": "color", "value": "blue", "previous": true}},
            {"put": {"key": "session/7", "value": "ann", "ttl": "60s"}},
            {"put": {"key": "config", "keep_value": true, "keep_lease": true}},
            {"del": {"prefix": "old/", "previous": true}},
            {"get": {"prefix": "jobs/", "limit": 10, "keys_only": true,
                     "reverse": true}},
            {"get": {"from": "a", "to": "b", "count_only": true}},
            {"get": {"prefix": "log/", "limit": 1, "count_total": true}},
            {"get": {"key": "color", "revision": 12}},
            {"get": {"prefix": "", "sort": "mod", "min_mod_revision": 7}},
            {"txn": {"if": [{"exists": {"key": "next"}}],
                     "then": [{"get": {"key": "next"}}]}}],
   "else": [{"get": {"key": "color"}}]}
The fields version, create, mod and lease are compared with numbers; "op" is
one of = != < >. Give the keys as "key", as "prefix", or as "from" and "to", of
which one may be left out; "prefix": "" means all keys. A put may have
"lease": ID. A get may also have "max_mod_revision", "min_create_revision" and
"max_create_revision". Write anything that is not UTF-8 in base64, as
"key_base64", "value_base64" and so on.

Examples:
  raftkv-cli txn -f paint.txn
  echo 'if { absent(lock) } then { put lock me --ttl 30s }' | raftkv-cli txn
  echo '{"then": [{"get": {"prefix": "jobs/"}}]}' | raftkv-cli txn -o json"#)]
pub(crate) struct TxnArguments {
    /// The file with the transaction, or - for standard input (the default)
    #[arg(short, long, value_name = "FILE|-")]
    pub(crate) file: Option<PathBuf>,
    /// Consistency level of a read-only transaction: linearizable, lease, stale=AGE, or stale (also
    /// called local)
    #[arg(long, value_name = "LEVEL", default_value = "linearizable", value_parser = options::LevelParser, hide_possible_values = true)]
    pub(crate) level: Level,
    /// The text of the transaction, if the interactive shell has already read it.
    #[arg(skip)]
    pub(crate) typed: Option<Bytes>,
}

impl TxnArguments {
    /// Returns whether the transaction comes from standard input, where the interactive shell reads
    /// its commands.
    pub(crate) fn reads_standard_input(&self) -> bool {
        self.file.as_deref().is_none_or(|file| file == Path::new("-"))
    }
}

pub(crate) async fn run(arguments: TxnArguments, globals: &Globals) -> Result<(), Failure> {
    let (source, name) = match (&arguments.typed, &arguments.file) {
        (Some(typed), _) => (Source::Literal(typed.clone()), "the transaction".to_owned()),
        (None, None) => (Source::Implied(STDIN_ARGUMENT), "standard input".to_owned()),
        (None, Some(_)) if arguments.reads_standard_input() => (Source::Input, "standard input".to_owned()),
        (None, Some(file)) => (Source::File(file.clone()), file.display().to_string()),
    };
    let input = source.read().await?;
    let transaction = transaction::parse(&input).map_err(|problem| {
        Failure::usage(format!("{name}: {problem}")).with_next("raftkv-cli txn --help, for the transaction syntax")
    })?;
    let client = connect::client(globals)?;
    let outcome = client.transaction(transaction.clone().level(arguments.level)).await;
    connect::close_session(&client, globals).await;
    let outcome = outcome.map_err(failure)?;
    let mut output = Output::escaping();
    match output.format(globals) {
        Format::Json => output.write(|out| writeln!(out, "{}", outcome_json(&transaction, &outcome)))?,
        form @ (Format::Table | Format::Plain) => output.write(|out| print(out, &transaction, &outcome, form))?,
    }
    output.finish()
}

/// Adds the next step to a transaction's error. An invalid transaction must be corrected in its
/// source.
fn failure(error: Error) -> Failure {
    let next = if error.reason() == Some(client::Reason::DuplicateKey) {
        "write each key only once, because all writes of a transaction share one revision, or use two transactions"
    } else if matches!(error, Error::Invalid { .. }) {
        "correct the transaction; raftkv-cli txn --help describes the syntax"
    } else if matches!(error, Error::CompactedRevision { .. } | Error::FutureRevision { .. }) {
        "use an existing revision in the transaction's get, or omit the revision to read the latest"
    } else if matches!(error, Error::OutcomeUnknown { .. } | Error::AnswerForgotten { .. }) {
        "raftkv-cli get KEY --meta, with a key that the transaction writes, to see whether the transaction was applied"
    } else {
        return error.into();
    };
    Failure::from(error).with_next(next)
}

fn print(out: &mut dyn Write, transaction: &Transaction, outcome: &TransactionOutcome, form: Format) -> io::Result<()> {
    writeln!(out, "{}", branch(outcome.succeeded))?;
    print_branch(out, transaction, (outcome.succeeded, &outcome.operations), form, 0)
}

/// Prints the operations of one branch. On a terminal all lines are indented, and control
/// characters are escaped. Plain output indents only nested transactions, and contains the exact
/// bytes of keys and values.
fn print_branch(
    out: &mut dyn Write,
    transaction: &Transaction,
    (succeeded, outcomes): (bool, &[OperationOutcome]),
    form: Format,
    depth: usize,
) -> io::Result<()> {
    let indent = "  ".repeat(if form == Format::Table { depth + 1 } else { depth });
    for (operation, outcome) in transaction.operations(succeeded).zip(outcomes) {
        let keys = operation.keys().map(|range| match form {
            Format::Table => transaction::display_range(&range, DISPLAY_WIDTH_MAX),
            Format::Plain | Format::Json => transaction::format_range(&range),
        });
        let keys = keys.unwrap_or_default();
        match outcome {
            OperationOutcome::Put { .. } => writeln!(out, "{indent}put {keys}")?,
            OperationOutcome::Delete { deleted, .. } => writeln!(out, "{indent}del {deleted} {keys}")?,
            OperationOutcome::Range { count, more, .. } => {
                writeln!(out, "{indent}get {count}{} {keys}", if *more { " more" } else { "" })?;
            }
            OperationOutcome::Transaction { succeeded, operations } => {
                writeln!(out, "{indent}txn {}", branch(*succeeded))?;
                let nested = operation.nested().unwrap_or_default();
                print_branch(out, &nested, (*succeeded, operations), form, depth + 1)?;
            }
        }
        for kv in outcome.pairs() {
            print_pair(out, kv, asked_parts(&operation), form, &indent)?;
        }
    }
    Ok(())
}

fn print_pair(out: &mut dyn Write, kv: &KeyValue, parts: Parts, form: Format, indent: &str) -> io::Result<()> {
    let key = printable(&kv.key, DISPLAY_WIDTH_MAX);
    match (form, parts) {
        (Format::Table, Parts::KeyOnly) => return writeln!(out, "{indent}  {key}"),
        (Format::Table, Parts::KeyAndValue) => {
            return writeln!(out, "{indent}  {key} = {}", printable(&kv.value, DISPLAY_WIDTH_MAX));
        }
        (Format::Plain | Format::Json, _) => {}
    }
    out.write_all(indent.as_bytes())?;
    out.write_all(&kv.key)?;
    if parts == Parts::KeyAndValue {
        out.write_all(b"\t")?;
        out.write_all(&kv.value)?;
    }
    out.write_all(b"\n")
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::{Compare, Delete, Operation, Put, Range, Scan};
    use protocol::formats;

    fn outcome() -> TransactionOutcome {
        let kv = |key: &'static [u8], value: &'static [u8]| KeyValue {
            key: Bytes::from_static(key),
            value: Bytes::from_static(value),
            create_revision: 1,
            mod_revision: 2,
            version: 2,
            lease: None,
        };
        let inner = vec![OperationOutcome::Range { pairs: vec![kv(b"n", b"\x1b[2J")], count: 1, more: false }];
        TransactionOutcome {
            revision: 12,
            index: Some(40),
            succeeded: true,
            operations: vec![
                OperationOutcome::Put { previous: Some(kv(b"color", b"green")) },
                OperationOutcome::Delete { deleted: 3, previous: Vec::new() },
                OperationOutcome::Range { pairs: vec![kv(b"a", b"1"), kv(b"b", b"2")], count: 9, more: true },
                OperationOutcome::Transaction { succeeded: false, operations: inner },
            ],
        }
    }

    fn transaction() -> Transaction {
        let inner = Transaction::new().when(Compare::exists("m")).otherwise(Operation::get("n"));
        Transaction::new()
            .then(Operation::put(Put::new("color", "blue").with_previous()))
            .then(Operation::delete(Delete::range(Range::prefix("old\x1b/"))))
            .then(Operation::range(Scan::new(Range::between("a", "c")).limit(2)))
            .then(Operation::transaction(inner))
    }

    fn printed(form: Format) -> String {
        let mut out = Vec::new();
        print(&mut out, &transaction(), &outcome(), form).unwrap();
        String::from_utf8(out).unwrap()
    }

    /// Returns the lines of the help between the line that begins with `first` and the line that
    /// begins with `end`.
    fn part(help: &str, first: &str, end: &str) -> String {
        let lines = help.lines().skip_while(|line| !line.starts_with(first)).skip(1);
        lines.take_while(|line| !line.starts_with(end)).collect::<Vec<_>>().join("\n")
    }

    #[test]
    fn what_the_help_shows_is_taken_and_both_forms_say_the_same() {
        let help = TxnArguments::augment_args(clap::Command::new("txn")).get_after_help().unwrap().to_string();
        let text = part(&help, "The text format", "Write words");
        let json = part(&help, "The same transaction", "The fields");
        assert_eq!(transaction::parse(text.as_bytes()).unwrap(), transaction::parse(json.as_bytes()).unwrap());
        let piped = help.lines().filter_map(|line| line.trim().strip_prefix("echo '")?.split_once("' |"));
        let inputs: Vec<&str> = piped.map(|(input, _)| input).collect();
        assert_eq!(inputs.len(), 2, "{help}");
        for input in inputs {
            assert!(transaction::parse(input.as_bytes()).is_ok(), "{input}");
        }
    }

    #[test]
    fn the_help_shows_every_word_that_a_transaction_may_have() {
        let help = TxnArguments::augment_args(clap::Command::new("txn")).get_after_help().unwrap().to_string();
        // The error message for an unknown word lists all known words.
        let listed = |input: &str, before: &str| {
            let message = transaction::parse(input.as_bytes()).unwrap_err().to_string();
            let (_, words) = message.split_once(before).unwrap();
            let end = words.find(" at line").unwrap_or(words.len());
            let words = words[..end].split(|sign: char| !sign.is_ascii_alphanumeric() && !"_-".contains(sign));
            words.map(str::to_owned).filter(|word| word.len() > 1 && word != "or").collect::<Vec<_>>()
        };
        let mut words = Vec::new();
        for (input, before) in [
            ("{\"when\": []}", "expected one of "),
            ("{\"if\": [{\"when\": {}}]}", "expected one of "),
            ("{\"then\": [{\"when\": {}}]}", "expected one of "),
            ("{\"then\": [{\"get\": {\"when\": 1}}]}", "expected one of "),
        ] {
            words.extend(listed(input, before).into_iter().map(|word| format!("\"{word}\"")));
        }
        assert!(words.len() > 30, "{words:?}");
        // The help explains the `_base64` suffix using other fields as examples.
        words.retain(|word| !["prefix_base64", "from_base64", "to_base64"].contains(&word.trim_matches('"')));
        words.retain(|word| word != "\"create\"" || !help.contains("version, create, mod and lease"));
        let text = [
            ("if { when(k) = 1 }", "expected "),
            ("then { put k v --when }", "expected "),
            ("then { get k --when }", "expected "),
            ("then { get --when k }", "expected "),
        ];
        for (input, before) in text {
            let of_text = listed(&format!("{input} "), before).into_iter();
            words.extend(
                of_text.filter(|word| !["found", "when", "--when", "key", "ID", "BY"].contains(&word.as_str())),
            );
        }
        for word in words {
            assert!(help.contains(&word), "{word} is not shown: {help}");
        }
    }

    #[test]
    fn plain_output_names_the_branch_and_each_operation() {
        let wanted = "then\nput color\ncolor\tgreen\ndel 3 --prefix \"old\\x1b/\"\nget 9 more --range a c\na\t1\nb\t2\ntxn else\n  get 1 n\n  n\t\x1b[2J\n";
        assert_eq!(printed(Format::Plain), wanted);
    }

    #[test]
    fn a_terminal_gets_indented_lines_that_cannot_steer_it() {
        let wanted = "then\n  put color\n    color = green\n  del 3 --prefix old\\u{1b}/\n  get 9 more --range a c\n    a = 1\n    b = 2\n  txn else\n    get 1 n\n      n = \\u{1b}[2J\n";
        assert_eq!(printed(Format::Table), wanted);
    }

    #[test]
    fn json_has_its_fields_in_the_order_of_a_scan() {
        let outcome = outcome();
        let mut line = Vec::new();
        formats::write_line(&mut line, &outcome.operations[0].pairs()[0], Parts::KeyAndValue).unwrap();
        let pair = String::from_utf8(line).unwrap();
        let object = outcome_json(&transaction(), &outcome).to_string();
        assert!(object.contains(&format!("{{\"put\":{{\"previous\":{}}}}}", pair.trim())), "{object}");
        assert!(object.starts_with("{\"branch\":\"then\",\"revision\":12,\"index\":40,\"results\":["), "{object}");
    }

    /// If an empty value were shown, readers would believe that the stored one is empty.
    #[test]
    fn pairs_read_without_values_are_shown_without() {
        let keys = Scan::new(Range::prefix("a")).keys_only();
        let transaction = Transaction::new().then(Operation::range(keys));
        let kv = KeyValue { value: Bytes::new(), ..outcome().operations[2].pairs()[0].clone() };
        let operations = vec![OperationOutcome::Range { pairs: vec![kv], count: 1, more: false }];
        let outcome = TransactionOutcome { operations, ..outcome() };
        let shown = |form| {
            let mut out = Vec::new();
            print(&mut out, &transaction, &outcome, form).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert_eq!(shown(Format::Plain), "then\nget 1 --prefix a\na\n");
        assert_eq!(shown(Format::Table), "then\n  get 1 --prefix a\n    a\n");
        let pair = &outcome_json(&transaction, &outcome)["results"][0]["get"]["kvs"][0];
        assert_eq!((pair["key"].as_str(), pair.get("value")), (Some("a"), None));
    }

    #[test]
    fn json_is_one_object() {
        let object = outcome_json(&transaction(), &outcome());
        assert_eq!(
            (object["branch"].as_str(), object["revision"].as_u64(), object["index"].as_u64()),
            (Some("then"), Some(12), Some(40))
        );
        assert_eq!(object["results"][0]["put"]["previous"]["value"], "green");
        assert_eq!(object["results"][1]["del"]["deleted"], 3);
        assert_eq!(object["results"][2]["get"]["more"], true);
        assert_eq!(object["results"][3]["txn"]["results"][0]["get"]["kvs"][0]["key"], "n");
    }
}
