//! Faults of disks and networks. They need root.

use super::{RAFTKV, TestNode, eventually, stderr};
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};

/// Set in a test process that has namespaces of its own.
const ISOLATED: &str = "RAFTKV_TEST_ISOLATED";

/// The firewall and the mounts of a test that runs in its own network and mount namespaces.
pub struct Isolated(());

impl Isolated {
    /// Runs the current test again in a new process with its own namespaces. Returns `Some` in that
    /// process, and `None` in the original process after the test has passed.
    pub fn enter() -> Option<Isolated> {
        if std::env::var_os(ISOLATED).is_some() {
            let isolated = Isolated(());
            isolated.run("ip link set lo up");
            return Some(isolated);
        }
        let mut command = Command::new("unshare");
        command.args(["--net", "--mount"]).arg(std::env::current_exe().unwrap()).env(ISOLATED, "1");
        let output = command.args(["--ignored", "--exact", std::thread::current().name().unwrap()]).output().unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && report.contains(" 1 passed"), "{report}{}", stderr(&output));
        None
    }

    /// Runs a shell command.
    pub fn run(&self, command: &str) {
        let output = Command::new("sh").args(["-ec", command]).output().unwrap();
        assert!(output.status.success(), "{command}: {}", stderr(&output));
    }

    /// Replaces the firewall's rules by one that drops the matching packets in `input` or `output`.
    pub fn drop_packets(&self, hook: &str, matching: &str) {
        let chain = format!("chain test {{ type filter hook {hook} priority 0; {matching} drop; }}");
        self.run(&format!("nft 'flush ruleset; table inet test {{ {chain}; }}'"));
    }

    pub fn heal(&self) {
        self.run("nft flush ruleset");
    }
}

impl TestNode {
    /// Starts the node with its data on a volume of this size, which disappears when the node ends.
    pub fn start_on_volume(&mut self, mib: u32) {
        fs::create_dir_all(self.data()).unwrap();
        let mount = format!(r#"mount -t tmpfs -o size={mib}m tmpfs "$0" && exec "$@""#);
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", &mount]).arg(self.data()).arg(RAFTKV);
        self.start_with(command);
    }
}

/// Injects delays or errors into the system calls of some threads of a node, until it is dropped.
pub struct Injection(Child, Vec<PathBuf>);

impl Injection {
    /// The threads that write the log.
    pub const LOG: &[&str] = &["raftkv-log", "raftkv-driver"];

    pub fn start(node: &TestNode, threads: &[&str], injected: &str) -> Injection {
        let find = |thread: &&str| {
            let tasks = fs::read_dir(format!("/proc/{}/task", node.child.as_ref().unwrap().id())).unwrap();
            let is_thread = |task: &PathBuf| fs::read_to_string(task.join("comm")).is_ok_and(|it| it.trim() == *thread);
            tasks
                .map(|task| task.unwrap().path())
                .find(is_thread)
                .unwrap_or_else(|| panic!("there is no thread {thread}"))
        };
        let (tasks, mut strace) = (threads.iter().map(find).collect::<Vec<_>>(), Command::new("strace"));
        for task in &tasks {
            strace.arg("-p").arg(task.file_name().unwrap());
        }
        strace.args(["-o", "/dev/null", "-e", &format!("inject={injected}")]);
        Injection(strace.stderr(Stdio::null()).spawn().expect("`scripts/setup strace` installs strace"), tasks)
    }

    /// Waits until the injection is in effect.
    pub async fn attached(&self) {
        let is_traced = |task: &PathBuf| !fs::read_to_string(task.join("status")).unwrap().contains("TracerPid:\t0\n");
        eventually("strace to attach", async || self.1.iter().all(is_traced).then_some(())).await;
    }
}

impl Drop for Injection {
    fn drop(&mut self) {
        let ended = self.0.try_wait().unwrap();
        assert!(ended.is_none(), "strace has ended ({ended:?}); it has to run as root");
        // On SIGTERM, strace detaches from the thread.
        kill_process(Pid::from_child(&self.0), Signal::TERM).unwrap();
        self.0.wait().unwrap();
    }
}
