//! Follows `docs/tutorial.md` as a reader does, in three terminals, and compares the output with the
//! page. The Rust program runs with the other examples of the client library, in `examples.rs`.
//!
//! The page itself directs the test:
//!
//! - A code block belongs to the terminals that the text has named last, as in "terminal 2" or
//!   "terminals 2 and 3".
//! - An `sh` block is typed there. Its commands must succeed, unless Ctrl-C stops them.
//! - A `text` block must appear there. Runs of spaces count as one space, and `…` matches any text.
//! - The words "Ctrl-C in terminal 3" press those keys, and a line that ends with `[y/N] y` answers
//!   the question.

use super::{read, root};
use crate::common::{Cluster, DEADLINE, cli_binary};
use pulldown_cmark::{CodeBlockKind, Event, Parser, Tag, TagEnd};
use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, mem, thread};

const PAGE: &str = "docs/tutorial.md";

#[test]
fn the_shell_commands_print_what_the_tutorial_shows() {
    follow_in("bash --norc --noediting");
}

#[test]
#[ignore = "needs zsh: make test-all"]
fn the_shell_commands_print_the_same_in_zsh() {
    follow_in("zsh --no-rcs --no-zle --prompt-subst --no-prompt-cr");
}

fn follow_in(shell: &str) {
    // The directory stands in for the root of the repository.
    let directory = tempfile::tempdir().unwrap();
    fs::create_dir(directory.path().join("target")).unwrap();
    symlink(cli_binary().parent().unwrap(), directory.path().join("target/debug")).unwrap();
    let cluster = directory.path().join("kv");
    let mut terminals = [1, 2, 3].map(|number| Terminal::open(shell, directory.path(), number));
    for (number, step) in steps() {
        let terminal = &mut terminals[number - 1];
        match step {
            Step::Run(commands) => {
                // Other tests run at the same time, so the cluster needs its own files and ports.
                let commands = commands.replace("/tmp/kv", cluster.to_str().unwrap());
                terminal.run(&commands.replace("raftkv demo", "raftkv demo --base-port 0"));
            }
            Step::Expect(output) => terminal.expect(&output),
            Step::Interrupt => terminal.interrupt(),
        }
    }
    for terminal in &mut terminals {
        terminal.wait_for_success();
    }
    assert!(!cluster.exists(), "the tutorial has left its cluster behind");
}

/// Runs a script in `docs/examples` with the environment of a new cluster.
async fn assert_prints_the_results(script: &str) {
    let cluster = Cluster::start(3).await;
    let examples = root().join("docs/examples");
    let printed = cluster.sh(&format!(". out/admin/env; cd '{}'; {script}", examples.display()));
    assert_eq!(printed, output_of_programs().trim_end());
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs go: make test-all"]
async fn the_go_program_prints_what_the_tutorial_shows() {
    assert_prints_the_results("cd go; gofmt -l .; go vet .; go run .").await;
}

#[test]
fn the_excerpt_is_taken_from_the_rust_program() {
    let unindented = |code: &str| code.lines().map(str::trim).collect::<Vec<_>>().join("\n");
    let source = unindented(&read("client/examples/tutorial.rs"));
    for excerpt in blocks_of(PAGE, "rust") {
        assert!(source.contains(&unindented(&excerpt)), "the program does not contain:\n{excerpt}");
    }
}

/// Returns the code blocks of a page in one language.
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

/// Returns the output of each program, which is the last output on the page.
fn output_of_programs() -> String {
    blocks_of(PAGE, "text").pop().unwrap()
}

/// Something that the reader does in one terminal.
#[derive(Clone)]
enum Step {
    Run(String),
    Expect(String),
    Interrupt,
}

/// Returns the steps of the tutorial in order, each with the number of its terminal.
fn steps() -> Vec<(usize, Step)> {
    let page = read(PAGE);
    let mut steps = Vec::new();
    let mut terminals = Vec::new();
    let mut text = String::new();
    let mut language = String::new();
    for event in Parser::new(&page) {
        match event {
            Event::Text(part) => text.push_str(&part),
            Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(name))) => {
                language = name.into_string();
                for (named, is_interrupted) in mentions_of_terminals(&mem::take(&mut text)) {
                    if is_interrupted {
                        steps.extend(named.iter().map(|number| (*number, Step::Interrupt)));
                    }
                    terminals = named;
                }
            }
            Event::End(TagEnd::CodeBlock) => {
                let block = mem::take(&mut text);
                let step = match language.as_str() {
                    "sh" => Step::Run(block),
                    "text" if block != output_of_programs() => Step::Expect(block),
                    // The other tests of this file check the programs.
                    "text" | "rust" => continue,
                    _ => panic!("no test checks a block in {language:?}"),
                };
                assert!(!terminals.is_empty(), "the page names no terminal for its first block");
                steps.extend(terminals.iter().map(|number| (*number, step.clone())));
            }
            _ => text.push(' '),
        }
    }
    steps
}

/// Returns the numbers in each mention of terminals, and whether the reader presses Ctrl-C there.
fn mentions_of_terminals(prose: &str) -> Vec<(Vec<usize>, bool)> {
    let words: Vec<&str> = prose.split_whitespace().map(|word| word.trim_end_matches([',', '.', ':'])).collect();
    let mut mentions = Vec::new();
    for (position, word) in words.iter().enumerate() {
        let list = words[position + 1..].iter().filter(|word| **word != "and");
        let numbers: Vec<usize> = list.map_while(|word| word.parse().ok()).collect();
        if matches!(*word, "terminal" | "terminals") && !numbers.is_empty() {
            mentions.push((numbers, words[..position].ends_with(&["Ctrl-C", "in"])));
        }
    }
    mentions
}

/// An interactive shell in a pseudoterminal, which `script` provides.
struct Terminal {
    script: Child,
    /// The file that receives everything that the terminal shows.
    screen: PathBuf,
    /// How many bytes of the normalized screen the test has already checked.
    seen: usize,
    /// Whether the prompt after the latest commands is still to be checked.
    is_busy: bool,
}

impl Terminal {
    fn open(shell: &str, directory: &Path, number: usize) -> Terminal {
        let screen = directory.join(format!("terminal-{number}"));
        let script = Command::new("script")
            .args(["--quiet", "--command", &format!("exec {shell}"), "/dev/null"])
            .current_dir(directory)
            .env_clear()
            .env("PATH", env::var("PATH").unwrap())
            .envs([("HOME", directory), ("TMPDIR", directory)])
            .envs([("SHELL", "/bin/sh"), ("NO_COLOR", "1"), ("HISTFILE", "/dev/null")])
            // Other tests keep the machine busy.
            .env("RAFTKV_TIMEOUT", "30s")
            .stdin(Stdio::piped())
            .stdout(File::create(&screen).unwrap())
            .spawn()
            .expect("script is part of util-linux");
        let mut terminal = Terminal { script, screen, seen: 0, is_busy: false };
        // The prompt shows the exit code of the last command that failed in a block, or 0.
        terminal.run("stty cols 100 rows 50; trap 'code=$?' ERR; PS1=$'\\n[exit $code]\\n'; PS2=\n");
        terminal
    }

    /// Types commands, after the previous commands have succeeded.
    fn run(&mut self, commands: &str) {
        self.wait_for_success();
        // With the braces, the shell reads the whole block before any command can read input.
        self.press(&format!("code=0; {{\n{commands}}}\n"));
        self.is_busy = true;
    }

    fn expect(&mut self, output: &str) {
        if output.contains("[y/N] y\n") {
            self.wait_for("…[y/N]");
            self.press("y\n");
        }
        self.seen = self.wait_for(&format!("\n{output}"));
    }

    fn interrupt(&mut self) {
        let screen = self.screen();
        assert!(self.is_busy && !screen[self.seen..].contains("\n[exit "), "no command is running:\n{screen}");
        self.press("\x03");
        self.seen = self.wait_for("\n[exit …]\n");
        self.is_busy = false;
    }

    fn wait_for_success(&mut self) {
        if mem::take(&mut self.is_busy) {
            let end = self.wait_for("\n[exit …]\n");
            let screen = self.screen();
            assert!(screen[..end].ends_with("[exit 0]"), "a command has failed:\n{screen}");
            self.seen = end;
        }
    }

    /// Waits until the unchecked output contains the pattern. Returns the position of the match's last
    /// character, so that a line break can end one match and begin the next.
    fn wait_for(&self, pattern: &str) -> usize {
        let pattern = normalize(pattern);
        let deadline = Instant::now() + DEADLINE;
        loop {
            let screen = self.screen();
            let find = |from: usize, part: &str| screen[from..].find(part).map(|start| from + start + part.len());
            if let Some(end) = pattern.split('…').try_fold(self.seen, find) {
                return end - 1;
            }
            assert!(Instant::now() < deadline, "expected:{pattern}\nbut the terminal shows:\n{screen}");
            thread::sleep(Duration::from_millis(50));
        }
    }

    fn screen(&self) -> String {
        normalize(&String::from_utf8_lossy(&fs::read(&self.screen).unwrap()))
    }

    fn press(&mut self, keys: &str) {
        self.script.stdin.as_mut().unwrap().write_all(keys.as_bytes()).unwrap();
    }
}

impl Drop for Terminal {
    /// Closes the terminal, which sends SIGHUP to the shell and to its command.
    fn drop(&mut self) {
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}

/// Trims each line, and reduces each run of spaces and tabs to one space.
fn normalize(text: &str) -> String {
    let lines = text.split('\n').map(|line| line.split_whitespace().collect::<Vec<_>>().join(" "));
    lines.collect::<Vec<_>>().join("\n")
}
