//! Reads whole files in every format.

use super::*;
use bytes::Bytes;
use client::KeyValue;
use protocol::formats::{Parts, write_line};

type Pairs = Vec<(u64, String, String)>;

fn utf8(bytes: &[u8]) -> &str {
    str::from_utf8(bytes).unwrap()
}

fn utf16(text: &str) -> Vec<u8> {
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Returns the key-value pairs with their line numbers, and the ignored names or the error.
fn read_bytes(bytes: &[u8]) -> (Pairs, Result<Vec<String>, Problem>) {
    let mut pairs = Vec::new();
    let outcome = read(bytes, Options::default(), &mut |line, pair| {
        let text = |bytes: &[u8]| String::from_utf8(bytes.to_vec()).unwrap();
        pairs.push((line, text(&pair.key), text(&pair.value)));
        true
    });
    (pairs, outcome.map(|summary| summary.ignored.into_iter().collect()))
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
        let outcome = read(&line[..], Options::default(), &mut |_, pair| {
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
    let pairs = [("color", "green"), ("text", "one, \"two\"; 'three'\nfour\tfive"), ("empty", ""), ("port", "8080")];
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
    let lists = r#"[["color", "green"], ["text", "one, \"two\"; 'three'\nfour\tfive"], ["empty", ""], ["port", 8080]]"#;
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
        for (how, bytes) in [
            ("with a byte order mark", format!("\u{feff}{format}").into_bytes()),
            ("in UTF-16", utf16(&format!("\u{feff}{format}"))),
            ("with blank lines around it", format!("\n  \n{format}\n \n").into_bytes()),
            ("without a last line end", format.trim_end().as_bytes().to_vec()),
            ("with the line ends of Windows", lines.into_bytes()),
        ] {
            let (pairs, outcome) = read_bytes(&bytes);
            assert_eq!(outcome, Ok(Vec::new()), "{how}: {format}");
            let pairs: Vec<_> = pairs.into_iter().map(|(_, key, value)| (key, value.replace("\r\n", "\n"))).collect();
            assert_eq!(pairs, colors(), "{how}: {format}");
        }
    }
}

/// Returns the last value of a file.
fn decoded(bytes: &[u8], name: &str, encoding: Option<&str>) -> Result<String, Problem> {
    let encoding = encoding.map(|name| Encoding::for_label(name.as_bytes()).unwrap());
    let options = Options { encoding, extension: FileFormat::of_path(name.as_ref()), ..Options::default() };
    let mut value = String::new();
    read(bytes, options, &mut |_, pair| {
        utf8(&pair.value).clone_into(&mut value);
        true
    })?;
    Ok(value)
}

#[test]
fn no_format_guesses_an_encoding_or_replaces_a_byte() {
    for (name, first, last) in [
        ("a.csv", "key,value\n", "b,gr?n"),
        ("a.env", "a=1\n", "b=gr?n"),
        ("a.properties", "a=1\n", "b=gr?n"),
        ("a.yaml", "a: 1\n", "b: gr?n"),
        ("a.toml", "a=1\n", "b='gr?n'"),
        ("a.json", "{\n", "\"b\":\"gr?n\"}"),
        ("a.ndjson", "{\"key\":\"a\",\"value\":1}\n", "{\"key\":\"b\",\"value\":\"gr?n\"}"),
    ] {
        // The second position is beyond the lines from which the format is detected.
        for line in [2, 10_000] {
            let text = format!("{first}{}{last}", "\n".repeat(line - 2));
            let with = |bytes: &[u8]| text.split('?').map(str::as_bytes).collect::<Vec<_>>().join(bytes);
            let green = text.replace('?', "ü");
            let marked = format!("\u{feff}{green}");
            for (bytes, encoding) in [
                (with(b"\xfc"), Some("cp1252")),
                (utf16(&green), Some("utf-16le")),
                (utf16(&marked), Some("cp1252")),
                (marked.clone().into_bytes(), Some("cp1252")),
            ] {
                assert_eq!(decoded(&bytes, name, encoding).unwrap(), "grün", "{name} {encoding:?}");
            }
            assert_eq!(decoded(&with("\u{fffd}".as_bytes()), name, None).unwrap(), "gr\u{fffd}n", "{name}");
            let half = marked.encode_utf16().flat_map(|unit| if unit == 0xfc { 0xd800 } else { unit }.to_le_bytes());
            for (bytes, encoding) in [
                (with(b"\xfc"), None),
                (with(b"\xfc"), Some("utf-8")),
                (with(b"\xff"), Some("shift_jis")),
                (half.collect(), None),
            ] {
                let problem = decoded(&bytes, name, encoding).unwrap_err();
                assert!(problem.line == line as u64 && problem.cause.contains("gr` is not valid"), "{name}: {problem}");
            }
            assert!(decoded(&utf16(&green), name, None).unwrap_err().next.unwrap().contains("--encoding utf-16le"));
        }
    }
    assert!(decoded(b"a=\xc3", "a.env", None).is_err() && decoded(b"\xff\xfea\0=\0b", "a.env", None).is_err());
}

#[test]
fn a_signature_is_recognized_across_two_reads() {
    let problem = read_named("-", None, b"\x28\xb5".chain(&b"\x2f\xfd\x04"[..])).unwrap_err();
    assert!(problem.cause.contains("zstd") && problem.next.unwrap().starts_with("zstd -dc"));
}

#[test]
fn an_oversized_json_string_is_rejected() {
    let value = io::repeat(b'x').take(TEXT_BYTES_MAX + 1);
    let problem = read_named("-", None, b"{\n\"a\":\"".chain(value).chain(&b"\"}"[..])).unwrap_err();
    assert!(problem.line == 2 && problem.cause.contains("the value of `a` is longer than"), "{problem}");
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
    read(text.as_bytes(), Options::default(), &mut |_, pair| {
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
    let reader = std::thread::spawn(move || read(input, Options::default(), &mut |line, _| sender.send(line).is_ok()));
    for line in 1..=3 {
        io::Write::write_all(&mut output, b"{\"key\":\"a\",\"value\":\"1\"}\n").unwrap();
        assert_eq!(receiver.recv_timeout(std::time::Duration::from_secs(60)), Ok(line));
    }
    drop(output);
    assert_eq!(reader.join().unwrap().unwrap().format, Some(FileFormat::Ndjson));
}

/// Reads a file with this name. Returns its key-value pairs as `KEY=VALUE`, and the summary.
fn read_named(name: &str, format: Option<FileFormat>, input: impl Read) -> Result<(Vec<String>, Summary), Problem> {
    let options = Options { format, extension: FileFormat::of_path(name.as_ref()), ..Options::default() };
    let mut pairs = Vec::new();
    let summary = read(input, options, &mut |_, pair| {
        pairs.push(format!("{}={}", utf8(&pair.key), utf8(&pair.value)));
        true
    })?;
    Ok((pairs, summary))
}

#[test]
fn ordinary_files_are_read_as_they_are_meant() {
    let columns = "HOST=pg1\nCOLUMNS=id,key,value\n";
    for (name, text, wanted) in [
        ("-", "A=#ff0000\nB=#\nC= # comment\nD=#x # comment\n", &["A=#ff0000", "B=#", "C=", "D=#x"][..]),
        ("-", r#"[{"Key":"a","Value":"1"},{"KEY":"b","VALUE":"2"}]"#, &["a=1", "b=2"]),
        ("-", "{\"Key\":\"a\",\"Value\":\"1\"}\n{\"Key\":\"b\",\"Value\":\"2\"}\n", &["a=1", "b=2"]),
        ("-", "{\"Key\":\"a\",\"Flags\":0,\"Value\":\"MQ==\"}\n", &["a=1"]),
        ("-", r#"{"KEY":"secret","HOST":"pg1"}"#, &["KEY=secret", "HOST=pg1"]),
        ("-", r#"{"header":"Welcome","count":3}"#, &["header=Welcome", "count=3"]),
        ("-", r#"[{"a":"1"},{"b":"2"}]"#, &["a=1", "b=2"]),
        ("-", "{\"a\":1,\"b\":2}\n{\"c\":3}\n", &["a=1", "b=2", "c=3"]),
        ("-", columns, &["HOST=pg1", "COLUMNS=id,key,value"]),
        ("-", "# id,key,value\nA=1\n", &["A=1"]),
        ("a.env", columns, &["HOST=pg1", "COLUMNS=id,key,value"]),
        ("a.env", "A='x\nkey,value\nb,2'\n", &["A=x\nkey,value\nb,2"]),
        ("a.csv", "month=May\nkey,value\nb,2\n", &["b=2"]),
        ("a.csv", "[draft 2] settings\nkey,value\nb,2\n", &["b=2"]),
        ("a.csv", "{\"key\":\"a\",\"value\":\"1\"}\n", &["a=1"]),
        ("-", "key,value\nscreen,27\" monitor\ncolor,red\n", &["screen=27\" monitor", "color=red"]),
        ("-", "key,value\n \na,  1 \nb,\"2 \"  \nc,\"\"\"\"", &["a=  1 ", "b=2 ", "c=\""]),
        ("-", "key\tvalue\tnote\na\t\tx\n", &["a="]),
        ("-", "\"key\", \"value\"\na, \" x, y\" \nb, \"\"\n", &["a= x, y", "b="]),
    ] {
        assert_eq!(read_named(name, None, text.as_bytes()).expect(text).0, wanted, "{name}: {text}");
    }
}

#[test]
fn a_file_with_two_readings_is_rejected() {
    for (name, text, line, wanted) in [
        ("-", "A=1\nCOLOR = #ff0000\n", 2, "may be the value of `COLOR` or a comment"),
        ("-", "A=# note\n", 1, "may be the value of `A` or a comment"),
        ("-", "A='x\nkey,value\nb,2'\n", 2, "looks like a CSV header"),
        ("a.csv", "a=1,2\n", 1, "no CSV header"),
        ("a.json", "a=1\n", 1, "the file name says JSON"),
        ("a.json", "\n// settings\n{\"a\":\"1\"}\n", 2, "JSON does not allow comments"),
        ("-", r#"[{"name":"a","val":"1"}]"#, 1, "a record with the fields name, val"),
        ("-", "{\"name\":\"a\",\"val\":\"1\"}\n{\"name\":\"b\",\"val\":\"2\"}\n", 2, "a record with the fields"),
        ("a.jsonl", "{\"name\":\"a\",\"val\":\"1\"}\n", 1, "a record with the fields"),
        ("-", r#"[{"id":1},{"id":2}]"#, 1, "a record with the fields id"),
        ("-", "[{\"key\":\"a\",\"value\":\"1\"},\n{\"kye\":\"b\"}]", 2, "a record with the fields kye"),
        ("-", r#"[["key","value"],["a","1"]]"#, 1, "may be a header"),
        ("-", r#"[{"key":"a","flags":0,"value":""},{"key":"b","val":"x"}]"#, 1, "`b` has no field `value`"),
        ("-", "{\"header\":{}}\n{\"a\":\"1\"}\n", 2, "not an etcd response"),
        ("-", "key,value\na,\"Big\" screen\n", 2, "text follows the closing quote"),
        ("-", "key,value\na,\"1\nb,\"2\"\n", 2, "text follows the closing quote"),
        ("-", "key,value\r\n \r\n\r\na,\"1\"\"", 4, "never closed"),
        ("-", "key,value\ra,\"1\r\n2\"\r\nb,\"", 4, "never closed"),
        ("-", "key,value\n\n a,1", 3, "begins or ends with whitespace"),
        ("-", "key,value\na, \"x\"\n", 2, "whitespace precedes a quote"),
        ("-", "key,value\ra,1\rKey,Value\r", 3, "repeats the header"),
    ] {
        let problem = read_named(name, None, text.as_bytes()).expect_err(text);
        assert!(problem.line == line && problem.cause.contains(wanted), "{name}: {text}: {problem}");
    }
}

#[test]
fn values_from_shells_and_from_windows_are_read_as_they_are_meant() {
    for (text, wanted, warning) in [
        (
            "DSN=host=db,\\\nport=5432\nB=2\n",
            &["DSN=host=db,port=5432", "B=2"][..],
            Some("line 1: a backslash continues"),
        ),
        ("A=one \\\r\ntwo \\\r\nthree # note\r\nB=2", &["A=one two three", "B=2"], None),
        ("A=\"one \\\ntwo \\\r\nthree\"\nB='x\\\ny'\n", &["A=one two three", "B=x\\\ny"], None),
        ("A=1 # note \\\nB=x\\\n\nC=y\\\\\nD=z\\", &["A=1", r"B=x\", r"C=y\\", r"D=z\"], None),
        ("A=C:\\temp\\\nB=\\\\nas\\share\\\nC=1\n", &[r"A=C:\temp\", r"B=\\nas\share\", "C=1"], None),
        (r#"DIR="c:\new\table""#, &[r"DIR=c:\new\table"], Some("read as a Windows path")),
        ("\nA=\"..\\tools\"\nB=\"%TEMP%\\run\"", &[r"A=..\tools", r"B=%TEMP%\run"], Some("line 2: the value of `A`")),
        ("A=\"C:\\Program Files\\\"\nB=\"\\\\nas\\share\"", &[r"A=C:\Program Files\", r"B=\\nas\share"], None),
        ("A=\"c:\\\\new\\\\table\"\nB=\"\\\\\\\\nas\\\\new\"", &[r"A=c:\new\table", r"B=\\nas\new"], None),
        ("A=\"Usage:\\n\\trun\"\nB=\"^\\d+\\.\\d+\"", &["A=Usage:\n\trun", r"B=^\d+\.\d+"], None),
        ("A=1; export A\nB=2;export B; # note\nC=; export C\n", &["A=1", "B=2", "C="], None),
        ("A='x y'; export A;\nexport B=\"2\";\n", &["A=x y", "B=2"], None),
        ("A=Server=db; Port=1;\nB=host=db port=1\n", &["A=Server=db; Port=1;", "B=host=db port=1"], None),
    ] {
        let (pairs, summary) = read_named("a.env", None, text.as_bytes()).expect(text);
        assert_eq!(pairs, wanted, "{text}");
        assert_eq!(summary.warnings.len(), usize::from(warning.is_some()), "{text}: {summary:?}");
        assert!(warning.is_none_or(|warning| summary.warnings[0].contains(warning)), "{text}: {summary:?}");
    }
}

#[test]
fn a_value_that_only_a_shell_could_read_is_rejected() {
    for (text, wanted) in [
        ("A=1; export B", "shell syntax"),
        ("A=1 && export A", "shell syntax"),
        ("export A=1 B=2", "shell syntax"),
        ("export A=1;", "shell syntax"),
        ("A=`hostname`", "shell syntax"),
        (r"A=$'one\ntwo'", "shell syntax"),
        (r"A=one\ two", "shell syntax"),
        ("A:=1", "is not KEY=VALUE"),
        ("A='1'; export B", "follows the closing quote"),
        ("A=logs\\app\\\nB=2", "a backslash"),
        (r#"A="logs\app\new""#, "a backslash"),
        (r#"A="-Dhome=c:\new""#, "a backslash"),
        (r#"A="c:\new\\table""#, "a backslash"),
        (r#"A="a:\n  b""#, "a backslash"),
    ] {
        let problem = read_named("a.env", None, format!("X=a\\\nb\n{text}\n").as_bytes()).expect_err(text);
        assert!(problem.line == 3 && problem.cause.contains(wanted), "{text}: {problem}");
    }
}

#[test]
fn the_keys_of_consul_sessions_and_locks_count_as_leased() {
    for (fields, had_lease) in [
        (r#""Flags": 0, "LockIndex": 1, "Session": "adf4238a-882b-9ddc-4a9d-5b6758e4159e""#, true),
        (r#""flags": 3304740253564472344"#, true),
        (r#""flags": 16210313421097356768"#, true),
        (r#""Flags": 0, "LockIndex": 1, "Session": """#, false),
        (r#""Flags": 7, "Session": null"#, false),
    ] {
        let mut found = Vec::new();
        let text = format!(r#"[{{"Key": "leader", "Value": "bjE=", {fields}}}]"#);
        read(text.as_bytes(), Options::default(), &mut |_, pair| {
            found.push(pair.would_outlive_lease());
            true
        })
        .unwrap();
        assert_eq!(found, [had_lease], "{text}");
    }
}

#[test]
fn json_is_split_at_its_structure_and_not_inside_its_strings() {
    let text =
        "[ ] [[\"a]\",\",:\"] , {\"b\\\"}\" :\n\"[\"}]\n[{\"\\u006bey\":\"c\",\"x\":[{\"key\":1}],\"value\":-1e3}] []";
    let mut found = Vec::new();
    read(text.as_bytes(), Options { format: Some(FileFormat::Json), ..Options::default() }, &mut |line, pair| {
        found.push(format!("{line} {} {}", utf8(&pair.key), utf8(&pair.value)));
        true
    })
    .unwrap();
    assert_eq!(found, ["1 a] ,:", "2 b\"} [", "3 c -1e3"]);
    let problem = read_bytes(br#"{"\ud800": 1}"#).1.unwrap_err();
    assert!(problem.cause.contains("a key is not a valid string"), "{problem}");
}

#[test]
fn a_named_format_decides() {
    let (either, flags) = ("A='x\nkey,value\nb,2'\n", r#"[{"key":"a","flags":0,"value":"MQ=="}]"#);
    for (format, text, wanted) in [
        (FileFormat::Env, either, &["A=x\nkey,value\nb,2"][..]),
        (FileFormat::Csv, either, &["b=2'"]),
        (FileFormat::Json, flags, &["a=MQ=="]),
        (FileFormat::Json, r#"[{"a":1,"b":2}]"#, &["a=1", "b=2"]),
        (FileFormat::Consul, r#"{"key":"a","value":"MQ=="}"#, &["a=1"]),
    ] {
        let (pairs, summary) = read_named("a.csv", Some(format), text.as_bytes()).expect(text);
        assert_eq!(pairs, wanted, "{text}");
        assert_eq!(summary.format, Some(format));
    }
}

#[test]
fn missing_and_doubtful_data_gets_a_warning() {
    let cut = r#"{"header":{},"kvs":[{"key":"YQ==","value":"MQ=="}],"more":true,"count":9}"#;
    let pages = format!("{cut}{}", r#"{"header":{},"kvs":[{"key":"Yg==","value":"MQ=="}],"count":1}"#);
    for (text, wanted) in [
        (cut, Some("only 1 of 9 keys")),
        (r#"{"header":{},"count":"9"}"#, Some("only 0 of 9 keys")),
        (pages.as_str(), None),
        (r#"{"key":"a","flags":0,"value":"MQ=="}"#, Some("--format consul")),
        ("a,1\nb,2\nkey,value\nc,3\n", Some("2 rows above the header in line 3")),
        ("sep=;\n\nkey;value\nc;3\n", None),
        (r#"{"key":"YQ==","create_revision":2,"version":1,"value":"MQ=="}"#, Some("base64")),
        (r#"{"key":"YQ==","create_revision":2,"version":1,"value":"MQ==","lease":null}"#, None),
    ] {
        let warnings = read_named("-", None, text.as_bytes()).expect(text).1.warnings;
        assert_eq!(warnings.len(), usize::from(wanted.is_some()), "{text}: {warnings:?}");
        assert!(wanted.is_none_or(|wanted| warnings[0].contains(wanted)), "{text}: {warnings:?}");
    }
}

#[test]
fn oversized_input_is_rejected_as_soon_as_it_passes_the_limit() {
    for (start, filler, bytes_max, wanted) in [
        ("key,value\na,", b'x', TEXT_BYTES_MAX, "the row is longer than"),
        ("key,value\na,", b',', 0, "more than 16384 fields"),
        ("key,value\na,", b' ', TEXT_BYTES_MAX, "the row is longer than"),
        ("A=", b'x', TEXT_BYTES_MAX, "the line is longer than"),
        ("", b'x', 0, "not in a format"),
    ] {
        let mut input = start.as_bytes().chain(io::repeat(filler)).take(bytes_max + (1 << 20));
        let problem = read_named("-", None, &mut input).expect_err(start);
        assert!(problem.cause.contains(wanted) && input.limit() > 0, "{start}: {problem}");
    }
}

/// Returns the values, followed by the warnings.
fn values_with(text: &str, options: Options) -> Result<Vec<String>, Problem> {
    let mut found = Vec::new();
    let summary = read(text.as_bytes(), options, &mut |_, pair| {
        found.push(String::from_utf8(pair.value.to_vec()).unwrap());
        true
    })?;
    found.extend(summary.warnings);
    Ok(found)
}

#[test]
fn variables_are_kept_or_expanded_on_request() {
    let with = |text: &str, mode| values_with(text, Options { variables: Some(mode), ..Options::default() });
    let text = "NAME=shop\nA=\"${NAME}-é\\$x\"\nB=$NAME/$5\nC='$NAME'\nD=${RAFTKV_NEVER_SET:-é}\n";
    assert_eq!(with(text, VariableMode::Expand).unwrap(), ["shop", "shop-é$x", "shop/$5", "$NAME", "é"]);
    assert_eq!(with(text, VariableMode::Keep).unwrap()[1..3], ["${NAME}-é$x", "$NAME/$5"]);
    let doubling = format!("A=xx\n{}", "A=$A$A\n".repeat(40));
    for (text, cause) in [
        ("A=$RAFTKV_NEVER_SET", "is set neither"),
        ("A=$(date)", "cannot be expanded"),
        (&doubling, "expand to more than"),
        ("key,value\na,$B", "only to .env files"),
    ] {
        assert!(with(text, VariableMode::Expand).unwrap_err().cause.contains(cause), "{cause}");
    }
}

#[test]
fn the_columns_of_a_csv_file_can_be_named() {
    let named = |key: &str, value: &str| {
        let columns = Columns { key: Some(key.to_owned()), value: Some(value.to_owned()) };
        values_with("Setting Name;value;Production\ncolor;red;green\n", Options { columns, ..Options::default() })
    };
    assert_eq!(named("setting name", "production").unwrap(), ["green"]);
    assert!(named("name", "production").unwrap_err().cause.contains("`name` and `production`"));
}

#[test]
fn a_value_that_was_probably_not_meant_gets_a_warning() {
    for (text, value, warning) in [
        ("key,value\nport,'8080\n", "'8080", "line 2: a leading apostrophe"),
        ("OPTS=--title=\"Build #7\"\n", "--title=\"Build", "between quotes"),
    ] {
        let found = values_with(text, Options::default()).unwrap();
        assert!(found[0] == value && found[1].contains(warning), "{found:?}");
    }
    assert_eq!(values_with("A=it's # a comment\n", Options::default()).unwrap(), ["it's"]);
}

#[test]
fn an_export_is_read_under_any_name() {
    for name in ["a.yaml", "a.toml", "a.properties"] {
        for text in ["{\"key\":\"a\",\"value\":\"1\"}\n{\"key\":\"b\",\"value\":\"2\"}\n", "key,value\na,1\nb,2\n"] {
            let options = Options { extension: FileFormat::of_path(name.as_ref()), ..Options::default() };
            assert_eq!(values_with(text, options).unwrap(), ["1", "2"], "{name}: {text}");
        }
    }
}

#[test]
fn a_line_that_only_begins_like_an_export_keeps_its_format() {
    for (name, text) in [("a.yaml", "key,values: 1\n"), ("a.properties", "key,value=1\n")] {
        let options = Options { extension: FileFormat::of_path(name.as_ref()), ..Options::default() };
        assert_eq!(values_with(text, options).unwrap(), ["1"], "{name}");
    }
}
