//! `raftkv run --dev`: one node on loopback that etcd's clients can use without certificates.

use crate::commands::init::limit_history;
use crate::commands::node::NodeArguments;
use crate::commands::start::run_node;
use crate::commands::{Failure, quoted, tell};
use anyhow::{Context, anyhow, bail, ensure};
use pki::atomic_file;
use raftkv::Configuration;
use raftkv::config::FILE_NAME;
use raftkv::config::listeners::{Plaintext, api_listeners};
use raftkv::launch::ports::{free_runs_of_three, is_free_run_of_three};
use raftkv::provision::{ClusterSettings, Founding, NodeSpec, random_cluster_id};
use replica::disk::marker::FIRST_START;
use replica::errors::exit::USAGE;
use std::fs::{self, Permissions};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use toml_edit::{Array, DocumentMut};

/// The port at which etcd's clients look by default.
const ETCD_PORT: u16 = 2379;
/// The usual port of the native protocol.
const NATIVE_PORT: u16 = 7420;
const NAME: &str = "dev";

pub(super) fn run(dir: Option<&Path>, port: Option<u16>) -> Result<(), Failure> {
    let temporary;
    let (folder, fate) = match dir {
        Some(dir) => (dir, format!("Its data is kept in {}.", dir.display())),
        None => {
            let private = Permissions::from_mode(0o700);
            temporary = tempfile::Builder::new().prefix("raftkv-dev-").permissions(private).tempdir();
            let created =
                temporary.as_ref().map_err(|error| anyhow!("cannot create a temporary directory: {error}"))?;
            (created.path(), "Its data is deleted when it stops; --dir DIR keeps it.".to_owned())
        }
    };
    let node = NodeArguments { dir: Some(folder.join(NAME)), config: None, data_dir: None };
    let is_new = !node.path().exists() || folder.join(pki::UNFINISHED).exists();
    let prepared = if is_new { create(folder, port) } else { check_existing(folder, &node.path(), port) };
    prepared.map_err(|error| Failure::new(USAGE, error))?;
    let config = node.load()?;
    let url = check_loopback(&config).map_err(|error| Failure::new(USAGE, error))?;
    // `admin/env` sets ETCDCTL_ENDPOINTS, and etcdctl refuses a flag that repeats a variable.
    let mut greeting = Some(format!(
        "raftkv is ready at {url}, without TLS and only for this machine.\n\
         It has no access control, unless you have run `raftkv-cli auth enable`.\n{fate}\n\n\
         Try, in another terminal:\n\n  \
         . {env} && raftkv-cli put greeting hello\n  \
         curl {url}/v1/kv/greeting\n  \
         ETCDCTL_ENDPOINTS={url} etcdctl get greeting\n\n\
         Press Ctrl-C to stop it.",
        env = quoted(&std::path::absolute(folder.join("admin/env"))?),
    ));
    run_node(&node, &mut |_| greeting.take().iter().for_each(|text| tell(text)))
}

/// Creates the node. Its files appear together, so an interrupted command leaves no node without its listener.
fn create(folder: &Path, port: Option<u16>) -> anyhow::Result<()> {
    let native = match port {
        Some(port) => port + 1,
        None if is_free_run_of_three(NATIVE_PORT) => NATIVE_PORT,
        None => free_runs_of_three(1).context("cannot choose ports")?[0],
    };
    let port = port.unwrap_or(ETCD_PORT);
    // The ports never change afterwards, so they are checked before anything is written.
    for port in [port, native, native + 1] {
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
            anyhow!(
                "cannot listen on 127.0.0.1:{port}: {error}; stop etcd or the other node, or choose a port with --port"
            )
        })?;
    }
    let mut founding = Founding::new(&random_cluster_id(), ClusterSettings::default());
    limit_history(&mut founding);
    let spec = NodeSpec { name: NAME.to_owned(), host: "127.0.0.1".to_owned(), port: native };
    let directory = founding.begin(folder, &[spec], None)?;
    complete(&directory.unfinished().join(NAME), port)
        .and_then(|()| Ok(directory.finish()?))
        .with_context(|| format!("cannot create {}", folder.display()))
}

/// Gives the node in `dir` its listener without TLS, and marks the node as new.
fn complete(dir: &Path, port: u16) -> anyhow::Result<()> {
    let path = dir.join(FILE_NAME);
    let mut document: DocumentMut = fs::read_to_string(&path)?.parse()?;
    let url = format!("http://127.0.0.1:{port}");
    document["api"]["listeners"] = toml_edit::value(Array::from_iter([&url]));
    document["api"]["advertise_urls"] = toml_edit::value(Array::from_iter([&url]));
    // The greeting would scroll away, and the status page would only be one more port.
    document["logging"]["level"] = toml_edit::value("warn");
    document["node"].as_table_like_mut().and_then(|node| node.remove("listen_http"));
    atomic_file::replace(&path, &document.to_string())?;
    Ok(atomic_file::replace(&dir.join("data").join(FIRST_START), "")?)
}

/// Checks that an earlier run has created the node with the same options.
fn check_existing(folder: &Path, path: &Path, port: Option<u16>) -> anyhow::Result<()> {
    let unusable = || format!("cannot read {}", path.display());
    let document: DocumentMut = fs::read_to_string(path).with_context(unusable)?.parse().with_context(unusable)?;
    let Some(listeners) = document.get("api").and_then(|api| api.get("listeners")?.as_array()) else {
        bail!("{FILE_NAME} in {} was not created by --dev; omit --dev, or choose another directory", folder.display());
    };
    let has = |port: u16| listeners.iter().any(|url| url.as_str().is_some_and(|it| it.ends_with(&format!(":{port}"))));
    ensure!(
        port.is_none_or(has),
        "the node in {} was created with another port; omit --port, or change the port in api.listeners and api.advertise_urls in {}",
        folder.display(),
        path.display()
    );
    Ok(())
}

/// Variables or an edited file must not open the node to other machines. Returns the URL without TLS.
fn check_loopback(config: &Configuration) -> anyhow::Result<String> {
    let listeners = api_listeners(config);
    let mut addresses = listeners.iter().map(|it| it.address).chain([config.listen_client(), config.listen_peer()]);
    if let Some(address) = addresses.find(|address| !address.ip().is_loopback()) {
        bail!(
            "--dev serves only this machine, but the node is configured to listen on {address}; remove that setting, or omit --dev"
        );
    }
    ensure!(
        listeners.iter().all(|it| it.plaintext != Plaintext::Anybody),
        "with an insecure setting, web pages could use this node; remove that setting, or omit --dev"
    );
    let plain = listeners.iter().rfind(|it| it.plaintext == Plaintext::Local);
    Ok(format!("http://{}", plain.context("api.listeners has no http:// URL; unset RAFTKV_API_LISTENERS")?.address))
}
