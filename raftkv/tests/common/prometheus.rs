//! A real Prometheus with the alerts in `deploy/`. `scripts/setup prometheus` downloads it.

use super::{Cluster, eventually, tool};
use harness::Process;
use raftkv::launch::ports::free_runs_of_three;
use serde_json::Value;
use std::fs;
use std::io::{Read, Write};
use std::net::{Ipv4Addr, TcpStream};
use std::path::Path;
use std::process::Command;

pub const RULES: &str = "deploy/prometheus/raftkv.rules.yml";

/// A Prometheus server that scrapes the cluster once a second.
pub struct Prometheus {
    _process: Process,
    port: u16,
}

impl Prometheus {
    pub fn start(cluster: &Cluster) -> Prometheus {
        // The documented configuration names the certificates in this directory.
        let folder = cluster.out().join("admin");
        let page = read("docs/metrics.md");
        let documented = page.split("```yaml\n").nth(1).unwrap().split("```").next().unwrap();
        let (before, targets) = documented.split_once("targets: [").unwrap();
        let (_, after) = targets.split_once(']').unwrap();
        let targets = cluster.nodes.iter().map(|node| format!("\"{}\"", node.config.node.listen_api.unwrap()));
        let targets = targets.collect::<Vec<_>>().join(", ");
        let fast = "global: { scrape_interval: 1s, evaluation_interval: 1s }";
        fs::write(folder.join("prometheus.yml"), format!("{fast}\n{before}targets: [{targets}]{after}")).unwrap();
        // Alerts that wait for minutes wait for a second here.
        let rules = read(RULES);
        let rules = rules.lines().map(|line| match line.split_once("for: ") {
            Some((indent, _)) if indent.trim().is_empty() => format!("{indent}for: 1s\n"),
            Some(_) | None => format!("{line}\n"),
        });
        fs::write(folder.join("raftkv.rules.yml"), rules.collect::<String>()).unwrap();
        let port = free_runs_of_three(1).unwrap()[0];
        let mut command = Command::new(tool("prometheus", "usr/bin/prometheus"));
        command.current_dir(&folder).args(["--config.file=prometheus.yml", "--storage.tsdb.path=prometheus"]);
        command.arg(format!("--web.listen-address=127.0.0.1:{port}"));
        Prometheus { _process: Process::start(command, &folder.join("prometheus.log")).unwrap(), port }
    }

    /// Returns all expressions of the dashboard, and every metric in the alert expressions. The
    /// alert expressions themselves select nothing while the cluster is healthy.
    pub async fn expressions(&self) -> Vec<String> {
        let rules = eventually("the rules", async || self.ask("rules")).await;
        let rules = rules["groups"][0]["rules"].as_array().unwrap();
        let is_end = |c: char| !c.is_ascii_alphanumeric() && c != '_';
        let words = rules.iter().flat_map(|rule| rule["query"].as_str().unwrap().split(is_end));
        let mut expressions: Vec<String> =
            words.filter(|word| word.starts_with("raftkv_")).map(str::to_owned).collect();
        assert!(expressions.len() >= rules.len(), "{expressions:?}");
        let dashboard: Value = serde_json::from_str(&read("deploy/grafana/raftkv.json")).unwrap();
        for panel in dashboard["panels"].as_array().unwrap() {
            for target in panel["targets"].as_array().into_iter().flatten() {
                let expression = target["expr"].as_str().unwrap();
                let filled_in = [("$job", "raftkv"), ("$instance", ".*"), ("$__rate_interval", "1m")];
                expressions
                    .push(filled_in.iter().fold(expression.to_owned(), |text, (from, to)| text.replace(from, to)));
            }
        }
        expressions
    }

    pub async fn sees(&self, alert: &str) {
        let firing = format!("ALERTS{{alertname=\"{alert}\", alertstate=\"firing\"}}");
        eventually(alert, async || self.query(&firing).filter(|found| !found.is_empty())).await;
    }

    /// Returns the active alerts with their annotations, as JSON.
    pub fn alerts(&self) -> Option<String> {
        Some(self.ask("alerts")?.to_string())
    }

    pub fn query(&self, expression: &str) -> Option<Vec<Value>> {
        let escaped: String = expression.bytes().map(|byte| format!("%{byte:02X}")).collect();
        let mut data = self.ask(&format!("query?query={escaped}"))?;
        serde_json::from_value(data["result"].take()).ok()
    }

    /// Queries Prometheus. Returns `None` while it is starting.
    fn ask(&self, what: &str) -> Option<Value> {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, self.port)).ok()?;
        write!(stream, "GET /api/v1/{what} HTTP/1.0\r\n\r\n").ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let mut answer: Value = serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()?;
        assert_eq!(answer["status"], "success", "{what}: {answer}");
        Some(answer["data"].take())
    }
}

/// Returns the absolute path of a file in the repository.
pub fn path(file: &str) -> String {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(file).display().to_string()
}

pub fn read(file: &str) -> String {
    fs::read_to_string(path(file)).unwrap()
}
