//! Checks the files in `deploy/` with systemd's own tools: the unit must pass verification without
//! a warning and be as isolated as required here, and the definition of the account must be valid.
//! `make test-runbooks` installs all of them on real machines.

use crate::common::{Cluster, DEADLINE, RAFTKV};
use raftkv::config::{Configuration, LoggingConfig, StorageConfig};
use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::net::UnixDatagram;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

/// The highest exposure that is allowed for the unit, in tenths, as `systemd-analyze security
/// --threshold` expects it.
const EXPOSURE_TENTHS_MAX: u32 = 15;

/// Keys that have a default, as the sample configuration says.
const DEFAULTED_KEYS: &[&str] = &[
    "key_bytes_max",
    "value_bytes_max",
    "election_timeout_ms",
    "heartbeat_interval_ms",
    "data_dir",
    "listen_client",
    "listen_peer",
    "ca",
    "cert",
    "key",
];

/// The path of the server in the unit.
const INSTALLED_SERVER: &str = "/usr/bin/raftkv";

#[test]
fn sample_configuration_is_taken_by_the_server_and_says_the_defaults() {
    let sample = Configuration::load(&deploy("raftkv.toml")).expect("the server takes the sample configuration");
    assert_eq!(sample.storage, StorageConfig::default(), "the sample shows the defaults");
    assert_eq!(sample.logging, LoggingConfig::default(), "the sample shows the defaults");
    let bare: String = fs::read_to_string(deploy("raftkv.toml"))
        .expect("the sample is readable")
        .lines()
        .filter(|line| !DEFAULTED_KEYS.iter().any(|key| line.starts_with(&format!("{key} ="))))
        .map(|line| format!("{line}\n"))
        .collect();
    let bare = Configuration::parse(&bare, Path::new("bare.toml")).expect("keys with a default can be left out");
    assert_eq!(bare.cluster, sample.cluster, "the sample shows the defaults");
    assert_eq!(bare.listen_client(), sample.listen_client(), "the sample shows the defaults");
    assert_eq!(bare.listen_peer(), sample.listen_peer(), "the sample shows the defaults");
}

#[test]
#[ignore = "needs systemd: make test-all"]
fn units_verify_without_a_word() {
    verify("raftkv.service");
    verify("raftkv-backup.service");
    verify("raftkv-backup-follow.service");
}

#[test]
fn continuous_backup_has_the_account_and_the_restrictions_of_the_single_backup() {
    let single = fs::read_to_string(deploy("raftkv-backup.service")).expect("the unit is readable");
    let continuous = fs::read_to_string(deploy("raftkv-backup-follow.service")).expect("the unit is readable");
    let different = ["Description", "After", "Type", "ExecStart", "TimeoutStartSec"];
    for line in single.lines().filter(|line| !line.starts_with('#')) {
        let is_shared = line.split_once('=').is_some_and(|(key, _)| !different.contains(&key));
        assert!(!is_shared || continuous.lines().any(|other| other == line), "the continuous backup lacks {line}");
    }
}

#[test]
fn continuous_backup_restarts_and_does_not_depend_on_the_local_node() {
    let unit = fs::read_to_string(deploy("raftkv-backup-follow.service")).expect("the unit is readable");
    let settings: Vec<&str> = unit.lines().filter(|line| !line.starts_with('#')).collect();
    assert!(settings.contains(&"Restart=always") && settings.contains(&"StartLimitIntervalSec=0"), "{unit}");
    assert!(!settings.iter().any(|line| line.contains("raftkv.service")), "{unit}");
}

fn verify(name: &str) {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    // systemd checks that the program of a unit exists. The server is not installed where the tests
    // run, so the path is replaced.
    let unit = fs::read_to_string(deploy(name)).expect("the unit is readable");
    assert_eq!(unit.matches(INSTALLED_SERVER).count(), 1, "the unit starts {INSTALLED_SERVER} in one place");
    let copy = directory.path().join(name);
    fs::write(&copy, unit.replace(INSTALLED_SERVER, env!("CARGO_BIN_EXE_raftkv"))).expect("the copy is writable");

    let output = run(Command::new("systemd-analyze").args(["verify", "--man=no"]).arg(&copy));
    let words = text_of(&output);
    assert!(output.status.success(), "systemd-analyze verify refuses deploy/{name}:\n{words}");
    // To systemd, a misspelt setting is only a warning, so look at the output as well. It also
    // contains warnings about other units of the machine.
    let about_us: Vec<&str> = words.lines().filter(|line| line.contains("raftkv")).collect();
    assert!(about_us.is_empty(), "systemd-analyze verify warns about deploy/{name}:\n{}", about_us.join("\n"));
}

#[test]
#[ignore = "needs systemd: make test-all"]
fn unit_is_as_closed_as_promised() {
    let output = run(Command::new("systemd-analyze")
        .args(["security", "--offline=true", "--no-pager"])
        .arg(format!("--threshold={EXPOSURE_TENTHS_MAX}"))
        .arg(deploy("raftkv.service")));
    let words = text_of(&output);
    // Compare the number as well: an old systemd that does not know the threshold would always
    // succeed.
    let exposure_tenths = exposure_tenths(&words).unwrap_or_else(|| panic!("no overall exposure level in:\n{words}"));
    assert!(
        exposure_tenths <= EXPOSURE_TENTHS_MAX,
        "deploy/raftkv.service has an exposure of {exposure_tenths} tenths, at most {EXPOSURE_TENTHS_MAX}:\n{words}"
    );
    assert!(output.status.success(), "systemd-analyze security fails on deploy/raftkv.service:\n{words}");
}

#[test]
fn account_is_the_one_the_unit_runs_as() {
    let unit = fs::read_to_string(deploy("raftkv.service")).expect("the unit is readable");
    let account = unit.lines().find_map(|line| line.strip_prefix("User=")).expect("the unit names a user");
    let definition = fs::read_to_string(deploy("raftkv.sysusers")).expect("the account's definition is readable");
    assert!(
        definition.lines().any(|line| line.starts_with(&format!("u {account} "))),
        "deploy/raftkv.sysusers does not create {account}, which deploy/raftkv.service runs as:\n{definition}"
    );
}

#[test]
#[ignore = "needs systemd: make test-all"]
fn systemd_accepts_the_definition_of_the_account() {
    let output = run(Command::new("systemd-sysusers").arg("--dry-run").arg(deploy("raftkv.sysusers")));
    let words = text_of(&output);
    assert!(output.status.success(), "systemd-sysusers refuses deploy/raftkv.sysusers:\n{words}");
    assert!(!words.contains("ignoring"), "systemd-sysusers ignores part of deploy/raftkv.sysusers:\n{words}");
}

#[tokio::test]
async fn a_frozen_node_sends_the_watchdog_no_word() {
    let mut cluster = Cluster::provision(1);
    let path = cluster.folder.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket can be made");
    systemd.set_read_timeout(Some(DEADLINE)).expect("a time limit can be set");
    let mut words = [0; 4096];
    let mut next = |socket: &UnixDatagram| loop {
        match socket.recv(&mut words) {
            // The kernel does not restart a call that has a timeout after a signal such as SIGCHLD.
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            length => break Ok::<_, io::Error>(String::from_utf8_lossy(&words[..length?]).into_owned()),
        }
    };

    let mut command = Command::new(RAFTKV);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "400000");
    cluster.nodes[0].start_with(command);
    assert!(next(&systemd).expect("the node becomes ready").contains("READY=1"));
    for _ in 0..3 {
        assert_eq!(next(&systemd).expect("a node that works sends word").trim(), "WATCHDOG=1");
    }

    cluster.nodes[0].pause().await;
    systemd.set_nonblocking(true).expect("the socket can be changed");
    while next(&systemd).is_ok() {}
    systemd.set_nonblocking(false).expect("the socket can be changed");
    systemd.set_read_timeout(Some(Duration::from_millis(800))).expect("a time limit can be set");
    assert_eq!(next(&systemd).expect_err("a frozen node is silent").kind(), ErrorKind::WouldBlock);

    cluster.nodes[0].resume();
    systemd.set_read_timeout(Some(DEADLINE)).expect("a time limit can be set");
    assert_eq!(next(&systemd).expect("the node goes on").trim(), "WATCHDOG=1");
}

#[tokio::test]
async fn the_reload_of_the_unit_leaves_the_node_running() {
    let mut cluster = Cluster::provision(1);
    let path = cluster.folder.path().join("notify");
    let _systemd = UnixDatagram::bind(&path).expect("a socket can be made");
    let mut command = Command::new(RAFTKV);
    command.env("NOTIFY_SOCKET", &path);
    cluster.nodes[0].start_with(command);
    cluster.agreed_leader().await;

    let unit = fs::read_to_string(deploy("raftkv.service")).expect("the unit is readable");
    let reload = unit.lines().find_map(|line| line.strip_prefix("ExecReload=")).expect("the unit has a reload");
    let pid = cluster.nodes[0].child.as_ref().expect("the node runs").id();
    cluster.sh(&reload.replace("${MAINPID}", &pid.to_string()));
    cluster.nodes[0].logs("keeps running after SIGHUP").await;
    cluster.sh("raftkv-cli put color green");
    assert!(cluster.nodes[0].stop().success());
}

/// Reads "→ Overall exposure level for raftkv.service: 1.1 OK" as 11.
fn exposure_tenths(words: &str) -> Option<u32> {
    let line = words.lines().find(|line| line.contains("Overall exposure level"))?;
    let (whole, tenth) = line.rsplit_once(": ")?.1.split_whitespace().next()?.split_once('.')?;
    Some(whole.parse::<u32>().ok()? * 10 + tenth.parse::<u32>().ok()?)
}

/// Runs one of systemd's tools.
fn run(command: &mut Command) -> Output {
    let output = command.env("LC_ALL", "C").output();
    output.unwrap_or_else(|error| panic!("{command:?} does not start: {error}; run `scripts/setup systemd`"))
}

fn text_of(output: &Output) -> String {
    format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr))
}

fn deploy(file: &str) -> PathBuf {
    PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo runs the test")).join("../deploy").join(file)
}
