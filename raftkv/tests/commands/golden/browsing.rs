//! Tests the commands with which a person looks around and makes careful changes: `ls`, `edit`, `locks`,
//! `del --dry-run`, `watch --initial`, and the formats of `export`.

use super::running::Running;
use super::terminal::{CTRL_C, Terminal};
use super::transcript::Transcript;
use crate::common::{Cluster, cli_binary, eventually, stderr};
use client::{Operation, Put, Transaction};
use std::fs;
use std::process::Command;
use std::time::Duration;

fn cli(cluster: &Cluster) -> Command {
    cluster.cli_at(&cluster.endpoints())
}

async fn cluster_with(pairs: &[(&'static str, &'static str)]) -> Cluster {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    for pair in pairs {
        client.put(*pair).await.unwrap();
    }
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn listing_and_previewing() {
    let keys = ["app", "app/db/host", "app/db/port", "app/db0", "app/name", "apple", "/registry/pods", "web//x"];
    let cluster = cluster_with(&keys.map(|key| (key, "1"))).await;
    let mut transcript = Transcript::of(&cluster);
    for line in [
        "ls",
        "ls app",
        "ls app/ -o json",
        "ls ap",
        "ls web/",
        "ls missing",
        "del --prefix app/ --dry-run",
        "del app --dry-run --prev",
        "del --range a apq --dry-run -o json",
        "del missing --dry-run",
        "scan --count",
    ] {
        transcript.run(cli(&cluster), &line.split(' ').collect::<Vec<_>>());
    }
    transcript.check("ls");
}

#[tokio::test(flavor = "multi_thread")]
async fn ls_lists_each_name_once_however_many_keys_there_are() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let names = |number: u32| [format!("a/{number:03}"), format!("b{number:03}"), format!("c{number:03}/x")];
    let keys: Vec<String> = (0..600).flat_map(names).collect();
    for chunk in keys.chunks(100) {
        let puts = chunk.iter().map(|key| Operation::put(Put::new(key.clone(), "")));
        client.transaction(puts.fold(Transaction::new(), Transaction::then)).await.unwrap();
    }
    let mut wanted = vec!["a/".to_owned()];
    wanted
        .extend((0..600).map(|number| format!("b{number:03}")).chain((0..600).map(|number| format!("c{number:03}/"))));
    assert_eq!(cluster.sh("raftkv-cli ls").lines().collect::<Vec<_>>(), wanted);
}

/// Returns the command line with a shell script as its editor. The script gets the file as `$0`.
fn with_editor(cluster: &Cluster, script: &str) -> Command {
    let mut command = cli(cluster);
    command.env_remove("VISUAL").env("EDITOR", format!("sh -c '{script}'"));
    command.env("CLI", cli_binary()).env("TMPDIR", cluster.out());
    command
}

#[tokio::test(flavor = "multi_thread")]
async fn editing() {
    let cluster = cluster_with(&[("color", "green"), ("photo", "\0")]).await;
    let mut transcript = Transcript::of(&cluster);
    for (script, key) in [
        ("echo red > $0", "color"),
        ("echo red > $0", "color"),
        ("echo 7 > $0", "size"),
        ("exit 1", "color"),
        (":", "photo"),
    ] {
        transcript.run(with_editor(&cluster, script), &["edit", key]);
    }
    transcript.run(cli(&cluster), &["scan", "--to", "p"]);
    transcript.check("edit");

    cluster.run("put session a --ttl 1h");
    assert!(with_editor(&cluster, "echo b > $0").args(["edit", "session"]).output().unwrap().status.success());
    let session = cluster.client().get("session").await.unwrap().kv.unwrap();
    assert_eq!((&session.value[..], session.lease.is_some()), (&b"b"[..], true));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_overwrites_no_concurrent_change_and_keeps_the_text() {
    let cluster = cluster_with(&[("changed", "old"), ("deleted", "old")]).await;
    for (key, change, left) in [
        ("changed", "put changed theirs", Some("theirs")),
        ("deleted", "del deleted", None),
        ("new", "put new theirs", Some("theirs")),
    ] {
        let output =
            with_editor(&cluster, &format!("$CLI {change}; echo mine > $0")).args(["edit", key]).output().unwrap();
        let message = stderr(&output);
        assert_eq!(output.status.code(), Some(4), "{message}");
        let (_, path) = message.lines().next().unwrap().split_once("your text is in ").expect(&message);
        assert_eq!(fs::read_to_string(path).unwrap(), "mine");
        assert_eq!(cluster.client().get(key).await.unwrap().kv.map(|kv| kv.value), left.map(Into::into));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_edit_that_is_terminated_writes_nothing_and_keeps_the_text() {
    let cluster = cluster_with(&[("color", "green")]).await;
    // This editor stays open until the command has ended.
    let editor = "f() { echo mine >$1; kill $PPID; while kill -0 $PPID; do sleep 0.1; done; } >&- 2>&-; f";
    cluster.says(&format!("TMPDIR=$PWD VISUAL='{editor}' raftkv-cli edit color"), 130, "your text is in");
    assert_eq!(cluster.sh("cat raftkv-edit-*/value.txt; raftkv-cli get color"), "mine\ngreen");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_permission_for_a_folder_is_enough_to_list_it() {
    let cluster = cluster_with(&[("app", "hidden"), ("app/name", "shop")]).await;
    cluster.sh("raftkv-cli role add reader; raftkv-cli role grant reader read --prefix app/
         raftkv-cli user add ann --role reader; raftkv-cli user certificate ann --ca-dir out/ca --out ann
         raftkv-cli auth enable --become-root");
    assert_eq!(cluster.sh("raftkv-cli ls app --cert ann/client.crt --key ann/client.key"), "app/name");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_with_initial_values_suggests_no_option_that_it_rejects() {
    let cluster = cluster_with(&[("n", "1")]).await;
    let command = r#"test "$RAFTKV_EVENT_VALUE" = 1 && raftkv-cli put n 2"#;
    cluster.says(&format!("raftkv-cli watch n --initial --exec '{command}'"), 1, "the same watch again");
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_are_listed_with_their_waiters() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let mut transcript = Transcript::of(&cluster);
    transcript.run(cli(&cluster), &["locks", "-o", "table"]);
    // The second client of `deploy` has the key of etcd's clients, and the keys sort against the queue.
    for (id, key, value) in [
        (0x2a, "deploy/@000000000000002a", "first"),
        (0x1b, "deploy/1b", "second"),
        (0x0c, "deploy/@000000000000000c", "third"),
        (0x0d, "deploy/eu/d", "another lock"),
        (0x0e, "services/web", "not a lock"),
    ] {
        client.create_lease(client::NewLease::new(Duration::from_secs(3600)).with_id(id)).await.unwrap();
        client.put(Put::new(key, value).lease(id)).await.unwrap();
    }
    for arguments in [&["locks"][..], &["locks", "-o", "table"], &["locks", "deploy/", "-o", "json"]] {
        transcript.run(cli(&cluster), arguments);
    }
    transcript.check("locks");

    let mut terminal = Terminal::start(cli(&cluster).args(["lock", "list"]));
    terminal.shows("to list the locks: raftkv-cli locks");
    terminal.shows("the lock is held");
    assert!(cluster.run("locks list").starts_with("list\t0\t"));
    terminal.press(CTRL_C);
    assert!(terminal.ended().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn watching_from_the_current_values() {
    let cluster = cluster_with(&[("app/b", "old"), ("app/a", "1"), ("app/b", "2")]).await;
    let mut transcript = Transcript::of(&cluster);
    let mut watch = Running::start(cli(&cluster), &["watch", "--prefix", "app/", "--initial", "--count", "3"]);
    watch.next_line();
    cluster.run("del app/a");
    watch.write_down(&mut transcript);
    transcript.run(cli(&cluster), &["watch", "app/b", "--initial", "--count", "1", "--exec", "cat; echo"]);
    transcript.run(cli(&cluster), &["watch", "app/b", "--initial", "--exec", "false"]);
    transcript.run(cli(&cluster), &["watch", "app/b", "--initial", "--only", "delete"]);
    transcript.check("watch_initial");
}

/// The command changes the key while the current value is being delivered.
#[tokio::test(flavor = "multi_thread")]
async fn no_change_falls_between_the_current_values_and_the_watch() {
    let cluster = cluster_with(&[("n", "1")]).await;
    let next = "echo $RAFTKV_EVENT_VALUE; raftkv-cli put n $((RAFTKV_EVENT_VALUE + 1)) > /dev/null";
    assert_eq!(cluster.sh(&format!("raftkv-cli watch n --initial --count 3 --exec '{next}'")), "1\n2\n3");
}

#[tokio::test(flavor = "multi_thread")]
async fn exporting_for_shells_and_spreadsheets() {
    let cluster =
        cluster_with(&[("app/GREETING", "it's $(late)\nnow"), ("app/PORT", "080"), ("total x", "=1+1")]).await;
    let mut transcript = Transcript::of(&cluster);
    for line in
        ["export --format env --prefix app/ --strip-prefix", "export --format env --prefix app/", "export --format env"]
    {
        transcript.run(cli(&cluster), &line.split(' ').collect::<Vec<_>>());
    }
    transcript.check("export_env");

    let all = cluster.run("scan");
    for (options, import_options) in [
        ("--format csv", ""),
        ("--format env --prefix app/", ""),
        ("--format env --prefix app/ --strip-prefix", " --add-prefix app/"),
    ] {
        let file = cluster.out().join("exported").display().to_string();
        cluster.run(&format!("export {options} {file}"));
        cluster.run("del --prefix app/");
        cluster.run(&format!("import {file}{import_options}"));
        assert_eq!(cluster.run("scan"), all, "{options}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn long_keys_can_be_told_apart_in_80_columns() {
    let cluster = Cluster::start(1).await;
    let long = "a-long-name-".repeat(8);
    for key in ["services/production/payments/instance-1".to_owned(), format!("{long}1/key")] {
        cluster.run(&format!("put {key} {long}"));
    }
    for (arguments, wanted) in [
        ("scan --prefix services/", " services/production/payments/instance-1 "),
        ("scan", "-name-1/key "),
        ("du", "-name-1/ "),
    ] {
        let mut shell = Command::new("sh");
        shell.envs(cli(&cluster).get_envs().filter_map(|(name, value)| Some((name, value?))));
        shell.args(["-c", &format!("stty cols 80 rows 24 && \"$0\" {arguments}")]).arg(cli_binary());
        let (_, screen) = Terminal::start(&shell).whole_screen();
        assert!(screen.contains(wanted) && screen.lines().all(|line| line.chars().count() <= 80), "{screen}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn doctor_on_a_terminal_reports_a_stopped_node_once() {
    let mut cluster = Cluster::start(3).await;
    cluster.nodes[2].kill();
    let (exit, screen) = eventually("one fault for all links to the stopped node", async || {
        let (exit, screen) = Terminal::start(cli(&cluster).env("NO_COLOR", "1").arg("doctor")).whole_screen();
        (screen.starts_with("Degraded: ") && screen.contains("! from this client, n1, n2 to n3: "))
            .then_some((exit, screen))
    })
    .await;
    assert_eq!(screen.matches("start the node").count(), 1, "{screen}");
    assert!(!screen.contains("not tested"), "{screen}");
    assert_eq!(exit.code(), Some(5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_that_waits_for_its_initial_members_is_starting() {
    for (mode, role) in [("unanimous", " starting "), ("marker", " pre-candidate ")] {
        let mut cluster = Cluster::provision(3);
        let mut command = Command::new(crate::common::RAFTKV);
        command.env("RAFTKV_BOOTSTRAP", mode);
        cluster.nodes[0].start_with(command);
        let (exit, screen) = eventually("the first node", async || {
            let status = Terminal::start(cli(&cluster).env("NO_COLOR", "1").args(["status", "--timeout", "1s"]));
            Some(status.whole_screen()).filter(|(_, screen)| screen.contains(role))
        })
        .await;
        assert!(screen.starts_with("Starting: "), "{screen}");
        let shown = format!("{screen}{}", cluster.nodes[0].log()).to_lowercase();
        assert!(!shown.contains("repair") && !shown.contains("disaster"), "{shown}");
        assert_eq!(exit.code(), Some(5), "a script must go on waiting");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_last_member_starts_during_the_status_has_not_failed() {
    let mut cluster = Cluster::provision(3);
    let start = |cluster: &mut Cluster, position: usize| {
        let mut command = Command::new(crate::common::RAFTKV);
        command.env("RAFTKV_BOOTSTRAP", "unanimous");
        cluster.nodes[position].start_with(command);
    };
    for position in 0..2 {
        start(&mut cluster, position);
        cluster.nodes[position].logs("serving").await;
    }
    start(&mut cluster, 2);
    eventually("a healthy cluster", async || {
        let (_, screen) = Terminal::start(cli(&cluster).env("NO_COLOR", "1").arg("status")).whole_screen();
        assert!(!screen.starts_with("Failed") && !screen.to_lowercase().contains("disaster"), "{screen}");
        screen.starts_with("Healthy").then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_status_on_a_terminal_begins_with_the_verdict() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let status = |cluster: &Cluster, no_color: &str| {
        Terminal::start(cli(cluster).env("NO_COLOR", no_color).args(["status", "--timeout", "3s"])).whole_screen()
    };
    let screen = eventually("a healthy cluster", async || {
        Some(status(&cluster, "")).filter(|(_, screen)| screen.starts_with("\x1b[1m\x1b[32mHealthy: all 3 voters work"))
    })
    .await
    .1;
    assert!(!screen.contains("certificate"), "{screen}");
    let row = screen.lines().find(|line| line.contains("follower")).expect(&screen);
    let leader_name = row.split_whitespace().nth(5).unwrap();
    assert!(cluster.nodes.iter().any(|node| node.name == leader_name), "{screen}");

    cluster.nodes[(leader + 1) % 3].kill();
    let screen = eventually("a degraded cluster", async || {
        Some(status(&cluster, "1").1).filter(|screen| screen.starts_with("Degraded: 2 of 3 voters work"))
    })
    .await;
    assert!(!screen.contains('\x1b') && !screen.contains("unavailable"), "{screen}");
    let problem = format!("! {}: ", cluster.nodes[(leader + 1) % 3].name);
    assert!(screen.find(&problem).expect(&screen) < screen.find("NODE").unwrap(), "{screen}");

    cluster.nodes[(leader + 2) % 3].kill();
    let (exit, screen) = status(&cluster, "1");
    assert!(screen.starts_with("Failed: ") && screen.matches("no majority").count() == 1, "{screen}");
    assert_eq!(exit.code(), Some(5));
}
