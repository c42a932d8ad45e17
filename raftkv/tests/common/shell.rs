//! Runs commands as an operator would: in a shell, in the parent directory of `out`, with the
//! admin's settings.

use crate::common::{Cluster, RAFTKV, TestNode, eventually, stderr};
use harness::Process;
use raftkv::launch::ports::free_runs_of_three;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// The faults that strace injects. Each fault is tried at every system call of its kind.
const FAULTS: [(&str, &str); 3] =
    [("fsync", "signal=KILL"), ("/^rename", "signal=KILL"), ("/^(write|copy_file_range)$", "error=ENOSPC")];
/// strace cannot tell a file from the eventfd that wakes tokio, and a fault there may hang the run.
const DEADLINE: &str = "timeout -s KILL 60";
const SCRIPT_DEADLINE: &str = "5m";
/// The number of concurrent runs. They spend most of their time waiting.
const RUNS_AT_ONCE: usize = 6;

impl Cluster {
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub(crate) fn command(&self, script: &str) -> Command {
        self.with_settings(Command::new("/bin/bash"), script)
    }

    /// Runs a script to its end, or kills it and its children at the deadline. A script that starts
    /// a node by mistake would otherwise never end.
    fn run_script(&self, script: &str) -> Output {
        let mut timeout = Command::new("/usr/bin/timeout");
        timeout.args(["--verbose", "--signal=KILL", SCRIPT_DEADLINE, "/bin/bash"]);
        self.with_settings(timeout, script).output().unwrap()
    }

    /// `bash` must be named by an absolute path. With a relative name and a changed `PATH`, Rust
    /// would fork this large process.
    fn with_settings(&self, mut bash: Command, script: &str) -> Command {
        let path = format!("{}:{}", Path::new(RAFTKV).parent().unwrap().display(), std::env::var("PATH").unwrap());
        bash.args(["-euo", "pipefail", "-c", script]).current_dir(self.folder.path()).stdin(Stdio::null());
        bash.envs(self.cli_at(&self.endpoints()).get_envs().filter_map(|(name, value)| Some((name, value?))));
        bash.env("PATH", path).env("RAFTKV_CONTEXTS", self.path("home/contexts.toml"));
        bash.env("RAFTKV_TIMEOUT", "30s");
        bash
    }

    /// Returns the standard output of a script that succeeds.
    #[track_caller]
    pub(crate) fn sh(&self, script: &str) -> String {
        let output = self.run_script(script);
        assert!(output.status.success(), "{script}: {}\n{}\n{}", output.status, stderr(&output), self.logs());
        String::from_utf8_lossy(&output.stdout).trim_end().to_owned()
    }

    /// Checks a script's exit code, and that its standard error contains this text.
    #[track_caller]
    pub(crate) fn says(&self, script: &str, code: i32, words: &str) {
        let output = self.run_script(script);
        let said = stderr(&output);
        assert!(output.status.code() == Some(code) && said.contains(words), "{script}: {}\n{said}", output.status);
    }

    pub(crate) async fn until(&self, script: &str) {
        eventually(script, async || self.run_script(script).status.success().then_some(())).await;
    }

    /// Starts one command. Its output goes to the file `log`.
    pub(crate) fn spawn(&self, command: &str, log: &str) -> Process {
        fs::write(self.path(log), "").unwrap();
        Process::start(self.command(&format!("exec {command}")), &self.path(log)).unwrap()
    }

    /// Starts the node in `out/NAME`.
    pub(crate) fn adopt(&mut self, name: &str) {
        let mut node = TestNode::at(name, self.out().join(name));
        node.start();
        self.nodes.push(node);
    }

    /// Adds a node with a join token, and waits until it is a voter.
    pub(crate) async fn grow(&mut self, name: &str) {
        self.sh(&format!("cd out; $(raftkv-cli member add {name} --token) --no-start {}", join_address()));
        self.adopt(name);
        self.until_voter(name).await;
    }

    pub(crate) async fn until_voter(&self, name: &str) {
        self.until(&format!("raftkv-cli member list -o plain | grep -w {name} | grep -w voter")).await;
    }

    /// Starts a new cluster from a backup in this cluster's directory.
    pub(crate) async fn restored(&self, arguments: &str, count: u16) -> Cluster {
        self.restored_with("", arguments, count).await
    }

    /// Like [`restored`](Self::restored), with words in front of the command.
    pub(crate) async fn restored_with(&self, prefix: &str, arguments: &str, count: u16) -> Cluster {
        let mut new = Cluster { nodes: Vec::new(), folder: tempfile::tempdir().unwrap() };
        self.sh(&format!("{prefix} raftkv restore {arguments} --dir {} {}", new.out().display(), node_options(count)));
        (1..=count).for_each(|number| new.adopt(&format!("n{number}")));
        new.agreed_leader().await;
        new
    }

    /// Kills a command, or simulates a full disk, at each of its steps. `run` receives a name for
    /// its files and a prefix for the command line.
    pub(crate) fn at_every_step(&self, run: impl Fn(&str, &str) + Sync) {
        for (kind, (calls, fault)) in FAULTS.iter().enumerate() {
            let is_hit = |step: usize| {
                let name = format!("run-{kind}-{step}");
                run(
                    &name,
                    &format!(
                        "{DEADLINE} strace -o {name}.trace -e 'trace={calls}' -e 'inject={calls}:{fault}:when={step}'"
                    ),
                );
                let trace = fs::read_to_string(self.path(&format!("{name}.trace"))).unwrap();
                trace.contains("INJECTED") || trace.contains("killed by")
            };
            let hits: usize = std::thread::scope(|scope| {
                let lane = |first| {
                    scope.spawn(move || (first..).step_by(RUNS_AT_ONCE).take_while(|step| is_hit(*step)).count())
                };
                let lanes: Vec<_> = (1..=RUNS_AT_ONCE).map(lane).collect();
                lanes.into_iter().map(|lane| lane.join().unwrap()).sum()
            });
            assert!(hits > 0, "no fault at {calls}");
        }
    }
}

/// Returns `--node n1=… --node n2=…` with free ports.
pub(crate) fn node_options(count: u16) -> String {
    let ports = free_runs_of_three(count).unwrap().into_iter().zip(1..);
    ports.map(|(port, number)| format!("--node n{number}=127.0.0.1:{port} ")).collect()
}

/// Returns `--client … --peer …` with free ports.
pub(crate) fn address_options() -> String {
    let port = free_runs_of_three(1).unwrap()[0];
    format!("--client 127.0.0.1:{port} --peer 127.0.0.1:{}", port + 1)
}

/// Returns `--address …` for `raftkv join`. Ports that `join --no-start` chose by itself could go to
/// another test before the node starts, because its claim on them ends when it exits.
pub(crate) fn join_address() -> String {
    format!("--address 127.0.0.1:{}", free_runs_of_three(1).unwrap()[0])
}
