//! Nodes with scripted responses, over real QUIC on loopback with real certificates.
#![allow(
    dead_code,
    unreachable_pub,
    clippy::large_enum_variant,
    reason = "each test uses part of this, and a test that cannot go on fails"
)]

use client::Client;
use pki::{Authority, ClusterId, Identity, LEAF_VALIDITY, Validity};
use protocol::maintenance::MaintenanceRequest;
use protocol::proto::client as wire;
use protocol::proto::operations::request::Kind;
use protocol::sharing::Source;
use protocol::sharing::{Ledger, Plan, Resource};
use protocol::{Request, Response};
use raft::NodeId;
use raftkv_client as client;
use raftkv_client::routing::clock::Clock;
use std::collections::VecDeque;
use std::net::{SocketAddr, UdpSocket};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use transport::{ClientLimits, ClientListener, ClientService, Credentials, Responder, ScanResponder, SizeLimits};
use wire::ErrorCode;

/// Longer than any step takes, even on a busy machine with two cores.
pub const DEADLINE: Duration = Duration::from_secs(20);
/// The timeout for tests that check that no response arrives.
pub const SHORT: Duration = Duration::from_millis(700);

/// Lets the clock of a client jump forward, as it does when its machine wakes from sleep.
#[derive(Clone, Default)]
pub struct Jumps(Arc<AtomicU64>);

impl Jumps {
    pub fn clock(&self) -> Clock {
        let (began, jumped_ms) = (Instant::now(), self.0.clone());
        Clock::new(move || began.elapsed() + Duration::from_millis(jumped_ms.load(Ordering::SeqCst)))
    }

    pub fn forward(&self, by: Duration) {
        self.0.fetch_add(u64::try_from(by.as_millis()).unwrap(), Ordering::SeqCst);
    }
}

/// A scripted node's reaction to a request.
pub enum Answer {
    Error(ErrorCode),
    /// Responds with "not the leader" and the leader's client address.
    Redirect(String),
    /// Accepts the request, and responds that its outcome is unknown.
    Drop,
    /// Accepts the request and never responds.
    Keep,
    /// Sends this response.
    Reply(Response),
}

/// A scripted node's reaction to a request to open a session. The script does not cover these
/// requests.
#[derive(Clone, Copy, Default)]
pub enum Opening {
    /// Opens a session. Session IDs begin at 1.
    #[default]
    Granted,
    /// Rejects the request with this error.
    Refused(ErrorCode),
}

/// Handles requests for which the script has no response.
pub type Decide = Box<dyn Fn(&Request) -> Response + Send + Sync>;

/// A node that follows a script with one response for each request. After the end of the script,
/// every request succeeds.
#[derive(Default)]
pub struct Script {
    pub answers: Mutex<VecDeque<Answer>>,
    pub kept: Mutex<Vec<Responder>>,
    pub seen: Mutex<Vec<Request>>,
    pub scans: Mutex<Vec<wire::ScanRequest>>,
    /// The value of a scan's first key. Otherwise, each value equals its key.
    pub first_value: Option<bytes::Bytes>,
    /// The number of keys after which a scan is interrupted.
    pub scan_breaks_after: Option<usize>,
    /// Interrupts a scan. The test chooses the moment, because a reset also discards keys that the
    /// client has not read yet.
    pub break_now: Arc<tokio::sync::Notify>,
    pub status: Mutex<wire::StatusReply>,
    /// Whether requests for the status are accepted and never answered.
    pub keeps_status: bool,
    pub value_bytes_max: u64,
    pub opening: Mutex<Opening>,
    /// How often a session was requested.
    pub openings: AtomicU64,
    /// The sessions that were closed.
    pub closed: Mutex<Vec<u64>>,
    pub decide: Option<Decide>,
}

/// Returns the memory of a scripted node.
pub fn memory() -> (Arc<Ledger>, Arc<AtomicUsize>) {
    let plan = Plan::without_reserves().with_limit(Resource::Requests, 512 << 20);
    (Arc::new(Ledger::new(plan, ())), Arc::default())
}

impl ClientService for Script {
    fn hello(&self, _client: &Identity) -> wire::HelloReply {
        wire::HelloReply { key_bytes_max: 4096, value_bytes_max: self.value_bytes_max, ..wire::HelloReply::default() }
    }

    fn memory(&self) -> (Arc<Ledger>, Arc<AtomicUsize>) {
        memory()
    }

    fn size_limits(&self) -> SizeLimits {
        SizeLimits::new(4 << 10, 8 << 20)
    }

    fn call(&self, _client: &Identity, request: Request, responder: Responder) {
        if let Request::Status(_) = request {
            if self.keeps_status {
                return self.kept.lock().unwrap().push(responder);
            }
            return responder.answer(Response::Status(self.status.lock().unwrap().clone()));
        }
        if let Request::SessionOpen(_) = request {
            let session = self.openings.fetch_add(1, Ordering::SeqCst) + 1;
            return responder.answer(match *self.opening.lock().unwrap() {
                Opening::Granted => {
                    Response::SessionOpen(wire::SessionOpenReply { header: Some(header()), session, ttl_ms: 60_000 })
                }
                Opening::Refused(code) => Response::error(code, "no session, as the script says"),
            });
        }
        if let Request::SessionClose(close) = request {
            self.closed.lock().unwrap().push(close.session);
            return responder.answer(Response::SessionClose(wire::SessionCloseReply { header: Some(header()) }));
        }
        self.seen.lock().unwrap().push(request.clone());
        match self.answers.lock().unwrap().pop_front() {
            None => responder.answer(match &self.decide {
                Some(decide) => decide(&request),
                None => success(request),
            }),
            Some(Answer::Reply(response)) => responder.answer(response),
            Some(Answer::Error(code)) => responder.answer(Response::error(code, "as the script says")),
            Some(Answer::Redirect(client_address)) => {
                let leader = Some(wire::Member { client_address, ..wire::Member::default() });
                let code = ErrorCode::NotLeader.into();
                responder.answer(Response::Error(wire::Error {
                    code,
                    message: "not the leader".into(),
                    leader,
                    ..wire::Error::default()
                }));
            }
            Some(Answer::Drop) => drop(responder),
            Some(Answer::Keep) => self.kept.lock().unwrap().push(responder),
        }
    }

    fn maintain(
        &self,
        _client: &Identity,
        _source: &Arc<Source>,
        request: MaintenanceRequest,
    ) -> transport::AdminReply {
        let error = |code: ErrorCode| wire::Error { code: code.into(), ..wire::Error::default() };
        // The client asks for the limits by itself, so the script does not cover that request.
        let answer = if matches!(request, MaintenanceRequest::Operation(Kind::Settings(_))) {
            Some(Answer::Error(ErrorCode::Unsupported))
        } else {
            self.answers.lock().unwrap().pop_front()
        };
        Box::pin(async move {
            Err(Box::new(match answer {
                None => return Ok(bytes::Bytes::new()),
                Some(Answer::Error(code)) => error(code),
                Some(Answer::Drop) => error(ErrorCode::OutcomeUnknown),
                Some(Answer::Keep) => std::future::pending().await,
                Some(Answer::Reply(Response::Error(error))) => error,
                Some(Answer::Reply(_) | Answer::Redirect(_)) => unreachable!("maintenance has no such response"),
            }))
        })
    }

    fn scan(&self, _client: &Identity, request: wire::ScanRequest, mut responder: ScanResponder) {
        self.scans.lock().unwrap().push(request.clone());
        let (breaks_after, break_now) = (self.scan_breaks_after, self.break_now.clone());
        let mut first_value = self.first_value.clone();
        tokio::spawn(async move {
            let range = request.range.unwrap_or_default();
            let keys = ["a", "b", "c", "d"].into_iter().filter(|key| key.as_bytes() >= range.start.as_ref());
            for key in keys.take(breaks_after.unwrap_or(usize::MAX)) {
                let value = first_value.take().unwrap_or_else(|| key.into());
                let kvs = vec![wire::KeyValue { key: key.into(), value, ..wire::KeyValue::default() }];
                let reply = wire::ScanReply { header: Some(header()), kvs, ..wire::ScanReply::default() };
                if responder.send(reply).await.is_err() {
                    return;
                }
            }
            if breaks_after.is_some() {
                return break_now.notified().await;
            }
            let last = wire::ScanReply { header: Some(header()), last: true, ..wire::ScanReply::default() };
            // This fails if the client has disconnected, in which case nobody waits for the
            // response.
            let _sent = responder.send(last).await;
        });
    }

    /// Reports deletes repeatedly, so that a client that waits for a delete reads the keys again.
    /// Watches themselves are tested in `watch.rs`.
    fn watch(&self, _client: &Identity, _request: wire::WatchRequest, mut responder: transport::WatchResponder) {
        tokio::spawn(async move {
            let mut revision = header().revision;
            let mut sent = responder.send(responder.reply(revision, [].iter(), false)).await;
            while sent.is_ok() {
                tokio::time::sleep(Duration::from_millis(20)).await;
                revision += 1;
                let kv = wire::KeyValue { mod_revision: revision, ..wire::KeyValue::default() };
                let event = wire::WatchEvent { deleted: true, kv: Some(kv), previous: None };
                let event = transport::EncodedWatchEvent::new(event);
                sent = responder.send(responder.reply(revision, [event].iter(), false)).await;
            }
        });
    }
}

impl Script {
    pub fn of(answers: impl IntoIterator<Item = Answer>) -> Script {
        Script { answers: Mutex::new(answers.into_iter().collect()), ..Script::default() }
    }

    /// Returns, for each write in a session, the session ID, the write's sequence number, and the
    /// lowest sequence number whose response the client still needs.
    pub fn numbers(&self) -> Vec<(u64, u64, u64)> {
        let seen = self.seen.lock().unwrap();
        let calls = seen.iter().filter_map(Request::session);
        calls.map(|call| (call.session, call.sequence, call.oldest)).collect()
    }

    pub fn requests(&self) -> usize {
        self.seen.lock().unwrap().len()
    }
}

pub fn header() -> wire::Header {
    wire::Header { revision: 7, index: 9 }
}

pub fn success(request: Request) -> Response {
    let header = Some(header());
    match request {
        Request::Put(_) => Response::Put(wire::PutReply { header, succeeded: true, previous: None }),
        Request::Delete(_) => Response::Delete(wire::DeleteReply { header, deleted: 1, previous: Vec::new() }),
        Request::Get(get) => {
            let kv = wire::KeyValue { value: get.key.clone(), key: get.key, ..wire::KeyValue::default() };
            Response::Get(wire::GetReply { header, kv: Some(kv) })
        }
        Request::Status(_) => unreachable!("a status is answered before"),
        Request::LeaseGrant(grant) => {
            let id = if grant.id == 0 { 70 } else { grant.id };
            Response::LeaseGrant(wire::LeaseGrantReply { header, id, ttl_ms: grant.ttl_ms })
        }
        Request::LeaseRevoke(_) => Response::LeaseRevoke(wire::LeaseRevokeReply { header, deleted: 1 }),
        Request::LeaseShow(show) => {
            let lease = Some(wire::Lease { id: show.id, ..wire::Lease::default() });
            Response::LeaseShow(wire::LeaseShowReply { header, lease, keys: Vec::new() })
        }
        Request::Transaction(_) => Response::Transaction(wire::TransactionReply {
            header,
            outcome: Some(wire::TransactionOutcome { succeeded: true, operations: Vec::new() }),
        }),
        Request::MemberChange(_)
        | Request::NodeConfig(_)
        | Request::LeaderTransfer(_)
        | Request::LeaseKeepAlive(_)
        | Request::LeaseList(_)
        | Request::SessionOpen(_)
        | Request::SessionClose(_)
        | Request::Compact(_)
        | Request::AccessChange(_)
        | Request::AccessShow(_) => unreachable!("no test here asks for that"),
    }
}

pub struct Cluster {
    pub authority: Authority,
    listeners: Vec<ClientListener>,
}

impl Cluster {
    pub fn new(name: &str) -> Cluster {
        Cluster {
            authority: Authority::create(&ClusterId::new(name).unwrap(), pki::Algorithm::default()).unwrap(),
            listeners: Vec::new(),
        }
    }

    pub fn start(&mut self, script: Script) -> (String, Arc<Script>) {
        let script = Arc::new(script);
        (self.listen(script.clone()), script)
    }

    /// Starts two nodes that share one script, so that it does not matter which of them a client reaches first.
    pub fn start_two(&mut self, script: Script) -> ([String; 2], Arc<Script>) {
        let script = Arc::new(script);
        ([self.listen(script.clone()), self.listen(script.clone())], script)
    }

    fn listen(&mut self, script: Arc<Script>) -> String {
        let id = self.listeners.len() as u64 + 1;
        let issued = self.authority.issue_node(NodeId(id), Validity::lasting(LEAF_VALIDITY)).unwrap();
        let credentials = credentials(&self.authority, &issued);
        let bind = SocketAddr::from(([127, 0, 0, 1], 0));
        let listener = ClientListener::start(bind, &credentials, ClientLimits::default(), script).unwrap();
        let address = listener.local_address().unwrap().to_string();
        self.listeners.push(listener);
        address
    }

    /// On a busy machine, the first handshake may be too slow, and a client then uses the next endpoint.
    pub async fn client_of_the_first(&self, endpoints: &[&str], on_first: &Script) -> Client {
        on_first.status.lock().unwrap().name = "first".to_owned();
        let started = Instant::now();
        loop {
            let client = self.client(endpoints, DEADLINE);
            if client.status().await.unwrap().name == "first" {
                return client;
            }
            assert!(started.elapsed() < DEADLINE, "no client connects to the first endpoint");
        }
    }

    pub fn client(&self, endpoints: &[&str], timeout: Duration) -> Client {
        self.builder(endpoints, timeout).build().unwrap()
    }

    pub fn builder(&self, endpoints: &[&str], timeout: Duration) -> client::Builder {
        let issued = self.authority.issue_client("test", Validity::lasting(LEAF_VALIDITY)).unwrap();
        let credentials = credentials(&self.authority, &issued);
        Client::builder().endpoints(endpoints.iter().copied()).credentials(credentials).timeout(timeout)
    }
}

pub fn credentials(authority: &Authority, issued: &pki::IssuedCertificate) -> Credentials {
    Credentials::from_pem(authority.certificate_pem(), &issued.certificate_pem, &issued.key_pem).unwrap()
}

/// Returns an address that never responds. The socket keeps others from using the address.
pub fn silent_address() -> (UdpSocket, String) {
    let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
    let address = socket.local_addr().unwrap().to_string();
    (socket, address)
}
