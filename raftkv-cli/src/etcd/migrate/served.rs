//! Checks after a cut-over that this cluster responds at the addresses that it has taken over from etcd.

use super::destination::Notes;
use super::source::{self, address_of};
use crate::connection::connect::all_members;
use crate::etcd::connection::{describe, is_transient};
use crate::etcd::dial::Target;
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::Failure;
use crate::output::print_stderr;
use client::{Client, Member};
use etcd_api::etcdserverpb::{StatusRequest, StatusResponse};
use futures_util::future::join_all;
use protocol::proto::control::{Listener, Source, Stage};
use std::io::ErrorKind;
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

/// A stop command may return while etcd is still shutting down.
const RELEASE_TIME_MAX: Duration = Duration::from_secs(20);
const RESPONSE_TIME_MAX: Duration = Duration::from_secs(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// What is known about the addresses of one node.
enum State {
    Served,
    Unserved(String),
    Unknown(String),
}

/// Does nothing while etcd is meant to keep running. The verdict reports the addresses until it has stopped.
pub(crate) async fn check_addresses(
    client: &Client,
    endpoints: Option<&str>,
    options: EtcdOptions,
    has_stop_command: bool,
) -> Result<(), Failure> {
    let unchecked = |failure: Failure| Failure {
        cause: format!("this cluster is open, but etcd's addresses could not be checked: {}", failure.cause),
        ..failure.with_next("raftkv-cli migrate --finish")
    };
    let notes = Notes::read(client).await.map_err(unchecked)?;
    if !has_stop_command && notes.attempt().stage() != Stage::Complete {
        return Ok(());
    }
    // No password is needed to find out who responds.
    let options = EtcdOptions { etcd_user: None, ..options };
    let source = notes.source();
    // On another machine, the certificates of the cut-over may be missing. Then only the nodes' reports count.
    let has_files = |options: &EtcdOptions| {
        source.ca_path.is_some() <= options.etcd_ca.is_some()
            && source.certificate_path.is_some() <= options.etcd_cert.is_some()
    };
    let connection = source::reconnect(&notes, endpoints, options, RESPONSE_TIME_MAX).ok();
    let etcd = connection.filter(|(_, options)| has_files(options)).map(|(etcd, _)| etcd);
    let deadline = Instant::now() + RELEASE_TIME_MAX;
    let wait = async |member: Member| loop {
        match observe(client, &member, etcd.as_ref(), &source).await {
            State::Unserved(_) if Instant::now() < deadline => sleep(RETRY_PAUSE).await,
            state @ (State::Served | State::Unserved(_) | State::Unknown(_)) => return state,
        }
    };
    let mut unserved = Vec::new();
    for state in join_all(all_members(client).await.map_err(unchecked)?.into_iter().map(wait)).await {
        match state {
            State::Served => {}
            State::Unserved(cause) => unserved.push(cause),
            State::Unknown(cause) => print_stderr(&format!("warning: {cause}")),
        }
    }
    if unserved.is_empty() {
        return Ok(());
    }
    let next = "stop etcd if it is still running, or correct the listeners of the node and restart it; then run \
                `raftkv-cli migrate --finish` to check again";
    Err(Failure::other(format!("this cluster is open, but {}", unserved.join(", and "))).with_next(next))
}

async fn observe(client: &Client, member: &Member, etcd: Option<&Etcd>, source: &Source) -> State {
    let name = &member.name;
    let successors = source.members.iter().filter_map(|it| it.successor.as_ref());
    let urls: Vec<&String> =
        successors.filter(|it| it.client_address == member.client_address).flat_map(|it| &it.client_urls).collect();
    let settings = match timeout(RESPONSE_TIME_MAX, client.settings_at(&member.client_address)).await {
        Ok(Ok(settings)) => settings,
        Ok(Err(_)) | Err(_) if urls.is_empty() => return State::Served,
        Ok(Err(_)) | Err(_) => {
            return State::Unknown(format!(
                "{name} does not respond, so it may not serve etcd's address; check `raftkv-cli status`"
            ));
        }
    };
    if let Some(Listener { address, obstacle, .. }) = settings.listeners.iter().find(|it| !it.is_served) {
        let cause = obstacle.as_deref().unwrap_or("another process still holds it");
        return State::Unserved(format!("{name} does not serve {address}: {cause}"));
    }
    let Some(etcd) = etcd else { return State::Served };
    let is_inherited = |it: &&Target| urls.iter().filter_map(|url| address_of(url)).any(|url| url.0 == it.authority());
    for target in etcd.targets().filter(is_inherited) {
        let url = target.url();
        match etcd.at(target.clone()).call::<_, StatusResponse>("Maintenance/Status", StatusRequest {}).await {
            Ok(status) if status.header.is_some_and(|it| it.cluster_id == source.cluster_id) => {
                return State::Unserved(format!("etcd still responds at {url}"));
            }
            // A node without a leader has responded too.
            Err(status) if is_transient(&status) && std::error::Error::source(&status).is_some() => {
                return match is_reachable(target).await {
                    true => State::Unserved(format!("clients cannot connect to {url}: {}", describe(&status))),
                    false => State::Unknown(format!(
                        "this machine cannot reach {url}, so check yourself that {name} responds there"
                    )),
                };
            }
            Ok(_) | Err(_) => {}
        }
    }
    State::Served
}

/// Whether the machine at an address responds, even if only by refusing the connection.
async fn is_reachable(target: &Target) -> bool {
    let connected = timeout(RESPONSE_TIME_MAX, TcpStream::connect((&target.host[..], target.port))).await;
    connected.is_ok_and(|result| result.map_or_else(|error| error.kind() == ErrorKind::ConnectionRefused, |_| true))
}
