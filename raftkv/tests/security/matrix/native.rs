//! Sends requests to the client port, without the retries of the client library.

use super::fixture::{Caller, Fixture};
use super::outcome::{Class, Outcome};
use crate::common::{DEADLINE, TestNode};
use crate::security::access::credentials;
use bytes::Bytes;
use pki::{Algorithm, Authority, LEAF_VALIDITY, Validity};
use prost::Message as _;
use protocol::proto::admin::request::Kind as Admin;
use protocol::proto::{admin, client as wire, control, operations};
use protocol::{Request, Response};
use transport::{AdminError, ClientConnection, ConnectError, Credentials, EnrolError, ScanError, WatchError, after};

/// A request of the native protocol.
pub(super) enum Message {
    Call(Request),
    Scan(wire::ScanRequest),
    Watch(wire::WatchRequest),
    Admin(Admin),
    Control(control::request::Kind),
    Operations(operations::request::Kind),
    /// An order to prepare keys, with the node's nonce and the signature of the CA.
    SignedOrder,
}

/// One caller's connection to the client port of a node.
pub(super) struct NativeClient<'a> {
    fixture: &'a Fixture,
    node: &'a TestNode,
    caller: Caller,
    /// A refused handshake is the outcome of all requests. A token cannot open a connection.
    connection: Option<Result<ClientConnection, Outcome>>,
}

impl<'a> NativeClient<'a> {
    pub(super) async fn connect(fixture: &'a Fixture, node: &'a TestNode, caller: Caller) -> NativeClient<'a> {
        let credentials = match caller.name() {
            Some(name) => credentials(&fixture.cluster, name),
            None if caller == Caller::Stranger => untrusted_credentials(fixture),
            None => return NativeClient { fixture, node, caller, connection: None },
        };
        let connection = match ClientConnection::connect(node.client_address(), &credentials, DEADLINE).await {
            Ok((connection, _)) => Ok(connection),
            Err(ConnectError::Tls { by_peer: true, reason, .. }) => {
                Err(Outcome::new(Class::Unauthenticated, format!("TLS {reason}")))
            }
            Err(error) => Err(Outcome::broken(error)),
        };
        NativeClient { fixture, node, caller, connection: Some(connection) }
    }

    pub(super) async fn send(&self, message: &Message) -> Option<Outcome> {
        let connection = match self.connection.as_ref()? {
            Ok(connection) => connection,
            Err(refusal) => return Some(refusal.clone()),
        };
        let result = match message {
            Message::Call(request) => call(connection, request.clone()).await,
            Message::Scan(request) => scan(connection, request).await,
            Message::Watch(request) => watch(connection, request).await,
            Message::Admin(kind) => send_admin(connection, kind.clone()).await.map(drop),
            Message::Control(kind) => {
                maintain(connection, &control::Request { kind: Some(kind.clone()), ..Default::default() })
                    .await
                    .map(drop)
            }
            Message::Operations(kind) => send_operations(connection, kind).await,
            Message::SignedOrder => self.order(connection).await,
        };
        Some(result.err().unwrap_or_else(Outcome::served))
    }

    /// Asks for a certificate in exchange for the caller's token.
    pub(super) async fn enrol(&self) -> Outcome {
        let request = admin::EnrolRequest {
            token: self.fixture.token(self.caller).to_owned(),
            key: self.fixture.enrolment_key.public().to_der().into(),
            ..Default::default()
        };
        let authorities = [self.fixture.authority.certificate().key().sha256()];
        match transport::enrol(self.node.client_address(), &authorities, &request).await {
            Ok(_) => Outcome::served(),
            Err(EnrolError::Request(AdminError::Node(error))) => Outcome::of_native(&error),
            Err(error) => Outcome::broken(error),
        }
    }

    async fn order(&self, connection: &ClientConnection) -> Result<(), Outcome> {
        let _ordering = self.fixture.ordering.lock().await;
        let status = send_admin(connection, Admin::Certificates(admin::Empty {})).await?;
        let nonce = admin::CertificateStatus::decode(status).unwrap().nonce;
        let kind = Some(admin::order::Kind::Prepare(Algorithm::default().to_string()));
        let order = admin::Order { nonce, kind }.encode_to_vec();
        let signature = self.fixture.authority.sign_order(&order).unwrap().into();
        send_admin(connection, Admin::Order(admin::SignedOrder { order: order.into(), signature })).await.map(drop)
    }
}

/// A native client cannot omit its certificate, so the stranger has a certificate from another CA.
fn untrusted_credentials(fixture: &Fixture) -> Credentials {
    let other = Authority::create(fixture.authority.cluster(), pki::Algorithm::default()).unwrap();
    let issued = other.issue_client("root", Validity::lasting(LEAF_VALIDITY)).unwrap();
    let trusted = [fixture.authority.certificate_pem(), other.certificate_pem()].concat();
    Credentials::from_pem(&trusted, &issued.certificate_pem, &issued.key_pem).unwrap()
}

async fn call(connection: &ClientConnection, request: Request) -> Result<(), Outcome> {
    match connection.call(request, None, after(DEADLINE)).await {
        Ok(Response::Error(error)) => Err(Outcome::of_native(&error)),
        Ok(Response::AccessChange(reply)) if reply.refusal() != wire::AccessRefusal::None => {
            Err(Outcome::new(Class::Failed, format!("{:?} {}", reply.refusal(), reply.message)))
        }
        Ok(_) => Ok(()),
        Err(error) => Err(Outcome::broken(error)),
    }
}

async fn scan(connection: &ClientConnection, request: &wire::ScanRequest) -> Result<(), Outcome> {
    let first_reply = async { connection.scan(request).await?.next().await };
    first_reply.await.map(drop).map_err(|error| match error {
        ScanError::Node(error) => Outcome::of_native(&error),
        ScanError::Broken { cause } => Outcome::broken(cause),
    })
}

async fn watch(connection: &ClientConnection, request: &wire::WatchRequest) -> Result<(), Outcome> {
    let first_reply = async { connection.watch(request).await?.next(DEADLINE).await };
    first_reply.await.map(drop).map_err(|error| match error {
        WatchError::Node(error) => Outcome::of_native(&error),
        WatchError::Broken { .. } | WatchError::Silent { .. } => Outcome::broken(error),
    })
}

async fn send_admin(connection: &ClientConnection, kind: Admin) -> Result<Bytes, Outcome> {
    let opens_snapshot = matches!(kind, Admin::OpenSnapshot(_));
    let reply = maintain(connection, &admin::Request { kind: Some(kind) }).await?;
    if opens_snapshot {
        // A node has few slots for snapshots. A refusal to close must not hide that it was opened.
        let id = admin::Snapshot::decode(reply.clone()).unwrap().id;
        let _ = maintain(connection, &admin::Request { kind: Some(Admin::CloseSnapshot(id)) }).await;
    }
    Ok(reply)
}

async fn send_operations(connection: &ClientConnection, kind: &operations::request::Kind) -> Result<(), Outcome> {
    let reply = maintain(connection, &operations::Request { kind: Some(kind.clone()) }).await?;
    let is_diagnosis = matches!(kind, operations::request::Kind::Diagnose(_));
    if is_diagnosis && operations::Diagnosis::decode(reply).unwrap().configuration.is_empty() {
        return Err(Outcome::new(Class::Partial, "ok without the configuration"));
    }
    Ok(())
}

async fn maintain(connection: &ClientConnection, request: &impl prost::Message) -> Result<Bytes, Outcome> {
    connection.maintain(request).await.map_err(|error| match error {
        AdminError::Node(error) => Outcome::of_native(&error),
        AdminError::Broken(cause) => Outcome::broken(cause),
    })
}
