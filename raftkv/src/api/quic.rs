//! The QUIC API: raftkv's native protocol, which uses the service's own messages.

use crate::maintenance::Maintenance;
use crate::node::certificates::clients::ClientCertificates;
use crate::node::watch_event::SharedEvent;
use crate::service::gate::{Api, Caller, Gate, Intent, Principal, Refusal, ScanSink};
use crate::service::sharing::connections::Connections;
use futures_util::TryFutureExt;
use futures_util::future::BoxFuture;
use pki::{Identity, Subject};
use protocol::maintenance::MaintenanceRequest;
use protocol::proto::{admin, client as wire};
use protocol::sharing::{Ledger, Reservation, Source};
use protocol::{Request, Response};
use replica::cluster::members::Members;
use replica::serving::requests::RequestLimits;
use replica::serving::service::{Answer, Interest};
use replica::serving::watch::WatchSink;
use rustls::pki_types::CertificateDer;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use transport::{
    Activity, AdminReply, AnswerClosed, ClientService, OnBehalf, Responder, ScanResponder, SizeLimits, WatchFrame,
    WatchResponder,
};

/// Passes the requests of the native protocol to the gate.
pub(crate) struct QuicApi {
    pub(crate) gate: Arc<Gate>,
    /// The entrance for requests that other members forward from their HTTPS ports.
    pub(crate) forwarded: Arc<Gate>,
    pub(crate) connections: Arc<Connections>,
    pub(crate) unread_bytes: Arc<AtomicUsize>,
    pub(crate) clients: Arc<ClientCertificates>,
    pub(crate) maintenance: Arc<Maintenance>,
    pub(crate) members: Arc<Members>,
    pub(crate) cluster: String,
    pub(crate) name: String,
    /// The address at which this node reaches its own client port.
    pub(crate) local: SocketAddr,
    /// The size of a request that the configuration file allows. A cluster that lowers its limit on values
    /// still accepts transactions of this size.
    pub(crate) frame_bytes_min: usize,
}

impl ClientService for QuicApi {
    fn hello(&self, _client: &Identity) -> wire::HelloReply {
        let limits = self.gate.request_limits();
        wire::HelloReply {
            cluster: self.cluster.clone(),
            node: self.members.own().0,
            name: self.name.clone(),
            version: crate::VERSION.to_owned(),
            key_bytes_max: limits.key_bytes_max,
            value_bytes_max: limits.value_bytes_max,
        }
    }

    fn is_removed(&self, client: &Identity) -> bool {
        client.node_id().is_some_and(|id| !self.members.view().peers.admits(id))
    }

    fn until_revoked(&self, chain: &[CertificateDer<'_>], source: &Source) -> BoxFuture<'static, String> {
        self.clients.until_revoked(chain, source)
    }

    fn admit_connection(
        &self,
        client: &Identity,
        source: &Source,
        activity: &Activity,
    ) -> Result<Box<dyn Send>, String> {
        if client.node_id().is_none() {
            self.gate.connect(source)?;
        }
        let slot = self.connections.admit(source, activity, &mut None);
        Ok(Box::new(slot.map_err(|used_up| used_up.to_string())?))
    }

    fn memory(&self) -> (Arc<Ledger>, Arc<AtomicUsize>) {
        (self.gate.ledger().clone(), self.unread_bytes.clone())
    }

    fn relay_target(&self, address: &str) -> Option<String> {
        let members = &self.members;
        let view = members.view();
        let member = view.members.values().find(|member| member.client_address == address)?;
        if member.id != members.own().0 {
            return Some(address.to_owned());
        }
        // A node's own advertised address may lead through a NAT that it cannot use itself.
        Some(self.local.to_string())
    }

    fn size_limits(&self) -> SizeLimits {
        let sizes = size_limits(self.gate.request_limits());
        SizeLimits { frame_bytes_max: sizes.frame_bytes_max.max(self.frame_bytes_min), ..sizes }
    }

    fn check_transaction_parts(&self, parts: usize) -> Result<(), Box<wire::Error>> {
        self.gate.check_transaction_parts(parts)
    }

    fn call(&self, client: &Identity, request: Request, responder: Responder) {
        match client.node_id().filter(|_| responder.source().acts_as().is_none()) {
            Some(id) => self.forwarded.rules.call(
                &Caller::new(Principal::Member(id), Api::Forwarded),
                request,
                QuicAnswer(responder),
            ),
            None => self.gate.rules.call(&caller(client, responder.source()), request, QuicAnswer(responder)),
        }
    }

    fn gets(&self, client: &Identity, gets: Vec<(wire::GetRequest, Responder)>) {
        let Some(caller) = gets.first().map(|(_, responder)| caller(client, responder.source())) else { return };
        self.gate.rules.call_batch(&caller, gets.into_iter().map(|(get, responder)| (get, QuicAnswer(responder))));
    }

    fn call_on_behalf(&self, client: OnBehalf<'_>, request: Request, responder: Responder) {
        match Caller::forwarded(client.user, client.credential) {
            Ok(caller) => self.forwarded.rules.call(&caller, request, QuicAnswer(responder)),
            Err(refusal) => QuicAnswer(responder).refuse(refusal),
        }
    }

    fn maintain(&self, client: &Identity, source: &Arc<Source>, request: MaintenanceRequest) -> AdminReply {
        let mut caller = Caller { api: Api::Maintenance, ..caller(client, source) };
        // Only a member may act as a user, and the transport checks that for all other requests.
        if let Some(id) = client.node_id().filter(|_| self.is_removed(client)) {
            caller.principal = Principal::Member(id);
        }
        Box::pin(self.maintenance.clone().answer(caller, request).ok_into().map_err(Refusal::into_wire))
    }

    fn enrol(&self, address: SocketAddr, request: admin::EnrolRequest) -> AdminReply {
        let source = Some(Arc::new(Source::new(None, Some(address))));
        let caller = Caller { source, ..Caller::new(Principal::Unnamed, Api::Maintenance) };
        Box::pin(self.maintenance.clone().enrol(caller, request).ok_into().map_err(Refusal::into_wire))
    }

    fn scan(&self, client: &Identity, request: wire::ScanRequest, responder: ScanResponder) {
        let gate = self.gate.clone();
        let caller = caller(client, responder.source());
        self.gate.runtime.spawn(async move {
            match gate.enter(caller, Intent::Scan(&request)).await {
                Ok(ticket) => ticket.serve_scan(request, responder).await,
                Err(refusal) => responder.refuse(refusal).await,
            }
        });
    }

    fn watch(&self, client: &Identity, request: wire::WatchRequest, responder: WatchResponder) {
        let gate = self.gate.clone();
        let caller = caller(client, responder.source());
        self.gate.runtime.spawn(async move {
            match gate.enter(caller, Intent::Watch(&request)).await {
                // The watch gets a task of its own, so that it does not keep the memory of this one.
                Ok(ticket) => drop(tokio::spawn(ticket.serve_watch(request, responder))),
                Err(refusal) => responder.refuse(refusal).await,
            }
        });
    }
}

pub(crate) fn size_limits(limits: RequestLimits) -> SizeLimits {
    let bytes = |count| usize::try_from(count).expect("keys and values have at most 30 MiB");
    SizeLimits::new(bytes(limits.key_bytes_max), bytes(limits.value_bytes_max))
}

fn caller(client: &Identity, source: &Arc<Source>) -> Caller {
    let principal = match &client.subject {
        Subject::Client(name) => Principal::User(name.as_str().into()),
        Subject::Node(id) => source.acts_as().cloned().map_or(Principal::Member(*id), Principal::User),
    };
    let credential = source.attachment().cloned().unwrap_or_default();
    Caller { principal, credential, source: Some(source.clone()), api: Api::Native }
}

struct QuicAnswer(Responder);

impl Answer for QuicAnswer {
    fn respond(self, outcome: Result<Response, Refusal>, memory: Option<Reservation>) {
        let response = outcome.unwrap_or_else(Response::from);
        match memory {
            Some(memory) => self.0.answer_holding(response, Box::new(memory)),
            None => self.0.answer(response),
        }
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

    async fn refuse(self, refusal: Refusal) {
        // A client that is gone does not need the error.
        let _ = self.send_error(*refusal.into_wire()).await;
    }
}

impl WatchSink<SharedEvent> for WatchResponder {
    type Frame = WatchFrame;
    type Closed = AnswerClosed;

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
        is_part: bool,
        memory: Reservation,
    ) -> WatchFrame {
        let encode = if is_part { WatchResponder::part } else { WatchResponder::reply };
        encode(self, through, events.map(SharedEvent::native), with_previous).holding(memory)
    }

    fn send(&mut self, frame: WatchFrame) -> impl Future<Output = Result<(), AnswerClosed>> + Send {
        WatchResponder::send(self, frame)
    }

    fn closed(&self) -> impl Future<Output = ()> + Send {
        WatchResponder::closed(self)
    }

    async fn refuse(self, refusal: Refusal) {
        // A client that is gone does not need the error.
        let _ = self.send_error(*refusal.into_wire()).await;
    }
}
