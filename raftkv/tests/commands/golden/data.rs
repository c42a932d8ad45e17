//! Tests the commands that read and write data. The cluster has one node, so revisions are the same
//! in every run.

use super::running::Running;
use super::transcript::Transcript;
use crate::common::Cluster;
use crate::common::eventually;

/// Runs command lines, each given as a list of words, and compares their output with the snapshot.
#[track_caller]
fn check(cluster: &Cluster, mut transcript: Transcript, name: &str, lines: &[&[&str]]) {
    for line in lines {
        transcript.run(cluster.cli_at(&cluster.endpoints()), line);
    }
    transcript.check(name);
}

#[tokio::test(flavor = "multi_thread")]
async fn put_get_and_del() {
    let cluster = Cluster::start(1).await;
    let file = cluster.folder.path().join("file");
    std::fs::write(&file, b"from a file\n").expect("the folder of the test can be written");
    let at_file = format!("@{}", file.display());
    let missing = format!("@{}", cluster.folder.path().join("missing").display());
    let mut transcript = Transcript::of(&cluster);
    transcript.run_with_input(cluster.cli_at(&cluster.endpoints()), &["put", "from/input", "-"], "two\nlines\n");
    let lines: &[&[&str]] = &[
        &["put", "color", "green"],
        &["put", "from/file", &at_file],
        &["put", "from/file", &missing],
        &["put", "from/file", "@/"],
        &["put", "from/file", "other", "--if-value", &missing],
        // This simulates a disk that fails. The file can be opened, but nothing is mapped at its
        // start, so reading there is a system error.
        &["put", "from/file", "@/proc/self/mem"],
        &["put", "lock", "me", "--if-absent"],
        &["put", "lock", "you", "--if-absent"],
        &["put", "color", "blue", "--if-rev", "3", "--prev"],
        &["put", "color", "red", "--if-rev", "3"],
        &["put", "color", "red", "--if-value", "blue", "-o", "json"],
        &["put", "color", "pink", "--prev", "-o", "json"],
        &["put", "k", "v", "--if-absent", "--if-rev", "3"],
        &["put", "", "x"],
        &["put", "k", "v", "--ttl", "1ms"],
    ];
    check(&cluster, transcript, "put", lines);
    let lines: &[&[&str]] = &[
        &["get", "color"],
        &["get", "color", "--meta"],
        &["get", "color", "-o", "json"],
        &["get", "color", "-o", "table"],
        &["get", "color", "--rev", "3"],
        &["get", "color", "--rev", "1000"],
        &["get", "color", "--level", "stale"],
        &["get", "color", "--level", "newest"],
        &["get", "from/input"],
        &["get", "missing"],
        &["get", "it is missing"],
        &["get", ""],
        &["get"],
    ];
    check(&cluster, Transcript::of(&cluster), "get", lines);
    let lines: &[&[&str]] = &[
        &["del", "lock"],
        &["del", "lock"],
        &["del", "--prefix", "from/", "--prev"],
        &["del", "--prefix", "from/"],
        &["del", "--range", "a", "d", "-o", "json"],
        &["del"],
        &["del", "--range", "a"],
        &["del", "--range", "d", "a"],
        &["del", "--range", "a", "a"],
        &["del", ""],
    ];
    check(&cluster, Transcript::of(&cluster), "del", lines);
}

#[tokio::test(flavor = "multi_thread")]
async fn scan_export_and_import() {
    let cluster = Cluster::start(1).await;
    let photo = cluster.folder.path().join("photo");
    std::fs::write(&photo, b"\0\xff").expect("the folder of the test can be written");
    let photo = format!("@{}", photo.display());
    for (key, value) in [("service/a", "10.0.0.1"), ("service/b", "10.0.0.2"), ("photo", photo.as_str())] {
        assert!(cluster.cli(&["put", key, value]).status.success());
    }
    let file = cluster.folder.path().join("export.ndjson").display().to_string();
    let lines: &[&[&str]] = &[
        &["scan"],
        &["scan", "-o", "table"],
        &["scan", "-o", "json"],
        &["scan", "--prefix", "service/"],
        &["scan", "--from", "l", "--to", "service/b", "--keys-only"],
        &["scan", "--reverse", "--limit", "2", "-o", "table"],
        &["scan", "--count"],
        &["scan", "--count", "-o", "json"],
        &["scan", "--rev", "2", "--keys-only"],
        &["scan", "--prefix", "nothing/", "-o", "table"],
        &["scan", "--from", "service/b", "--to", "l"],
        &["scan", "--prefix", "service/", "--from", "t"],
        &["scan", "--rev", "1000"],
        &["scan", "--limit", "2"],
        &["scan", "--limit", "2", "-o", "json"],
        &["scan", "--limit", "3"],
        &["scan", "--prefix", "service/", "--limit", "1"],
        &["scan", "--prefix", "service/", "--limit", "1", "--from", "service/b", "--rev", "4"],
        &["scan", "--sort", "mod", "--limit", "1", "--keys-only"],
        &["scan", "--keys-only", "--count"],
    ];
    check(&cluster, Transcript::of(&cluster), "scan", lines);
    let lines: &[&[&str]] = &[
        &["export"],
        &["export", "--prefix", "service/"],
        &["export", &file],
        &["export", "/nonexistent/export.ndjson"],
        &["export", "/"],
    ];
    check(&cluster, Transcript::of(&cluster), "export", lines);
    let written = std::fs::read_to_string(&file).expect("the file was exported");
    assert_eq!(written.lines().count(), 3, "{written}");

    let mut transcript = Transcript::of(&cluster);
    let cli = || cluster.cli_at(&cluster.endpoints());
    transcript.run(cli(), &["import", &file]);
    transcript.run_with_input(
        cli(),
        &["import", "-o", "json"],
        "{\"key\":\"late\",\"value_base64\":\"AP8=\",\"lease\":7}\n",
    );
    transcript.run_with_input(
        cli(),
        &["import", "--leased", "-o", "json"],
        "{\"key\":\"late\",\"value_base64\":\"AP8=\",\"lease\":7}\n",
    );
    transcript.run_with_input(cli(), &["import"], "\u{feff}{\"key\":\"k\",\"value\":\"\u{feff}v\"}\n");
    transcript.run_with_input(cli(), &["import"], "{\"key\":\"k\",\"value\":\"v\"}\nnonsense\n");
    for input in [
        "Key;Value;Owner\ncolor;green;ann\nmotd;\"Hello;\nworld\";\n",
        "key,value\nport,8080\nhosts,a,b\n",
        "# colors\nCOLOR='dark green'\nHOME=$HOME/app\n",
        "[\"a\",null,\"b\",null,null]\n",
        "color: green\n",
    ] {
        transcript.run_with_input(cli(), &["import"], input);
    }
    transcript.run_with_input(cli(), &["import", "--encoding", "klingon"], "");
    transcript.run(cli(), &["import", "/nonexistent.ndjson"]);
    transcript.run(cli(), &["import", "/"]);
    transcript.check("import");
}

#[test]
fn a_dry_run_of_an_import_needs_no_cluster() {
    let mut transcript = Transcript::default();
    let cut = r#"{"header":{},"kvs":[{"key":"YQ==","value":"MQ=="}],"more":true,"count":9}"#;
    let many: String = (1..=12).map(|number| format!("K{number}=#{number}\n")).collect();
    for (options, input) in [
        (&[][..], many.as_str()),
        (&["-o", "json"], "key,value,ttl\nscreen,27\" monitor,60s\n"),
        (&[], cut),
        (&[], r#"DIR="C:\new\table""#),
        (&[], r#"[{"name":"a","text":"1"}]"#),
        (&["--format", "json"], r#"[{"name":"a","text":"1"}]"#),
    ] {
        let mut cli = std::process::Command::new(crate::common::cli_binary());
        cli.env_clear();
        transcript.run_with_input(cli, &[&["import", "--dry-run"], options].concat(), input);
    }
    let (folder, mut cli) = (tempfile::tempdir().unwrap(), std::process::Command::new(crate::common::cli_binary()));
    std::fs::write(folder.path().join("app.properties"), "a=1\\\n  x=3\n").unwrap();
    cli.env_clear().current_dir(&folder);
    transcript.run(cli, &["import", "--dry-run", "app.properties"]);
    transcript.check("import-dry-run");
}

#[tokio::test(flavor = "multi_thread")]
async fn history_and_ttl() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli put color green; raftkv-cli put size 7; raftkv-cli put gone 1; raftkv-cli del color
        raftkv-cli put color red; raftkv-cli del gone; raftkv-cli put session ann --ttl 1h");
    let lines: &[&[&str]] = &[
        &["history", "color"],
        &["history", "color", "-o", "table"],
        &["history", "gone", "-o", "json"],
        &["history", "missing"],
        &["compact", "5"],
        &["history", "color"],
        &["history", "size"],
    ];
    check(&cluster, Transcript::of(&cluster), "history", lines);
    let lines: &[&[&str]] = &[&["ttl", "color"], &["ttl", "color", "-o", "json"], &["ttl", "missing"]];
    check(&cluster, Transcript::of(&cluster), "ttl", lines);
    let seconds: u64 = cluster.sh("raftkv-cli ttl session").parse().expect("it prints a number");
    assert!((3000..=3600).contains(&seconds), "{seconds}");
}

#[tokio::test(flavor = "multi_thread")]
async fn diff_and_rollback() {
    let cluster = Cluster::start(1).await;
    cluster.sh(r"printf 'port: 80\nlog: info\n' | raftkv-cli put app/config -; raftkv-cli put app/gone 1
        printf 'port: 81\nlog: info\n' | raftkv-cli put app/config -; raftkv-cli del app/gone
        raftkv-cli put app/new 2; raftkv-cli put app/lock ann --ttl 1h");
    let lines: &[&[&str]] = &[
        &["diff", "--prefix", "app/", "--rev", "3"],
        &["diff", "app/config", "--rev", "3", "-o", "json"],
        &["diff", "--prefix", "app/", "--rev", "99"],
    ];
    check(&cluster, Transcript::of(&cluster), "diff", lines);
    let lines: &[&[&str]] = &[
        &["rollback", "--prefix", "app/", "--rev", "3", "--dry-run"],
        &["rollback", "app/config", "--rev", "3"],
        &["rollback", "app/config", "--rev", "3", "--yes", "-o", "json"],
        &["rollback", "--prefix", "app/", "--rev", "3", "--yes"],
    ];
    check(&cluster, Transcript::of(&cluster), "rollback", lines);
}

#[tokio::test(flavor = "multi_thread")]
async fn bench() {
    let cluster = Cluster::start(1).await;
    let mut transcript = Transcript::of(&cluster);
    transcript.numbers_vary();
    let load = ["--clients", "2", "--seconds", "1", "--warmup", "0", "--keys", "10", "--value", "10"];
    for line in [&["bench", "put"][..], &["bench", "get", "--level", "stale"], &["bench", "put", "-o", "json"]] {
        transcript.run(cluster.cli_at(&cluster.endpoints()), &[line, &load[..]].concat());
    }
    transcript
        .run(cluster.cli_at(&cluster.endpoints()), &[&["bench", "mixed", "--gets", "50"][..], &load[..]].concat());
    transcript
        .run(cluster.cli_at(&cluster.endpoints()), &[&["bench", "watch", "--watchers", "3"][..], &load[..]].concat());
    transcript.run(cluster.cli_at(&cluster.endpoints()), &["bench", "watch", "--value", "7"]);
    transcript.run(cluster.cli_at(&cluster.endpoints()), &["bench", "put", "--clients", "0"]);
    for (kind, time) in [("put", "86400"), ("watch", "1day")] {
        let line =
            ["bench", kind, "--clients", "1", "--keys", "1", "--seconds", time, "--warmup", "0", "--prefix", kind];
        let long = Running::start(cluster.cli_at(&cluster.endpoints()), &line);
        eventually("something is measured, and signals are listened for", || async {
            let written = cluster.client().get(format!("{kind}000000000000")).await.ok()?.kv?.version;
            (written > 2 && long.listens_to_interrupts()).then_some(())
        })
        .await;
        long.interrupt();
        long.write_down(&mut transcript);
    }
    transcript.run(cluster.cli_at(&cluster.endpoints()), &["bench", "put", "--seconds", "0s"]);
    let warnings = transcript.remove_line(
        "! warning: raftkv-cli and the server are development builds, so the results are too slow; \
         measure the binaries that `make build` produces",
    );
    assert_eq!(warnings, if cfg!(debug_assertions) { 7 } else { 0 }, "every measurement of a development build warns");
    transcript.check("bench");
}
