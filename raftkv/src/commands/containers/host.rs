//! The host that `raftkv run` advertises if no `--node` is given.
//!
//! The host name of a container is its ID, unless the operator chooses a name. A container that is created
//! again therefore has another name, and its node moves there as it would with `raftkv readdress`.

use crate::commands::node::NodeArguments;
use crate::commands::{Failure, readdress, tell};
use anyhow::Context;
use pki::{Authority, Certificate, Holder, Validity};
use raftkv::StartError;
use raftkv::config::{Configuration, api_name, host_name};
use replica::cluster::address::{check_address, check_new_address};
use replica::cluster::moves::{Addresses, Move, MovesNote};
use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;
use std::sync::Arc;
use storage::identity::DataDirectory;
use storage::wal::disk::RealDisk;

/// The file in the node's directory that lists the hosts that were chosen here, and not by the operator.
const RECORD: &str = "DEFAULT_HOST";
const CONTAINER_ID_CHARS: usize = 12;

/// Returns the host name, or this machine's address if the name is not a DNS name. About one container ID
/// in 280 has only digits, and resolvers take such a name for a number.
pub(super) fn default_host() -> String {
    let name = host_name();
    let is_usable = |host: &str| check_new_address(&format!("{host}:1")).is_ok() && api_name(host).is_ok();
    if is_usable(&name) {
        return name;
    }
    // Container runtimes list the container in this file.
    let hosts = fs::read_to_string("/etc/hosts").unwrap_or_default();
    let address = hosts.lines().find_map(|line| {
        let mut words = line.split('#').next()?.split_whitespace();
        let address = words.next()?.parse::<Ipv4Addr>().ok()?;
        words.any(|word| word == name).then_some(address)
    });
    let address = address.unwrap_or_else(|| {
        tell(&format!(
            "warning: the host name `{}` is not a DNS name and is not in /etc/hosts, so only this machine can reach \
             the node; choose another host name",
            name.escape_debug()
        ));
        Ipv4Addr::LOCALHOST
    });
    address.to_string()
}

/// Records that these hosts were not chosen by the operator.
pub(super) fn record(node: &Path, hosts: &[&str]) -> anyhow::Result<()> {
    let path = node.join(RECORD);
    pki::atomic_file::replace(&path, &(hosts.join("\n") + "\n"))
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Moves the node to this container's host, unless the operator has chosen the node's address.
pub(super) fn follow(node: &NodeArguments, dir: &Path) -> Result<(), Failure> {
    let config = node.load()?;
    let own = config.own_member();
    let (old, client_port) = check_address(&own.client).map_err(anyhow::Error::msg)?;
    let (peer_host, peer_port) = check_address(&own.peer).map_err(anyhow::Error::msg)?;
    let new = default_host();
    // Older versions kept no record.
    let is_id = old.len() == CONTAINER_ID_CHARS && old.bytes().all(|byte| byte.is_ascii_hexdigit());
    let is_default = fs::read_to_string(dir.join(RECORD)).map_or(is_id, |text| text.lines().any(|host| host == old));
    // The node itself explains a missing data directory.
    if !is_default || old == new || old != peer_host || !config.node.data_dir.is_dir() {
        return Ok(());
    }
    DataDirectory::check_unused(&config.node.data_dir).map_err(StartError::from)?;
    // Both hosts are listed, because the process may be killed before the configuration changes.
    record(dir, &[old, &new])?;
    rename_in_certificate(&config, old, &new).context("cannot put the new host into the HTTPS certificate")?;

    // Each move names its origin, so that an address from `raftkv-cli member update` takes precedence. The last
    // container may have stopped before or after its own move was committed, so that move's origin counts too.
    let earlier = MovesNote::new(Arc::new(RealDisk::create(&config.node.data_dir)?)).read()?;
    let origins = earlier.into_iter().filter(|earlier| earlier.name == own.name).filter_map(|earlier| earlier.from);
    let origins = origins.chain([Addresses { client: own.client.clone(), peer: own.peer.clone() }]);
    let to = Addresses { client: format!("{new}:{client_port}"), peer: format!("{new}:{peer_port}") };
    let moves: Vec<Move> =
        origins.map(|from| Move { name: own.name.clone(), to: to.clone(), from: Some(from) }).collect();
    readdress::write(&config, &node.path(), &moves)?;
    tell(&format!(
        "The host of this container has changed from {old} to {new}. If the cluster has other members, run:\n  \
         raftkv-cli member update {} --client {} --peer {}",
        own.name, to.client, to.peer
    ));
    Ok(())
}

/// The node would add the new host by itself, but would also keep the host of every earlier container.
fn rename_in_certificate(config: &Configuration, old: &str, new: &str) -> anyhow::Result<()> {
    let [api, issuer, key] = ["api.crt", "issuer.crt", "issuer.key"].map(|name| config.tls.ca.with_file_name(name));
    let read = |path: &Path| fs::read_to_string(path).unwrap_or_default();
    let (Some(certificate), Ok(issuer)) =
        (Certificate::first(&read(&api)), Authority::load(&read(&issuer), &read(&key)))
    else {
        return Ok(());
    };
    let Some(Holder::Https(mut hosts)) = certificate.holder() else { return Ok(()) };
    // The certificate may be the operator's own.
    if !Certificate::all(&read(&config.tls.ca))
        .iter()
        .chain([issuer.certificate()])
        .any(|it| certificate.is_signed_by(it))
    {
        return Ok(());
    }
    hosts.retain(|host| host != new && (host != old || host == "127.0.0.1"));
    hosts.insert(0, new.to_owned());
    let renamed = issuer.renew(&Holder::Https(hosts), &certificate, Validity::lasting(certificate.lifetime()))?;
    Ok(pki::atomic_file::replace(&api, &renamed)?)
}
