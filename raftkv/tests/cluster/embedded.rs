//! Tests nodes that are embedded in a program.

#[path = "../../examples/embedded.rs"]
#[expect(dead_code, reason = "its `main` is not needed")]
mod program;

use raftkv::provision::{ClusterSettings, NodeSpec, provision, random_cluster_id};
use raftkv::{Bootstrap, Configuration, NoObserver, Node};
use std::time::Duration;

#[tokio::test(flavor = "multi_thread")]
async fn a_program_runs_a_node() {
    let folder = tempfile::tempdir().unwrap();
    let port = raftkv::launch::ports::free_runs_of_three(1).unwrap()[0];
    program::example(&folder.path().join("kv"), port).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn a_stopped_node_can_be_started_at_once_although_the_runtime_is_busy() {
    let folder = tempfile::tempdir().unwrap();
    let port = raftkv::launch::ports::free_runs_of_three(1).unwrap()[0];
    let nodes = [NodeSpec { name: "n1".to_owned(), host: "127.0.0.1".to_owned(), port }];
    let directories =
        provision(&folder.path().join("kv"), &random_cluster_id(), &nodes, ClusterSettings::default()).unwrap();
    let config = Configuration::load(&directories[0].join("raftkv.toml")).unwrap();
    for _ in 0..3 {
        let node = Node::start(config.clone(), Box::new(NoObserver), Bootstrap::Marker).await.unwrap();
        // This delays the tasks that still hold the ports when they are cancelled.
        tokio::spawn(async {
            for _ in 0..3 {
                std::thread::sleep(Duration::from_millis(100));
                tokio::task::yield_now().await;
            }
        });
        node.stop().await.unwrap();
    }
}
