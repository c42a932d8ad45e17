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
