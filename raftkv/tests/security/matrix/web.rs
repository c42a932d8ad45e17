//! Sends requests to the HTTPS port, which also serves etcd's API, and to the status page.

use super::fixture::{Caller, Fixture};
use super::outcome::Outcome;
use crate::common::TestNode;
use crate::common::https::{try_http2, url};
use anyhow::{Context, Result};
use axum::body::Body;
use bytes::{Buf, Bytes, BytesMut};
use etcd_api::etcdserverpb::WatchResponse;
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::TokioIo;
use prost::Message as _;
use prost_reflect::{DescriptorPool, DynamicMessage, MethodDescriptor};
use serde_json::Value;
use std::sync::LazyLock;
use tokio::net::TcpStream;
use tonic::{Code, Status};

/// The length of the flag and the size that precede a gRPC message.
const GRPC_PREFIX_BYTES: usize = 5;

/// A request over HTTP.
pub(super) enum Message {
    /// A method and a path, such as `GET /livez`, and a body.
    Http(String, &'static str),
    /// The first file that the dashboard refers to.
    DashboardFile,
    /// A path on the status page.
    StatusPage(&'static str),
    /// A method of etcd, and its request as JSON.
    Grpc(MethodDescriptor, Value),
    /// A path of etcd's JSON gateway, and a body.
    Json(String, Value),
    /// A method of gRPC's health service.
    Health(&'static str),
}

/// Returns the methods of all etcd services.
pub(super) fn etcd_methods() -> impl Iterator<Item = MethodDescriptor> {
    static POOL: LazyLock<DescriptorPool> = LazyLock::new(|| DescriptorPool::decode(etcd_api::DESCRIPTORS).unwrap());
    POOL.services().flat_map(|service| service.methods().collect::<Vec<_>>())
}

/// One caller's connection to the HTTPS port of a node.
pub(super) struct WebClient<'a> {
    fixture: &'a Fixture,
    node: &'a TestNode,
    caller: Caller,
    /// A node may close the connection of a revoked certificate at once.
    sender: Option<http2::SendRequest<Body>>,
}

impl<'a> WebClient<'a> {
    pub(super) async fn connect(fixture: &'a Fixture, node: &'a TestNode, caller: Caller) -> WebClient<'a> {
        let sender = try_http2(&fixture.cluster, node, fixture.certificate(caller).as_deref()).await;
        WebClient { fixture, node, caller, sender }
    }

    pub(super) async fn send(&self, message: &Message) -> Option<Outcome> {
        let result = match message {
            Message::Http(line, body) => self.http(line, body).await,
            Message::DashboardFile => self.dashboard_file().await,
            Message::StatusPage(path) if self.caller == Caller::Stranger => self.status_page(path).await,
            Message::StatusPage(_) => return None,
            Message::Grpc(method, json) => {
                let request = DynamicMessage::deserialize(method.input(), json).unwrap();
                self.grpc(method.parent_service().full_name(), method.name(), &request.encode_to_vec()).await
            }
            Message::Json(path, json) => self.json(path, json).await,
            Message::Health(method) => self.grpc("grpc.health.v1.Health", method, &[]).await,
        };
        Some(result.unwrap_or_else(Outcome::broken))
    }

    async fn open(&self, line: &str, content_type: &str, body: Body) -> Result<Response<Incoming>> {
        let (method, path) = line.split_once(' ').unwrap();
        let mut request =
            Request::builder().method(method).uri(url(self.node, path)).header("content-type", content_type);
        if self.caller == Caller::Metrics {
            request = request.header("authorization", format!("Bearer {}", self.fixture.token(self.caller)));
        }
        Ok(self.sender.clone().context("the node has closed the connection")?.send_request(request.body(body)?).await?)
    }

    async fn http(&self, line: &str, body: &'static str) -> Result<Outcome> {
        http_outcome(self.open(line, "application/json", body.into()).await?).await
    }

    async fn dashboard_file(&self) -> Result<Outcome> {
        let page = text(self.open("GET /", "text/plain", Body::empty()).await?).await?;
        let path = page.split('"').find(|part| part.contains("assets/")).context("the dashboard names no file")?;
        self.http(&format!("GET /{}", path.trim_start_matches(['.', '/'])), "").await
    }

    async fn status_page(&self, path: &str) -> Result<Outcome> {
        let stream = TcpStream::connect(self.node.config.node.listen_http.unwrap()).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        tokio::spawn(connection);
        http_outcome(sender.send_request(Request::get(path).header("host", "localhost").body(Body::empty())?).await?)
            .await
    }

    /// A call counts as served at its first message, unless that message cancels a watch.
    async fn grpc(&self, service: &str, method: &str, request: &[u8]) -> Result<Outcome> {
        let framed = [&[0][..], &u32::try_from(request.len())?.to_be_bytes(), request].concat();
        let mut response = self.open(&format!("POST /{service}/{method}"), "application/grpc", framed.into()).await?;
        let mut status = Status::from_header_map(response.headers());
        let mut buffer = BytesMut::new();
        loop {
            if let Some(status) = status {
                return Ok(Outcome::of_etcd(status.code(), status.message()));
            }
            let frame = response.frame().await.context("the call has ended without a status")??;
            status = frame.trailers_ref().and_then(Status::from_header_map);
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            if let Some(message) = take_grpc_message(&mut buffer) {
                let watch = (service == "etcdserverpb.Watch").then(|| WatchResponse::decode(message)).transpose()?;
                let cancelled = watch.filter(|watch| watch.canceled);
                return Ok(cancelled.map_or_else(Outcome::served, |it| Outcome::of_cancelled_watch(&it.cancel_reason)));
            }
        }
    }

    /// Like [`grpc`](Self::grpc), through the JSON gateway.
    async fn json(&self, path: &str, request: &Value) -> Result<Outcome> {
        let mut response = self.open(&format!("POST {path}"), "application/json", request.to_string().into()).await?;
        let mut buffer = Vec::new();
        loop {
            let frame = response.frame().await.context("the response has ended without an outcome")??;
            buffer.extend_from_slice(&frame.into_data().unwrap_or_default());
            if let Some(Ok(message)) = serde_json::Deserializer::from_slice(&buffer).into_iter().next() {
                return Ok(json_outcome(&message).with_status(response.status()));
            }
        }
    }
}

fn take_grpc_message(buffer: &mut BytesMut) -> Option<Bytes> {
    let end = GRPC_PREFIX_BYTES + buffer.get(1..GRPC_PREFIX_BYTES)?.get_u32() as usize;
    (buffer.len() >= end).then(|| buffer.split_to(end).freeze().slice(GRPC_PREFIX_BYTES..))
}

fn json_outcome(message: &Value) -> Outcome {
    let error = message.get("error").filter(|error| error.is_object()).unwrap_or(message);
    let result = &message["result"];
    if let Some(code) = error.get("code") {
        let code = serde_json::from_value(code.clone()).map_or(Code::Unknown, Code::from_i32);
        Outcome::of_etcd(code, error["message"].as_str().unwrap_or_default())
    } else if result["canceled"] == true {
        Outcome::of_cancelled_watch(result["cancel_reason"].as_str().unwrap_or_default())
    } else {
        Outcome::served()
    }
}

async fn http_outcome(response: Response<Incoming>) -> Result<Outcome> {
    let status = response.status();
    // The body of a successful response may be an endless stream.
    let mut message = if status.is_success() { String::new() } else { text(response).await? };
    if let Ok(problem) = serde_json::from_str::<Value>(&message)
        && let Some((code, detail)) = problem["code"].as_str().zip(problem["detail"].as_str())
    {
        message = format!("{code} {detail}");
    }
    Ok(Outcome::of_http(status, &message))
}

async fn text(response: Response<Incoming>) -> Result<String> {
    Ok(String::from_utf8(response.into_body().collect().await?.to_bytes().into())?)
}
