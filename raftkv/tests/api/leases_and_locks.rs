//! Tests transactions, leases, locks and elections against real processes, through the command line
//! and the client library.

use crate::common::{Cluster, DEADLINE, eventually, stderr};
use client::{Compare, Delete, Election, LeaseLoss, Lock, Operation, Put, Transaction};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Output, Stdio};
use std::time::{Duration, Instant};

#[track_caller]
fn expect(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{}", stderr(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn txn(cluster: &Cluster, arguments: &[&str], input: &str) -> Output {
    let mut child = cluster
        .cli_at(&cluster.endpoints())
        .arg("txn")
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    child.stdin.take().unwrap().write_all(input.as_bytes()).unwrap();
    child.wait_with_output().unwrap()
}

/// Returns a channel with the lines that a child prints, so that a test can wait for each with a
/// deadline.
fn lines_of(child: &mut Child) -> std::sync::mpsc::Receiver<String> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let output = child.stdout.take().unwrap();
    std::thread::spawn(move || {
        for line in BufReader::new(output).lines() {
            let Ok(line) = line else { return };
            if sender.send(line).is_err() {
                return;
            }
        }
    });
    receiver
}

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_goes_one_way_or_the_other_all_at_one_revision() {
    let cluster = Cluster::start(3).await;
    expect(&cluster.cli(&["put", "color", "dark green"]), 0);
    let text = "if { value(color) = \"dark green\" }\nthen {\n put color blue --prev\n put shade dark\n get --prefix sh\n}\nelse { get color }";
    let first = txn(&cluster, &["-o", "json"], text);
    let object: Value = serde_json::from_str(&expect(&first, 0)).unwrap();
    assert_eq!((object["branch"].as_str(), object["results"].as_array().map(Vec::len)), (Some("then"), Some(3)));
    assert_eq!(object["results"][0]["put"]["previous"]["value"], "dark green");
    let shade = &object["results"][2]["get"]["kvs"][0];
    assert_eq!((&shade["value"], &shade["mod_revision"]), (&Value::from("dark"), &object["revision"]));

    assert_eq!(expect(&txn(&cluster, &[], text), 0), "else\nget 1 color\ncolor\tblue\n");
    let json = r#"{"if": [{"version": {"key": "color", "op": ">", "number": 1}}], "then": [{"del": {"prefix": ""}}]}"#;
    assert_eq!(expect(&txn(&cluster, &[], json), 0), "then\ndel 2 --all\n");
    expect(&cluster.cli(&["get", "color"]), 3);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_transaction_that_makes_no_sense_changes_nothing() {
    let cluster = Cluster::start(1).await;
    let misspelt = txn(&cluster, &[], "then {\n  pot k v\n}");
    expect(&misspelt, 2);
    assert!(stderr(&misspelt).contains("line 2, column 3"), "{}", stderr(&misspelt));
    expect(&txn(&cluster, &[], "then { put k v; put k w }"), 2);
    expect(&txn(&cluster, &[], "then { put k v --lease 4711 }"), 3);
    expect(&txn(&cluster, &[], "then { put a b; put k --keep-value }"), 3);
    expect(&cluster.cli(&["get", "k"]), 3);
    expect(&cluster.cli(&["get", "a"]), 3);
}

#[test]
fn client_and_nodes_agree_on_how_long_a_lease_may_live() {
    assert_eq!(client::LEASE_TTL_MIN, Duration::from_millis(replica::serving::requests::LEASE_TTL_MS_MIN));
    assert_eq!(client::LEASE_TTL_MAX, Duration::from_millis(replica::serving::requests::LEASE_TTL_MS_MAX));
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_go_with_their_lease() {
    let cluster = Cluster::start(3).await;
    let id = expect(&cluster.cli(&["lease", "grant", "60s"]), 0).trim().to_owned();
    expect(&cluster.cli(&["lease", "grant", "60s", "--id", &id]), 4);
    expect(&cluster.cli(&["put", "service", "here", "--lease", &id]), 0);
    expect(&cluster.cli(&["put", "other", "there", "--lease", "4711"]), 3);
    assert_eq!(expect(&cluster.cli(&["lease", "keep-alive", &id, "--once"]), 0).trim(), "1m");
    let shown: Value = serde_json::from_str(&expect(&cluster.cli(&["lease", "show", &id, "-o", "json"]), 0)).unwrap();
    assert_eq!((&shown["keys"], &shown["key_names"][0]["key"]), (&Value::from(1), &Value::from("service")));
    let listed = expect(&cluster.cli(&["lease", "list", "-o", "plain"]), 0);
    assert!(listed.starts_with(&format!("{id}\t60000\t")), "{listed}");
    assert_eq!(expect(&cluster.cli(&["lease", "revoke", &id]), 0).trim(), "1");
    expect(&cluster.cli(&["get", "service"]), 3);
    for command in [vec!["lease", "show", &id], vec!["lease", "revoke", &id], vec!["lease", "keep-alive", &id]] {
        expect(&cluster.cli(&command), 3);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_or_election_is_lost_with_its_key() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    for overwrites in [false, true] {
        let guard = client.lock(Lock::new("backup")).await.unwrap();
        let leadership = client.campaign(Election::new("leader"), "a").await.unwrap();
        // A leader that publishes a new value overwrites its own key. That does not count as a
        // loss.
        leadership.proclaim("b").await.unwrap();
        for key in [guard.key(), leadership.key()] {
            if overwrites {
                client.put((key.clone(), "mine")).await.unwrap();
            } else {
                client.delete(Delete::key(key.clone())).await.unwrap();
            }
        }
        for (loss, key) in [
            (tokio::time::timeout(DEADLINE, guard.lost()).await.unwrap(), guard.key()),
            (tokio::time::timeout(DEADLINE, leadership.lost()).await.unwrap(), leadership.key()),
        ] {
            assert_eq!(loss, LeaseLoss::KeyGone { key: key.clone() });
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_under_a_lock_ends_when_the_key_of_the_lock_is_deleted() {
    let cluster = Cluster::start(1).await;
    let mut command = cluster.cli_at(&cluster.endpoints());
    command.args(["lock", "backup", "--", "sh", "-c", "echo begun; exec sleep 600"]);
    let mut holder = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    assert_eq!(lines_of(&mut holder).recv_timeout(DEADLINE).unwrap(), "begun");
    expect(&cluster.cli(&["del", "--prefix", "backup/@"]), 0);
    let ended = tokio::task::spawn_blocking(move || holder.wait_with_output().unwrap());
    let ended = tokio::time::timeout(DEADLINE, ended).await.unwrap().unwrap();
    assert_eq!(ended.status.code(), Some(3), "{}", stderr(&ended));
    assert!(stderr(&ended).contains("deleted or overwritten"), "{}", stderr(&ended));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_key_with_a_time_to_live_goes_by_itself() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    client.put(Put::new("short", "1").ttl(Duration::from_secs(1))).await.unwrap();
    client.put(Put::new("kept", "1").ttl(Duration::from_secs(1))).await.unwrap();
    // The key loses its time to live when it is written without one. It then stays until it is
    // deleted.
    client.put(("kept", "2")).await.unwrap();
    eventually("the key to go", async || client.get("short").await.unwrap().kv.is_none().then_some(())).await;
    assert_eq!(client.get("kept").await.unwrap().kv.unwrap().value, "2");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lease_that_is_kept_alive_survives_its_leader() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    let lease = client.grant_lease(Duration::from_secs(8)).await.unwrap();
    client.put(Put::new("service", "here").lease(lease.id())).await.unwrap();
    let granted = Instant::now();
    let leader = cluster.agreed_leader().await;
    cluster.nodes[leader].kill();
    eventually("two times to live", async || {
        assert!(!lease.is_lost(), "lost after {:?}", granted.elapsed());
        (granted.elapsed() > lease.ttl() * 2).then_some(())
    })
    .await;
    assert!(client.get("service").await.unwrap().kv.is_some());
    let revoked = lease.revoke().await.unwrap();
    assert_eq!(revoked.deleted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn commands_under_one_lock_follow_each_other_with_growing_tokens() {
    let cluster = Cluster::start(3).await;
    let log = cluster.folder.path().join("tokens");
    let script =
        format!("echo $RAFTKV_FENCING_TOKEN begins >> {0}; echo $RAFTKV_FENCING_TOKEN ends >> {0}", log.display());
    let children: Vec<Child> = (0..5)
        .map(|_| {
            let mut command = cluster.cli_at(&cluster.endpoints());
            command.args(["lock", "job", "--", "sh", "-c", &script]).stderr(Stdio::piped()).spawn().unwrap()
        })
        .collect();
    for child in children {
        expect(&child.wait_with_output().unwrap(), 0);
    }
    let written = std::fs::read_to_string(&log).unwrap();
    let mut tokens: Vec<u64> = Vec::new();
    let lines: Vec<&str> = written.lines().collect();
    for turn in lines.chunks(2) {
        let (begins, ends) = (turn[0].split_once(' ').unwrap(), turn[1].split_once(' ').unwrap());
        assert_eq!((begins.0, begins.1, ends.1), (ends.0, "begins", "ends"), "two held it at once: {written}");
        tokens.push(begins.0.parse().unwrap());
    }
    assert_eq!(tokens.len(), 5);
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn the_exit_code_of_a_command_is_passed_on_and_the_lock_is_free_afterwards() {
    let cluster = Cluster::start(1).await;
    // Neither other keys below the lock's name nor a lock with a longer name get in the way.
    expect(&cluster.cli(&["put", "job/settings", "v"]), 0);
    let client = cluster.client();
    let below = client.lock(Lock::new("job/nightly")).await.unwrap();
    expect(&cluster.cli(&["lock", "job", "--", "sh", "-c", "exit 42"]), 42);
    below.unlock().await.unwrap();
    let key = expect(&cluster.cli(&["lock", "job", "--try", "--", "sh", "-c", "echo $RAFTKV_LOCK_KEY"]), 0);
    assert!(key.starts_with("job/@"), "{key}");
    assert_eq!(expect(&cluster.cli(&["scan", "--prefix", "job/@", "--count"]), 0).trim(), "0");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_somebody_has_is_not_taken_by_trying() {
    let cluster = Cluster::start(3).await;
    let mut holder = cluster
        .cli_at(&cluster.endpoints())
        .args(["lock", "job"])
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let token: u64 = lines_of(&mut holder).recv_timeout(DEADLINE).unwrap().parse().unwrap();
    expect(&cluster.cli(&["lock", "job", "--try"]), 4);
    signal(&holder, Signal::INT);
    assert!(holder.wait().unwrap().success(), "Ctrl-C frees the lock");
    let client = cluster.client();
    let guard = client.try_lock(Lock::new("job")).await.unwrap().expect("it is free");
    assert!(guard.token() > token);
    let held = Compare::create_revision(guard.key().clone()).equals(guard.token());
    let guarded = || Transaction::new().when(held.clone()).then(Operation::put(("state", "done")));
    assert!(client.transaction(guarded()).await.unwrap().succeeded);
    guard.unlock().await.unwrap();
    assert!(!client.transaction(guarded()).await.unwrap().succeeded, "what is done under a lock ends with it");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_is_ended_when_its_lock_is_lost() {
    let mut cluster = Cluster::start(1).await;
    let folder = cluster.folder.path().to_owned();
    let (ready, goodbye) = (folder.join("ready"), folder.join("goodbye"));
    let script = format!(
        "trap 'touch {}; exit 0' TERM; touch {}; while true; do sleep 0.05; done",
        goodbye.display(),
        ready.display()
    );
    let mut holder = cluster.cli_at(&cluster.endpoints());
    holder.args(["lock", "job", "--ttl", "3s", "--", "sh", "-c", &script]).stderr(Stdio::piped());
    let holder = holder.spawn().unwrap();
    eventually("the command to run", async || ready.exists().then_some(())).await;
    cluster.nodes[0].kill();
    let output = tokio::task::spawn_blocking(move || holder.wait_with_output().unwrap()).await.unwrap();
    expect(&output, 5);
    assert!(stderr(&output).contains("is lost"), "{}", stderr(&output));
    assert!(goodbye.exists(), "the command had no chance to say goodbye");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_that_is_lost_because_its_holder_stood_still_does_not_blame_the_cluster() {
    let cluster = Cluster::start(1).await;
    let mut holder = cluster.cli_at(&cluster.endpoints());
    holder.args(["lock", "job", "--ttl", "3s", "--", "sh", "-c", "echo begun; exec sleep 600"]);
    let mut holder = holder.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    assert_eq!(lines_of(&mut holder).recv_timeout(DEADLINE).unwrap(), "begun");
    signal(&holder, Signal::STOP);
    eventually("the lock to be free", async || {
        (expect(&cluster.cli(&["scan", "--prefix", "job/@", "--count"]), 0).trim() == "0").then_some(())
    })
    .await;
    signal(&holder, Signal::CONT);
    let output = tokio::task::spawn_blocking(move || holder.wait_with_output().unwrap()).await.unwrap();
    expect(&output, 5);
    let said = stderr(&output);
    assert!(said.contains("was paused for") && !said.contains("endpoint"), "{said}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_interrupt_that_is_sent_to_the_holder_alone_reaches_its_command() {
    let cluster = Cluster::start(1).await;
    for (sent, name) in [(Signal::INT, "INT"), (Signal::QUIT, "QUIT")] {
        let script = format!("trap 'echo caught; exit 7' {name}; echo begun; while true; do sleep 0.05; done");
        let mut holder = cluster.cli_at(&cluster.endpoints());
        holder.args(["lock", "job", "--", "sh", "-c", &script]).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut holder = holder.spawn().unwrap();
        let lines = lines_of(&mut holder);
        assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "begun");
        signal(&holder, sent);
        assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "caught");
        let output = tokio::task::spawn_blocking(move || holder.wait_with_output().unwrap()).await.unwrap();
        expect(&output, 7);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_gets_sigterm_when_the_holder_of_its_lock_is_killed() {
    let cluster = Cluster::start(1).await;
    let goodbye = cluster.folder.path().join("goodbye");
    let script = format!("trap 'touch {}; exit' TERM; echo begun; while true; do sleep 0.05; done", goodbye.display());
    let mut holder = cluster.cli_at(&cluster.endpoints());
    holder.args(["lock", "job", "--", "sh", "-c", &script]).stdout(Stdio::piped());
    let mut holder = holder.spawn().unwrap();
    assert_eq!(lines_of(&mut holder).recv_timeout(DEADLINE).unwrap(), "begun");
    holder.kill().unwrap();
    holder.wait().unwrap();
    eventually("the command to say goodbye", async || goodbye.exists().then_some(())).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn whatever_a_command_has_started_ends_before_its_lock_is_free() {
    let cluster = Cluster::start(1).await;
    for sent in [Signal::TERM, Signal::HUP] {
        let started = cluster.folder.path().join(format!("started-{}", sent.as_raw()));
        // The shell exits immediately, but the program that it has started ignores the signals.
        let script =
            format!("(trap '' HUP TERM; exec sleep 600) & echo $! >{0}.new; mv {0}.new {0}; wait", started.display());
        let mut holder = cluster.cli_at(&cluster.endpoints());
        holder.args(["lock", "job", "--grace", "200ms", "--", "sh", "-c", &script]).stderr(Stdio::null());
        let mut holder = holder.spawn().unwrap();
        let pid: u32 = eventually("the command to run", async || std::fs::read_to_string(&started).ok())
            .await
            .trim()
            .parse()
            .unwrap();
        signal(&holder, sent);
        let ended = tokio::task::spawn_blocking(move || holder.wait().unwrap()).await.unwrap();
        assert_eq!(ended.code(), Some(128 + sent.as_raw()));
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        assert!(stat.is_empty() || stat.contains(") Z "), "it goes on: {stat}");
        expect(&cluster.cli(&["lock", "job", "--try", "--", "true"]), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_does_not_heed_what_ends_it_has_the_grace_and_no_more() {
    let cluster = Cluster::start(1).await;
    for sent in [Signal::TERM, Signal::HUP] {
        let mut holder = cluster.cli_at(&cluster.endpoints());
        let script = "trap 'echo caught' HUP TERM; (trap '' HUP TERM; exec sleep 600) & echo begun; while true; do sleep 0.05; done";
        holder.args(["lock", "job", "--grace", "1s", "--", "sh", "-c", script]);
        let mut holder = holder.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        let lines = lines_of(&mut holder);
        assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "begun");
        signal(&holder, sent);
        assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "caught");
        // A second signal does not extend the grace period.
        signal(&holder, sent);
        let ended = eventually("the command to be ended", || std::future::ready(holder.try_wait().unwrap())).await;
        assert_eq!(ended.code(), Some(128 + Signal::KILL.as_raw()));
        let output = holder.wait_with_output().unwrap();
        assert!(stderr(&output).contains("within 1s"), "{}", stderr(&output));
        expect(&cluster.cli(&["lock", "job", "--try", "--", "true"]), 0);
    }
}

/// For example, a shell that only drops the current line and asks for the next one.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_that_goes_on_after_an_interrupt_may() {
    let cluster = Cluster::start(1).await;
    let mut holder = cluster.cli_at(&cluster.endpoints());
    let script = "trap 'echo caught' INT; echo begun; until read line; do :; done; sleep 0.5; echo \"$line\"";
    holder.args(["lock", "job", "--grace", "0s", "--", "sh", "-c", script]);
    let mut holder = holder.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let lines = lines_of(&mut holder);
    assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "begun");
    signal(&holder, Signal::INT);
    assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "caught");
    holder.stdin.take().unwrap().write_all(b"more\n").unwrap();
    assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "more");
    let ended = eventually("the command to end", || std::future::ready(holder.try_wait().unwrap())).await;
    assert!(ended.success());
}

/// Both commands wait until the servers are up, as a put does. The TTL of their leases starts only
/// then.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_and_an_election_can_be_asked_for_before_the_servers_are_up() {
    let mut cluster = Cluster::provision(1);
    let begun = |arguments: &[&str]| {
        let mut command = cluster.cli_at(&cluster.endpoints());
        command.args(arguments).args(["--ttl", "1s", "--timeout", "60s"]);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap()
    };
    let began = Instant::now();
    let mut waiting = [begun(&["lock", "job"]), begun(&["elect", "leader", "me"])];
    eventually("their time to live", async || (began.elapsed() > Duration::from_secs(2)).then_some(())).await;
    cluster.start_all().await;
    for child in &mut waiting {
        let token = lines_of(child).recv_timeout(DEADLINE);
        if token.is_err() {
            child.kill().unwrap();
            let mut said = String::new();
            child.stderr.take().unwrap().read_to_string(&mut said).unwrap();
            panic!("there is no token: {said}");
        }
        signal(child, Signal::INT);
        assert!(child.wait().unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn who_has_a_lock_is_known_by_user_host_and_process() {
    let cluster = Cluster::start(1).await;
    let own = client::describe_holder();
    let (who, _) = own.split_once(", process ").unwrap();
    for command in ["lock", "elect"] {
        let mut holder = cluster.cli_at(&cluster.endpoints());
        holder.args([command, "job"]).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut holder = holder.spawn().unwrap();
        lines_of(&mut holder).recv_timeout(DEADLINE).unwrap();
        let described = format!("{who}, process {}, since 20", holder.id());
        for timeout in [&["--try"][..], &["--wait", "50ms"]] {
            let tried = cluster.cli(&[&["lock", "job"], timeout].concat());
            expect(&tried, 4);
            assert!(stderr(&tried).contains(&described), "{described} is missing in {}", stderr(&tried));
        }
        signal(&holder, Signal::INT);
        assert!(holder.wait().unwrap().success());
    }
    // Programs can choose this value, and older clients write a different value.
    let guard = cluster.client().lock(Lock::new("job").value("process 304")).await.unwrap();
    let tried = cluster.cli(&["lock", "job", "--try"]);
    assert!(stderr(&tried).contains("is held by process 304 ("), "{}", stderr(&tried));
    guard.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn whoever_loses_its_terminal_leaves_the_line_at_once() {
    let cluster = Cluster::start(1).await;
    let places = |wanted: &'static str| {
        let cluster = &cluster;
        eventually("the line to be as long as that", move || async move {
            (expect(&cluster.cli(&["scan", "--prefix", "job/@", "--count"]), 0).trim() == wanted).then_some(())
        })
    };
    // The time to live is longer than the test, so no lease expires by itself.
    let begun = |command: &str| {
        let mut child = cluster.cli_at(&cluster.endpoints());
        child.args([command, "job", "--ttl", "10m"]).stdout(Stdio::null()).stderr(Stdio::null());
        child.spawn().unwrap()
    };
    for command in ["lock", "elect"] {
        let mut holder = begun(command);
        places("1").await;
        let mut waiting = begun(command);
        places("2").await;
        signal(&waiting, Signal::HUP);
        assert_eq!(waiting.wait().unwrap().code(), Some(130));
        places("1").await;
        signal(&holder, Signal::HUP);
        assert!(holder.wait().unwrap().success());
        places("0").await;
    }
}

/// `nohup` makes a program ignore SIGHUP, and the commands that the program runs inherit that.
#[tokio::test(flavor = "multi_thread")]
async fn a_lock_under_nohup_outlives_its_terminal_and_so_does_its_command() {
    let cluster = Cluster::start(1).await;
    let own = cluster.cli_at(&cluster.endpoints());
    let mut nohup = std::process::Command::new("nohup");
    nohup.arg(own.get_program()).envs(own.get_envs().filter_map(|(name, value)| Some((name, value?))));
    nohup.args(["lock", "job", "--", "sh", "-c", "echo begun; read line; kill -HUP $$; echo \"$line\""]);
    let mut holder = nohup.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let lines = lines_of(&mut holder);
    assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "begun");
    signal(&holder, Signal::HUP);
    holder.stdin.take().unwrap().write_all(b"still here\n").unwrap();
    assert_eq!(lines.recv_timeout(DEADLINE).unwrap(), "still here");
    assert!(holder.wait().unwrap().success());
}

/// Commands such as `lock` catch signals to clean up. In the shell, the handlers stay installed
/// after the command has exited, and must not keep later signals from terminating the process.
#[tokio::test(flavor = "multi_thread")]
async fn a_signal_ends_a_script_of_the_shell_whatever_ran_before() {
    let cluster = Cluster::start(1).await;
    expect(&cluster.cli(&["put", "k", "v"]), 0);
    for sent in [Signal::INT, Signal::TERM, Signal::HUP] {
        let mut shell = cluster.cli_at(&cluster.endpoints());
        shell.arg("shell").stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::null());
        let mut shell = shell.spawn().unwrap();
        shell.stdin.take().unwrap().write_all(b"lock job -- true\nwatch k --from-rev 1\n").unwrap();
        assert_eq!(lines_of(&mut shell).recv_timeout(DEADLINE).unwrap(), "put\tk\tv");
        signal(&shell, sent);
        let ended = eventually("the shell to end", || std::future::ready(shell.try_wait().unwrap())).await;
        assert_eq!(ended.signal(), Some(sent.as_raw()));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn the_next_candidate_leads_when_the_leader_is_killed() {
    let cluster = Cluster::start(3).await;
    let candidate = |value: &str| {
        let mut command = cluster.cli_at(&cluster.endpoints());
        command.args(["elect", "job", value, "--ttl", "3s"]).stdout(Stdio::piped()).stderr(Stdio::null());
        command.spawn().unwrap()
    };
    let mut observer = cluster
        .cli_at(&cluster.endpoints())
        .args(["elect", "job", "--observe", "-o", "json"])
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let observed = lines_of(&mut observer);
    assert_eq!(observed.recv_timeout(DEADLINE).unwrap(), "null");
    let mut first = candidate("one");
    let first_token: u64 = lines_of(&mut first).recv_timeout(DEADLINE).unwrap().parse().unwrap();
    let leader: Value = serde_json::from_str(&observed.recv_timeout(DEADLINE).unwrap()).unwrap();
    assert_eq!((&leader["value"], &leader["token"]), (&Value::from("one"), &Value::from(first_token)));
    let mut second = candidate("two");
    let elected = lines_of(&mut second);
    first.kill().unwrap();
    first.wait().unwrap();
    let second_token: u64 = elected.recv_timeout(DEADLINE).unwrap().parse().unwrap();
    assert!(second_token > first_token);
    // Between the two leaders, the observer may report that there is no leader.
    let seen = std::iter::from_fn(|| observed.recv_timeout(DEADLINE).ok());
    let next = seen.map(|line| serde_json::from_str::<Value>(&line).unwrap()).find(|leader| !leader.is_null());
    assert_eq!(next.unwrap()["value"], "two");
    for mut child in [second, observer] {
        signal(&child, Signal::INT);
        assert!(child.wait().unwrap().success());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_user_who_cannot_see_the_keys_of_etcd_clients_is_warned() {
    let cluster = Cluster::start(1).await;
    cluster.sh("raftkv-cli role add jobs
        raftkv-cli role grant jobs read-write --prefix narrow/@
        raftkv-cli role grant jobs read-write --prefix whole/
        raftkv-cli user add worker --role jobs
        raftkv-cli user certificate worker --ca-dir out/ca --out worker
        raftkv-cli auth enable --become-root");
    let lock = |name| format!("raftkv-cli --cert worker/client.crt --key worker/client.key lock {name} -- true");
    cluster.says(&lock("narrow"), 0, "does not exclude etcd clients");
    assert!(!cluster.sh(&format!("{} 2>&1", lock("whole"))).contains("etcd"));
}
