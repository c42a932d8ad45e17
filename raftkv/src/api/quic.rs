//! The QUIC API: raftkv's native protocol, which uses the service's own messages.

use crate::api::operations::Operations;
use crate::maintenance::Maintenance;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::peers::commit_notifications::CommitNotifications;
use crate::node::watch_event::SharedEvent;
use crate::service::pipeline::scans::ScanSink;
use crate::service::pipeline::{Origin, Pipeline};
use futures_util::future::BoxFuture;
use protocol::internal::Source;
use protocol::internal::maintenance::MaintenanceRequest;
use replica::internal::access::Requester;
use replica::internal::requests::error;
use replica::internal::service::{Answer, Interest};
use replica::internal::shares::{Holder, Slot};
use replica::internal::watch::WatchSink;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;
use transport::proto::admin;
use transport::proto::client as wire;
use transport::{
    AdminReply, AnswerClosed, ClientService, Identity, Request, Responder, Response, ScanResponder, Subject,
    WatchFrame, WatchResponder,
};

/// Passes the requests of the native protocol to the pipeline or to the maintenance tasks.
pub(crate) struct QuicApi {
    pub(crate) pipeline: Pipeline,
    /// The entrance for requests that other members forward from their HTTPS ports.
    pub(crate) forwarded: Pipeline,
    pub(crate) commit_notifications: CommitNotifications,
    pub(crate) clients: Arc<ClientCertificates>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) operations: Arc<Operations>,
    /// The address at which this node reaches its own client port.
    pub(crate) local: SocketAddr,
}

impl QuicApi {
    fn submit_forwarded(&self, requester: Requester<'_>, request: Request, responder: Responder) {
        if request.is_write() {
            self.commit_notifications.suspend(Instant::now());
        }
        self.forwarded.submit(Origin::Member, requester, request, QuicAnswer(responder));
    }
}

impl ClientService for QuicApi {
    fn hello(&self, _client: &Identity) -> wire::HelloReply {
        let (own, limits) = (self.pipeline.node().reporter.own(), self.pipeline.service().limits());
        wire::HelloReply {
            cluster: self.pipeline.node().reporter.cluster().to_owned(),
            node: own.id,
            name: own.name.clone(),
            version: crate::internal::VERSION.to_owned(),
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
        }
    }

    fn is_removed(&self, client: &Identity) -> bool {
        client.node_id().is_some_and(|id| !self.pipeline.node().members.view().peers.admits(id))
    }

    fn until_revoked(&self, certificate: &[u8]) -> BoxFuture<'static, String> {
        self.clients.until_revoked(certificate)
    }

    fn admit_connection(&self, client: &Identity, address: SocketAddr) -> Result<Box<dyn Send>, String> {
        let slot = self.pipeline.node().limits.native_connections.take(&Holder::at(name(client), address.ip()));
        Ok(Box::new(slot.map_err(|used_up| used_up.to_string())?))
    }

    fn relay_target(&self, address: &str) -> Option<String> {
        let members = &self.pipeline.node().members;
        let view = members.view();
        let member = view.members.values().find(|member| member.client_address == address)?;
        if member.id != members.own().0 {
            return Some(address.to_owned());
        }
        // A node's own advertised address may lead through a NAT that it cannot use itself.
        Some(self.local.to_string())
    }

    fn size_limits(&self) -> Option<(usize, usize)> {
        let limits = self.pipeline.service().limits();
        usize::try_from(limits.key_bytes_max).ok().zip(usize::try_from(limits.value_bytes_max).ok())
    }

    fn check_transaction_parts(&self, parts: usize) -> Result<(), Box<wire::Error>> {
        self.pipeline.check_transaction_parts(parts)
    }

    fn call(&self, client: &Identity, request: Request, responder: Responder) {
        if client.node_id().is_some() {
            self.submit_forwarded(requester(client), request, responder);
        } else {
            self.pipeline.submit(Origin::Client, requester(client), request, QuicAnswer(responder));
        }
    }

    fn gets(&self, client: &Identity, gets: Vec<(wire::GetRequest, Responder)>) {
        let gets = gets.into_iter().map(|(request, responder)| (request, QuicAnswer(responder)));
        self.pipeline.submit_gets(origin(client), requester(client), gets);
    }

    fn call_of_user(&self, user: &str, request: Request, responder: Responder) {
        self.submit_forwarded(Requester::User(user), request, responder);
    }

    fn maintain(&self, client: &Identity, request: MaintenanceRequest) -> AdminReply {
        let client = client.clone();
        match request {
            MaintenanceRequest::Admin(request) => Box::pin(self.maintenance.clone().answer(client, request)),
            MaintenanceRequest::Control(request) => Box::pin(self.maintenance.clone().control(client, request)),
            MaintenanceRequest::Operation(request) => Box::pin(self.operations.clone().answer(client, request)),
        }
    }

    fn enrol(&self, request: admin::EnrolRequest) -> AdminReply {
        Box::pin(self.maintenance.clone().enrol(request))
    }

    fn scan(&self, client: &Identity, request: wire::ScanRequest, responder: ScanResponder) {
        self.pipeline.scan(requester(client), request, responder);
    }

    fn watch(&self, client: &Identity, request: wire::WatchRequest, responder: WatchResponder) {
        let node = self.pipeline.node();
        match node.limits.native_watches.take(&Holder::on_connection(name(client), responder.address())) {
            Ok(slot) => self.pipeline.watch(requester(client), request, QuicWatch { responder, _slot: slot }),
            Err(used_up) => {
                node.runtime.spawn(responder.send_error(*error(wire::ErrorCode::TooMany, used_up.to_string())));
            }
        }
    }
}

fn origin(client: &Identity) -> Origin {
    if client.node_id().is_some() { Origin::Member } else { Origin::Client }
}

/// Returns the user that a certificate names. A member's certificate names no user.
fn requester(client: &Identity) -> Requester<'_> {
    match &client.subject {
        Subject::Client(name) => Requester::User(name),
        Subject::Node(_) => Requester::Unnamed,
    }
}

fn name(client: &Identity) -> Option<Arc<str>> {
    match &client.subject {
        Subject::Client(name) => Some(name.as_str().into()),
        Subject::Node(_) => None,
    }
}

struct QuicAnswer(Responder);

impl Answer for QuicAnswer {
    fn send(self, response: Response) {
        self.0.answer(response);
    }

    fn interest(&self) -> Interest {
        let interest = self.0.interest();
        Arc::new(move || interest.is_there())
    }

    fn source(&self) -> Option<Arc<Source>> {
        Some(self.0.source().clone())
    }
}

impl ScanSink for ScanResponder {
    type Closed = AnswerClosed;

    fn send(&mut self, reply: wire::ScanReply) -> impl Future<Output = Result<(), AnswerClosed>> + Send {
        ScanResponder::send(self, reply)
    }

    async fn refuse(self, error: wire::Error) {
        // A client that is gone does not need the error.
        let _ = self.send_error(error).await;
    }
}

struct QuicWatch {
    responder: WatchResponder,
    _slot: Slot,
}

impl WatchSink<SharedEvent> for QuicWatch {
    type Frame = WatchFrame;
    type Closed = AnswerClosed;

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
    ) -> WatchFrame {
        self.responder.reply(through, events.map(SharedEvent::native), with_previous)
    }

    fn part<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
    ) -> WatchFrame {
        self.responder.part(through, events.map(SharedEvent::native), with_previous)
    }

    fn send(&mut self, frame: WatchFrame) -> impl Future<Output = Result<(), AnswerClosed>> + Send {
        self.responder.send(frame)
    }

    fn closed(&self) -> impl Future<Output = ()> + Send {
        self.responder.closed()
    }

    async fn refuse(self, error: wire::Error) {
        // A client that is gone does not need the error.
        let _ = self.responder.send_error(error).await;
    }
}
