//! Starts the members of etcd 3.4 to 3.7.

use crate::Process;
use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

/// Starts one of the members that have these client addresses, with its data and its log in
/// `folder`. Peers use the second port after the client port.
///
/// `command` runs etcd. Its `--option=value` arguments and its variables replace the options that
/// this function would choose, and a listener uses TLS if they give it a certificate.
pub fn start(mut command: Command, folder: &Path, members: &[SocketAddr], index: usize) -> anyhow::Result<Process> {
    let scheme = |certificate| if is_set(&command, certificate) { "https" } else { "http" };
    let name = |index: usize| format!("e{}", index + 1);
    let client = format!("{}://{}", scheme("cert-file"), members[index]);
    let peer = |index: usize| {
        format!("{}://{}", scheme("peer-cert-file"), SocketAddr::new(members[index].ip(), members[index].port() + 2))
    };
    let cluster: Vec<String> = (0..members.len()).map(|index| format!("{}={}", name(index), peer(index))).collect();
    let data = folder.join(name(index));
    for (option, value) in [
        ("name", name(index)),
        ("data-dir", data.display().to_string()),
        ("listen-client-urls", client.clone()),
        ("advertise-client-urls", client),
        ("listen-peer-urls", peer(index)),
        ("initial-advertise-peer-urls", peer(index)),
        ("initial-cluster", cluster.join(",")),
    ] {
        if !is_set(&command, option) {
            command.arg(format!("--{option}={value}"));
        }
    }
    Process::start(command, &data.with_extension("log"))
}

fn is_set(command: &Command, option: &str) -> bool {
    let variable = format!("ETCD_{}", option.to_uppercase().replace('-', "_"));
    command.get_envs().any(|(name, _)| *name == *variable)
        || command.get_args().any(|argument| argument.to_string_lossy().starts_with(&format!("--{option}=")))
}
