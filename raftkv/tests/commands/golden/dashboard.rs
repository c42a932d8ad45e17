//! Tests the output of `dashboard`. `tests/dashboard/` tests the dashboard itself.

use super::running::Running;
use super::transcript::Transcript;
use crate::common::Cluster;
use std::net::TcpListener;
use std::process::Command;

#[tokio::test(flavor = "multi_thread")]
async fn dashboards() {
    let cluster = Cluster::start(1).await;
    let cli = || {
        let mut command = cluster.cli_at(&cluster.endpoints());
        command.env_remove("RAFTKV_API");
        command
    };
    let mut transcript = Transcript::of(&cluster);
    for line in [&["dashboard", "--no-browser"][..], &["dashboard", "--no-browser", "--read-only", "-o", "json"]] {
        let mut dashboard = Running::start(cli(), line);
        let printed = dashboard.next_line();
        let address = &printed[printed.find("http://127.0.0.1:").expect("it prints its address")..];
        let address = address.trim_end_matches("\"}");
        assert_eq!(address.split("?secret=").last().map(str::len), Some(32), "{address}");
        transcript.replace(address, "http://127.0.0.1:PORT/?secret=SECRET");
        dashboard.interrupt();
        dashboard.write_down(&mut transcript);
    }
    let taken = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let port = taken.local_addr().expect("it is bound").port().to_string();
    transcript.replace(port.clone(), "PORT");
    transcript.run(cli(), &["dashboard", "--no-browser", "--port", &port]);
    let with_api = |api: &str| {
        let mut command: Command = cli();
        command.env("RAFTKV_API", api);
        command
    };
    transcript.run(with_api("n1:7420"), &["dashboard", "--no-browser"]);
    // Nothing listens on a port that has just been released.
    drop(taken);
    transcript.run(cli(), &["dashboard", "--no-browser", "--endpoints", &format!("127.0.0.1:{port}")]);
    transcript.check("dashboard");
}
