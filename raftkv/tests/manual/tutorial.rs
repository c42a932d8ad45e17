//! Runs the commands and the programs of `docs/tutorial.md`, and compares their output with the
//! page. The Rust program runs with the other examples of the client library, in `examples.rs`.

use super::{read, root};
use crate::common::{Cluster, cli_binary};
use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag};
use rustix::process::{Pid, Signal, kill_process_group};
use std::env;
use std::fs::File;
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

/// Returns the tutorial's code blocks in one language.
fn blocks(language: &str) -> Vec<String> {
    blocks_of("docs/tutorial.md", language)
}

pub(super) fn blocks_of(path: &str, language: &str) -> Vec<String> {
    let page = read(path);
    let (mut blocks, mut is_inside) = (Vec::new(), false);
    for event in Parser::new(&page) {
        match event {
            Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(name))) if &*name == language => {
                blocks.push(String::new());
                is_inside = true;
            }
            Event::Text(text) if is_inside => blocks.last_mut().unwrap().push_str(&text),
            _ => is_inside = false,
        }
    }
    assert!(!blocks.is_empty(), "{path} has no block in {language}");
    blocks
}

/// Returns the output of the shell commands, and the output of each program, which is the last block.
fn expected_outputs() -> (String, String) {
    let mut outputs = blocks("text");
    let program = outputs.pop().unwrap();
    (outputs.concat(), program)
}

#[test]
fn the_shell_commands_print_what_the_tutorial_shows() {
    let directory = tempfile::tempdir().unwrap();
    let (stdout, stderr) = (directory.path().join("stdout"), directory.path().join("stderr"));
    let mut shell = Command::new("/usr/bin/timeout")
        .args(["300", "bash", "-euo", "pipefail", "-c", &blocks("sh").concat()])
        .env_clear()
        .env("PATH", format!("{}:{}", cli_binary().parent().unwrap().display(), env::var("PATH").unwrap()))
        .envs([("HOME", directory.path()), ("TMPDIR", directory.path())])
        // Other tests keep the machine busy.
        .env("RAFTKV_TIMEOUT", "30s")
        .stdin(Stdio::null())
        .stdout(File::create(&stdout).unwrap())
        .stderr(File::create(&stderr).unwrap())
        .process_group(0)
        .spawn()
        .unwrap();
    let status = shell.wait().unwrap();
    if !status.success() {
        // The script has not reached the commands that stop its background jobs.
        let _ = kill_process_group(Pid::from_child(&shell), Signal::KILL);
    }
    assert!(status.success(), "{status}\n{}\n{}", read(&stdout), read(&stderr));
    assert_eq!(read(&stdout), expected_outputs().0, "{}", read(&stderr));
}

/// Runs a script in `docs/examples` with the environment of a new cluster.
async fn assert_prints_the_results(script: &str) {
    let cluster = Cluster::start(3).await;
    let examples = root().join("docs/examples");
    let printed = cluster.sh(&format!(". out/admin/env; cd '{}'; {script}", examples.display()));
    assert_eq!(printed, expected_outputs().1.trim_end());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs go: make test-all"]
async fn the_go_program_prints_what_the_tutorial_shows() {
    assert_prints_the_results("cd go; gofmt -l .; go vet .; go run .").await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs python3: make test-all"]
async fn the_python_program_prints_what_the_tutorial_shows() {
    assert_prints_the_results("python3 tutorial.py").await;
}

#[test]
fn excerpts_are_taken_from_the_programs() {
    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    for (language, program) in [
        ("rust", "client/examples/tutorial.rs"),
        ("go", "docs/examples/go/main.go"),
        ("python", "docs/examples/tutorial.py"),
    ] {
        let source = unindented(&read(program));
        for excerpt in blocks(language) {
            assert!(source.contains(&unindented(&excerpt)), "{program} does not contain:\n{excerpt}");
        }
    }
}
