//! `raftkv demo`: a whole cluster of real processes on this machine.
//!
//! Each node is this binary, run as `raftkv start`, with real certificates and its own directory.
//! The demo leaves no process behind. On a signal, it stops its nodes and waits for them to exit.
//! If the demo is killed, the kernel kills the nodes (`PR_SET_PDEATHSIG`, which each node requests
//! at its start).

mod members;

use self::members::{
    ExistingCluster, NodeDirectory, find_member, leads, most_recent_status, print_removed, statuses, write_env,
};
use super::{Failure, quoted};
use anyhow::{Context, anyhow, bail};
use client::hang_up::HangUps;
use pki::UNFINISHED;
use raftkv::config::{Configuration, MemberConfig};
use raftkv::launch::log_tail;
use raftkv::launch::ports::{free_runs_of_three, is_free_run_of_three};
use raftkv::provision::{ClusterSettings, NodeSpec, provision, random_cluster_id};
use replica::errors::exit::{UNSAFE, USAGE};
use std::fs;
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};
use storage::identity::{DataDirectory, DirectoryError};
use tokio::signal::unix::{SignalKind, signal};

/// How long the nodes may take to elect a leader.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a node may take to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(15);
/// How often conditions are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How often the members are checked while the cluster runs.
const FOLLOW_INTERVAL: Duration = Duration::from_secs(2);
/// The default number of nodes.
const NODES: u16 = 3;
/// The default client port of the first node.
const BASE_PORT: u16 = 7420;
/// The distance between the ports of two nodes.
const PORT_STRIDE: u16 = 10;

#[derive(clap::Args)]
pub(crate) struct Arguments {
    /// The number of nodes, from 1 to 7 [default: 3]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=7))]
    nodes: Option<u16>,
    /// The directory for the cluster's files; the cluster of an earlier demo in it is reused
    /// [default: a temporary directory, removed on exit]
    #[arg(long)]
    dir: Option<PathBuf>,
    /// The first node's client port; the other nodes follow in steps of ten. 0 picks free ports
    /// [default: 7420, or free ports if 7420 is in use]
    #[arg(long, value_name = "PORT")]
    base_port: Option<u16>,
    /// Also accept HTTP and etcd clients without TLS. This gives every process on this machine full
    /// access
    #[arg(long)]
    plaintext: bool,
}

struct NodeProcess {
    name: String,
    config: Configuration,
    folder: PathBuf,
    child: Child,
    exit_status: Option<ExitStatus>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    // The nodes are killed when the thread that spawned them exits, so everything runs on this
    // thread.
    let runtime =
        tokio::runtime::Builder::new_current_thread().enable_all().build().context("cannot start a runtime")?;
    let (folder, temporary) = match &arguments.dir {
        Some(folder) => (folder.clone(), false),
        None => (std::env::temp_dir().join(format!("raftkv-demo-{}", std::process::id())), true),
    };
    let result = runtime.block_on(demo(arguments, &folder));
    if temporary && folder.exists() {
        fs::remove_dir_all(&folder).with_context(|| format!("cannot remove {}", folder.display()))?;
    }
    result
}

async fn demo(arguments: &Arguments, folder: &Path) -> Result<(), Failure> {
    let mut interrupt = signal(SignalKind::interrupt()).context("cannot listen for SIGINT")?;
    let mut terminate = signal(SignalKind::terminate()).context("cannot listen for SIGTERM")?;
    let mut hang_ups = HangUps::listen().context("cannot listen for SIGHUP")?;
    let mut child_changed = signal(SignalKind::child()).context("cannot listen for SIGCHLD")?;

    let directories = prepare(arguments, folder)?;
    let _lock = lock(folder)?;
    let mut nodes = Vec::new();
    let started = async {
        for directory in directories {
            nodes.extend(start(directory)?);
        }
        if nodes.is_empty() {
            let folder = folder.display();
            return Err(Failure::new(
                UNSAFE,
                anyhow!("the nodes of the cluster in {folder} are already running, or their directories are missing"),
            ));
        }
        let mut members = wait_for_leader(&mut nodes).await?;
        if start_others(folder, &members, &mut nodes)? {
            members = wait_for_leader(&mut nodes).await?;
        }
        write_env(folder, &members, &nodes)?;
        print_text(&greeting(folder, &nodes));
        Ok(members)
    };
    let outcome = tokio::select! {
        outcome = started => outcome,
        _ = interrupt.recv() => Err(anyhow!("interrupted").into()),
        _ = terminate.recv() => Err(anyhow!("terminated").into()),
        () = hang_ups.next() => Err(anyhow!("the terminal was closed").into()),
    };
    let mut members = match outcome {
        Ok(members) => members,
        Err(error) => {
            stop(&mut nodes).await;
            return Err(error);
        }
    };
    let mut poll = tokio::time::interval(FOLLOW_INTERVAL);
    let outcome = loop {
        tokio::select! {
            _ = interrupt.recv() => break Ok(()),
            _ = terminate.recv() => break Ok(()),
            () = hang_ups.next() => break Ok(()),
            _ = child_changed.recv() => {}
            _ = poll.tick() => {}
        }
        let statuses = statuses(&nodes).await;
        if let Some(status) = most_recent_status(&statuses).filter(|status| status.members != members) {
            members.clone_from(&status.members);
            if let Err(failure) = write_env(folder, &members, &nodes) {
                break Err(failure);
            }
        }
        if report_exited(&mut nodes, &members)? {
            break Err(anyhow!("all nodes have exited; their logs are in {}/*/log", folder.display()).into());
        }
    };
    print_text("\nStopping.\n");
    stop(&mut nodes).await;
    outcome
}

/// Locks the directory against a second demo until the returned file is dropped.
fn lock(folder: &Path) -> Result<fs::File, Failure> {
    let directory = fs::File::open(folder).with_context(|| format!("cannot open {}", folder.display()))?;
    match rustix::fs::flock(&directory, rustix::fs::FlockOperation::NonBlockingLockExclusive) {
        Ok(()) => Ok(directory),
        Err(rustix::io::Errno::WOULDBLOCK) => {
            let folder = folder.display();
            Err(Failure::new(
                UNSAFE,
                anyhow!("a demo is already running in {folder}; stop it first, or choose another --dir"),
            ))
        }
        Err(error) => Err(anyhow!(error).context(format!("cannot lock {}", folder.display())).into()),
    }
}

/// Provisions a cluster, or reuses the cluster of an earlier demo. Returns the nodes to start.
fn prepare(arguments: &Arguments, folder: &Path) -> Result<Vec<NodeDirectory>, Failure> {
    if folder.join("ca").join("ca.crt").exists() && !folder.join(UNFINISHED).exists() {
        let ExistingCluster { nodes, members, removed } = ExistingCluster::find(folder)?;
        refuse_other_cluster(arguments, folder, &nodes, members)?;
        print_text(&format!("Reusing the cluster of {members} nodes in {}.\n", folder.display()));
        for node in removed {
            print_removed(node.name(), &node.path);
        }
        return Ok(nodes);
    }
    let ports = choose_ports(arguments.base_port, arguments.nodes.unwrap_or(NODES))?;
    let specs: Vec<NodeSpec> = ports
        .iter()
        .enumerate()
        .map(|(number, port)| NodeSpec { name: format!("n{}", number + 1), host: "127.0.0.1".to_owned(), port: *port })
        .collect();
    provision(folder, &random_cluster_id(), &specs, ClusterSettings::default())
        .map_err(|error| Failure::new(USAGE, error))?;
    if arguments.plaintext {
        specs.iter().try_for_each(|spec| allow_plaintext(&folder.join(&spec.name)))?;
    }
    specs.iter().map(|spec| NodeDirectory::load(folder.join(&spec.name))).collect()
}

/// Sets `node.api_plaintext` in a configuration that was just provisioned.
fn allow_plaintext(directory: &Path) -> anyhow::Result<()> {
    let path = directory.join(raftkv::config::FILE_NAME);
    pki::small_file::read_to_string(&path)
        .and_then(|text| fs::write(&path, text.replacen("[node]\n", "[node]\napi_plaintext = true\n", 1)))
        .with_context(|| format!("cannot change {}", path.display()))
}

/// Chooses the client ports of new nodes. The ports are checked before the cluster is created,
/// because they never change afterwards.
fn choose_ports(base_port: Option<u16>, nodes: u16) -> Result<Vec<u16>, Failure> {
    let free = || free_runs_of_three(nodes).context("cannot choose ports");
    let first = base_port.unwrap_or(BASE_PORT);
    if first == 0 {
        return Ok(free()?);
    }
    if first.checked_add(PORT_STRIDE * (nodes - 1) + 2).is_none() {
        return Err(Failure::new(USAGE, anyhow!("--base-port {first} is too high to fit the ports of all nodes")));
    }
    let ports: Vec<u16> = (0..nodes).map(|number| first + PORT_STRIDE * number).collect();
    let Some(taken) = ports.iter().find(|port| !is_free_run_of_three(**port)) else { return Ok(ports) };
    let taken = format!("one of the ports {taken} to {} on 127.0.0.1 is in use", taken + 2);
    if base_port.is_some() {
        return Err(anyhow!("{taken}; choose another --base-port, or pass 0 to pick free ports").into());
    }
    print_text(&format!("Choosing free ports because {taken}, perhaps by another demo.\n"));
    Ok(free()?)
}

/// Rejects arguments that contradict the existing cluster, whose nodes and ports never change.
fn refuse_other_cluster(
    arguments: &Arguments,
    folder: &Path,
    nodes: &[NodeDirectory],
    members: usize,
) -> Result<(), Failure> {
    let refuse = |is: String, option: &str| {
        let folder = folder.display();
        Err(Failure::new(USAGE, anyhow!("the cluster in {folder} {is}; omit {option}, or choose another --dir")))
    };
    if arguments.nodes.is_some_and(|nodes| usize::from(nodes) != members) {
        return refuse(format!("has {members} nodes"), "--nodes");
    }
    if arguments.plaintext && !nodes.iter().any(|node| node.config.node.api_plaintext) {
        return refuse("accepts only TLS".to_owned(), "--plaintext");
    }
    // Port 0 does not request any particular port.
    if let (Some(asked), Some(first)) = (arguments.base_port.filter(|port| *port != 0), nodes.first()) {
        let port = first.config.listen_client().port();
        if port != asked {
            return refuse(format!("has its first node at port {port}"), "--base-port");
        }
    }
    Ok(())
}

/// Starts a node, unless it is already running.
fn start(directory: NodeDirectory) -> Result<Option<NodeProcess>, Failure> {
    let name = directory.name().to_owned();
    let NodeDirectory { path: own, config } = directory;
    if let Err(DirectoryError::InUse { .. }) = DataDirectory::check_unused(&config.node.data_dir) {
        return Ok(None);
    }
    let log = fs::OpenOptions::new()
        .create(true)
        .append(true)
        .open(own.join("log"))
        .with_context(|| format!("cannot open {}/log", own.display()))?;
    let binary = std::env::current_exe().context("cannot find this binary")?;
    let child = Command::new(binary)
        .args(["start", "--dir"])
        .arg(&own)
        .args(["--exit-with-parent", &std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(log)
        .env_remove("NOTIFY_SOCKET")
        .process_group(0)
        .spawn()
        .with_context(|| format!("cannot start {name}"))?;
    fs::write(own.join("pid"), format!("{}\n", child.id()))
        .with_context(|| format!("cannot write {}/pid", own.display()))?;
    Ok(Some(NodeProcess { name, config, folder: own, child, exit_status: None }))
}

/// Starts the members that were unknown until a leader was elected, and returns whether any were
/// started. Reports the members that the demo does not run.
fn start_others(folder: &Path, members: &[MemberConfig], nodes: &mut Vec<NodeProcess>) -> Result<bool, Failure> {
    let Some(cluster) = nodes.first().map(|node| node.config.cluster.id.clone()) else { return Ok(false) };
    let before = nodes.len();
    for member in members {
        let name = &member.name;
        if nodes.iter().any(|node| node.config.node.id == member.id) {
            continue;
        }
        match find_member(folder, &cluster, member)? {
            None => print_text(&format!(
                "{name} is a member, but its directory is not in {}; if it is stopped, run: raftkv start --dir DIR\n",
                folder.display()
            )),
            Some(directory) => match start(directory)? {
                None => print_text(&format!("{name} is already running; the demo leaves it alone.\n")),
                Some(node) => nodes.push(node),
            },
        }
    }
    Ok(nodes.len() > before)
}

/// Waits until every node follows a leader, and returns the members. After the timeout, the demo
/// continues if the cluster works without the remaining nodes.
async fn wait_for_leader(nodes: &mut Vec<NodeProcess>) -> anyhow::Result<Vec<MemberConfig>> {
    let deadline = Instant::now() + START_TIMEOUT;
    loop {
        let statuses = statuses(nodes).await;
        let informed = most_recent_status(&statuses);
        // A follower may not know about the latest membership change.
        if let Some(leader) = informed.filter(|status| leads(status)) {
            stop_removed(nodes, &leader.members).await;
        }
        for node in nodes.iter_mut() {
            // A node that learns of its removal exits with code 0.
            if let Some(status) = node.child.try_wait().context("cannot check whether a node is running")?
                && !status.success()
            {
                bail!("{} exited while starting ({status}):\n{}", node.name, log_tail(&node.folder.join("log")));
            }
        }
        let follows = |node: &NodeProcess| {
            statuses.iter().any(|status| status.node == node.config.node.id && status.leader.is_some())
        };
        let is_late = Instant::now() > deadline;
        match informed {
            Some(status) if is_late || nodes.iter().all(follows) => {
                for node in nodes.iter().filter(|node| !follows(node)) {
                    print_text(&format!(
                        "{} is not following the leader yet; see {}/log\n",
                        node.name,
                        node.folder.display()
                    ));
                }
                return Ok(status.members.clone());
            }
            None if is_late => {
                let logs: Vec<String> = nodes
                    .iter()
                    .map(|node| format!("{}:\n{}", node.name, log_tail(&node.folder.join("log"))))
                    .collect();
                bail!("no leader after {} s\n{}", START_TIMEOUT.as_secs(), logs.join("\n"));
            }
            Some(_) | None => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}

/// Stops nodes that were removed while they were down. The demo started them because no other node
/// had flushed the removal to disk yet.
async fn stop_removed(nodes: &mut Vec<NodeProcess>, members: &[MemberConfig]) {
    let is_removed = |node: &mut NodeProcess| members.iter().all(|member| member.id != node.config.node.id);
    let mut removed: Vec<NodeProcess> = nodes.extract_if(.., is_removed).collect();
    stop(&mut removed).await;
    for node in removed {
        print_removed(&node.name, &node.folder);
    }
}

fn greeting(folder: &Path, nodes: &[NodeProcess]) -> String {
    let mut text =
        format!("\n{} nodes are running, each in its own process, with mutual TLS between them:\n\n", nodes.len());
    for node in nodes {
        let member = node.config.own_member();
        text.push_str(&format!(
            "  {:4} clients {}  pid {}  {}\n",
            node.name,
            member.client,
            node.child.id(),
            node.folder.display()
        ));
    }
    text.push_str(&format!(
        "\nTry, in another terminal:\n\n  . {}\n  raftkv-cli put greeting hello\n  raftkv-cli get greeting\n  raftkv-cli status\n",
        quoted(&folder.join("env"))
    ));
    let api: Vec<String> =
        nodes.iter().filter_map(|node| node.config.node.listen_api).map(|api| format!("https://{api}")).collect();
    if !api.is_empty() {
        text.push_str(&format!(
            "  raftkv-cli dashboard\n\n\
             etcdctl and other etcd clients work too, with the certificates in the same file:\n\n  ETCDCTL_ENDPOINTS={}\n",
            api.join(",")
        ));
    }
    if nodes.iter().any(|node| node.config.node.api_plaintext) {
        text.push_str(
            "\nWith http:// in place of https:// they need no certificates.\n\
             The cluster has no access control, unless you have run `raftkv-cli auth enable`.\n",
        );
    }
    text.push_str("\nPress Ctrl-C to stop the demo.\n");
    text
}

/// Reports the nodes that have exited since the last call. Returns whether all nodes have exited.
fn report_exited(nodes: &mut [NodeProcess], members: &[MemberConfig]) -> anyhow::Result<bool> {
    for node in nodes.iter_mut().filter(|node| node.exit_status.is_none()) {
        if let Some(status) = node.child.try_wait().context("cannot check whether a node is running")? {
            node.exit_status = Some(status);
            if members.iter().all(|member| member.id != node.config.node.id) {
                print_removed(&node.name, &node.folder);
                continue;
            }
            print_text(&format!(
                "{} has exited ({status}); start it again with: raftkv start --dir {}\n",
                node.name,
                quoted(&node.folder)
            ));
        }
    }
    Ok(nodes.iter().all(|node| node.exit_status.is_some()))
}

async fn stop(nodes: &mut [NodeProcess]) {
    for node in nodes.iter_mut() {
        if matches!(node.child.try_wait(), Ok(None)) {
            let pid = rustix::process::Pid::from_child(&node.child);
            // The process may have exited in the meantime.
            let _ = rustix::process::kill_process(pid, rustix::process::Signal::TERM);
        }
    }
    let deadline = Instant::now() + STOP_TIMEOUT;
    for node in nodes.iter_mut() {
        while matches!(node.child.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                print_text(&format!(
                    "{} did not stop within {} s, so it is being killed\n",
                    node.name,
                    STOP_TIMEOUT.as_secs()
                ));
                let _ = node.child.kill();
                let _ = node.child.wait();
                break;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        let _ = fs::remove_file(node.folder.join("pid"));
    }
}

fn print_text(text: &str) {
    let mut out = std::io::stdout().lock();
    // A closed standard output must not stop the cluster.
    let _ = out.write_all(text.as_bytes()).and_then(|()| out.flush());
}
