//! Describes the etcd cluster in a note, and connects to it again from that note.

use super::destination::Notes;
use crate::etcd::connection::is_denied;
use crate::etcd::dial::Target;
use crate::etcd::{Etcd, EtcdOptions};
use crate::failure::Failure;
use bytes::Bytes;
use etcd_api::etcdserverpb::{MemberListRequest, MemberListResponse};
use hyper::Uri;
use protocol::proto::control::{Source, SourceMember};
use std::ffi::OsStr;
use std::net::IpAddr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;
use std::time::Duration;

/// Describes etcd's members, and how this process connects to them.
pub(super) async fn describe(etcd: &Etcd, options: &EtcdOptions, cluster_id: u64) -> Result<Source, Failure> {
    let members = match etcd.call::<_, MemberListResponse>("Cluster/MemberList", MemberListRequest::default()).await {
        Ok(response) => response.members,
        Err(status) if is_denied(&status) => Vec::new(),
        Err(status) => return Err(etcd.failure(&status)),
    };
    let members = members.into_iter().map(|member| SourceMember {
        peer_addresses: member.peer_ur_ls.iter().filter_map(|url| address_of(url)).map(|it| it.0).collect(),
        client_urls: member.client_ur_ls,
        is_learner: member.is_learner,
        successor: None,
    });
    let absolute =
        |path: &Option<PathBuf>| Some(std::path::absolute(path.as_ref()?).ok()?.into_os_string().into_vec().into());
    Ok(Source {
        cluster_id,
        members: members.collect(),
        endpoints: etcd.targets().map(Target::url).collect::<Vec<_>>().join(","),
        ca_path: absolute(&options.etcd_ca),
        certificate_path: absolute(&options.etcd_cert),
        key_path: absolute(&options.etcd_key),
        ..Source::default()
    })
}

/// Returns `HOST:PORT` and the port of a URL, unless it names a Unix socket or the host `0.0.0.0`.
pub(super) fn address_of(url: &str) -> Option<(String, u16)> {
    let uri = url.parse::<Uri>().ok().filter(|uri| matches!(uri.scheme_str(), Some("http" | "https")))?;
    let (host, port) = uri.host().zip(uri.port_u16())?;
    let is_unspecified = host.trim_matches(['[', ']']).parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    (!is_unspecified).then(|| (format!("{host}:{port}"), port))
}

/// Prepares a connection with the endpoints and the files of the note, unless others are given. Returns
/// it with its options.
pub(super) fn reconnect(
    notes: &Notes,
    endpoints: Option<&str>,
    mut options: EtcdOptions,
    timeout: Duration,
) -> Result<(Etcd, EtcdOptions), Failure> {
    let source = notes.source();
    // The note may have been written on another machine.
    let existing = |path: Option<Bytes>| path.map(|it| PathBuf::from(OsStr::from_bytes(&it))).filter(|it| it.exists());
    if endpoints.is_none() {
        options.etcd_ca = options.etcd_ca.or(existing(source.ca_path));
        if options.etcd_cert.is_none() {
            (options.etcd_cert, options.etcd_key) =
                existing(source.certificate_path).zip(existing(source.key_path)).unzip();
        }
    }
    let command = "raftkv-cli migrate --etcd-user NAME";
    Ok((Etcd::unconnected(endpoints.unwrap_or(&source.endpoints), &options, timeout, command)?, options))
}

/// Returns a connection to each endpoint, and to each other URL that the members advertise.
pub(super) fn connections(etcd: &Etcd, options: &EtcdOptions, source: &Source) -> Vec<Etcd> {
    let mut targets: Vec<Target> = etcd.targets().cloned().collect();
    let urls = source.members.iter().filter(|member| !member.is_learner).flat_map(|member| &member.client_urls);
    for target in urls.filter(|url| address_of(url).is_some()).filter_map(|url| Target::parse(url, options).ok()) {
        // The password must not be sent without TLS, or to this machine if etcd runs elsewhere.
        let is_suitable =
            target.has_tls() == etcd.target().has_tls() && is_local(&target.host) == is_local(&etcd.target().host);
        if is_suitable && targets.iter().all(|known| known.authority() != target.authority()) {
            targets.push(target);
        }
    }
    targets.into_iter().map(|target| etcd.member(target)).collect()
}

/// Returns the peer addresses of the members, except those that would name this machine by mistake.
pub(super) fn peer_addresses(etcd: &Etcd, source: &Source) -> Vec<String> {
    let is_suitable = |address: &&String| {
        address.rsplit_once(':').is_some_and(|(host, _)| is_local(host) == is_local(&etcd.target().host))
    };
    source.members.iter().flat_map(|member| &member.peer_addresses).filter(is_suitable).cloned().collect()
}

pub(super) fn is_local(host: &str) -> bool {
    host == "localhost" || host.trim_matches(['[', ']']).parse().is_ok_and(|ip: IpAddr| ip.is_loopback())
}
