//! Runs tests on the test bed, if they need more than loopback.

use super::{Cluster, TestNode, cli_binary, stderr};
use harness::testbed;
pub use harness::testbed::{CLIENT, Fault, LOG_THREADS, Machine, TESTBED};

pub const CLIENT_PORT: u16 = 7420;
pub const PEER_PORT: u16 = 7421;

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
        if testbed::is_inside() {
            return Some(Bed(()));
        }
        let mut command = testbed::enter(&[&["-calls=sync"], options].concat()).unwrap();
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
