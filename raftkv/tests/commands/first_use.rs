//! Tests what a new user meets first: `raftkv run --dev`, and the README's commands in bash and zsh.

use crate::common::{Cluster, eventually, tool};
use raftkv::launch::ports::free_runs_of_three;
use rustix::process::Signal;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

/// Returns a directory in which scripts find the programs.
fn workplace() -> Cluster {
    let place = Cluster::provision(1);
    fs::create_dir(place.path("tmp")).unwrap();
    place
}

/// Runs the node until `work` has finished. `work` receives the node's greeting.
async fn with_node(place: &Cluster, options: &str, work: impl FnOnce(&str)) {
    let variables = format!("env TMPDIR={}", place.path("tmp").display());
    let mut node = place.spawn(&format!("{variables} raftkv run --dev {options}"), "dev.log");
    let read = || fs::read_to_string(place.path("dev.log")).ok().filter(|text| text.contains("Ctrl-C"));
    let greeting = eventually("the greeting", || {
        assert!(node.status().is_none(), "{}", fs::read_to_string(place.path("dev.log")).unwrap());
        std::future::ready(read())
    });
    work(&greeting.await);
    node.signal(Signal::TERM).unwrap();
    assert!(node.wait().unwrap().success(), "{}", read().unwrap());
}

fn command_for_the_cli(greeting: &str) -> &str {
    greeting.lines().find(|line| line.contains("raftkv-cli put")).unwrap().trim()
}

fn get(port: u16, headers: &str) -> String {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).unwrap();
    write!(stream, "GET /v1/kv/greeting HTTP/1.1\r\nconnection: close\r\n{headers}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn a_development_node_serves_local_programs_but_no_web_page_and_keeps_data_only_on_request() {
    let (place, port) = (workplace(), free_runs_of_three(1).unwrap()[0]);
    with_node(&place, &format!("--port {port}"), |greeting| {
        assert!(greeting.contains(&format!("ready at http://127.0.0.1:{port}")), "{greeting}");
        place.sh(command_for_the_cli(greeting));
        assert!(get(port, "host: localhost").ends_with("hello"));
        for page in ["host: rebound.example.com", "host: localhost\r\norigin: http://example.com"] {
            assert!(get(port, page).starts_with("HTTP/1.1 403"), "{page}");
        }
        place.says(&format!("raftkv run --dev --port {port}"), 2, "choose a port with --port");
    })
    .await;
    assert_eq!(fs::read_dir(place.path("tmp")).unwrap().count(), 0);

    with_node(&place, &format!("--dir kept --port {port}"), |greeting| drop(place.sh(command_for_the_cli(greeting))))
        .await;
    // A full disk would not allow the configuration to be written again.
    let written_at = || fs::metadata(place.path("kept/dev/raftkv.toml")).unwrap().modified().unwrap();
    let before = written_at();
    place.says(&format!("raftkv run --dev --dir kept --port {}", port + 1), 2, "was created with another port");
    with_node(&place, "--dir kept", |_| assert!(get(port, "host: localhost").ends_with("hello"))).await;
    with_node(&place, &format!("--dir kept --port {port}"), |_| assert_eq!(written_at(), before)).await;
    place.says("RAFTKV_API_LISTENERS=https://0.0.0.0:9 raftkv run --dev --dir kept", 2, "serves only this machine");
    place.says("RAFTKV_API_INSECURE_ALLOW_PLAINTEXT=true raftkv run --dev --dir kept", 2, "web pages");
    place.says(&format!("raftkv run --dev --dir out --port {port}"), 2, "out");
}

#[test]
fn a_directory_that_another_command_is_filling_is_not_called_abandoned() {
    let (place, port) = (workplace(), free_runs_of_three(1).unwrap()[0]);
    let _filling = pki::NewDirectory::begin(&place.path("busy")).unwrap();
    for command in [format!("run --dev --port {port}"), "init --node n1=127.0.0.1".to_owned()] {
        place.says(&format!("raftkv {command} --dir busy"), 2, "another command is creating a cluster in busy");
    }
}

#[test]
#[ignore = "needs strace: make test-all"]
fn a_fault_at_any_step_leaves_a_complete_development_node_or_says_that_it_is_incomplete() {
    let place = workplace();
    place.at_every_step(|dir, fault| {
        let run = format!("raftkv run --dev --dir {dir} --port {}", free_runs_of_three(1).unwrap()[0]);
        // This setting is refused only once the node is complete, so the command ends without serving.
        let said =
            place.sh(&format!("export RAFTKV_API_INSECURE_ALLOW_PLAINTEXT=true; {fault} {run} || {run} 2>&1 || true"));
        assert!(said.contains("web pages") || said.contains("holds an incomplete cluster"), "{fault}: {said}");
    });
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl, etcd: make test-all"]
async fn the_commands_in_the_greeting_work_in_one_terminal_and_in_separate_ones() {
    let (place, port) = (workplace(), free_runs_of_three(1).unwrap()[0]);
    let etcdctl = tool("etcd", "etcdctl");
    let run = |script: &str| {
        fs::write(place.path("script"), script).unwrap();
        let path = format!("{}:$PATH", etcdctl.parent().unwrap().display());
        place.sh(&format!("env -i PATH=\"{path}\" RAFTKV_TIMEOUT=30s ETCDCTL_COMMAND_TIMEOUT=30s bash -e script"))
    };
    with_node(&place, &format!("--port {port}"), |greeting| {
        let commands: Vec<&str> = greeting.lines().filter(|line| line.starts_with("  ")).collect();
        let [_, curl, etcdctl] = commands[..] else { panic!("{greeting}") };
        for (script, reads) in [(commands.join("\n").as_str(), 2), (curl, 1), (etcdctl, 1)] {
            assert_eq!(run(script).matches("hello").count(), reads, "{script}");
        }
    })
    .await;
}

/// Runs the README's commands for the second terminal, and then the command that the node suggests.
async fn assert_first_commands_work_in(shell: &str) {
    let (place, port) = (workplace(), free_runs_of_three(1).unwrap()[0]);
    let readme = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/../README.md")).unwrap();
    let block = readme.split("```").find(|block| block.contains("context add")).unwrap().trim_start_matches("sh");
    // The dashboard runs until Ctrl-C, and has its own tests.
    let lines: Vec<&str> = block.lines().filter(|line| !line.contains("dashboard")).collect();
    let script = lines.join("\n").replace("/tmp/node", "node").replace("2379", &port.to_string());
    // An interactive zsh does not know comments, and would pass them on as arguments.
    assert!(!script.contains('#'), "{script}");
    with_node(&place, &format!("--dir node --port {port}"), |greeting| {
        fs::write(place.path("script"), format!("{script}\n{}\n", command_for_the_cli(greeting))).unwrap();
        let printed = place.sh(&format!("env -i PATH=\"$PATH\" HOME=\"$PWD\" RAFTKV_TIMEOUT=30s {shell} -e script"));
        assert!(printed.contains("green") && printed.contains("alone"), "{printed}");
        assert!(get(port, "host: localhost").ends_with("hello"));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs curl, zsh: make test-all"]
async fn the_first_commands_of_the_readme_work_in_bash_and_in_zsh() {
    assert_first_commands_work_in("bash").await;
    assert_first_commands_work_in("zsh -f").await;
}
