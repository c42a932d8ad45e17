//! The released Rust API keeps working, and raftkv itself does not use it
//! (`docs/decisions/0028-compatibility.md`).

#![allow(deprecated, reason = "these tests act as released programs")]

use bytes::Bytes;
use raft::{Entry, EntryKind, LogIndex, Membership, NodeId, Term};
use raftkv::provision::{ClusterSettings, NodeSpec, provision, random_cluster_id};
use raftkv::{Config, Diverged, NoObserver, Server, StartError};
use std::process::Command as Process;
use storage::command::{BatchDecoder, BatchEncoder, Command, DecodeError, Put, UnknownFeature};
use storage::internal::{self, Alarm, AlarmKind};
use storage::state::{Bootstrap, CommandOutcome, MemoryEngine, StateMachine};

/// Returns the lines of the workspace's Rust sources that match, as `path:line`.
fn lines_with(pattern: &str) -> Vec<String> {
    let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
    let options = ["-rE", "--include=*.rs", "--exclude-dir=target", "--exclude=released_api.rs"];
    let found = Process::new("grep").args(options).args([pattern, "."]).current_dir(root).output().unwrap();
    String::from_utf8(found.stdout).unwrap().lines().map(str::to_owned).collect()
}

fn is_in_compat(line: &str) -> bool {
    line.split(':').next().unwrap().contains("/src/compat")
}

/// Clippy sees all items of `compat` as deprecated, so `make lint` fails if other code uses one.
#[test]
fn nothing_uses_the_items_in_compat() {
    let declared = lines_with("^mod compat;");
    assert!(declared.len() >= 4, "{declared:?}");
    assert_eq!(lines_with(r"^#\[cfg_attr\(clippy, deprecated").len(), declared.len(), "{declared:?}");

    let mut uses = lines_with(r"(allow|expect)\(deprecated");
    uses.retain(|line| !line.contains("the released path") && !line.starts_with("./backup/src/encryption.rs"));
    uses.extend(lines_with("compat::").into_iter().filter(|line| !line.contains(":pub use ")));
    // These modules of `compat` also re-export types that raftkv still uses, which clippy cannot see.
    let paths = lines_with(r#"(^|[^_:"])(raftkv_)?(replica::[a-z_]+|storage::command)\b"#);
    uses.extend(paths.into_iter().filter(|line| !line.contains("replica::internal") && !line.contains("log_filter")));
    uses.retain(|line| !is_in_compat(line));
    assert!(uses.is_empty(), "use the types in `internal` instead:\n  {}", uses.join("\n  "));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_released_program_runs_a_server_and_recognizes_a_divergence() {
    let folder = tempfile::tempdir().unwrap();
    let port = raftkv::ports::free_runs_of_three(1).unwrap()[0];
    let nodes = [NodeSpec { name: "n1".to_owned(), host: "127.0.0.1".to_owned(), port }];
    let directories =
        provision(&folder.path().join("kv"), &random_cluster_id(), &nodes, ClusterSettings::default()).unwrap();
    let Config { cluster, node, tls, storage, logging } = Config::load(&directories[0].join("raftkv.toml")).unwrap();
    let config = Config { cluster, node, tls, storage, logging };

    let server = Server::start(config.clone(), Box::new(NoObserver)).await.unwrap();
    assert_eq!(server.client().unwrap().put(client::Put::new("key", "value")).await.unwrap().revision, 2);
    server.stop().await.unwrap();

    std::fs::write(config.node.data_dir.join("DIVERGED"), "the state differs").unwrap();
    let error = Server::start(config, Box::new(NoObserver)).await.err().unwrap();
    assert!(matches!(&error, StartError::Directory { source, .. } if Diverged::is_cause_of(source)), "{error}");
    assert_eq!(error.exit_status(), raftkv::exit::CORRUPTION);
}

#[test]
fn a_released_program_applies_a_log_with_newer_commands() {
    let put = Command::Put(Put::new(b"key", b"value"));
    let alarm = Alarm { member: 1, kind: AlarmKind::NoSpace };
    let mut batch = BatchEncoder::new();
    batch.append(&put);
    batch.push(&internal::Command::SetAlarm { alarm, is_active: true });
    batch.append(&put);
    let payload: Bytes = batch.take();

    let commands: Vec<_> = BatchDecoder::new(&payload).map(|item| item.map(|item| item.command)).collect();
    let unknown = DecodeError::Unknown(UnknownFeature::Kind { found: 14 });
    assert_eq!(commands, [Ok(put.clone()), Err(unknown), Ok(put)]);

    let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::new([NodeId(1)]) };
    let mut machine = StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap();
    let entry = Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, payload: payload.clone() };
    let mut applied = Vec::new();
    machine.apply(&[entry], &mut applied).unwrap();
    assert!(
        matches!(
            &applied[0].results[..],
            [
                CommandOutcome::Put { revision: 2, previous: None },
                CommandOutcome::Transaction { revision: 2, outcome },
                CommandOutcome::AccessOutdated { revision: 0 },
            ] if outcome.succeeded
        ),
        "{applied:?}"
    );
}

#[test]
fn the_released_types_never_drop_the_revocation_lists() {
    let text = include_str!("../../../deploy/raftkv.toml").replace("# crl = ", "crl = ");
    let path = std::path::Path::new("raftkv.toml");
    let error = Config::parse(&text, path).unwrap_err();
    assert!(error.to_string().contains("tls.crl"), "{error}");
    let whole = raftkv::Configuration::from(raftkv::Settings::parse(&text, path).unwrap());
    assert!(toml::to_string(&whole).unwrap().contains("crl = \"revoked.crl\""));
}
