//! The QUIC API: raftkv's native protocol, which uses the service's own messages.

use crate::api::operations::Operations;
use crate::api::watches::run_watch;
use crate::maintenance::Maintenance;
use crate::node::watch_event::SharedEvent;
use crate::service::ServerHost;
use crate::service::access_records::{Logged, PendingRecord};
use crate::service::request_times;
use crate::service::scans::{ScanSink, run_scan};
use futures_util::future::BoxFuture;
use protocol::internal::maintenance::MaintenanceRequest;
use replica::internal::access::Requester;
use replica::internal::service::{Answer, Interest, Service};
use replica::internal::watch::WatchSink;
use std::net::SocketAddr;
use std::sync::Arc;
use transport::proto::admin;
use transport::proto::client as wire;
use transport::{
    AdminReply, AnswerClosed, ClientService, Identity, Request, Responder, Response, ScanResponder, Subject,
    WatchFrame, WatchResponder,
};

/// Passes the requests of the native protocol to the service or to the maintenance tasks.
pub(crate) struct QuicApi {
    pub(crate) service: Arc<Service<ServerHost>>,
    /// The service for requests that other members forward from their HTTPS ports.
    pub(crate) api_service: Arc<Service<ServerHost>>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) operations: Arc<Operations>,
    /// The address at which this node reaches its own client port.
    pub(crate) local: SocketAddr,
}

impl ClientService for QuicApi {
    fn hello(&self, _client: &Identity) -> wire::HelloReply {
        let (own, limits) = (self.service.host().reporter.own(), self.service.limits());
        wire::HelloReply {
            cluster: self.service.host().reporter.cluster().to_owned(),
            node: own.id,
            name: own.name.clone(),
            version: crate::internal::VERSION.to_owned(),
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
        }
    }

    fn is_removed(&self, client: &Identity) -> bool {
        client.node_id().is_some_and(|id| !self.service.host().members.view().peers.admits(id))
    }

    fn until_revoked(&self, certificate: &[u8]) -> BoxFuture<'static, String> {
        self.service.host().clients.until_revoked(certificate)
    }

    fn relay_target(&self, address: &str) -> Option<String> {
        let members = &self.service.host().members;
        let view = members.view();
        let member = view.members.values().find(|member| member.client_address == address)?;
        if member.id != members.own().0 {
            return Some(address.to_owned());
        }
        // A node's own advertised address may lead through a NAT that it cannot use itself.
        Some(self.local.to_string())
    }

    fn check_transaction_parts(&self, parts: usize) -> Result<(), Box<wire::Error>> {
        let checked = self.service.limits().check_transaction_parts(parts);
        checked.inspect_err(|error| self.service.host().request_times.count(error))
    }

    fn call(&self, client: &Identity, request: Request, responder: Responder) {
        let is_forwarded = client.node_id().is_some();
        if is_forwarded {
            self.service.host().commit_notifications.expect_write_of(client.node_id());
        }
        let service = if is_forwarded { &self.api_service } else { &self.service };
        let (host, requester) = (service.host(), requester(client));
        let record = || PendingRecord::of(&host.access_log, host.shared.is_guarded(), requester, &request);
        let answer = Logged(QuicAnswer(responder), if is_forwarded { None } else { record() });
        request_times::call(service, requester, request, answer);
    }

    fn gets(&self, client: &Identity, gets: Vec<(wire::GetRequest, Responder)>) {
        let host = self.service.host();
        let may_be_denied = host.shared.is_guarded() && client.node_id().is_none();
        let record = || PendingRecord::new(&host.access_log, may_be_denied, requester(client), "get", None);
        let gets = gets.into_iter().map(|(request, responder)| (request, Logged(QuicAnswer(responder), record())));
        request_times::gets(&self.service, requester(client), gets);
    }

    fn call_of_user(&self, user: &str, request: Request, responder: Responder) {
        self.service.host().commit_notifications.expect_write_of(None);
        request_times::call(&self.api_service, Requester::User(user), request, Logged(QuicAnswer(responder), None));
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
        run_scan(&self.service, requester(client), request, responder);
    }

    fn watch(&self, client: &Identity, request: wire::WatchRequest, responder: WatchResponder) {
        run_watch(&self.service, requester(client), request, QuicWatch(responder));
    }
}

/// Returns the user that a certificate names. A member's certificate names no user.
fn requester(client: &Identity) -> Requester<'_> {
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

    fn interest(&self) -> Interest {
        let interest = self.0.interest();
        Arc::new(move || interest.is_there())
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

struct QuicWatch(WatchResponder);

impl WatchSink<SharedEvent> for QuicWatch {
    type Frame = WatchFrame;
    type Closed = AnswerClosed;

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
    ) -> WatchFrame {
        self.0.reply(through, events.map(SharedEvent::native), with_previous)
    }

    fn part<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
    ) -> WatchFrame {
        self.0.part(through, events.map(SharedEvent::native), with_previous)
    }

    fn send(&mut self, frame: WatchFrame) -> impl Future<Output = Result<(), AnswerClosed>> + Send {
        self.0.send(frame)
    }

    fn closed(&self) -> impl Future<Output = ()> + Send {
        self.0.closed()
    }

    async fn refuse(self, error: wire::Error) {
        // A client that is gone does not need the error.
        let _ = self.0.send_error(error).await;
    }
}
