//! The QUIC API: raftkv's native protocol, which uses the service's own messages.

use crate::api::operations::Operations;
use crate::maintenance::Maintenance;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::peers::commit_notifications::CommitNotifications;
use crate::node::watch_event::SharedEvent;
use crate::service::pipeline::scans::ScanSink;
use crate::service::pipeline::watches::{WatchRefusal, WatchSlot};
use crate::service::pipeline::{Origin, Pipeline, Sender};
use futures_util::future::BoxFuture;
use protocol::internal::Source;
use protocol::internal::maintenance::MaintenanceRequest;
use replica::internal::access::Requester;
use replica::internal::requests::error;
use replica::internal::service::{Answer, Interest};
use replica::internal::shares::Holder;
use replica::internal::watch::WatchSink;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::time::Instant;
use transport::internal::{Activity, Budget};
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
    fn submit_forwarded(&self, requester: Requester<'_>, request: Request, answer: QuicAnswer) {
        if request.is_write() {
            self.commit_notifications.suspend(Instant::now());
        }
        self.forwarded.submit(Origin::Member, Sender { requester, source: None }, request, answer);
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

    fn until_revoked(&self, certificate: &[u8], address: Option<SocketAddr>) -> BoxFuture<'static, String> {
        self.clients.until_revoked(certificate, address)
    }

    fn admit_connection(
        &self,
        client: &Identity,
        source: &Source,
        activity: &Activity,
    ) -> Result<Box<dyn Send>, String> {
        let node = self.pipeline.node();
        if client.node_id().is_none() {
            node.accounts.connect(source).map_err(|refused| refused.message)?;
        }
        let address = source.address().expect("a connection has an address").ip();
        let slot =
            node.limits.native_connections.admit(Holder::at(source.name().cloned(), address), activity, &mut None);
        Ok(Box::new(slot.map_err(|used_up| used_up.to_string())?))
    }

    fn memory(&self) -> Option<(Budget, Arc<AtomicUsize>)> {
        let memory = &self.pipeline.node().memory;
        Some((memory.requests.clone(), memory.quic_responses.clone()))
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
            return self.submit_forwarded(requester(client), request, QuicAnswer(responder));
        }
        let source = responder.source().clone();
        self.pipeline.submit(Origin::Client, sender(client, &source), request, QuicAnswer(responder));
    }

    fn gets(&self, client: &Identity, gets: Vec<(wire::GetRequest, Responder)>) {
        let Some(source) = gets.first().map(|(_, responder)| responder.source().clone()) else { return };
        let gets = gets.into_iter().map(|(request, responder)| (request, QuicAnswer(responder)));
        self.pipeline.submit_gets(origin(client), sender(client, &source), gets);
    }

    fn call_of_user(&self, user: &str, request: Request, responder: Responder) {
        self.submit_forwarded(Requester::User(user), request, QuicAnswer(responder));
    }

    fn maintain(&self, client: &Identity, source: &Arc<Source>, request: MaintenanceRequest) -> AdminReply {
        let (client, source) = (client.clone(), source.clone());
        match request {
            MaintenanceRequest::Admin(request) => Box::pin(self.maintenance.clone().answer(client, source, request)),
            MaintenanceRequest::Control(request) => Box::pin(self.maintenance.clone().control(client, source, request)),
            MaintenanceRequest::Operation(request) => Box::pin(self.operations.clone().answer(client, source, request)),
        }
    }

    fn enrol_from(&self, address: SocketAddr, request: admin::EnrolRequest) -> AdminReply {
        Box::pin(self.maintenance.clone().enrol(address, request))
    }

    fn scan(&self, client: &Identity, request: wire::ScanRequest, responder: ScanResponder) {
        let source = responder.source().clone();
        self.pipeline.scan(sender(client, &source), request, responder);
    }

    fn watch(&self, client: &Identity, request: wire::WatchRequest, responder: WatchResponder) {
        let (node, source) = (self.pipeline.node(), responder.source().clone());
        let (sender, key) = (sender(client, &source), request.range.as_ref().map_or(&[][..], |range| &range.start));
        let refused = match self.pipeline.admit_watch(sender, &node.limits.native_watches, key) {
            Ok(slot) => return self.pipeline.watch(sender, request, QuicWatch { responder, _slot: slot }),
            Err(WatchRefusal::Shared(used_up)) => error(wire::ErrorCode::TooMany, used_up.to_string()),
            Err(WatchRefusal::Quota(refused)) => refused,
        };
        node.runtime.spawn(responder.send_error(*refused));
    }
}

fn sender<'a>(client: &'a Identity, source: &'a Arc<Source>) -> Sender<'a> {
    Sender { requester: requester(client), source: Some(source) }
}

fn origin(client: &Identity) -> Origin {
    if client.node_id().is_some() { Origin::Member } else { Origin::Client }
}

/// Returns the user that a certificate names. A member's certificate names no user.
pub(super) fn requester(client: &Identity) -> Requester<'_> {
    match &client.subject {
        Subject::Client(name) => Requester::User(name),
        Subject::Node(_) => Requester::Unnamed,
    }
}

struct QuicAnswer(Responder);

impl Answer for QuicAnswer {
    fn send(self, response: Response) {
        self.0.answer(response);
    }

    fn send_holding(self, response: Response, _until_encoded: Box<dyn Send>, until_sent: Box<dyn Send>) {
        self.0.answer_holding(response, until_sent);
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
    _slot: WatchSlot,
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
