//! `raftkv readdress`: writes new member addresses to the configuration, and records them for
//! [`replica::cluster::moves`].

use super::node::{NodeArguments, data_dir};
use super::{Failure, tell};
use anyhow::{Context, anyhow, ensure};
use raftkv::StartError;
use raftkv::config::Configuration;
use raftkv::provision::{NodeSpec, listen_ip};
use replica::cluster::address::{check_address, check_new_address};
use replica::cluster::directory::MemberDirectory;
use replica::cluster::moves::{self, Addresses, Move, MovesNote};
use replica::errors::exit::USAGE;
use std::net::SocketAddr;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use storage::identity::DataDirectory;
use storage::state::{RocksOptions, StateStore};
use storage::wal::disk::RealDisk;
use toml_edit::{DocumentMut, Item, Value};

#[derive(clap::Args)]
#[command(after_help = "Run the same command on every node while it is stopped, then start them all.
If a majority is still available, use `raftkv-cli member update` instead.

Example:
  raftkv readdress --dir n1 --node n1=10.1.0.1 --node n2=10.1.0.2 --node n3=10.1.0.3")]
pub(crate) struct Arguments {
    #[command(flatten)]
    node: NodeArguments,
    /// A member and its new address. Clients use PORT (default 7420), peers PORT+1
    #[arg(long = "node", value_name = "NAME=HOST[:PORT]", required = true)]
    nodes: Vec<NodeSpec>,
    /// A different peer address for a member that is given with --node
    #[arg(long = "peer", value_name = "NAME=HOST:PORT")]
    peers: Vec<String>,
}

pub(crate) fn run(arguments: &Arguments) -> Result<(), Failure> {
    let (config, path) = (arguments.node.load()?, arguments.node.path());
    let data = data_dir(&config)?;
    DataDirectory::check_unused(data).map_err(StartError::from)?;
    let moves = moves(arguments).map_err(|cause| Failure::new(USAGE, cause))?;
    let unknown_names = unknown_names(&config, &moves);
    if unknown_names.len() == moves.len() {
        let cause =
            anyhow!("this node knows no member called {}; specify all members by name", unknown_names.join(" or "));
        return Err(Failure::new(USAGE, cause));
    }
    write(&config, &path, &moves)?;
    for Move { name, to, .. } in &moves {
        let remark = if unknown_names.contains(&&**name) {
            " (unknown to this node; check the name, unless the member joined recently)"
        } else {
            ""
        };
        tell(&format!("{name}: clients {}, peers {}{remark}", to.client, to.peer));
    }
    tell("Start the node. Clients need the new addresses as their endpoints.");
    Ok(())
}

/// Writes the moves to the configuration at `path` and to the data directory of a stopped node.
pub(super) fn write(config: &Configuration, path: &Path, moves: &[Move]) -> Result<(), Failure> {
    let data = data_dir(config)?;
    let text = edited_config(&pki::small_file::read_to_string(path)?, config, moves)?;
    Configuration::parse(&text, path).map_err(|cause| Failure::new(USAGE, anyhow!("nothing was changed: {cause}")))?;
    let again = |path: &Path| format!("cannot write to {}; fix that and retry", path.display());
    let note = MovesNote::new(Arc::new(RealDisk::create(data)?));
    let earlier = note.read()?;
    let kept = earlier.iter().filter(|old| moves.iter().all(|new| new.name != old.name));
    write_note(&note, data, &kept.chain(moves).cloned().collect::<Vec<_>>()).with_context(|| again(data))?;
    if let Err(cause) = pki::atomic_file::replace(path, &text) {
        // If this rollback fails too, the next attempt still fixes both files.
        let _undone = write_note(&note, data, &earlier);
        return Err(cause).context(again(path))?;
    }
    Ok(())
}

fn moves(arguments: &Arguments) -> anyhow::Result<Vec<Move>> {
    let of_node = |NodeSpec { name, host, port }: &NodeSpec| {
        let to = Addresses { client: format!("{host}:{port}"), peer: format!("{host}:{}", port + 1) };
        Move { name: name.clone(), to, from: None }
    };
    let mut moves: Vec<Move> = arguments.nodes.iter().map(of_node).collect();
    let mut named = std::collections::BTreeSet::new();
    for peer in &arguments.peers {
        let (name, address) = peer.split_once('=').with_context(|| format!("write `{peer}` as NAME=HOST:PORT"))?;
        ensure!(named.insert(name), "--peer {name}=… is given twice; a member has one peer address");
        check_new_address(address).map_err(anyhow::Error::msg)?;
        let moved = moves
            .iter_mut()
            .find(|it| it.name == name)
            .with_context(|| format!("--peer {name}=… also requires --node {name}=…"))?;
        address.clone_into(&mut moved.to.peer);
    }
    let all: Vec<&String> = moves.iter().flat_map(|it| [&it.name, &it.to.client, &it.to.peer]).collect();
    for (index, given) in all.iter().enumerate() {
        ensure!(
            !all[..index].contains(given),
            "{given} is given twice; each member needs its own client port and peer port"
        );
    }
    Ok(moves)
}

/// Returns the names that appear in neither the configuration nor the flushed state. They may still
/// appear in the log.
fn unknown_names<'m>(config: &Configuration, moves: &'m [Move]) -> Vec<&'m str> {
    let mut known = MemberDirectory::founding(config);
    if let Ok(state) = StateStore::open_read_only(&config.node.data_dir.join("state"), &RocksOptions::SMALL) {
        known.members.extend(MemberDirectory::of(state.membership(), &known).members);
    }
    moves.iter().map(|it| &*it.name).filter(|name| known.members.iter().all(|member| member.name != *name)).collect()
}

/// Returns the configuration with the new addresses, preserving its comments.
fn edited_config(text: &str, config: &Configuration, moves: &[Move]) -> anyhow::Result<String> {
    let mut document: DocumentMut = text.parse()?;
    for (index, member) in config.cluster.members.iter().enumerate() {
        let Some(Move { to, .. }) = moves.iter().find(|it| it.name == member.name) else { continue };
        set(&mut document["cluster"]["members"][index]["client"], &to.client);
        set(&mut document["cluster"]["members"][index]["peer"], &to.peer);
        if member.id != config.node.id {
            continue;
        }
        let (node, clients, peers) = (&config.node, (&*member.client, &*to.client), (&*member.peer, &*to.peer));
        let listening = [
            ("listen_client", node.listen_client.map(|at| moved_listen_address(at, clients, 0, true))),
            ("listen_peer", node.listen_peer.map(|at| moved_listen_address(at, peers, 0, true))),
            (
                "listen_api",
                node.listen_api.map(|at| moved_listen_address(at, clients, 0, at.ip() == config.listen_client().ip())),
            ),
            ("listen_http", node.listen_http.map(|at| moved_listen_address(at, clients, 2, false))),
        ];
        for (key, address) in listening.into_iter().filter_map(|(key, address)| Some((key, address?))) {
            set(&mut document["node"][key], &address.to_string());
        }
    }
    Ok(document.to_string())
}

/// Returns the listen address after a move. The port changes only if it was `offset` above the old
/// advertised port.
fn moved_listen_address(
    mut listen: SocketAddr,
    (old, new): (&str, &str),
    offset: u16,
    follows_host: bool,
) -> SocketAddr {
    let [(old_host, old_port), (host, port)] = [old, new].map(|it| check_address(it).expect("both were checked"));
    if follows_host && host != old_host {
        listen.set_ip(listen_ip(host));
    }
    if Some(listen.port()) == old_port.checked_add(offset) {
        listen.set_port(port + offset);
    }
    listen
}

fn set(item: &mut Item, text: &str) {
    let mut value = Value::from(text);
    if let Some(old) = item.as_value() {
        value.decor_mut().clone_from(old.decor());
    }
    *item = value.into();
}

fn write_note(note: &MovesNote, data: &Path, moves: &[Move]) -> std::io::Result<()> {
    note.write(moves)?;
    // Changing the configuration may require root, but the node must own this file. It need not own its directory.
    let owner =
        rustix::process::geteuid().is_root().then_some(data.join("LOCK").metadata().or_else(|_| data.metadata())?);
    std::os::unix::fs::chown(data.join(moves::FILE_NAME), owner.map(|owner| owner.uid()), None)
}
