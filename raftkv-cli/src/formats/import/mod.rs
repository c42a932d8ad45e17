//! Reads key-value pairs from a file in any of the formats that `import` supports.
//!
//! | format | recognized by | read |
//! |---|---|---|
//! | NDJSON ([`ndjson`]) | the first line is an object with a `key` | line by line |
//! | CSV ([`csv`]) | one of the first rows has the columns `key` and `value` | row by row |
//! | `.env` ([`mod@env`]) | the first line that is not a comment is `KEY=VALUE` | as a whole |
//! | JSON ([`json`]) | `{` or `[` | as a whole |
//! | `etcdctl get -w json` ([`etcd`]) | JSON with `header` and `kvs` | as a whole |
//! | `consul kv export` ([`consul`]) | a JSON array of objects with `flags` | as a whole |
//!
//! NDJSON and CSV are streamed, so files of any size need little memory. When an error is found in
//! such a file, the key-value pairs before the error have already been delivered to the caller. For
//! the other formats, errors are found before any key-value pair is delivered.
//!
//! Nothing is guessed. Ambiguous input is an error that names the line.

mod consul;
mod csv;
mod env;
mod etcd;
mod json;
mod ndjson;
mod pair;
mod text;

use crate::failure::{Code, Failure};
use crate::output::printable;
use crate::process::source::INPUT_BYTES_MAX;
use encoding_rs::Encoding;
use json::Document;
pub(crate) use pair::Pair;
use std::collections::BTreeSet;
use std::fmt;
use std::io::{self, BufRead, Read};
use text::Text;

/// The maximum line length. JSON may need six bytes for each byte of the largest value.
const LINE_BYTES_MAX: u64 = 6 * INPUT_BYTES_MAX;
/// The maximum size of a file that is read into memory as a whole.
const WHOLE_FILE_BYTES_MAX: u64 = 256 << 20;
/// The header of a CSV file must be within this many lines and bytes of the start.
const HEADER_LINES: usize = 20;
const HEADER_BYTES: u64 = 64 << 10;
/// The maximum width of an excerpt in an error message, in columns.
const EXCERPT_COLUMNS_MAX: usize = 40;

/// An error in a file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Problem {
    pub(crate) line: u64,
    code: Code,
    cause: String,
    /// How to fix the error, if the fix is not obvious.
    next: Option<String>,
}

impl Problem {
    fn new(line: u64, cause: impl Into<String>) -> Problem {
        Problem { line, code: Code::Usage, cause: cause.into(), next: None }
    }

    fn with_next(mut self, next: impl Into<String>) -> Problem {
        self.next = Some(next.into());
        self
    }

    /// Converts an I/O error. If a reader of this module wrapped a `Problem` in it, returns that
    /// problem.
    fn of_io(line: u64, cause: io::Error) -> Problem {
        match cause.downcast::<Problem>() {
            Ok(problem) => problem,
            Err(cause) => {
                let Failure { code, cause, next, .. } = Failure::io("the input cannot be read", &cause);
                Problem { line, code, cause, next }
            }
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.cause)
    }
}

impl std::error::Error for Problem {}

impl From<Problem> for Failure {
    fn from(Problem { line: _, code, cause, next }: Problem) -> Failure {
        let failure = Failure::new(code, cause);
        match next {
            Some(next) => failure.with_next(next),
            None => failure,
        }
    }
}

/// A callback that receives each key-value pair with its line number. It returns whether to
/// continue.
pub(crate) type PairSink<'a> = &'a mut dyn FnMut(u64, Pair) -> bool;

/// Reads a file and passes its key-value pairs to `take`. Returns the names of unknown fields and
/// columns.
pub(crate) fn read(
    input: impl Read,
    encoding: Option<&'static Encoding>,
    take: PairSink<'_>,
) -> Result<BTreeSet<String>, Problem> {
    let mut text = Text::new(input, encoding)?;
    let mut head = Vec::new();
    let format = format_of(&mut text, &mut head)?;
    let input = io::Cursor::new(head).chain(text);
    let mut ignored = BTreeSet::new();
    match format {
        Format::Ndjson => ndjson::read(input, take, &mut ignored)?,
        Format::Csv { delimiter } => csv::read(input, delimiter, take, &mut ignored)?,
        Format::Env => deliver(env::pairs(&read_all(input)?)?, take),
        Format::Json => {
            let text = read_all(input)?;
            let document = Document::parse(&text)?;
            let pairs = if etcd::is_format_of(&document) {
                etcd::pairs(document)?
            } else if consul::is_format_of(&document) {
                consul::pairs(document, &mut ignored)?
            } else {
                json::pairs(document, &mut ignored)?
            };
            deliver(pairs, take);
        }
        Format::Empty => {}
    }
    Ok(ignored)
}

fn deliver(pairs: Vec<(u64, Pair)>, take: PairSink<'_>) {
    for (line, pair) in pairs {
        if !take(line, pair) {
            return;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Format {
    Ndjson,
    /// Any JSON format other than NDJSON.
    Json,
    Csv {
        delimiter: u8,
    },
    Env,
    /// An empty or blank file.
    Empty,
}

/// Detects the format from the first lines, which it reads into `head`. For NDJSON it reads only
/// one line, so that a line from a pipe is imported before the next line arrives.
fn format_of(text: &mut impl BufRead, head: &mut Vec<u8>) -> Result<Format, Problem> {
    let mut line = 0;
    let mut next = |head: &mut Vec<u8>, bytes_max| {
        line += 1;
        read_line(text, head, bytes_max).map_err(|cause| Problem::of_io(line, cause))
    };
    while utf8(head).trim().is_empty() {
        if next(head, LINE_BYTES_MAX)? == 0 {
            return Ok(Format::Empty);
        }
    }
    let first = utf8(head).trim();
    if first.starts_with(['{', '[']) && !env::is_section(first) {
        return Ok(if ndjson::is_line(first) { Format::Ndjson } else { Format::Json });
    }
    let mut lines = 1;
    while lines < HEADER_LINES && (head.len() as u64) < HEADER_BYTES && next(head, HEADER_BYTES)? > 0 {
        lines += 1;
    }
    if let Some(delimiter) = csv::delimiter_of(head) {
        return Ok(Format::Csv { delimiter });
    }
    let mut lines = (1..).zip(utf8(head).lines().map(str::trim));
    match lines.find(|(_, line)| !line.is_empty() && !line.starts_with('#')) {
        Some((line, text)) if !env::is_assignment(text) && !env::is_section(text) => {
            Err(Problem::new(line, format!("`{}` is not in a format that import knows", excerpt(text)))
                .with_next(FORMATS))
        }
        Some(_) | None => Ok(Format::Env),
    }
}

/// The formats, for the error message.
const FORMATS: &str = "raftkv-cli import --help, which describes the formats: NDJSON, JSON, CSV with the header key,value, .env, Consul and etcd";

fn read_line(text: &mut impl BufRead, line: &mut Vec<u8>, bytes_max: u64) -> io::Result<usize> {
    text.take(bytes_max).read_until(b'\n', line)
}

/// Reads the rest of a file.
fn read_all(input: impl Read) -> Result<String, Problem> {
    let mut text = Vec::new();
    input.take(WHOLE_FILE_BYTES_MAX + 1).read_to_end(&mut text).map_err(|cause| Problem::of_io(1, cause))?;
    if text.len() as u64 > WHOLE_FILE_BYTES_MAX {
        let cause = format!("a file of this format is limited to {WHOLE_FILE_BYTES_MAX} bytes");
        return Err(Problem::new(1, cause).with_next("use NDJSON or CSV, which have no size limit, or split the file"));
    }
    Ok(String::from_utf8(text).expect("the decoder produces valid UTF-8"))
}

/// Converts bytes from [`Text`] to a string. If a size limit has truncated the last character, that
/// character is omitted.
fn utf8(text: &[u8]) -> &str {
    let valid = std::str::from_utf8(text).map_or_else(|error| error.valid_up_to(), str::len);
    std::str::from_utf8(&text[..valid]).expect("the bytes before the first error are valid UTF-8")
}

/// Returns a short, printable excerpt for an error message.
fn excerpt(text: &str) -> String {
    printable(text.as_bytes(), EXCERPT_COLUMNS_MAX)
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;
    use bytes::Bytes;
    use client::KeyValue;
    use client::formats::{Parts, write_line};

    type Pairs = Vec<(u64, String, String)>;

    /// Returns the key-value pairs with their line numbers, and the ignored names or the error.
    fn read_bytes(bytes: &[u8]) -> (Pairs, Result<Vec<String>, Problem>) {
        let mut pairs = Vec::new();
        let outcome = read(bytes, None, &mut |line, pair| {
            let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
            pairs.push((line, text(&pair.key), text(&pair.value)));
            true
        });
        (pairs, outcome.map(|ignored| ignored.into_iter().collect()))
    }

    #[track_caller]
    fn pairs_of(text: &str) -> Vec<(String, String)> {
        let (pairs, outcome) = read_bytes(text.as_bytes());
        assert!(outcome.is_ok(), "{text:?}: {outcome:?}");
        pairs.into_iter().map(|(_, key, value)| (key, value)).collect()
    }

    #[test]
    fn what_was_exported_comes_back_byte_for_byte() {
        let pairs: [(&[u8], &[u8]); 5] =
            [(b"k", b""), (b"k", b"\0"), (b"\xff\xfe", b"text"), (b"\"\\", b"\r\n\t"), (b"\xc3", b"\xc3\x28")];
        for (key, value) in pairs {
            let (key, value) = (Bytes::from_static(key), Bytes::from_static(value));
            let kv = KeyValue { key, value, create_revision: 1, mod_revision: 4, version: 2, lease: None };
            let (mut line, mut found) = (Vec::new(), Vec::new());
            write_line(&mut line, &kv, Parts::KeyAndValue).unwrap();
            let outcome = read(&line[..], None, &mut |_, pair| {
                found.push(pair);
                true
            });
            assert!(outcome.is_ok(), "{kv:?}: {outcome:?}");
            let [pair] = &found[..] else { panic!("{found:?}") };
            assert_eq!((&pair.key, &pair.value, pair.had_lease), (&kv.key, &kv.value, false));
        }
    }

    /// Pairs that need quotes and escapes in every format.
    fn colors() -> Vec<(String, String)> {
        let pairs =
            [("color", "green"), ("text", "one, \"two\"; 'three'\nfour\tfive"), ("empty", ""), ("port", "8080")];
        pairs.map(|(key, value)| (key.to_owned(), value.to_owned())).to_vec()
    }

    const NDJSON: &str = r#"{"key":"color","value":"green","create_revision":1,"mod_revision":4,"version":2,"lease":null}
{"key":"text","value":"one, \"two\"; 'three'\nfour\tfive"}
{"key":"empty","value":""}
{"key":"port","value":8080}
"#;
    const OBJECT: &str = r#"{
  "color": "green",
  "text": "one, \"two\"; 'three'\nfour\tfive",
  "empty": "",
  "port": 8080
}
"#;
    const CSV: &str = "key,value\ncolor,green\ntext,\"one, \"\"two\"\"; 'three'\nfour\tfive\"\nempty,\nport,8080\n";
    const ENV: &str = "# colors\ncolor=green\nexport text=\"one, \\\"two\\\"; 'three'\nfour\\tfive\"\nempty=\n\nport = 8080  # a remark\n";
    const CONSUL: &str = r#"[
	{
		"key": "color",
		"flags": 0,
		"value": "Z3JlZW4="
	},
	{"key": "text", "flags": 0, "value": "b25lLCAidHdvIjsgJ3RocmVlJwpmb3VyCWZpdmU="},
	{"key": "empty", "flags": 0, "value": ""},
	{"key": "port", "flags": 0, "value": "ODA4MA=="}
]
"#;
    const ETCD: &str = r#"{"header":{"cluster_id":1,"revision":7},"kvs":[{"key":"Y29sb3I=","create_revision":2,"mod_revision":2,"version":1,"value":"Z3JlZW4="},{"key":"dGV4dA==","value":"b25lLCAidHdvIjsgJ3RocmVlJwpmb3VyCWZpdmU="},{"key":"ZW1wdHk="},{"key":"cG9ydA==","value":"ODA4MA=="}],"count":4}
"#;

    #[test]
    fn every_form_says_the_same() {
        for format in [NDJSON, OBJECT, CSV, ENV, CONSUL, ETCD] {
            assert_eq!(pairs_of(format), colors(), "{format}");
        }
        let array = format!("[{}]", NDJSON.trim().replace("}\n", "},\n"));
        let lists =
            r#"[["color", "green"], ["text", "one, \"two\"; 'three'\nfour\tfive"], ["empty", ""], ["port", 8080]]"#;
        let api = CONSUL.replace("\"key\"", "\"Key\"").replace("\"flags\"", "\"LockIndex\": 0, \"Flags\"");
        let api = api.replace("\"value\": \"\"", "\"Value\": null").replace("\"value\"", "\"Value\"");
        let spread = NDJSON.replace("{\"key\"", "{\n  \"key\"").replace("}\n", "\n}\n");
        for format in [&array, lists, &api, &spread] {
            assert_eq!(pairs_of(format), colors(), "{format}");
        }
    }

    #[test]
    fn files_read_the_same_however_they_were_saved() {
        for format in [NDJSON, OBJECT, CSV, ENV, CONSUL, ETCD] {
            let lines = format.replace('\n', "\r\n");
            let utf16 = |text: &str| text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>();
            for (how, bytes) in [
                ("with a byte order mark", format!("\u{feff}{format}").into_bytes()),
                ("in UTF-16", utf16(&format!("\u{feff}{format}"))),
                ("in UTF-16 without a mark", utf16(format)),
                ("with blank lines around it", format!("\n  \n{format}\n \n").into_bytes()),
                ("without a last line end", format.trim_end().as_bytes().to_vec()),
                ("with the line ends of Windows", lines.into_bytes()),
            ] {
                let (pairs, outcome) = read_bytes(&bytes);
                assert_eq!(outcome, Ok(Vec::new()), "{how}: {format}");
                let pairs: Vec<_> =
                    pairs.into_iter().map(|(_, key, value)| (key, value.replace("\r\n", "\n"))).collect();
                assert_eq!(pairs, colors(), "{how}: {format}");
            }
        }
    }

    #[test]
    fn a_bad_line_ends_what_is_read_line_by_line_and_a_whole_file_hands_on_nothing() {
        for (text, before, line, wanted) in [
            ("{\"key\":\"a\",\"value\":\"1\"}\nnonsense\n", 1, 2, "not a JSON object"),
            ("{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\"}\n", 1, 2, "`b` has neither value nor value_base64"),
            ("{\"value\":\"1\"}\n", 0, 1, "the key-value pair has neither key nor key_base64"),
            (
                "{\"key\":\"a\",\"key_base64\":\"YQ==\",\"value\":\"1\"}\n",
                0,
                1,
                "the key-value pair has both key and key_base64",
            ),
            ("{\"key\":\"a\",\"value\":\"1\",\"ttl\":\"soon\"}\n", 0, 1, "`a` has an invalid ttl"),
            ("{\"key\":\"a\",\"value\":{}}\n", 0, 1, "value is an object"),
            ("{\"key\":\"\",\"value\":\"1\"}\n", 0, 1, "the key is empty"),
            ("[\"a\",null,\"b\",null,null]\n", 0, 1, "`\"a\"` is not a key-value pair"),
            ("{\n\"a\": \"1\",\n\"b\": {\"c\": 2}}\n", 0, 3, "the value of `b` is an object"),
            ("{\"a\": \"1\", \"b\": null}", 0, 1, "the value of `b` is null"),
            ("{\"a\": \"1\",\n}", 0, 2, "invalid JSON"),
            ("key,value\na,1\nb,2,3\nc,4\n", 1, 3, "3 fields, but the header has 2"),
            ("key,value\na,1\nb\n", 1, 3, "1 field, but the header has 2"),
            ("key,value\na,1\n\n\nb ,2\n", 1, 5, "the key `b ` begins or ends with whitespace"),
            ("key,value\na,1\nb,\"2\nc,3\nd,4\n", 1, 3, "a quoted field begins here and is never closed"),
            ("a=1\nb='2\nc=3\n", 0, 2, "the value of `b` has no closing '"),
            ("a=1\nb=$HOME/x\n", 0, 2, "`$HOME/x` in the value of `b`"),
            ("a=1\n\nb=\"x ${Y}\"\n", 0, 3, "`${Y}` in the value of `b`"),
            ("a='1'2\n", 0, 1, "`2` follows the closing quote"),
            ("a=1\nb: 2\n", 0, 2, "`b: 2` is not KEY=VALUE"),
            ("[database]\nhost=a\n", 0, 1, "`[database]` is not KEY=VALUE"),
            ("\ncolor green\n", 0, 2, "`color green` is not in a format"),
            ("color,green\nport,80\n", 0, 1, "`color,green` is not in a format"),
            ("[{\"key\": \"a\", \"flags\": 0, \"value\": \"plain text\"}]", 0, 1, "the value of `a` is not base64"),
            ("{\"header\":{},\"kvs\":[{\"key\":\"YQ==\"}],\"count\":1}", 0, 1, "--keys-only"),
        ] {
            let (pairs, outcome) = read_bytes(text.as_bytes());
            let problem = outcome.expect_err(text);
            assert_eq!((pairs.len(), problem.line), (before, line), "{text}: {problem}");
            assert!(problem.cause.contains(wanted), "{text}: {problem}");
        }
    }

    #[test]
    fn spreadsheets_write_headers_in_their_own_ways() {
        let pair = vec![("a".to_owned(), "1".to_owned()), ("b".to_owned(), "2;3".to_owned())];
        for text in [
            "sep=,\r\nkey,value\r\na,1\r\nb,2;3\r\n",
            "key;value\na;1\nb;\"2;3\"\n",
            "Key\tValue\na\t1\nb\t2;3\n",
            "Settings of May,\n,\n\"KEY\",\"VALUE\"\na,1\nb,2;3\n,\n,\n",
            "# Exported: today\nkey , value \na,1\nb,2;3\n",
            "key, value\na, 1\nb, 2;3\n",
            "value,,key,\n1,,a,\n2;3,,b,\n",
            "key,value\ra,1\rb,2;3\r",
        ] {
            assert_eq!(pairs_of(text), pair, "{text:?}");
        }
    }

    #[test]
    fn what_means_nothing_here_is_named() {
        for text in [
            "{\"key\":\"a\",\"value\":\"1\",\"owner\":{\"name\":\"ann\"},\"version\":7}\n",
            "key,value,owner,note\na,1,ann,\n",
        ] {
            let (pairs, outcome) = read_bytes(text.as_bytes());
            assert_eq!((pairs.len(), outcome.unwrap()), (1, vec!["owner".to_owned()]), "{text}");
        }
    }

    #[test]
    fn times_to_live_and_leases_are_told_apart() {
        let mut read_pairs = Vec::new();
        let text = "{\"key\":\"a\",\"value\":\"\",\"ttl\":\"60s\"}\n{\"key\":\"a\",\"value\":\"\",\"ttl\":60,\"lease\":0}\n\
                    {\"key\":\"a\",\"value\":\"\",\"lease\":7}\n";
        read(text.as_bytes(), None, &mut |_, pair| {
            read_pairs.push((pair.ttl.map(|ttl| ttl.as_secs()), pair.had_lease));
            true
        })
        .unwrap();
        assert_eq!(read_pairs, [(Some(60), false), (Some(60), false), (None, true)]);
    }

    #[test]
    fn a_line_is_handed_on_before_the_next_one_comes() {
        let (input, mut output) = io::pipe().unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        let reader = std::thread::spawn(move || read(input, None, &mut |line, _| sender.send(line).is_ok()));
        for line in 1..=3 {
            io::Write::write_all(&mut output, b"{\"key\":\"a\",\"value\":\"1\"}\n").unwrap();
            assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(60)), Ok(line));
        }
        drop(output);
        assert_eq!(reader.join().unwrap(), Ok(BTreeSet::new()));
    }
}
