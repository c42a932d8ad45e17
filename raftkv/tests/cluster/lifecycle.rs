//! Tests how nodes start, stop and transfer leadership.

use crate::common::{Cluster, DEADLINE, RAFTKV, eventually};
use raftkv::config::Configuration;
use raftkv::launch::ports::free_runs_of_three;
use rustix::process::{Pid, getpriority_process};
use std::collections::BTreeSet;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Instant;

#[tokio::test(flavor = "multi_thread")]
async fn a_leader_that_is_stopped_hands_over_and_ends_with_zero() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let term = cluster.nodes[leader].status().await.unwrap().term;
    let status = cluster.nodes[leader].stop();
    assert!(status.success(), "{status}\n{}", cluster.nodes[leader].log());
    let successor = cluster.agreed_leader().await;
    assert_ne!(successor, leader);
    // The term has grown by one: leadership was transferred in a single election, without waiting
    // for a timeout.
    assert_eq!(cluster.nodes[successor].status().await.unwrap().term, term + 1, "{}", cluster.logs());
    assert!(cluster.nodes[leader].log().contains("transferring leadership"), "{}", cluster.nodes[leader].log());
    cluster.client().put(("after", "handover")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn whoever_asks_a_node_that_is_being_stopped_is_answered_by_another() {
    let mut cluster = Cluster::start(3).await;
    let client = cluster.client();
    client.put(("k", "v")).await.unwrap();
    let (stop, reads) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let readers: Vec<_> = (0..64)
        .map(|_| {
            let (client, stop, reads) = (client.clone(), stop.clone(), reads.clone());
            tokio::spawn(async move {
                while !stop.load(Ordering::Relaxed) {
                    client.get("k").await?;
                    reads.fetch_add(1, Ordering::Relaxed);
                }
                Ok::<_, client::Error>(())
            })
        })
        .collect();
    for _ in 0..4 {
        let leader = cluster.agreed_leader().await;
        let before = reads.load(Ordering::Relaxed);
        eventually("reads", async || (reads.load(Ordering::Relaxed) > before + 1_000).then_some(())).await;
        assert!(cluster.nodes[leader].stop().success());
        cluster.nodes[leader].start();
    }
    stop.store(true, Ordering::Relaxed);
    for reader in readers {
        reader.await.unwrap().unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_through_any_node_is_read_through_any_other() {
    let cluster = Cluster::start(3).await;
    for writer in 0..3 {
        let key = format!("key{writer}");
        cluster.client_at(writer).put((key.clone(), "value")).await.unwrap();
        for reader in 0..3 {
            let found = cluster.client_at(reader).get(key.clone()).await.unwrap().kv;
            assert_eq!(found.map(|kv| kv.value).as_deref(), Some(&b"value"[..]), "{key} through node {reader}");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_empty_log_fits_a_retained_size_that_is_no_larger_than_a_segment() {
    let mut cluster = Cluster::provision(1);
    cluster.nodes[0].set_storage("log_segment_mib", 4);
    cluster.nodes[0].set_storage("log_retained_mib", 4);
    cluster.start_all().await;
    let log_bytes = cluster.nodes[0].status().await.unwrap().log_bytes;
    assert!(log_bytes < 4 << 20, "{log_bytes}");
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "slow: make test-all"]
async fn a_follower_too_far_behind_gets_a_snapshot() {
    let mut cluster = Cluster::provision(3);
    for node in &mut cluster.nodes {
        node.set_storage("log_segment_mib", 1);
        node.set_storage("log_retained_mib", 4);
        node.set_storage("write_buffer_mib", 4);
    }
    cluster.start_all().await;
    let leader = cluster.agreed_leader().await;
    let behind = (leader + 1) % 3;
    cluster.nodes[behind].kill();
    // The follower has at most the entries that the leader has now, and needs the next one.
    let needed = cluster.nodes[leader].status().await.unwrap().log_last + 1;
    let client = cluster.client();
    // Several times the size that the log keeps. The values do not compress, because the size of the
    // state on disk limits how much of its log the leader keeps for the follower.
    let mut tasks = tokio::task::JoinSet::new();
    for writer in 0..8u32 {
        let client = client.clone();
        tasks.spawn(async move {
            for number in 0..50u32 {
                let mut value = vec![0u8; 60_000];
                rand::fill(&mut value[..]);
                client.put((format!("key{writer}/{number}"), value)).await.unwrap();
            }
        });
    }
    while let Some(done) = tasks.join_next().await {
        done.unwrap();
    }
    let leader = cluster.agreed_leader().await;
    let started = Instant::now();
    loop {
        let status = cluster.nodes[leader].status().await.unwrap();
        if status.log_first > needed {
            break;
        }
        assert!(started.elapsed() < DEADLINE, "the log is never compacted: {status:#?}");
        client.put(("more", vec![5; 60_000])).await.unwrap();
    }
    // The follower is paused during the transfer, as if it were behind a slow link, and writes
    // continue.
    cluster.nodes[behind].start();
    cluster.nodes[behind].logs("a snapshot has arrived").await;
    cluster.nodes[behind].pause().await;
    for _ in 0..100 {
        client.put(("more", vec![5; 60_000])).await.unwrap();
        crate::common::load::pace().await;
    }
    cluster.nodes[behind].resume();
    let statuses = cluster.settled().await;
    assert_eq!(cluster.nodes[behind].log().matches("a snapshot has arrived").count(), 1, "{}", cluster.logs());
    assert!(statuses.iter().all(|status| status.state_hash == statuses[0].state_hash), "{statuses:#?}");
    let found = crate::common::get_stale(&cluster.client_at(behind), "key7/49").await;
    assert_eq!(found.map(|kv| kv.value.len()), Some(60_000));
}

/// Returns the processes whose command line contains `folder`.
fn processes_of(folder: &std::path::Path) -> Vec<u32> {
    let name = folder.as_os_str().as_encoded_bytes();
    std::fs::read_dir("/proc")
        .unwrap()
        .filter_map(Result::ok)
        .filter_map(|entry| entry.file_name().to_str()?.parse::<u32>().ok())
        .filter(|pid| {
            let command = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            command.windows(name.len()).any(|part| part == name)
        })
        .collect()
}

/// Starts `raftkv demo`, and returns what it prints until its nodes are up.
fn start_demo(dir: &std::path::Path) -> (Child, String) {
    let mut demo = Command::new(RAFTKV)
        .args(["demo", "--base-port", "0", "--dir"])
        .arg(dir)
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut said = String::new();
    let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines().map(Result::unwrap);
    let is_up = lines
        .by_ref()
        .inspect(|line| said.extend([line, "\n"]))
        .any(|line| line.contains("Press Ctrl-C to stop the demo"));
    assert!(is_up, "the demo ended before it greeted: {said}");
    // The demo continues to print. Keep reading, or it would fail on a closed pipe.
    std::thread::spawn(move || lines.for_each(drop));
    (demo, said)
}

fn interrupt(mut process: Child) {
    rustix::process::kill_process(Pid::from_child(&process), rustix::process::Signal::INT).unwrap();
    process.wait().unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_demo_goes_by_the_members_of_its_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("demo");
    let (demo, _) = start_demo(&dir);
    let cli = |arguments: &str| {
        let script =
            format!(". '{}/env' && exec '{}' {arguments}", dir.display(), crate::common::cli_binary().display());
        let output = Command::new("sh").args(["-c", &script]).output().unwrap();
        assert!(output.status.success(), "{arguments}: {}", crate::common::stderr(&output));
    };
    let port = free_runs_of_three(1).unwrap()[0];
    let (peer, path) = (port + 1, dir.display());
    cli(&format!(
        "--timeout 20s member add n4 --client 127.0.0.1:{port} --peer 127.0.0.1:{peer} --ca-dir '{path}/ca' --out '{path}/n4'"
    ));
    let added =
        Command::new(RAFTKV).args(["start", "--dir"]).arg(dir.join("n4")).stderr(Stdio::null()).spawn().unwrap();
    cli("--timeout 30s member promote n4");
    let first = Configuration::load(&dir.join("n1/raftkv.toml")).unwrap().own_member().client.clone();
    cli("--timeout 30s member remove n1");
    let endpoints = || async {
        let env = std::fs::read_to_string(dir.join("env")).unwrap();
        (env.contains(&format!("127.0.0.1:{port}")) && !env.contains(&first)).then_some(())
    };
    crate::common::eventually("the env file to follow the members", endpoints).await;
    interrupt(added);
    interrupt(demo);

    let (demo, said) = start_demo(&dir);
    let removed = dir.join("n1").display().to_string();
    assert!(said.contains(&format!("{removed} can be deleted")) && said.contains("3 nodes are running"), "{said}");
    assert!(said.contains("n4   clients"), "{said}");
    assert_eq!((processes_of(&dir).len(), processes_of(&dir.join("n1")).len()), (4, 0), "the demo and three nodes");
    assert!(endpoints().await.is_some(), "the env file has the members");
    cli("put greeting hello");
    interrupt(demo);
}

#[test]
fn the_demo_leaves_nothing_running_however_it_ends() {
    // Make sure that the default port is taken, by this test or by another program. Without
    // `--base-port`, the demo then has to choose other ports.
    let _taken = std::net::UdpSocket::bind("127.0.0.1:7420");
    for (signal, ports) in [
        (rustix::process::Signal::INT, &["--base-port", "0"][..]),
        (rustix::process::Signal::HUP, &[]),
        (rustix::process::Signal::KILL, &[]),
    ] {
        let folder = tempfile::tempdir().unwrap();
        let dir = folder.path().join("demo");
        let mut demo = Command::new(RAFTKV)
            .args([&["demo"], ports, &["--dir"]].concat())
            .arg(&dir)
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains("Press Ctrl-C to stop the demo")), "the demo ended before it greeted");
        assert!(dir.join("env").exists());
        assert_eq!(processes_of(&dir).len(), 4, "the demo and three nodes");
        rustix::process::kill_process(Pid::from_child(&demo), signal).unwrap();
        demo.wait().unwrap();
        let killed = Instant::now();
        while !processes_of(&dir).is_empty() {
            assert!(killed.elapsed() < DEADLINE, "left running after {signal:?}: {:?}", processes_of(&dir));
            std::thread::yield_now();
        }
    }
}

#[test]
fn a_demo_under_nohup_outlives_its_terminal() {
    let folder = tempfile::tempdir().unwrap();
    let dir = folder.path().join("demo");
    let mut demo = Command::new("nohup")
        .args([RAFTKV, "demo", "--nodes", "1", "--base-port", "0", "--dir"])
        .arg(&dir)
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    let mut lines = BufReader::new(demo.stdout.take().unwrap()).lines().map(Result::unwrap);
    assert!(lines.any(|line| line.contains("Press Ctrl-C to stop the demo")), "the demo ended before it greeted");
    let ignores_hang_ups = |process: &u32| {
        let status = std::fs::read_to_string(format!("/proc/{process}/status")).unwrap();
        let ignored = status.lines().find_map(|line| line.strip_prefix("SigIgn:")).unwrap().trim();
        u64::from_str_radix(ignored, 16).unwrap() & 1 == 1
    };
    let ignoring: Vec<bool> = processes_of(&dir).iter().map(ignores_hang_ups).collect();
    rustix::process::kill_process(Pid::from_child(&demo), rustix::process::Signal::INT).unwrap();
    assert!(demo.wait().unwrap().success());
    assert_eq!(ignoring, [true, true], "the demo and its node");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_port_in_use_is_named_before_anything_is_written() {
    let mut cluster = Cluster::provision(1);
    let node = &mut cluster.nodes[0];
    let files = |node: &crate::common::TestNode| {
        let entries =
            std::fs::read_dir(&node.folder).unwrap().chain(std::fs::read_dir(node.data()).into_iter().flatten());
        let names = entries.map(|entry| entry.unwrap().file_name()).filter(|name| name != "log");
        names.collect::<BTreeSet<_>>()
    };
    let before = files(node);
    let address = node.config.node.listen_api.unwrap();
    let taken = std::net::TcpListener::bind(address).unwrap();
    node.start();
    let ended = node.wait();
    let log = node.log();
    assert!(!ended.success() && log.contains(&address.to_string()) && log.contains("node.listen_api"), "{log}");
    assert_eq!(files(node), before);
    drop(taken);
    cluster.start_all().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn no_thread_that_requests_wait_for_has_a_lower_priority() {
    let cluster = Cluster::start(1).await;
    let tasks = format!("/proc/{}/task", cluster.nodes[0].child.as_ref().unwrap().id());
    let priority = |task: std::fs::DirEntry| {
        let name = std::fs::read_to_string(task.path().join("comm")).ok()?;
        let id = Pid::from_raw(task.file_name().to_str()?.parse().ok()?);
        Some((name.trim().to_owned(), getpriority_process(id).ok()?))
    };
    let priorities = |name: &str| -> BTreeSet<i32> {
        let threads = std::fs::read_dir(&tasks).unwrap().filter_map(|task| priority(task.ok()?));
        threads.filter(|thread| thread.0 == name).map(|thread| thread.1).collect()
    };
    let nice = getpriority_process(None).unwrap();
    for name in ["raftkv-flush", "rocksdb:low", "rocksdb:high", "raftkv-log", "raftkv-apply", "raftkv-reads"] {
        let has_priority = async || (priorities(name) == BTreeSet::from([nice])).then_some(());
        eventually(&format!("the nice value {nice} for {name}"), has_priority).await;
    }
}
