//! Tests the CLI's built-in manual pages and completions, and checks that each command has a transcript.
//! The help texts are compared with `docs/cli.md` in `manual/reference.rs`.

use super::transcript::Transcript;
use crate::common::cli_binary;
use crate::common::help::{Page, global_options, pages};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

/// Runs the command line without the settings in this test's environment.
fn cli(arguments: &[&str]) -> Output {
    let mut command = Command::new(cli_binary());
    let variables = ["ENDPOINTS", "CA", "CERT", "KEY", "TIMEOUT", "CONTEXT"].map(|name| format!("RAFTKV_{name}"));
    for variable in &variables {
        command.env_remove(variable);
    }
    // Help is wrapped to the width of the terminal. Tests have no terminal, so set the width.
    command.env("COLUMNS", "120").args(arguments).output().expect("the command line starts")
}

fn stdout(output: Output) -> String {
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("help is UTF-8")
}

#[test]
fn every_command_shows_the_global_options() {
    let pages = pages(cli_binary());
    for Page { command, help, .. } in &pages {
        assert!(help.contains(global_options(&pages[0].help)), "{command:?} lacks the global options: {help}");
    }
}

#[test]
fn every_command_has_a_transcript() {
    let folder = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the test"))
        .join("tests/commands/golden/snapshots");
    let entries = fs::read_dir(folder).expect("there are snapshots").map(|entry| entry.expect("it can be read").path());
    let transcripts: Vec<String> = entries
        .filter(|path| path.extension().is_some_and(|ending| ending == "snap"))
        .map(|path| fs::read_to_string(path).expect("a snapshot is text"))
        .collect();
    // A successful run shows no exit code.
    let succeeds = |run: &&str| !run.lines().any(|line| line.starts_with("exit "));
    let runs = transcripts.iter().flat_map(|text| text.split("\n$ ").skip(1)).filter(succeeds);
    let lines: Vec<&str> = runs.filter_map(|run| run.lines().next()).collect();
    let missing: Vec<String> = pages(cli_binary())
        .into_iter()
        .filter(|page| !page.is_group)
        .map(|page| format!("raftkv-cli {}", page.command.join(" ")))
        .filter(|command| !lines.iter().any(|line| line.contains(&format!("{command} ")) || line.ends_with(command)))
        .collect();
    assert!(
        missing.is_empty(),
        "no transcript shows how {missing:?} succeeds; add one beside the others in raftkv/tests/commands/golden/"
    );
}

#[test]
fn every_exit_code_has_a_transcript() {
    let folder = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the test"))
        .join("tests/commands/golden/snapshots");
    let table = stdout(cli(&["--help"]));
    let listed = table.lines().skip_while(|line| *line != "Exit codes:").skip(1).take_while(|line| !line.is_empty());
    let mut codes: Vec<&str> = listed.filter_map(|line| line.split_whitespace().next()).collect();
    assert_eq!(codes, ["0", "1", "2", "3", "4", "5", "6", "7", "8", "9"]);
    let named = |path: &Path| path.file_name().is_some_and(|name| name.to_string_lossy().starts_with("exit-"));
    for entry in fs::read_dir(folder).expect("there are snapshots") {
        let path = entry.expect("it can be read").path();
        if named(&path) && path.extension().is_some_and(|ending| ending == "snap") {
            let text = fs::read_to_string(path).expect("a snapshot is text");
            let shown = |run: &str| run.lines().find_map(|line| line.strip_prefix("exit ")).unwrap_or("0").to_owned();
            let found: Vec<String> = text.split("\n$ ").skip(1).map(shown).collect();
            codes.retain(|code| !found.iter().any(|found| found == code));
        }
    }
    assert!(
        codes.is_empty(),
        "no transcript shows the exit codes {codes:?}; add one to raftkv/tests/commands/golden/exit_codes.rs"
    );
}

#[test]
fn every_command_has_a_manual_page() {
    let folder = tempfile::tempdir().expect("there is room");
    let pages_dir = folder.path().join("man1");
    let written = cli(&["man", &pages_dir.display().to_string()]);
    assert_eq!(stdout(written), "", "with a directory nothing is printed");
    let entries = fs::read_dir(&pages_dir).expect("the command made it").map(|entry| entry.expect("it can be read"));
    let found: BTreeSet<String> = entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect();
    for Page { command, .. } in pages(cli_binary()) {
        let name = format!("{}.1", [&["raftkv-cli".to_owned()], &command[..]].concat().join("-"));
        assert!(found.contains(&name), "{name} is not among {found:?}");
        let page = fs::read_to_string(pages_dir.join(&name)).expect("it was just found");
        assert!(page.contains(".TH") && page.contains(".SH SYNOPSIS"), "{name}: {page}");
    }
    let one = stdout(cli(&["man"]));
    assert_eq!(one, fs::read_to_string(pages_dir.join("raftkv-cli.1")).expect("it was just found"));
    let mut transcript = Transcript::default();
    transcript.replace(folder.path().display().to_string(), "DIR");
    transcript.run(Command::new(cli_binary()), &["man", &pages_dir.display().to_string()]);
    transcript.run(Command::new(cli_binary()), &["man", "/dev/null/man1"]);
    // The other lines come from the completion library.
    let mut script = cli(&["completions", "bash"]);
    script.stdout.truncate(script.stdout.iter().position(|byte| *byte == b'\n').map_or(0, |end| end + 1));
    transcript.write("raftkv-cli completions bash | head -n 1", "", &script);
    transcript.run(Command::new(cli_binary()), &["completions", "tcsh"]);
    transcript.check("man-and-completions");
}

#[test]
fn completions_are_scripts_that_shells_take() {
    let folder = tempfile::tempdir().expect("there is room");
    for shell in ["bash", "elvish", "fish", "powershell", "zsh"] {
        let script = stdout(cli(&["completions", shell]));
        for word in ["raftkv-cli", "put", "if-absent"] {
            assert!(script.contains(word), "{shell}: {word} is missing");
        }
        let in_fresh_home = folder.path().join("fresh/home").join(shell);
        let path = in_fresh_home.to_str().expect("folders of tests have plain names");
        let written = Command::new(cli_binary()).args(["completions", shell, path]).env_clear().output();
        assert_eq!(stdout(written.expect("the command line starts")), "");
        assert_eq!(fs::read_to_string(&in_fresh_home).expect("it was just written"), script);
    }
    assert_shell_accepts_completions("bash");
}

#[test]
#[ignore = "needs fish, zsh: make test-all"]
fn fish_and_zsh_accept_their_completions() {
    assert_shell_accepts_completions("fish");
    assert_shell_accepts_completions("zsh");
}

fn assert_shell_accepts_completions(shell: &str) {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(&file, stdout(cli(&["completions", shell]))).unwrap();
    let checked = Command::new(shell).arg("-n").arg(file.path()).output();
    let checked = checked.unwrap_or_else(|error| panic!("cannot run {shell}: {error}"));
    assert!(checked.status.success(), "{shell}: {}", String::from_utf8_lossy(&checked.stderr));
}

/// Lets a real bash complete these lines, as if somebody pressed Tab at their ends.
#[test]
fn bash_completes_subcommands_options_and_values() {
    let folder = tempfile::tempdir().expect("there is room");
    let file = folder.path().join("completions");
    fs::write(&file, stdout(cli(&["completions", "bash"]))).expect("there is room");
    for (line, expected) in [
        (&["raftkv-cli", "le"][..], "lease"),
        (&["raftkv-cli", "lease", ""], "grant"),
        (&["raftkv-cli", "lease", "keep"], "keep-alive"),
        (&["raftkv-cli", "lease", "keep-alive", "--on"], "--once"),
        (&["raftkv-cli", "bench", "put", "--sec"], "--seconds"),
        (&["raftkv-cli", "put", "--if-v"], "--if-value"),
        (&["raftkv-cli", "scan", "--sort", "m"], "mod"),
        (&["raftkv-cli", "get", "-o", "j"], "json"),
        (&["raftkv-cli", "get", "k", "--level", "lin"], "linearizable"),
        (&["raftkv-cli", "scan", "--level", ""], "lease"),
        (&["raftkv-cli", "txn", "--level", "st"], "stale"),
        (&["raftkv-cli", "bench", "mixed", "--level", "l"], "lease"),
    ] {
        let place = line.len() - 1;
        let script = format!(
            "source {} && COMP_WORDS=({}) && COMP_CWORD={place} && _raftkv__cli raftkv-cli '{}' '{}' && printf '%s\\n' \"${{COMPREPLY[@]}}\"",
            file.display(),
            line.iter().map(|word| format!("'{word}'")).collect::<Vec<_>>().join(" "),
            line[place],
            line[place - 1]
        );
        let completed = Command::new("bash").args(["--norc", "-c", &script]).output().expect("bash starts");
        let found = String::from_utf8_lossy(&completed.stdout);
        let errors = String::from_utf8_lossy(&completed.stderr);
        assert!(found.lines().any(|word| word == expected), "{line:?}: {found:?} {errors}");
    }
}
