//! A cluster of real processes for tests, with real certificates and disks, and with `kill -9`.

#![allow(unreachable_pub, reason = "all tests share this module")]

pub mod bed;
pub mod damage;
pub mod help;
pub mod https;
pub mod load;
mod programs;
pub mod prometheus;
pub mod shell;
pub(crate) mod stalled;

pub use programs::{RAFTKV, cli_binary, tool, with_mount};

use bed::Machine;
use harness::Process;
use raftkv::config::{Configuration, FILE_NAME};
use raftkv::http::fetch_status;
use raftkv::launch;
use raftkv::status::NodeStatus;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::process::ExitStatusExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Output, Stdio};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Long enough for a busy machine. A test that reaches it has failed.
pub const DEADLINE: Duration = Duration::from_secs(60);

/// The longest pause between two checks of a condition. Each check costs the nodes processor time,
/// which concurrent tests need.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Waits until `condition` returns a value. At the deadline, fails the test and names what it was
/// waiting for.
pub async fn eventually<T, F: Future<Output = Option<T>>>(what: &str, mut condition: impl FnMut() -> F) -> T {
    let started = Instant::now();
    let deadline = started + DEADLINE;
    loop {
        if let Some(value) = condition().await {
            return value;
        }
        assert!(Instant::now() < deadline, "after {} s still waiting for {what}", DEADLINE.as_secs());
        tokio::time::sleep((started.elapsed() / 8).clamp(Duration::from_millis(20), POLL_INTERVAL)).await;
    }
}

/// A node: its directory and, while it runs, its process.
pub struct TestNode {
    pub name: String,
    pub folder: PathBuf,
    pub config: Configuration,
    pub child: Option<Process>,
    /// The machine of the test bed, unless the node runs on loopback.
    pub machine: Option<Machine>,
}

impl TestNode {
    /// Takes over the directory of a node that is not running.
    pub fn at(name: &str, folder: PathBuf) -> TestNode {
        let config = Configuration::load(&folder.join(FILE_NAME)).unwrap();
        let mut node = TestNode { name: name.to_owned(), folder, config, child: None, machine: None };
        // Every start tests whether a few segments could be allocated. With the default size, that
        // would be much of the suite's work. Release builds keep the default, because they are measured.
        if cfg!(debug_assertions) {
            node.set_storage("log_segment_mib", 4);
        }
        node
    }

    /// Changes a setting in the section `[storage]` of the node's configuration file.
    pub fn set_storage(&mut self, key: &str, value: i64) {
        self.set("storage", key, value);
    }

    /// Changes a setting in the configuration file, for the next start.
    pub fn set(&mut self, table: &str, key: &str, value: impl Into<toml_edit::Value>) {
        let path = self.folder.join(FILE_NAME);
        let mut document: toml_edit::DocumentMut = fs::read_to_string(&path).unwrap().parse().unwrap();
        document[table][key] = toml_edit::value(value);
        fs::write(&path, document.to_string()).unwrap();
        self.config = Configuration::load(&path).unwrap();
    }

    pub fn start(&mut self) {
        self.start_with(self.machine.map_or_else(|| Command::new(RAFTKV), |machine| machine.command(RAFTKV)));
    }

    /// Starts the node with a command that accepts the server's arguments.
    pub fn start_with(&mut self, command: Command) {
        assert!(self.child.is_none(), "{} runs already", self.name);
        self.child = Some(harness::node::start(command, &self.folder).unwrap());
    }

    /// Sends SIGKILL, and waits until the process has ended.
    pub fn kill(&mut self) {
        let status = self.child.take().expect("it runs").kill();
        assert_eq!(status.signal(), Some(9), "{} had ended by itself ({status}):\n{}", self.name, self.log());
    }

    /// Sends SIGSTOP, and waits until all threads of the process are stopped.
    pub async fn pause(&self) {
        self.signal(rustix::process::Signal::STOP);
        let tasks = format!("/proc/{}/task", self.child.as_ref().expect("it runs").id());
        eventually("the process to stand still", || async {
            let stopped = |task: fs::DirEntry| {
                let stat = fs::read_to_string(task.path().join("stat")).unwrap_or_default();
                stat.rsplit_once(") ").is_some_and(|(_, rest)| rest.starts_with('T'))
            };
            fs::read_dir(&tasks).ok()?.filter_map(Result::ok).all(stopped).then_some(())
        })
        .await;
    }

    /// Sends SIGCONT.
    pub fn resume(&self) {
        self.signal(rustix::process::Signal::CONT);
    }

    /// Sends SIGTERM, and waits until the process has ended.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(rustix::process::Signal::TERM);
        self.wait()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: rustix::process::Signal) {
        self.child.as_ref().expect("it runs").signal(signal).unwrap();
    }

    /// Waits until the process ends by itself.
    pub fn wait(&mut self) -> ExitStatus {
        self.child.take().expect("it runs").wait().unwrap()
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// Waits until the node's log contains these words.
    pub async fn logs(&self, words: &str) {
        let deadline = Instant::now() + DEADLINE;
        while !self.log().contains(words) {
            assert!(Instant::now() < deadline, "no \"{words}\" in the log of {}:\n{}", self.name, self.log());
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    pub async fn status(&self) -> Option<NodeStatus> {
        fetch_status(self.status_page()).await
    }

    fn status_page(&self) -> SocketAddr {
        let page = self.config.node.listen_http.unwrap();
        self.machine.map_or(page, |machine| (machine.address(), page.port()).into())
    }

    pub fn machine(&self) -> Machine {
        self.machine.expect("the test bed has provisioned the node")
    }

    pub fn client_address(&self) -> &str {
        &self.config.own_member().client
    }

    pub fn data(&self) -> PathBuf {
        self.config.node.data_dir.clone()
    }
}

/// A provisioned cluster.
pub struct Cluster {
    pub nodes: Vec<TestNode>,
    pub folder: TempDir,
}

impl Cluster {
    /// Provisions a cluster with `raftkv init`, and starts nothing.
    pub fn provision(count: u16) -> Cluster {
        Cluster::provision_with(count, &[])
    }

    /// Provisions a cluster with more arguments for `raftkv init`.
    pub fn provision_with(count: u16, arguments: &[&str]) -> Cluster {
        // This may compile, which must not happen while a test is waiting for a deadline.
        cli_binary();
        let folder = tempfile::Builder::new().prefix("raftkv-test-").tempdir().unwrap();
        let out = folder.path().join("out");
        harness::node::init(RAFTKV.as_ref(), &out, &harness::node::free_addresses(count).unwrap(), arguments).unwrap();
        let nodes = (1..=count)
            .map(|number| {
                let name = format!("n{number}");
                TestNode::at(&name, out.join(&name))
            })
            .collect();
        Cluster { nodes, folder }
    }

    /// Provisions a cluster, and calls [`start_all`](Self::start_all).
    pub async fn start(count: u16) -> Cluster {
        let mut cluster = Cluster::provision(count);
        cluster.start_all().await;
        cluster
    }

    /// Starts all nodes. Waits until they agree on a leader, and use the newest format that their
    /// configurations allow. A new cluster accepts writes earlier, but without sessions, so a write
    /// that met a fault could not be retried.
    pub async fn start_all(&mut self) {
        for node in &mut self.nodes {
            node.start();
        }
        self.agreed_leader().await;
        let allowed = |node: &TestNode| Configuration::load(&node.folder.join(FILE_NAME)).unwrap().node.format_max;
        let format = self.nodes.iter().map(allowed).min().unwrap();
        for node in &self.nodes {
            eventually("the newest format", async || node.status().await.filter(|it| it.format >= format)).await;
        }
    }

    /// Like [`start`](Self::start), for a cluster in which every client may do everything.
    pub async fn start_open(count: u16) -> Cluster {
        let cluster = Cluster::start(count).await;
        cluster.disable_access_control().await;
        cluster
    }

    pub async fn disable_access_control(&self) {
        self.client().change_access(client::AccessChange::Disable).await.unwrap();
    }

    pub fn out(&self) -> PathBuf {
        self.folder.path().join("out")
    }

    /// Waits until all running nodes follow the same leader. Returns its position.
    pub async fn agreed_leader(&mut self) -> usize {
        let deadline = Instant::now() + DEADLINE;
        loop {
            self.assert_running();
            if let Some(leader) = self.leader_now().await {
                return leader;
            }
            assert!(Instant::now() < deadline, "no leader that all follow\n{}", self.logs());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn leader_now(&self) -> Option<usize> {
        let mut statuses = Vec::new();
        for (position, node) in self.nodes.iter().enumerate().filter(|(_, node)| node.child.is_some()) {
            statuses.push((position, node.status().await?));
        }
        let (position, leader) = statuses.iter().find(|(_, status)| status.role == "leader")?;
        let follows = |status: &NodeStatus| status.leader == Some(leader.node) && status.term == leader.term;
        statuses.iter().all(|(_, status)| follows(status)).then_some(*position)
    }

    /// Fails the test if a node has ended by itself.
    pub fn assert_running(&mut self) {
        self.nodes.iter_mut().flat_map(|node| &mut node.child).try_for_each(Process::check_running).unwrap();
    }

    /// Waits until every node has applied the same index, and returns all statuses at that index.
    pub async fn settled(&mut self) -> Vec<NodeStatus> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            self.assert_running();
            let mut statuses = Vec::new();
            for node in &self.nodes {
                statuses.extend(node.status().await);
            }
            let first = statuses.first().map(|status| status.state_applied);
            if statuses.len() == self.nodes.len()
                && statuses
                    .iter()
                    .all(|status| Some(status.state_applied) == first && status.commit == status.state_applied)
            {
                return statuses;
            }
            assert!(Instant::now() < deadline, "nodes do not settle: {statuses:#?}\n{}", self.logs());
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    pub fn logs(&self) -> String {
        let tail = |node: &TestNode| format!("--- {}\n{}", node.name, launch::log_tail(&node.folder.join("log")));
        self.nodes.iter().map(tail).collect()
    }

    /// Returns the client addresses of all nodes, separated by commas.
    pub fn endpoints(&self) -> String {
        self.nodes.iter().map(TestNode::client_address).collect::<Vec<_>>().join(",")
    }

    /// Returns a `raftkv-cli` command with the admin's certificate and these endpoints. Add the
    /// arguments.
    pub fn cli_at(&self, endpoints: &str) -> Command {
        self.as_admin(Command::new(cli_binary()), endpoints)
    }

    /// Like [`cli_at`](Self::cli_at), on a machine of the test bed.
    pub fn cli_on(&self, machine: Machine, endpoints: &str) -> Command {
        self.as_admin(machine.command(cli_binary()), endpoints)
    }

    fn as_admin(&self, mut command: Command, endpoints: &str) -> Command {
        let admin = self.out().join("admin");
        command
            .env("RAFTKV_ENDPOINTS", endpoints)
            .env("RAFTKV_CA", admin.join("ca.crt"))
            .env("RAFTKV_CERT", admin.join("client.crt"))
            .env("RAFTKV_KEY", admin.join("client.key"))
            .stdin(Stdio::null());
        command
    }

    /// Runs `raftkv-cli` against all nodes.
    pub fn cli(&self, arguments: &[&str]) -> Output {
        self.cli_at(&self.endpoints()).args(arguments).output().unwrap()
    }

    /// Runs `raftkv-cli` with the words of `line`, which must succeed. Returns its standard output.
    #[track_caller]
    pub fn run(&self, line: &str) -> String {
        let output = self.cli(&line.split(' ').collect::<Vec<_>>());
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    /// Returns a client whose only endpoint is this node.
    pub fn client_at(&self, node: usize) -> client::Client {
        self.client_with(vec![self.nodes[node].client_address().to_owned()])
    }

    /// Returns a client that knows all nodes.
    pub fn client(&self) -> client::Client {
        self.client_with(self.nodes.iter().map(|node| node.client_address().to_owned()).collect())
    }

    /// Returns a client of the first node, for requests that take seconds on a busy machine.
    pub fn patient_client(&self) -> client::Client {
        let builder = client::Client::builder().endpoints([self.nodes[0].client_address()]);
        builder.credentials(self.credentials()).timeout(DEADLINE).build().unwrap()
    }

    /// Returns a client that knows all nodes and tries this one first.
    pub fn client_from(&self, node: usize) -> client::Client {
        let ordered = (0..self.nodes.len()).map(|offset| (node + offset) % self.nodes.len());
        self.client_with(ordered.map(|node| self.nodes[node].client_address().to_owned()).collect())
    }

    /// Returns the admin's credentials.
    pub fn credentials(&self) -> client::Credentials {
        let admin = self.out().join("admin");
        client::Credentials::load(&client::CredentialPaths {
            authority: admin.join("ca.crt"),
            certificate: admin.join("client.crt"),
            key: admin.join("client.key"),
        })
        .unwrap()
    }

    /// Returns a connection to the node at this position, for raw requests. The client library
    /// would hide refusals and retry by itself.
    pub async fn connection(&self, node: usize) -> transport::ClientConnection {
        let address = self.nodes[node].client_address();
        transport::ClientConnection::connect(address, &self.credentials(), DEADLINE).await.unwrap().0
    }

    fn client_with(&self, endpoints: Vec<String>) -> client::Client {
        client::Client::builder()
            .endpoints(endpoints)
            .credentials(self.credentials())
            .timeout(Duration::from_secs(10))
            .build()
            .unwrap()
    }
}

/// Chooses how much a test does. CI and `make test-all` set `FULL_TESTS`.
pub fn quick_or_full<T>(quick: T, full: T) -> T {
    if std::env::var_os("FULL_TESTS").is_some() { full } else { quick }
}

/// Returns what a command wrote to stderr, for messages of assertions.
pub fn stderr(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// Reads `key` from the state of the node that `client` asks first, even if that node is behind.
pub async fn get_stale(client: &client::Client, key: impl Into<bytes::Bytes>) -> Option<client::KeyValue> {
    let get = client::Get::new(key).level(client::Level::Stale { age_max: None });
    client.get(get).await.unwrap().kv
}
