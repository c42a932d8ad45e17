//! Tests the program `compare`: the arguments that it rejects, how it starts processes, and a short
//! run of each store.

use harness::programs::build_beside;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

fn compare() -> Command {
    Command::new(env!("CARGO_BIN_EXE_compare"))
}

fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

#[test]
fn without_etcd_it_says_what_to_install() {
    let output = compare().args(["--only", "etcd"]).env("PATH", "/nonexistent").env_remove("ETCD").output().unwrap();
    assert!(!output.status.success());
    assert!(output.stdout.is_empty());
    assert!(stderr(&output).contains("apt-get install etcd-server"), "{}", stderr(&output));
}

#[test]
fn without_raftkv_it_says_how_to_build_it() {
    let output = compare().args(["--only", "raftkv", "--raftkv-bin", "/nonexistent"]).output().unwrap();
    assert!(!output.status.success());
    assert!(stderr(&output).contains("cargo build --release -p raftkv"), "{}", stderr(&output));
}

#[test]
fn conditions_that_cannot_take_effect_are_refused() {
    for (arguments, advice) in [
        ("--rtt 30ms", "scripts/setup testbed"),
        ("--scenarios distance", "scripts/setup testbed"),
        ("--loss 1% --etcd-endpoints all", "cannot be used with"),
        ("--sync-delay 3ms --scenarios soak", "without --sync-delay"),
        ("--raftkv-memory-mib 256 --only etcd", "does not limit etcd"),
        ("--rtt 30ms --json /dev/shm/results.json", "choose another directory"),
    ] {
        let output = compare().args(arguments.split(' ')).env("XDG_CACHE_HOME", "/nonexistent").output().unwrap();
        assert!(!output.status.success() && stderr(&output).contains(advice), "{arguments}: {output:?}");
    }
}

#[test]
fn the_nodes_do_not_outlive_a_killed_run() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let mut command = short_run("--only raftkv --dir");
    let mut run = command.arg(folder.path()).stderr(Stdio::piped()).spawn().unwrap();
    let mut lines = BufReader::new(run.stderr.take().unwrap()).lines().map(Result::unwrap);
    let nodes = lines.find_map(|line| serde_json::from_str::<[u32; 3]>(line.split_once("processes ")?.1).ok()).unwrap();
    run.kill().and_then(|()| run.wait()).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    // A zombie has no executable.
    while nodes.iter().any(|node| Path::new(&format!("/proc/{node}/exe")).exists()) {
        assert!(Instant::now() < deadline, "some of {nodes:?} are still running");
        std::thread::sleep(Duration::from_millis(20));
    }
}

#[test]
fn scenarios_of_raftkv_give_their_rows_and_leave_nothing_behind() {
    build_beside(env!("CARGO_BIN_EXE_compare"), "raftkv").unwrap();
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let output = compare()
        .args(["--only", "raftkv", "--rounds", "1", "--seconds", "2", "--warmup", "0", "--keys", "100"])
        .args(["--scenarios-only", "--scenarios", "nodes,soak", "--soak-seconds", "5", "--dir"])
        .arg(folder.path())
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    for warning in ["this benchmark is a development build", "raftkv is a development build"] {
        assert_eq!(stderr(&output).contains(warning), cfg!(debug_assertions), "{}", stderr(&output));
    }
    let table = String::from_utf8(output.stdout).unwrap();
    for row in ["| puts/s, five nodes |", "| gets/s, five nodes |", "| longest wait in 5 s", "| the disk's longest"] {
        assert!(table.contains(row), "no {row} in\n{table}");
    }
    assert!(table.contains("|  | raftkv | compared with | ratio (lowest–highest) |\n"), "{table}");
    assert_eq!(std::fs::read_dir(folder.path()).unwrap().count(), 0, "the data directories are still there");
}

#[test]
#[ignore = "needs etcd: make test-all"]
fn a_short_run_of_etcd_gives_a_table_and_leaves_nothing_behind() {
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let json = folder.path().join("results.json");
    let data = folder.path().join("data");
    std::fs::create_dir(&data).unwrap();
    let output = compare()
        .args(["--only", "etcd", "--etcd-tls", "--rounds", "1", "--seconds", "1", "--warmup", "0"])
        .args(["--clients", "1,8", "--keys", "100", "--dir"])
        .arg(&data)
        .arg("--json")
        .arg(&json)
        .output()
        .unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let table = String::from_utf8(output.stdout).unwrap();
    for row in ["| put | 1 |", "| put | 8 |", "| get | 1 |", "| get | 8 |"] {
        assert!(table.contains(row), "no {row} in\n{table}");
    }
    let results: serde_json::Value = serde_json::from_slice(&std::fs::read(json).unwrap()).unwrap();
    let cells = results["cells"].as_array().unwrap();
    assert_eq!(cells.len(), 8);
    for cell in cells {
        assert!(cell["operations"].as_u64().unwrap() > 0 && cell["failures"] == 0, "{cell}");
    }
    assert_eq!(std::fs::read_dir(&data).unwrap().count(), 0, "the data directories are still there");
}

#[test]
#[ignore = "needs testbed, etcd: make test-all"]
fn both_stores_serve_the_go_client_and_a_distant_client() {
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("kubernetes");
    let run = |program: &str, arguments: &[&str]| {
        let output = Command::new(program).args(arguments).current_dir(&source).output().unwrap();
        assert!(output.status.success() && output.stdout.is_empty(), "{program} {arguments:?}: {output:?}");
    };
    let load = Path::new(env!("CARGO_BIN_EXE_compare")).with_file_name("kubernetes-load");
    run("gofmt", &["-l", "."]);
    run("go", &["vet", "."]);
    run("go", &["build", "-buildvcs=false", "-o", load.to_str().unwrap(), "."]);
    for program in ["raftkv", "raftkv-cli"] {
        build_beside(env!("CARGO_BIN_EXE_compare"), program).unwrap();
    }
    let folder = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let output = compare()
        .args([
            "--rounds",
            "1",
            "--scenarios-only",
            "--scenarios",
            "kubernetes-updates,fan-out,keep-alive,mutex,queue,distance,latency,neighbours",
        ])
        .args(["--neighbours", "logins"])
        .args(["--kubernetes-seconds", "2", "--seconds", "1", "--queue-seconds", "1", "--dir"])
        .arg(folder.path())
        .output()
        .unwrap();
    // The load generator fails if a watch misses an event or its previous value.
    assert!(output.status.success(), "{}", stderr(&output));
    let table = String::from_utf8(output.stdout).unwrap();
    for row in [
        "| Kubernetes updates/s |",
        "| CPU per update",
        "| p99 watch lag",
        "| CPU per change to 5,000",
        "| lease keep-alives/s |",
        "| handovers of a mutex/s |",
        "| separate locks/s |",
        "| rounds of a queue/s |",
        "| one put from the CLI",
        "| p50 of gets at the leader, ms |",
        "| p50 of lock handovers at a follower, ms |",
        "| logins | etcd with TLS |",
        "| logins | raftkv |",
    ] {
        assert!(table.contains(row), "no {row} in\n{table}");
    }
}

/// Returns a command that measures the puts of one client for a short time.
fn short_run(options: &str) -> Command {
    build_beside(env!("CARGO_BIN_EXE_compare"), "raftkv").unwrap();
    let mut command = compare();
    command.args("--rounds 1 --seconds 2 --warmup 0 --keys 100 --clients 1 --operations put".split(' '));
    command.args(options.split(' '));
    command
}

#[test]
#[ignore = "needs testbed, etcd: make test-all"]
fn both_stores_wait_for_emulated_links_and_disks() {
    let json = tempfile::NamedTempFile::new_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let output =
        short_run("--rtt 40ms --sync-delay 10ms --bandwidth 100Mbit --json").arg(json.path()).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let table = String::from_utf8(output.stdout).unwrap();
    assert!(table.contains("Emulated: round trip 40 ms, sync delay 10 ms, 100 Mbit/s per node."), "{table}");
    assert!(table.contains("| put beside the leader |") && table.contains("| put beside a follower |"), "{table}");
    let results: serde_json::Value = serde_json::from_reader(json).unwrap();
    assert_eq!(results["settings"]["conditions"]["rtt_us"], 40_000);
    let cells = results["cells"].as_array().unwrap();
    assert_eq!(cells.len(), 4);
    for cell in cells {
        // In etcd, the way to the leader costs another round trip.
        let round_trips = if cell["beside"] == "follower" && cell["store"] == "etcd" { 2 } else { 1 };
        assert!(cell["p50_us"].as_u64().unwrap() >= round_trips * 40_000 + 10_000, "{cell}");
    }
}

#[test]
#[ignore = "needs testbed: make test-all"]
fn scenarios_of_imperfect_links_and_of_auditing_give_their_rows() {
    let scenarios = "--only raftkv --scenarios-only --scenarios paced-puts,reordering,narrow,audit";
    build_beside(env!("CARGO_BIN_EXE_compare"), "raftkv-cli").unwrap();
    let output = short_run(scenarios).output().unwrap();
    assert!(output.status.success(), "{}", stderr(&output));
    let table = String::from_utf8(output.stdout).unwrap();
    for row in ["| p99 of paced puts at a follower", "| no reordering: ", "| peers on TCP: ", "| no auditing: "] {
        assert!(table.contains(row), "no {row} in\n{table}");
    }
}

#[test]
#[ignore = "needs testbed: make test-all"]
fn a_condition_without_an_effect_fails_the_run() {
    let output = short_run("--only raftkv --rtt 20ms --sync-delay 1ms --loss 0.000000000001%").output().unwrap();
    assert!(!output.status.success() && output.stdout.is_empty(), "{output:?}");
    assert!(stderr(&output).contains("--loss had no effect"), "{}", stderr(&output));
}

#[test]
#[ignore = "needs testbed: make test-all"]
fn a_node_that_exceeds_its_memory_limit_fails_the_run() {
    let output = short_run("--only raftkv --raftkv-memory-mib 1").output().unwrap();
    assert!(!output.status.success() && stderr(&output).contains("the kernel killed"), "{output:?}");
}
