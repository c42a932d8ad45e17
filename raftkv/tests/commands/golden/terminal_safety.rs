//! Tests that stored text cannot control a terminal, and that a terminal user is asked before all
//! keys are deleted.

use super::terminal::Terminal;
use crate::common::Cluster;

fn on_terminal(cluster: &Cluster, arguments: &[&str]) -> Terminal {
    Terminal::start(cluster.cli_at(&cluster.endpoints()).args(arguments))
}

#[tokio::test(flavor = "multi_thread")]
async fn stored_text_is_escaped_on_a_terminal_only() {
    let cluster = Cluster::start(1).await;
    let value = "a\x1b[2J\u{202e}z";
    cluster.client().put(("k", value)).await.unwrap();
    assert_eq!(cluster.sh("raftkv-cli scan"), format!("k\t{value}"));
    let (in_table, elsewhere) = (r"a\u{1b}[2J\u{202e}z", r"a\u001b[2J\u202ez");
    for (arguments, shown) in [
        (&["get", "k"][..], in_table),
        (&["scan"], in_table),
        (&["history", "k"], in_table),
        (&["scan", "-o", "plain"], elsewhere),
        (&["get", "k", "-o", "json"], elsewhere),
        (&["export"], elsewhere),
        (&["watch", "k", "--from-rev", "1", "--count", "1", "-o", "plain"], elsewhere),
        (&["member", "remove", value], elsewhere),
        (&["del", "k", "--prev"], elsewhere),
    ] {
        let mut terminal = on_terminal(&cluster, arguments);
        terminal.shows(shown);
        terminal.ended();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deleting_an_empty_prefix_asks_first_on_a_terminal() {
    let cluster = Cluster::start(1).await;
    for (answer, code, left) in [("\r", 8, "1"), ("no\r", 8, "1"), ("y\r", 0, "0")] {
        cluster.sh("raftkv-cli put color green");
        let mut terminal = on_terminal(&cluster, &["del", "--prefix", ""]);
        terminal.shows("Delete ALL keys");
        terminal.press(answer);
        assert_eq!(terminal.ended().code(), Some(code), "{answer:?}");
        assert_eq!(cluster.sh("raftkv-cli scan --count"), left, "{answer:?}");
    }
    cluster.sh("raftkv-cli put color green");
    assert!(on_terminal(&cluster, &["del", "--prefix", "", "--yes"]).ended().success());
    assert_eq!(cluster.sh("raftkv-cli put size 7 > /dev/null; raftkv-cli del --prefix ''"), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_terminal_asks_before_a_value_is_emptied_or_an_empty_export_replaces_a_file() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color green; echo old > export");
    let file = cluster.path("export");
    for (answer, code, value, is_kept) in [("\r", 1, "green", true), ("y\r", 0, "", false)] {
        let mut edit = cluster.cli_at(&cluster.endpoints());
        edit.args(["edit", "color"]).env("VISUAL", "truncate -s 0").env("TMPDIR", cluster.path(""));
        let export = on_terminal(&cluster, &["export", "--prefix", "absent/", file.to_str().unwrap()]);
        for (mut terminal, question) in
            [(Terminal::start(&edit), "The new value is empty"), (export, "No key was found")]
        {
            terminal.shows(question);
            terminal.press(answer);
            assert_eq!(terminal.ended().code(), Some(code), "{question}: {answer:?}");
        }
        assert_eq!(cluster.sh("raftkv-cli get color"), value);
        assert_eq!(cluster.sh("cat export") == "old", is_kept);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn q_ends_top_and_a_lock_takes_one_line_of_a_narrow_terminal() {
    let cluster = Cluster::start(1).await;
    let mut top = on_terminal(&cluster, &["top"]);
    top.shows("CALLER");
    top.press("q");
    assert!(top.ended().success());

    let _holder = cluster.spawn("raftkv-cli lock jobs/nightly/report-for-the-finance-team", "lock.log");
    cluster.until("raftkv-cli locks | grep jobs").await;
    let (_, screen) = Terminal::start(&cluster.command("stty cols 80 rows 24; raftkv-cli locks")).whole_screen();
    assert!(screen.lines().count() == 2 && screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
}

#[test]
fn a_usage_error_is_broken_between_words_on_a_narrow_terminal() {
    let cluster = Cluster::provision(1);
    for command in [
        "raftkv-cli get a --level bogus",
        "raftkv-cli get a --timeout x",
        "raftkv-cli import --format bogus a",
        "raftkv run --node =a=b=",
    ] {
        let (exit, screen) =
            Terminal::start(&cluster.command(&format!("stty cols 80 rows 24; {command}"))).whole_screen();
        assert!(screen.contains("invalid value") && screen.lines().all(|line| line.len() <= 80), "{screen}");
        assert_eq!(exit.code(), Some(2));
    }
}
