//! The client of the test bed, for tests that need more than loopback
//! (`docs/decisions/0039-test-bed.md`). `tests/testbed/bed/protocol.go` describes the faults.

use super::{Cluster, TestNode, cli_binary, stderr, tool};
use serde::Serialize;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::{BufRead, BufReader, Write};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

/// The test bed's program, as the tests inside it see it.
pub const TESTBED: &str = "/run/testbed/testbed";
const SOCKET: &str = "/run/testbed/control";

/// The machine on which the test runs.
pub const CLIENT: Machine = Machine(254);
pub const CLIENT_PORT: u16 = 7420;
pub const PEER_PORT: u16 = 7421;
/// Matches the threads that write the log.
pub const LOG_THREADS: &str = "^raftkv-(log|driver)$";

/// A node serves its status page only on loopback, so its machine forwards the test's requests.
const FORWARD_STATUS_PAGE: &str = "echo 1 >/proc/sys/net/ipv4/conf/eth0/route_localnet
    nft 'table ip page { chain in { type nat hook prerouting priority -100; tcp dport 7422 dnat to 127.0.0.1; }; }'";

/// Shows that the test has its own machines, network and mounts.
pub struct Bed(());

impl Bed {
    /// Runs the current test again in a new test bed with three machines. Returns `Some` in that
    /// process, and `None` in the original process after the test has passed.
    pub fn enter() -> Option<Bed> {
        Bed::enter_with(&[])
    }

    /// Like [`enter`](Self::enter), with options for `testbed run`.
    pub fn enter_with(options: &[&str]) -> Option<Bed> {
        if Path::new(SOCKET).exists() {
            return Some(Bed(()));
        }
        let mut command = Command::new(tool("testbed", "testbed"));
        command.args(["run", "-calls=sync"]).args(options).arg(std::env::current_exe().unwrap());
        command.args(["--ignored", "--exact", std::thread::current().name().unwrap()]);
        let output = command.env("TMPDIR", CLIENT.disk()).output().unwrap();
        // The indentation keeps `scripts/test` from counting the test twice.
        let report = String::from_utf8_lossy(&output.stdout).replace('\n', "\n    ");
        assert!(output.status.success() && report.contains(" 1 passed"), "{report}{}", stderr(&output));
        None
    }

    /// Runs `raftkv init` for `n1` on machine 1 and so on, and leaves the data in the nodes' directories.
    #[expect(clippy::unused_self, reason = "these addresses may belong to somebody else outside the test bed")]
    pub fn init(&self, count: u8) -> Cluster {
        // This may compile, which must not happen while a test is waiting for a deadline.
        cli_binary();
        let mut cluster = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
        let nodes = (1..=count).map(|number| format!(" --node n{number}={}", Machine(number).address()));
        cluster.sh(&format!("raftkv init --dir out{}", nodes.collect::<String>()));
        for number in 1..=count {
            let name = format!("n{number}");
            let mut node = TestNode::at(&name, cluster.out().join(&name));
            node.machine = Some(Machine(number));
            // The tests' HTTPS clients connect to this address.
            node.set("node", "listen_api", node.client_address().to_owned());
            cluster.nodes.push(node);
        }
        cluster
    }

    /// Like [`Cluster::provision`], with each node and its data on a separate machine.
    pub fn provision(&self, count: u8) -> Cluster {
        let mut cluster = self.init(count);
        for node in &mut cluster.nodes {
            let machine = node.machine();
            machine.run(&format!("mv '{}'/* {}; {FORWARD_STATUS_PAGE}", node.data().display(), machine.disk()));
            node.set("node", "data_dir", machine.disk());
        }
        cluster
    }

    /// Like [`Cluster::start`], with each node and its data on a separate machine.
    pub async fn start(&self, count: u8) -> Cluster {
        let mut cluster = self.provision(count);
        cluster.start_all().await;
        cluster
    }
}

/// The number of a machine. All machines see the same files and mounts.
#[derive(Clone, Copy, Serialize)]
pub struct Machine(pub u8);

impl Machine {
    pub fn address(self) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 0, self.0)
    }

    pub fn disk(self) -> String {
        format!("/run/testbed/disk{}", self.0)
    }

    /// Returns a command that becomes the program on this machine.
    pub fn command(self, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new(TESTBED);
        command.args(["exec", &self.0.to_string()]).arg(program);
        command
    }

    /// Like [`command`](Self::command), for a command line in a script.
    pub fn line(self, command: &str) -> String {
        format!("{TESTBED} exec {} {command}", self.0)
    }

    /// Runs a script that must succeed.
    #[track_caller]
    pub fn run(self, script: &str) {
        let output = self.command("sh").args(["-ec", script]).output().unwrap();
        assert!(output.status.success(), "{script}: {}", stderr(&output));
    }

    pub fn disk_fault(self, disk: &Value) -> Fault {
        Fault::start(json!({"machine": self, "disk": disk}))
    }

    pub fn slow_down_log(self, delay: Duration) -> Fault {
        self.disk_fault(&json!({"call": "sync", "thread": LOG_THREADS, "delay_ns": delay.as_nanos()}))
    }

    pub fn hang_syncs(self, threads: &str) -> Fault {
        self.disk_fault(&json!({"call": "sync", "thread": threads, "hang": true}))
    }

    pub fn fill_disk(self) -> Fault {
        Fault::start(json!({"machine": self, "fill": {"leave_mib": 0}}))
    }

    /// Shifts the clock of the programs that start while the fault lasts, until they exit.
    pub fn shift_clock(self, minutes: i64) -> Fault {
        Fault::start(json!({"machine": self, "clock_ns": minutes * 60_000_000_000}))
    }
}

/// A fault that lasts until it is dropped. The test then fails if the fault has had no effect.
#[must_use]
pub struct Fault {
    description: Value,
    connection: UnixStream,
}

impl Fault {
    pub fn link(link: &Value) -> Fault {
        Fault::start(json!({"link": link}))
    }

    fn start(description: Value) -> Fault {
        let connection = UnixStream::connect(SOCKET).expect("the test has called `Bed::enter`");
        let fault = Fault { description, connection };
        fault.send(&fault.description);
        fault
    }

    fn send(&self, message: &Value) {
        (&self.connection).write_all(format!("{message}\n").as_bytes()).unwrap();
        let reply = BufReader::new(&self.connection).lines().next().unwrap().unwrap();
        let reply: Value = serde_json::from_str(&reply).unwrap();
        assert!(reply["error"].is_null(), "{}: {reply}", self.description);
    }
}

impl Drop for Fault {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.send(&json!({"end": true}));
        }
    }
}
