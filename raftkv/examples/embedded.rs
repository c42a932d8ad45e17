//! A node inside a program: it hears of elections and commits, writes and reads, and stops in
//! order.
//!
//! ```sh
//! cargo run --locked --release --example embedded
//! ```

#![expect(clippy::print_stdout, reason = "it shows what it does")]

use raftkv::client::{Client, Put};
use raftkv::config::FILE_NAME;
use raftkv::provision::{ClusterSettings, NodeSpec, provision, random_cluster_id};
use raftkv::{Bootstrap, Configuration, LogIndex, Node, NodeId, Observer, Role, Term};
use std::error::Error;
use std::path::Path;
use std::sync::mpsc::{Sender, channel};

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let folder = std::env::temp_dir().join(format!("raftkv-embedded-{}", std::process::id()));
    let outcome = example(&folder, 7460).await;
    std::fs::remove_dir_all(&folder)?;
    outcome
}

/// Runs a cluster of one node in `folder`. It takes the ports from `port` to `port` + 2.
pub(crate) async fn example(folder: &Path, port: u16) -> Result<(), Box<dyn Error>> {
    // `raftkv init` writes the same files. A program usually finds them there.
    let nodes = [NodeSpec { name: "n1".to_owned(), host: "127.0.0.1".to_owned(), port }];
    let directories = provision(folder, &random_cluster_id(), &nodes, ClusterSettings::default())?;
    let config = Configuration::load(&directories[0].join(FILE_NAME))?;

    let (events, heard) = channel();
    let node = Node::start(config, Box::new(Listener(events)), Bootstrap::Marker).await?;
    // The client finds the leader, also when that is another node of the cluster.
    let client: Client = node.client()?;
    let put = client.put(Put::new("color", "green")).await?;
    println!("written at revision {}, which is entry {} of the log", put.revision, put.index);
    println!("read: {:?}", client.get("color").await?.kv.map(|kv| kv.value));
    drop(client);
    node.stop().await?;

    let events: Vec<String> = heard.iter().collect();
    events.iter().for_each(|event| println!("{event}"));
    let has = |start: &str| events.iter().any(|event| event.starts_with(start));
    if has("Leader in term") && has("elected: node 1") && has("committed") { Ok(()) } else { Err("no news".into()) }
}

/// Passes the news on. It must not block, because it runs on the thread that drives the node.
struct Listener(Sender<String>);

impl Listener {
    fn tell(&self, event: String) {
        // Nobody has to listen.
        let _ = self.0.send(event);
    }
}

impl Observer for Listener {
    fn state_changed(&mut self, role: Role, term: Term, _leader: Option<NodeId>) {
        self.tell(format!("{role:?} in term {term}"));
    }

    fn leader_elected(&mut self, leader: NodeId, term: Term) {
        self.tell(format!("elected: node {leader} in term {term}"));
    }

    fn committed(&mut self, index: LogIndex) {
        self.tell(format!("committed: entry {index}"));
    }
}
