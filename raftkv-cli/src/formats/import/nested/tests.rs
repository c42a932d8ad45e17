use crate::formats::import::{FileFormat, Options, Problem, read};

/// Returns the lines `KEY=VALUE`, followed by the warnings.
fn flattened(name: &str, file: &[u8]) -> Result<Vec<String>, Problem> {
    let options = Options { extension: FileFormat::of_path(name.as_ref()), flatten: true, ..Options::default() };
    let mut lines = Vec::new();
    let outcome = read(file, options, &mut |_, pair| {
        lines.push(String::from_utf8([&pair.key[..], b"=", &pair.value].concat()).unwrap());
        true
    });
    assert!(outcome.is_ok() || lines.is_empty(), "keys were delivered before an error");
    lines.extend(outcome?.warnings);
    Ok(lines)
}

#[test]
fn sections_become_folders_and_values_stay_as_written_however_the_file_is_saved() {
    let expected = ["db/zip=007", "db/version=1.10", "db/ports/0=1", "db/ports/1/on=no", "db/text=a\né"];
    for (name, text) in [
        (
            "a.json",
            "{\"db\": {\n\"zip\": \"007\", \"version\": 1.10,\n\"ports\": [1, {\"on\": \"no\"}], \"text\": \"a\\né\"}}\n",
        ),
        (
            "a.YML",
            "# settings\n---\ndb:\n  zip: 007\n  version: 1.10\n  ports:\n    - 1\n    - on: no\n  text: |-\n    a\n    é\n",
        ),
        ("a.toml", "[db]\nzip = '007' # text\nversion = 1.10\nports = [1, { on = 'no' }]\ntext = '''\na\né'''\n"),
    ] {
        let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
        let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for saved in
            [text.as_bytes(), windows.as_bytes(), &utf16, text.replace('\n', "\r").as_bytes(), text.trim().as_bytes()]
        {
            assert_eq!(flattened(name, saved).unwrap(), expected, "{name}: {saved:?}");
        }
    }
    assert_eq!(
        flattened("a.toml", b"a = 1_000\nb = 0x10\nc = 2027-01-04\n").unwrap(),
        ["a=1_000", "b=0x10", "c=2027-01-04"]
    );
    assert_eq!(flattened("a.yaml", b"a:\nb: ~\nc: ''\n---\n").unwrap(), ["a=", "b=~", "c="]);
    assert_eq!(flattened("a.yaml", b"# nothing\n").unwrap(), [""; 0]);
}

#[test]
fn aliases_are_expanded_and_a_merged_key_does_not_replace_an_own_key() {
    let text = "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nc:\n  x: 3\n  <<: [*a, *b]\nd: *b\n";
    assert_eq!(flattened("a.yaml", text.as_bytes()).unwrap()[4..], ["c/x=3", "c/y=1", "c/z=2", "d/y=2", "d/z=2"]);
}

#[test]
fn what_is_left_out_or_merged_gets_a_warning() {
    let lines = flattened("a.yaml", b"a: []\nb: {x: !vault 1}\nb: {y: 2}\n").unwrap();
    assert_eq!(lines[..2], ["b/x=1", "b/y=2"]);
    for (warning, words) in lines[2..].iter().zip(["`vault`", "`a`", "`b` occurs twice"]) {
        assert!(warning.contains(words), "{lines:?}");
    }
    assert_eq!(lines.len(), 5);
}

#[test]
fn a_file_beyond_a_limit_or_with_an_error_imports_nothing() {
    let repeated = |line: fn(usize) -> String| (1..100).map(line).collect::<String>();
    let doubling = "a0: &a0 [x, x]\n".to_owned()
        + &(1..40).map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1)).collect::<String>();
    for (name, text, cause) in [
        ("a.yaml", doubling, "expands to more than"),
        ("a.yaml", "a0: &a0 x\n".to_owned() + &repeated(|n| format!("a{n}: &a{n} [*a{}]\n", n - 1)), "levels deep"),
        (
            "a.yaml",
            format!("e: &e {{}}\nl: &l [{}]\nm:\n{}", "*e,".repeat(2000), "- <<: *l\n".repeat(2000)),
            "copy more",
        ),
        ("a.yaml", format!("a: &a {}\nm:\n{}", "x".repeat(100_000), "- {*a : 1}\n".repeat(2000)), "copy more"),
        ("a.yaml", "db:\n\u{a0}\u{a0}host: a\n".to_owned(), "line 2: the line is indented with no-break spaces"),
        ("a.toml", format!("a={}1{}", format!("{{{}a=", "a.".repeat(78)).repeat(78), "}".repeat(78)), "levels deep"),
        ("a.yaml", "a: &a [*a]\n".to_owned(), "its own section"),
        ("a.yaml", "a: 1\n---\nb: 2\n".to_owned(), "line 3: the file has a second document"),
        ("a.yaml", "a: 1\nb: {{ name }}\n".to_owned(), "line 2: a key is a section"),
        ("a.yaml", "a: 1\nb: [\n".to_owned(), "invalid YAML"),
        ("a.yaml", "just text\n".to_owned(), "without a key"),
        ("a.json", format!("{}{}", "[".repeat(100_000), "]".repeat(100_000)), "levels deep"),
        ("a.json", "{\"a\": 1}\n{\"b\": 2}\n".to_owned(), "several JSON values"),
        ("a.toml", format!("{}a = 1\n", "a.".repeat(70)), "levels deep"),
        ("a.toml", "a = 1\na = 2\n".to_owned(), "line 2: invalid TOML"),
        ("a.toml", "#".repeat(5 << 20), "is limited to"),
    ] {
        let problem = flattened(name, text.as_bytes()).unwrap_err().to_string();
        assert!(problem.contains(cause), "{name}: {cause}: {problem}");
    }
}
