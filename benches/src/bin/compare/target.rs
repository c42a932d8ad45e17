//! The interface between the load generator and a store.

use crate::members::Members;
use anyhow::Context;
use bytes::Bytes;
use serde::Serialize;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// A connection to a store, or the store's client, shared by many clients. Clones use the same
/// connection.
pub(crate) trait Target: Clone + Send + Sync + 'static {
    /// Writes one key. Returns when the store has acknowledged that the write is durable on a
    /// majority.
    fn put(&self, key: Bytes, value: Bytes) -> impl Future<Output = anyhow::Result<()>> + Send;

    /// Reads one key, linearizably. `None` if it does not exist.
    fn get(&self, key: Bytes) -> impl Future<Output = anyhow::Result<Option<Bytes>>> + Send;
}

/// Which nodes clients connect to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, clap::ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Endpoints {
    /// Every connection goes to the leader, which saves forwarding
    Leader,
    /// Connections are distributed round-robin over all nodes
    All,
    /// Connections are distributed over all nodes except the leader
    Followers,
}

impl Endpoints {
    /// Returns the nodes that connections go to, in turn: the leader's first, if it is among them.
    pub(crate) fn choose<T: Clone>(self, nodes: &[T], leader: usize) -> Vec<T> {
        let mut chosen = nodes.to_vec();
        chosen.rotate_left(leader);
        match self {
            Endpoints::Leader => chosen.truncate(1),
            Endpoints::All => {}
            Endpoints::Followers => drop(chosen.remove(0)),
        }
        chosen
    }
}

/// The node beside which the clients are placed, and to which they connect first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Beside {
    Leader,
    Follower,
}

impl Beside {
    /// Returns the words that follow the name of a measurement.
    pub(crate) fn suffix(beside: Option<Beside>) -> &'static str {
        match beside {
            None => "",
            Some(Beside::Leader) => " beside the leader",
            Some(Beside::Follower) => " beside a follower",
        }
    }
}

/// One of the APIs through which a store is measured.
pub(crate) trait Dial: Target {
    /// Opens one connection to the member with this address.
    async fn dial(members: &Members, address: SocketAddr) -> anyhow::Result<Self>;
}

/// Returns the version number that a program prints with `--version`.
pub(crate) fn version_of(program: &Path) -> anyhow::Result<String> {
    let output = Command::new(program)
        .arg("--version")
        .output()
        .with_context(|| format!("cannot run {} --version", program.display()))?;
    let text = String::from_utf8_lossy(&output.stdout);
    parse_version(&text)
        .with_context(|| format!("{} --version printed no version; is this the right program?", program.display()))
}

/// Returns the first word that starts with a digit.
fn parse_version(text: &str) -> Option<String> {
    text.split_whitespace().find(|word| word.starts_with(|first: char| first.is_ascii_digit())).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connections_go_to_the_chosen_nodes() {
        let choose = |endpoints: Endpoints| endpoints.choose(&[1, 2, 3], 1);
        assert_eq!(choose(Endpoints::Leader), [2]);
        assert_eq!(choose(Endpoints::All), [2, 3, 1]);
        assert_eq!(choose(Endpoints::Followers), [3, 1]);
    }

    #[test]
    fn versions_are_found_in_what_programs_print() {
        assert_eq!(parse_version("etcd Version: 3.4.23\nGit SHA: 9f5\n").as_deref(), Some("3.4.23"));
        assert_eq!(parse_version("raftkv 0.1.0\n").as_deref(), Some("0.1.0"));
        assert_eq!(parse_version("usage: none\n"), None);
    }
}
