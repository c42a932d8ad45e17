//! Keeps the files of `raftkv run` up to date when its single node gets peers.
//!
//! The configuration of such a node lists no peers. If the node loses its data directory, only
//! `cluster.joining` tells it that other members can repair it, so that fact is copied there from the
//! node's file `PEERS`. The administrator's `env` file gets the addresses of the other members. Comments
//! mark both additions, so that nothing of the operator's is ever removed.

use anyhow::Context;
use pki::{atomic_file, small_file};
use raft::NodeId;
use raftkv::Node;
use raftkv::config::Configuration;
use replica::startup::peers::PeersNote;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use storage::wal::disk::RealDisk;
use toml_edit::{DocumentMut, Value};

const JOINING_COMMENT: &str = " # added by raftkv run";
const ENDPOINTS_COMMENT: &str = "# raftkv run has added these endpoints: ";

/// The files of a cluster that was created with one node.
pub(super) struct Growth {
    own: NodeId,
    /// The endpoints that reach this node directly.
    own_endpoints: [String; 2],
    data: Arc<RealDisk>,
    config: PathBuf,
    env: PathBuf,
    /// Whether others can repair this node, and their addresses, as the files last recorded them.
    recorded: Option<(bool, Vec<String>)>,
    has_warned: bool,
}

impl Growth {
    pub(super) fn of(config: &Configuration, path: PathBuf, env: PathBuf) -> Option<Growth> {
        let [own] = &config.cluster.members[..] else { return None };
        Some(Growth {
            own: NodeId(own.id),
            own_endpoints: [own.client.clone(), format!("127.0.0.1:{}", config.listen_client().port())],
            data: Arc::new(RealDisk::read_only(&config.node.data_dir)),
            config: path,
            env,
            recorded: None,
            has_warned: false,
        })
    }

    pub(super) fn update(&mut self, node: &Node) {
        // A node that is being repaired has no such file, and does not know its peers.
        let Some(peers) = PeersNote::open(self.data.clone(), self.own, false).ok().and_then(|it| it.noted()) else {
            return;
        };
        let current = (peers.can_repair, node.client_addresses_of_others());
        if self.recorded.as_ref() == Some(&current) {
            return;
        }
        let written = edit(&self.config, |text| with_joining(text, current.0)).and_then(|()| {
            // The operator may have moved the administrator's files to a safer place.
            let change = |text: &str| Ok(with_endpoints(text, &self.own_endpoints, &current.1));
            if self.env.exists() { edit(&self.env, change) } else { Ok(()) }
        });
        match written {
            Ok(()) => self.recorded = Some(current),
            Err(error) if !self.has_warned => {
                self.has_warned = true;
                tracing::warn!("cannot record the members of the cluster: {error:#}");
            }
            Err(_) => {}
        }
    }
}

fn edit(path: &Path, change: impl FnOnce(&str) -> anyhow::Result<String>) -> anyhow::Result<()> {
    let name = || path.display().to_string();
    let old = small_file::read_to_string(path).with_context(name)?;
    let new = change(&old).with_context(name)?;
    if new == old { Ok(()) } else { atomic_file::replace(path, &new).with_context(name) }
}

/// The key is removed when the node is alone again, because a node that wrongly expects a repair would
/// move the only copy of its damaged data aside.
fn with_joining(text: &str, has_peers: bool) -> anyhow::Result<String> {
    let mut document: DocumentMut = text.parse()?;
    let cluster = document.get_mut("cluster").and_then(|it| it.as_table_like_mut()).context("it has no [cluster]")?;
    let joining = cluster.get("joining").and_then(|it| it.as_value());
    let is_ours = joining.and_then(|it| it.decor().suffix()?.as_str()) == Some(JOINING_COMMENT);
    if has_peers && joining.and_then(Value::as_bool) != Some(true) {
        cluster.insert("joining", Value::from(true).decorated(" ", JOINING_COMMENT).into());
    } else if !has_peers && is_ours {
        cluster.remove("joining");
    } else {
        return Ok(text.to_owned());
    }
    Ok(document.to_string())
}

/// Replaces the endpoints that were added earlier with `others`. A file that does not name this node is
/// meant for a load balancer, and stays as it is.
fn with_endpoints(text: &str, own: &[String], others: &[String]) -> String {
    fn list<'l>(line: &'l str, variable: &str) -> Option<impl Iterator<Item = &'l str> + use<'l>> {
        let (_, list) = line.split_once(&format!("export {variable}=\""))?;
        Some(list.strip_suffix('"')?.split(','))
    }
    let earlier: Vec<&str> =
        text.lines().filter_map(|line| line.strip_prefix(ENDPOINTS_COMMENT)).flat_map(|it| it.split(',')).collect();
    let listed = text.lines().filter_map(|line| list(line, "RAFTKV_ENDPOINTS")).flatten();
    let given: Vec<&str> = listed.filter(|it| !earlier.contains(it)).collect();
    if !own.iter().any(|own| given.contains(&own.as_str())) {
        return text.to_owned();
    }
    // A shell reads the file, and the addresses come from whoever has added the members.
    let is_plain = |address: &&str| address.chars().all(|it| it.is_ascii_alphanumeric() || ".-_:[]".contains(it));
    let added: Vec<&str> =
        others.iter().map(String::as_str).filter(is_plain).filter(|it| !given.contains(it)).collect();
    let mut edited = String::new();
    for line in text.lines().filter(|line| !line.starts_with(ENDPOINTS_COMMENT)) {
        let with_added = |(variable, scheme): (&str, &str)| {
            let kept = list(line, variable)?.filter(|it| !earlier.contains(&it.trim_start_matches("https://")));
            let all = kept.map(str::to_owned).chain(added.iter().map(|address| format!("{scheme}{address}")));
            Some(format!("{}=\"{}\"", line.split_once('=')?.0, all.collect::<Vec<_>>().join(",")))
        };
        let changed = [("RAFTKV_ENDPOINTS", ""), ("ETCDCTL_ENDPOINTS", "https://")].into_iter().find_map(with_added);
        edited.extend([changed.as_deref().unwrap_or(line), "\n"]);
    }
    if !added.is_empty() {
        edited.extend([ENDPOINTS_COMMENT, &added.join(","), "\n"]);
    }
    edited
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_key_that_was_added_is_removed() {
        let alone = "[cluster]\nid = \"kv\"\n";
        let grown = with_joining(alone, true).unwrap();
        assert!(grown.contains("joining = true"), "{grown}");
        assert_eq!(with_joining(&grown, false).unwrap(), alone);
        let by_hand = "[cluster]\njoining = true\n";
        assert_eq!(with_joining(by_hand, false).unwrap(), by_hand);
    }

    #[test]
    fn endpoints_follow_the_members_and_those_of_the_operator_stay() {
        let env = "  export RAFTKV_ENDPOINTS=\"a:1,lb:1\"\n  export ETCDCTL_ENDPOINTS=\"https://a:1\"\n";
        let with = |text: &str, own: &str, others: &[&str]| {
            with_endpoints(text, &[own.to_owned()], &others.iter().map(ToString::to_string).collect::<Vec<_>>())
        };
        let grown = with(env, "a:1", &["b:1", "$(c):1"]);
        assert!(grown.contains("\"a:1,lb:1,b:1\"") && grown.contains("\"https://a:1,https://b:1\""), "{grown}");
        assert_eq!(with(&grown, "a:1", &["d:1"]), grown.replace("b:1", "d:1").replace("ld:1", "lb:1"));
        assert_eq!(with(&grown, "a:1", &[]), env);
        assert_eq!(with(env, "hidden:1", &["b:1"]), env);
    }
}
