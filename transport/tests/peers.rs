//! Links between nodes over real QUIC on loopback.

use crate::common::{authority, loopback, node, until};
use bytes::Bytes;
use pki::revocation_list::RevocationLists;
use pki::{Authority, Certificate, Identity, LEAF_VALIDITY, Validity};
use protocol::{InboundPermit, PeerSet};
use raft::{Body, Entry, EntryKind, LogIndex, LogPosition, Message, NodeId, Term};
use raftkv_transport::{
    Credentials, FetchConfig, FetchError, Inbound, OpenSnapshot, PathOrder, PeerConfig, PeerLimits, PeerLinks,
    PeerTransport, Revocations, SendError, SnapshotClient, SnapshotSource, describe_directory,
};
use rustls::NamedGroup;
use std::collections::BTreeMap;
use std::future::pending;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

#[derive(Default)]
struct Inbox {
    messages: Mutex<Vec<(NodeId, Message)>>,
    permits: Mutex<Vec<InboundPermit>>,
    keep_permits: bool,
    links: Mutex<Vec<String>>,
    formats: Mutex<BTreeMap<NodeId, u32>>,
}

impl Inbox {
    fn take(&self, inbound: Inbound) {
        match inbound {
            Inbound::Message { from, message, permit, .. } => {
                if self.keep_permits {
                    self.permits.lock().unwrap().push(permit);
                }
                self.messages.lock().unwrap().push((from, message));
            }
            Inbound::Replica { .. } => panic!("these tests send only the messages of Raft"),
            Inbound::Format { peer, format_max } => {
                self.formats.lock().unwrap().insert(peer, format_max);
            }
            Inbound::Connected(peer) => self.links.lock().unwrap().push(format!("up {peer}")),
            Inbound::Disconnected(peer) => self.links.lock().unwrap().push(format!("down {peer}")),
        }
    }

    fn len(&self) -> usize {
        self.messages.lock().unwrap().len()
    }
}

#[derive(Default)]
struct Setup {
    limits: PeerLimits,
    snapshots: Option<Arc<dyn SnapshotSource>>,
    keep_permits: bool,
    credentials: Option<Credentials>,
}

fn peer_set(peers: &[(u64, SocketAddr)]) -> PeerSet {
    PeerSet::new(peers.iter().map(|(id, address)| (NodeId(*id), address.to_string())))
}

fn start(
    authority: &Authority,
    id: u64,
    bind: SocketAddr,
    peers: &[(u64, SocketAddr)],
    setup: Setup,
) -> (PeerLinks, Arc<Inbox>) {
    let inbox = Arc::new(Inbox { keep_permits: setup.keep_permits, ..Inbox::default() });
    let config = PeerConfig {
        bind,
        peers: peer_set(peers),
        address: bind.to_string(),
        settings_digest: 7,
        // This differs for each node, so that the test can distinguish the nodes.
        format_max: 100 + u32::try_from(id).unwrap(),
        agent: "test".to_owned(),
        credentials: setup.credentials.unwrap_or_else(|| node(authority, id)),
        limits: setup.limits,
        snapshots: setup.snapshots,
        introductions: None,
        order: PathOrder::UdpFirst,
    };
    let deadline = Instant::now() + crate::common::DEADLINE;
    loop {
        let handler = inbox.clone();
        match PeerLinks::start(config.clone(), Arc::new(move |inbound| handler.take(inbound))) {
            Ok(links) => return (links, inbox),
            // A socket that was closed a moment ago may still occupy the port.
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
        std::thread::sleep(Duration::from_millis(2));
    }
}

/// Returns ports that were free a moment ago.
fn free_ports<const N: usize>() -> [SocketAddr; N] {
    let sockets = [(); N].map(|()| std::net::UdpSocket::bind(loopback()).unwrap());
    sockets.map(|socket| socket.local_addr().unwrap())
}

fn vote(term: u64) -> Message {
    Message::new(Term(term), Body::VoteReply { granted: true })
}

fn append(index: u64, payload_bytes: usize) -> Message {
    let payload = Bytes::from(vec![index as u8; payload_bytes]);
    let entry = Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, payload };
    let previous = LogPosition { term: Term(1), index: LogIndex(index - 1) };
    let body = Body::Append { previous, commit: LogIndex(0), read_round: 0, entries: vec![entry] };
    Message::new(Term(1), body)
}

/// The formats are exchanged in both directions: in the Hello and in its reply.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_tell_each_other_which_formats_they_know() {
    let authority = authority("main");
    let [one, two] = free_ports();
    let (first, one_hears) = start(&authority, 1, one, &[(2, two)], Setup::default());
    let (second, two_hears) = start(&authority, 2, two, &[(1, one)], Setup::default());
    until("both have heard it", || {
        let heard = |inbox: &Inbox, peer| inbox.formats.lock().unwrap().get(&NodeId(peer)).copied();
        (heard(&one_hears, 2), heard(&two_hears, 1)) == (Some(102), Some(101))
    })
    .await;
    first.close().await;
    second.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_arrive_in_order_per_lane_with_the_sender_of_the_certificate() {
    let authority = authority("main");
    let [one, two] = free_ports();
    let (first, _) = start(&authority, 1, one, &[(2, two)], Setup::default());
    let (second, inbox) = start(&authority, 2, two, &[(1, one)], Setup::default());
    until("both are connected", || first.is_connected(NodeId(2)) && second.is_connected(NodeId(1))).await;
    let negotiated = first.negotiated(NodeId(2)).unwrap();
    assert_eq!(negotiated.tls_version, "TLS 1.3");
    assert_eq!(negotiated.key_exchange, NamedGroup::X25519MLKEM768);
    assert_eq!(negotiated.alpn, b"raftkv-peer/1");
    assert_eq!(negotiated.peer, Identity::node(authority.cluster().clone(), NodeId(2)));
    for number in 1..=1000 {
        first.send(NodeId(2), vote(number), Bytes::new()).unwrap();
        first.send(NodeId(2), append(number, 300), Bytes::new()).unwrap();
    }
    until("everything has arrived", || inbox.len() == 2000).await;
    let messages = inbox.messages.lock().unwrap();
    assert!(messages.iter().all(|(from, _)| *from == NodeId(1)));
    let votes: Vec<_> = messages.iter().filter(|(_, m)| matches!(m.body, Body::VoteReply { .. })).collect();
    let appends: Vec<_> = messages.iter().filter(|(_, m)| matches!(m.body, Body::Append { .. })).collect();
    for number in 1..=1000u64 {
        assert_eq!(votes[number as usize - 1].1, vote(number));
        assert_eq!(appends[number as usize - 1].1, append(number, 300));
    }
    assert_eq!(first.send(NodeId(3), vote(1), Bytes::new()), Err(SendError::UnknownPeer { to: NodeId(3) }));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_link_reconnects_after_the_peer_restarts() {
    let authority = authority("main");
    let [one, two] = free_ports();
    let (first, links) = start(&authority, 1, one, &[(2, two)], Setup::default());
    assert_eq!(first.send(NodeId(2), vote(1), Bytes::new()), Err(SendError::NotConnected { to: NodeId(2) }));
    for life in 1..=3u64 {
        let (second, inbox) = start(&authority, 2, two, &[(1, one)], Setup::default());
        until("connected", || first.is_connected(NodeId(2))).await;
        until("a message gets through", || {
            // Messages are rejected until the old connection has been closed.
            let _refused = first.send(NodeId(2), vote(life), Bytes::new());
            inbox.messages.lock().unwrap().contains(&(NodeId(1), vote(life)))
        })
        .await;
        second.close().await;
        until("the loss is noticed", || !first.is_connected(NodeId(2))).await;
    }
    let links = links.links.lock().unwrap();
    assert_eq!(*links, ["up 2", "down 2", "up 2", "down 2", "up 2", "down 2"]);
    assert_eq!(first.counts().connects, 3);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn links_follow_the_members_while_they_run() {
    let authority = authority("main");
    let [one, two, three, moved] = free_ports();
    let (first, links) = start(&authority, 1, one, &[(1, one), (2, two)], Setup::default());
    let everybody = [(1, one), (2, two), (3, three)];
    let (second, _) = start(&authority, 2, two, &everybody, Setup::default());
    let (third, _) = start(&authority, 3, three, &everybody, Setup::default());
    until("the members are connected", || first.is_connected(NodeId(2))).await;

    first.set_peers(peer_set(&everybody));
    until("the new member is connected", || first.is_connected(NodeId(3)) && third.is_connected(NodeId(1))).await;

    second.close().await;
    first.set_peers(peer_set(&[(1, one), (2, moved), (3, three)]));
    let (_second, moved_inbox) = start(&authority, 2, moved, &everybody, Setup::default());
    until("the member that moved is connected", || first.is_connected(NodeId(2))).await;
    first.send(NodeId(2), vote(1), Bytes::new()).unwrap();
    until("it is reached", || moved_inbox.len() == 1).await;

    // A removed node that keeps its link for a moment is told of its removal when it dials again.
    third.close().await;
    drop(third);
    first.set_peers(PeerSet { leaving: [NodeId(3)].into(), ..peer_set(&[(1, one), (2, moved), (3, three)]) });
    let (third, inbox) = start(&authority, 3, three, &everybody, Setup::default());
    until("it is told in the Hello", || third.reception().borrow().turned_away_by() == Some(NodeId(1))).await;
    until("it is connected all the same", || first.is_connected(NodeId(3)) && third.is_connected(NodeId(1))).await;

    // A message sent before the removal still arrives. Then the removed node's connection is
    // closed.
    first.send(NodeId(3), vote(2), Bytes::new()).unwrap();
    first.set_peers(PeerSet { id_max: NodeId(3), ..peer_set(&[(1, one), (2, moved)]) });
    assert_eq!(first.send(NodeId(3), vote(3), Bytes::new()), Err(SendError::UnknownPeer { to: NodeId(3) }));
    until("the last word has arrived", || inbox.messages.lock().unwrap().contains(&(NodeId(1), vote(2)))).await;
    until("the removed node is let go", || !third.is_connected(NodeId(1))).await;
    until("it is told why", || third.reception().borrow().turned_away_by() == Some(NodeId(1))).await;
    assert_eq!(first.reception().borrow().turned_away_by(), None);
    assert!(links.links.lock().unwrap().contains(&"up 3".to_owned()));
    assert!(first.is_connected(NodeId(2)), "the others stay");
}

/// Returns an IPv6 loopback address with a port that was free a moment ago.
fn free_ipv6_port() -> SocketAddr {
    std::net::UdpSocket::bind("[::1]:0").unwrap().local_addr().unwrap()
}

/// A cluster that listens on IPv4 adds a member whose name has only IPv6 addresses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ipv6: make test-all"]
async fn a_node_that_listens_on_ipv4_dials_a_peer_on_ipv6() {
    let two = free_ipv6_port();
    let authority = authority("main");
    let [one] = free_ports();
    let (first, _) = start(&authority, 1, one, &[(2, two)], Setup::default());
    let (second, inbox) = start(&authority, 2, two, &[(1, one)], Setup::default());
    until("both are connected", || first.is_connected(NodeId(2)) && second.is_connected(NodeId(1))).await;
    first.send(NodeId(2), vote(1), Bytes::new()).unwrap();
    until("a message arrives", || inbox.len() == 1).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs ipv6: make test-all"]
async fn a_node_that_listens_everywhere_has_peers_on_both_address_families() {
    let three = free_ipv6_port();
    let logs = crate::common::Logs::capture().await;
    let authority = authority("main");
    let [one, two] = free_ports();
    let everywhere = SocketAddr::from((std::net::Ipv6Addr::UNSPECIFIED, one.port()));
    let (first, _) = start(&authority, 1, everywhere, &[(2, two), (3, three)], Setup::default());
    let (second, _) = start(&authority, 2, two, &[(1, one)], Setup::default());
    let one = SocketAddr::from((std::net::Ipv6Addr::LOCALHOST, one.port()));
    let (third, _) = start(&authority, 3, three, &[(1, one)], Setup::default());
    until("it has dialled both", || first.is_connected(NodeId(2)) && first.is_connected(NodeId(3))).await;
    until("both have dialled it", || second.is_connected(NodeId(1)) && third.is_connected(NodeId(1))).await;
    // The log must not say ::ffff:127.0.0.1.
    logs.wait_for(&["peer connected", "node=1", &format!("remote={two}")]).await;
}

/// Both a joining node and a voter that was down must respond to a leader that they do not know
/// yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_answers_a_member_that_it_does_not_know() {
    let authority = authority("main");
    let [joining, leading] = free_ports();
    let (knows_nobody, inbox) = start(&authority, 1, joining, &[], Setup::default());
    assert_eq!(knows_nobody.send(NodeId(4), vote(1), Bytes::new()), Err(SendError::UnknownPeer { to: NodeId(4) }));
    let (leader, answers) = start(&authority, 4, leading, &[(1, joining), (4, leading)], Setup::default());
    until("both directions stand", || leader.is_connected(NodeId(1)) && knows_nobody.is_connected(NodeId(4))).await;
    assert_eq!(knows_nobody.address_of(NodeId(4)), Some(leading.to_string()));
    leader.send(NodeId(1), append(1, 10), Bytes::new()).unwrap();
    until("it is spoken to", || inbox.len() == 1).await;
    knows_nobody.send(NodeId(4), vote(2), Bytes::new()).unwrap();
    until("it answers", || answers.len() == 1).await;

    knows_nobody.set_peers(peer_set(&[(1, joining), (4, leading)]));
    assert!(knows_nobody.is_connected(NodeId(4)), "the link of a visitor becomes the link of a member");
    knows_nobody.set_peers(peer_set(&[(1, joining)]));
    assert!(knows_nobody.is_connected(NodeId(4)), "and back, if the entry that made it one is taken back");
    leader.close().await;
    until("the link goes with the visitor", || knows_nobody.address_of(NodeId(4)).is_none()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_slow_receiver_blocks_the_sender_and_loses_nothing() {
    let authority = authority("main");
    let [one, two] = free_ports();
    let limits = PeerLimits { queue_bytes_max: 4 << 20, inbound_bytes_max: 1 << 20, ..PeerLimits::default() };
    let (first, _) = start(&authority, 1, one, &[(2, two)], Setup { limits, ..Setup::default() });
    let setup = Setup { limits, keep_permits: true, ..Setup::default() };
    let (_second, inbox) = start(&authority, 2, two, &[(1, one)], setup);
    until("connected", || first.is_connected(NodeId(2))).await;
    let mut sent = 0;
    let mut full_since = None;
    // When the queue stays full for a while, QUIC's buffers are full too.
    while full_since.is_none_or(|since: Instant| since.elapsed() < Duration::from_millis(300)) {
        match first.send(NodeId(2), append(sent + 1, 100_000), Bytes::new()) {
            Ok(()) => {
                sent += 1;
                full_since = None;
                assert!(sent < 1000, "100 MB were taken for a receiver that has room for 1 MiB");
            }
            Err(SendError::Full { .. }) => {
                full_since.get_or_insert_with(Instant::now);
                tokio::time::sleep(Duration::from_millis(5)).await;
            }
            Err(other) => panic!("{other}"),
        }
    }
    assert!(inbox.len() <= 10, "{} messages were delivered into room for ten", inbox.len());
    assert!(first.counts().refused_full > 0);
    first.send(NodeId(2), vote(1), Bytes::new()).expect("the other stream is free");
    until("all that was taken arrives", || {
        inbox.permits.lock().unwrap().clear();
        inbox.len() as u64 == sent + 1
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_message_closes_the_connection_and_is_counted() {
    let authority = authority("main");
    let [one, two] = free_ports();
    let (first, _) = start(&authority, 1, one, &[(2, two)], Setup::default());
    let limits = PeerLimits { frame_bytes_max: 10_000, ..PeerLimits::default() };
    let (second, inbox) = start(&authority, 2, two, &[(1, one)], Setup { limits, ..Setup::default() });
    until("connected", || first.is_connected(NodeId(2))).await;
    first.send(NodeId(2), append(1, 20_000), Bytes::new()).unwrap();
    until("it is counted", || second.counts().malformed == 1).await;
    until("the link is up again", || first.counts().connects == 2 && first.is_connected(NodeId(2))).await;
    first.send(NodeId(2), append(1, 5_000), Bytes::new()).unwrap();
    until("a smaller one arrives", || inbox.len() == 1).await;
}

struct Source {
    directory: PathBuf,
    position: LogPosition,
    log: Mutex<Vec<String>>,
}

impl SnapshotSource for Source {
    fn open(&self, peer: NodeId, at_least: LogPosition) -> Result<OpenSnapshot, String> {
        if at_least > self.position {
            return Err("no snapshot that new".to_owned());
        }
        self.log.lock().unwrap().push(format!("open for {peer}"));
        let files = describe_directory(&self.directory).map_err(|cause| cause.to_string())?;
        Ok(OpenSnapshot { position: self.position, checkpoint: 5, directory: self.directory.clone(), files })
    }

    fn release(&self, checkpoint: u64) {
        self.log.lock().unwrap().push(format!("release {checkpoint}"));
    }
}

fn at(term: u64, index: u64) -> LogPosition {
    LogPosition { term: Term(term), index: LogIndex(index) }
}

/// Writes a file of 3 MB, a short file and an empty file. Returns the contents of the first file.
fn snapshot_files(directory: &Path) -> Vec<u8> {
    let large: Vec<u8> =
        (0..3_000_000u32).flat_map(|number| (number.wrapping_mul(2_654_435_761) as u8).to_be_bytes()).collect();
    std::fs::write(directory.join("000001.sst"), &large).unwrap();
    std::fs::write(directory.join("CURRENT"), b"hello").unwrap();
    std::fs::write(directory.join("empty"), b"").unwrap();
    large
}

fn fetcher(authority: &Authority) -> SnapshotClient {
    fetcher_with(node(authority, 2), None)
}

fn fetcher_with(credentials: Credentials, bytes_per_second: Option<u64>) -> SnapshotClient {
    SnapshotClient::new(FetchConfig {
        settings: None,
        order: PathOrder::UdpFirst,
        credentials,
        settings_digest: 7,
        format_max: 8,
        agent: "test".to_owned(),
        bytes_max: 1 << 30,
        bytes_per_second,
        timeout: Duration::from_secs(5),
    })
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn snapshot_is_fetched_resumed_verified_and_released() {
    let authority = authority("main");
    let (from, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let large = snapshot_files(from.path());
    let source = Arc::new(Source { directory: from.path().to_owned(), position: at(3, 40), log: Mutex::default() });
    let [two] = free_ports();
    let setup = Setup { snapshots: Some(source.clone()), ..Setup::default() };
    let (links, _) = start(&authority, 1, loopback(), &[(2, two)], setup);
    let address = links.local_address().unwrap().to_string();
    let fetch = async |at_least| fetcher(&authority).fetch(NodeId(1), &address, at_least, into.path(), pending()).await;

    // An earlier attempt has left a part of one file, and a file that does not belong to the
    // snapshot.
    std::fs::write(into.path().join("000001.sst"), &large[..1_000_000]).unwrap();
    std::fs::write(into.path().join("000099.sst"), b"old").unwrap();
    let fetched = fetch(at(3, 39)).await.unwrap();
    assert_eq!(fetched.position, at(3, 40));
    assert_eq!((fetched.bytes_resumed, fetched.bytes_received), (1_000_000, 2_000_005));
    assert_eq!(describe_directory(into.path()).unwrap(), describe_directory(from.path()).unwrap());
    until("it is released", || source.log.lock().unwrap().len() == 2).await;
    assert_eq!(*source.log.lock().unwrap(), ["open for 2", "release 5"]);

    // Everything is complete already, so nothing is transferred.
    assert_eq!(fetch(at(3, 40)).await.unwrap().bytes_received, 0);
    // A partial file with wrong contents is detected, and the file is fetched again.
    std::fs::write(into.path().join("000001.sst"), vec![9; 2_000_000]).unwrap();
    fetch(at(3, 40)).await.unwrap();
    assert_eq!(std::fs::read(into.path().join("000001.sst")).unwrap(), large);

    let error = fetch(at(4, 0)).await.unwrap_err();
    assert!(matches!(&error, FetchError::Refused { reason, .. } if reason == "no snapshot that new"), "{error}");
}

/// Reports a wrong checksum for the first file.
struct Liar(Source);

impl SnapshotSource for Liar {
    fn open(&self, peer: NodeId, at_least: LogPosition) -> Result<OpenSnapshot, String> {
        let mut opened = self.0.open(peer, at_least)?;
        opened.files[0].crc32c ^= 1;
        Ok(opened)
    }

    fn release(&self, checkpoint: u64) {
        self.0.release(checkpoint);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_corrupt_snapshot_is_refused() {
    let authority = authority("main");
    let (from, into) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    snapshot_files(from.path());
    let source = Source { directory: from.path().to_owned(), position: at(3, 40), log: Mutex::default() };
    let [two] = free_ports();
    let setup = Setup { snapshots: Some(Arc::new(Liar(source))), ..Setup::default() };
    let (links, _) = start(&authority, 1, loopback(), &[(2, two)], setup);
    let address = links.local_address().unwrap().to_string();
    let error = fetcher(&authority).fetch(NodeId(1), &address, at(0, 0), into.path(), pending()).await.unwrap_err();
    assert!(matches!(&error, FetchError::Corrupt { path, .. } if path.ends_with("000001.sst")), "{error}");
    assert!(!into.path().join("000001.sst").exists(), "what is wrong is not kept");
    let error = fetcher(&authority).fetch(NodeId(3), &address, at(0, 0), into.path(), pending()).await.unwrap_err();
    assert!(matches!(error, FetchError::Connect(_)), "the wrong node was taken: {error}");
}

/// Returns a node's credentials, and a revocation list that names its certificate.
fn node_with_list(authority: &Authority, id: u64) -> (Credentials, RevocationLists) {
    let issued = authority.issue_node(NodeId(id), Validity::lasting(LEAF_VALIDITY)).unwrap();
    let certificate = Certificate::first(&issued.certificate_pem).unwrap();
    let serial = x509_parser::parse_x509_certificate(certificate.der()).unwrap().1.serial.to_bytes_be();
    let entry = rcgen::RevokedCertParams {
        serial_number: serial.into(),
        revocation_time: rcgen::date_time_ymd(2001, 1, 1),
        reason_code: None,
        invalidity_date: None,
    };
    let list = rcgen::CertificateRevocationListParams {
        this_update: rcgen::date_time_ymd(2002, 1, 1),
        next_update: rcgen::date_time_ymd(2003, 1, 1),
        crl_number: 1.into(),
        issuing_distribution_point: None,
        revoked_certs: vec![entry],
        key_identifier_method: rcgen::KeyIdMethod::Sha256,
    };
    let key = rcgen::KeyPair::from_pem(&authority.key_pem()).unwrap();
    let list = list.signed_by(&rcgen::Issuer::from_ca_cert_pem(authority.certificate_pem(), key).unwrap()).unwrap();
    let credentials = Credentials::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem);
    (credentials.unwrap(), RevocationLists::parse(list.der()).unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revocation_list_on_either_side_ends_a_snapshot_transfer() {
    let authority = authority("main");
    for is_server_listed in [true, false] {
        let (mut server, naming_server) = node_with_list(&authority, 1);
        let (mut receiver, naming_receiver) = node_with_list(&authority, 2);
        let (lists, in_effect) = tokio::sync::watch::channel(Arc::default());
        let (checking, list) =
            if is_server_listed { (&mut receiver, naming_server) } else { (&mut server, naming_receiver) };
        *checking = checking.clone().with_revocations(Revocations::following(in_effect));
        let from = tempfile::tempdir().unwrap();
        let into = tempfile::tempdir().unwrap();
        // At this rate, the transfer would take a minute.
        std::fs::File::create(from.path().join("000001.sst")).unwrap().set_len(60 << 20).unwrap();
        let fetcher = fetcher_with(receiver, Some(1 << 20));
        let source = Arc::new(Source { directory: from.path().to_owned(), position: at(3, 40), log: Mutex::default() });
        let setup = Setup { snapshots: Some(source), credentials: Some(server), ..Setup::default() };
        let (links, _) = start(&authority, 1, loopback(), &[(2, free_ports::<1>()[0])], setup);
        let address = links.local_address().unwrap().to_string();
        let fetch = || fetcher.fetch(NodeId(1), &address, at(3, 40), into.path(), pending());

        let revoke = async {
            until("the transfer has begun", || into.path().join("000001.sst").exists()).await;
            lists.send_replace(Arc::new(list));
        };
        let (interrupted, ()) = tokio::join!(fetch(), revoke);
        interrupted.unwrap_err();
        let refusal = fetch().await.unwrap_err();
        assert!(refusal.to_string().contains("revoked"), "{refusal}");
    }
}
