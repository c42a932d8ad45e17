//! The state of this node's listeners, and the URLs that the members advertise to etcd's clients.

use crate::config::Configuration;
use crate::config::listeners::{Listener, api_listeners};
use parking_lot::Mutex;
use protocol::proto::operations::Observation;
use replica::disk::marker::Marker;
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use storage::wal::disk::Disk;
use tokio::net::{TcpListener, TcpSocket};

/// All clients of etcd connect at once. One that does not fit the backlog tries again after a second.
const BACKLOG: u32 = 4096;

/// Shared by the tasks that bind the listeners, the reports on this node, and etcd's `MemberList`.
pub(crate) struct Listeners {
    pub(crate) all: Vec<Listener>,
    /// The result of the latest attempt to bind each address that is taken over after a migration.
    attempts: Mutex<BTreeMap<SocketAddr, Result<(), String>>>,
    own_id: u64,
    own_urls: Vec<String>,
    /// The `api.advertise_urls` of the other members, as they have last reported them.
    urls: Arc<Mutex<BTreeMap<u64, Vec<String>>>>,
    /// Keeps those URLs over a restart. The lock keeps two writes in order.
    file: Arc<Mutex<Marker>>,
}

impl Listeners {
    pub(crate) fn new(config: &Configuration, data_dir: Arc<dyn Disk>) -> Listeners {
        let file = Marker::new(data_dir, "advertised-urls");
        // The members report their URLs again, so an unreadable file does no harm.
        let urls = file.read().ok().flatten().and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default();
        Listeners {
            all: api_listeners(config),
            attempts: Mutex::default(),
            own_id: config.node.id,
            own_urls: config.api.advertise_urls.clone(),
            urls: Arc::new(Mutex::new(urls)),
            file: Arc::new(Mutex::new(file)),
        }
    }

    pub(crate) fn record_attempt(&self, address: SocketAddr, result: Result<(), String>) {
        self.attempts.lock().insert(address, result);
    }

    pub(crate) fn is_served(&self, listener: &Listener) -> bool {
        // A node does not start without its other listeners.
        !listener.is_after_migration || self.attempts.lock().get(&listener.address).is_some_and(Result::is_ok)
    }

    /// Describes the addresses that this node should serve by now, but cannot bind.
    pub(crate) fn unserved(&self) -> Vec<String> {
        let attempts = self.attempts.lock();
        attempts.iter().filter_map(|(address, result)| Some(format!("{address}: {}", result.as_ref().err()?))).collect()
    }

    pub(crate) fn own_urls(&self) -> Vec<String> {
        self.own_urls.clone()
    }

    /// Returns the URLs that a member has in its configuration, if it has any.
    pub(crate) fn urls_of(&self, member: u64) -> Option<Vec<String>> {
        let urls = if member == self.own_id { self.own_urls() } else { self.urls.lock().get(&member)?.clone() };
        Some(urls).filter(|urls| !urls.is_empty())
    }

    /// Learns the URLs of the members. A member that does not respond keeps its URLs.
    pub(crate) fn observe(&self, all: &[Observation]) {
        let mut known = self.urls.lock();
        let latest = all.iter().filter_map(|one| {
            let id = one.member.as_ref()?.id;
            Some((id, one.report.as_ref().map(|it| &it.advertised_urls).or(known.get(&id))?.clone()))
        });
        let latest: BTreeMap<u64, Vec<String>> = latest.filter(|(_, urls)| !urls.is_empty()).collect();
        if std::mem::replace(&mut *known, latest) == *known {
            return;
        }
        let (urls, file) = (self.urls.clone(), self.file.clone());
        // Nothing waits for the write, because the disk may hang.
        tokio::task::spawn_blocking(move || {
            let file = file.lock();
            let text = serde_json::to_string(&*urls.lock()).expect("numbers and strings can be serialized");
            if let Err(error) = file.write(&text) {
                tracing::warn!(%error, "cannot record the URLs that the members advertise");
            }
        });
    }
}

/// Listens on a TCP address.
pub(crate) fn bind(address: SocketAddr) -> io::Result<TcpListener> {
    bound_socket(address)?.listen(BACKLOG)
}

/// Finds out whether an address could be bound. A socket that never listens does not keep etcd from binding it.
pub(crate) fn try_address(address: SocketAddr) -> io::Result<()> {
    bound_socket(address).map(drop)
}

/// As on the other ports, `[::]` falls back to IPv4 on a machine without IPv6.
fn bound_socket(address: SocketAddr) -> io::Result<TcpSocket> {
    let bind = |address: SocketAddr| {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_reuseaddr(true)?;
        socket.bind(address).map(|()| socket)
    };
    match bind(address) {
        Err(error) if address.ip().is_unspecified() && Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT) => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}
