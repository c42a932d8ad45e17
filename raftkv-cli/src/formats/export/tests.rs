use super::*;
use crate::failure::Code;
use crate::formats::import::{self, FileFormat, Options};
use bytes::Bytes;
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::process::Command;

const PIECES: &[&str] = &[
    "'",
    "\"",
    "\\",
    "$HOME",
    "$(echo x)",
    "`echo x`",
    "!",
    "#",
    " ",
    "\n",
    "\r",
    "\t",
    "=",
    ",",
    ";",
    "-",
    "+",
    "@",
    "007",
    "é",
    "a",
    "key,value",
    "C:\\new",
    "\u{feff}",
    "\u{a0}",
    "export ",
    "true",
    "~",
    ":",
    "[a]",
    "{a,b}",
];

fn pair(key: impl Into<Bytes>, value: impl Into<Bytes>) -> KeyValue {
    KeyValue { key: key.into(), value: value.into(), create_revision: 1, mod_revision: 1, version: 1, lease: None }
}

fn random_text(random: &mut StdRng) -> String {
    (0..random.random_range(0..6)).map(|_| PIECES[random.random_range(0..PIECES.len())]).collect()
}

fn export(format: ExportFormat, pairs: &[KeyValue]) -> Result<(String, Vec<String>), Failure> {
    let (mut encoder, mut file) = (Encoder::new(format), Vec::new());
    for kv in pairs {
        encoder.add(kv, |text| {
            file.extend(text);
            Ok(())
        })?;
    }
    let (rest, warnings) = encoder.finish();
    file.extend(rest);
    Ok((String::from_utf8(file).unwrap(), warnings))
}

#[track_caller]
fn assert_is_read_back(file: &str, extension: FileFormat, pairs: &[KeyValue]) {
    let mut read = Vec::new();
    let options = Options { extension: Some(extension), ..Options::default() };
    let summary = import::read(file.as_bytes(), options, &mut |_, pair| {
        read.push((pair.key, pair.value, pair.had_lease));
        true
    });
    let summary = summary.unwrap_or_else(|problem| panic!("{problem} in {file:?}"));
    assert!(summary.ignored.is_empty() && summary.warnings.is_empty(), "{summary:?}");
    assert_eq!(read.len(), pairs.len());
    for (read, kv) in read.into_iter().zip(pairs) {
        assert_eq!(read, (kv.key.clone(), kv.value.clone(), kv.lease.is_some()));
    }
}

#[test]
fn import_reads_any_csv_export_back() {
    let mut random = StdRng::seed_from_u64(1);
    let mut pairs: Vec<_> = (0..5000).map(|_| pair(random_text(&mut random), random_text(&mut random))).collect();
    pairs.retain(|kv| !kv.key.is_empty());
    pairs.extend([pair(&b"\xfb\xff"[..], &b"\xfb\0"[..]), pair("key", "value")]);
    pairs.push(KeyValue { lease: Some(7), ..pair("leased", "") });
    assert_is_read_back(&export(ExportFormat::Csv, &pairs).unwrap().0, FileFormat::Csv, &pairs);
    assert_is_read_back(&export(ExportFormat::Csv, &[]).unwrap().0, FileFormat::Csv, &[]);
}

#[test]
fn a_spreadsheet_gets_formulas_numbers_and_dates_as_text() {
    let row = |value: &'static str| export(ExportFormat::Csv, &[pair("k", value)]).unwrap().0.replace(csv::HEADER, "");
    for value in ["=1+1", "+1", "-1", "@SUM(A1)", " =1", "007", "1e5", "$5", "(5)", "TRUE", "SEPT2", "Mar 1"] {
        assert_eq!(row(value), format!("\"k\",\"'{value}\",,,,yes\n"));
    }
    for value in ["green", "db1", "/etc/hosts", "market 5", "may", "true story", "a,b"] {
        assert_eq!(row(value), format!("\"k\",\"{value}\",,,,\n"));
    }
    assert_eq!(row("'a"), "\"k\",,,\"J2E=\",,\n");
    assert_eq!(row("a;=1"), "\"k\",,,\"YTs9MQ==\",,\n");
    for value in ["a;+1+1;b", "a\t-2+3", "a\n@SUM(1,2)", "a;\"=1+1;b", "a; =1"] {
        assert!(row(value).starts_with("\"k\",,,\""), "{value:?} is not written in base64");
    }
}

#[test]
fn apostrophes_stay_in_rows_that_are_not_marked() {
    let file = "key,value,escaped\na,'1,\nb,'2,no\n'3,''4,yes\n";
    assert_is_read_back(file, FileFormat::Csv, &[pair("a", "'1"), pair("b", "'2"), pair("3", "'4")]);
}

#[test]
fn a_value_that_a_spreadsheet_would_cut_gets_a_warning() {
    let warnings = |length| export(ExportFormat::Csv, &[pair("long", "x".repeat(length))]).unwrap().1.len();
    assert_eq!([warnings(32_767), warnings(32_768)], [0, 1]);
}

#[test]
fn an_env_export_has_quotes_only_where_a_shell_needs_them() {
    let pairs = [pair("PORT", "5432"), pair("URL", "postgres://ann@db:5432/shop"), pair("NONE", "")];
    let (file, warnings) = export(ExportFormat::Env, &pairs).unwrap();
    assert_eq!((&file[..], warnings.len()), ("PORT=5432\nURL=postgres://ann@db:5432/shop\nNONE=\n", 0));
    let written = |value| export(ExportFormat::Env, &[pair("A", value)]).unwrap().0;
    for value in ["[::1]:5432", "^a", "hi!", "a~b"] {
        assert_eq!(written(value), format!("A={value}\n"));
    }
    for value in ["~/a", "a:~/b", "=ls", "a#b"] {
        assert_eq!(written(value), format!("A='{value}'\n"));
    }
}

#[test]
fn import_and_a_shell_read_the_same_values_from_an_env_export() {
    let mut random = StdRng::seed_from_u64(2);
    let pairs: Vec<_> = (0..3000).map(|number| pair(format!("V{number}"), random_text(&mut random))).collect();
    let (file, warnings) = export(ExportFormat::Env, &pairs).unwrap();
    assert!(matches!(&warnings[..], [only] if only.contains("need quotes")), "{warnings:?}");
    assert_is_read_back(&file, FileFormat::Env, &pairs);

    let _children = crate::process::supervise::CHILDREN.blocking_lock();
    let script = tempfile::NamedTempFile::new().unwrap();
    let variables: String = (0..pairs.len()).map(|number| format!(" \"$V{number}\"")).collect();
    std::fs::write(&script, format!("{file}printf '%s\\0'{variables}\n")).unwrap();
    let output = Command::new("sh").arg(script.path()).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stderr), "");
    let values: Vec<&[u8]> = output.stdout.split(|byte| *byte == 0).take(pairs.len()).collect();
    assert_eq!(values, pairs.iter().map(|kv| &kv.value[..]).collect::<Vec<_>>());
}

#[test]
fn a_key_that_is_not_a_variable_is_never_a_command() {
    let pairs = [pair("app/db.host", "db"), pair("1st", "it's")];
    let (file, warnings) = export(ExportFormat::Env, &pairs).unwrap();
    assert_eq!(file, "export app/db.host=db\nexport 1st=\"it's\"\n");
    assert!(matches!(&warnings[..], [first, _] if first.contains("app/db.host")), "{warnings:?}");
    assert_is_read_back(&file, FileFormat::Env, &pairs);
}

#[test]
fn an_env_export_is_rejected_before_anything_is_written() {
    for bad in [pair("a b", ""), pair("a;b", ""), pair("a:", ""), pair("a", "\0"), pair("a", &b"\xff"[..])] {
        let mut encoder = Encoder::new(ExportFormat::Env);
        encoder.add(&pair("good", "1"), |_| panic!("text was written early")).unwrap();
        assert_eq!(encoder.add(&bad, |_| panic!("text was written")).unwrap_err().code, Code::Usage, "{bad:?}");
    }
}
