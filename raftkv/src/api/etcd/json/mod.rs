//! etcd's API as JSON, for programs without gRPC: `POST /v3/kv/range` and the other paths of etcd's
//! gateway.
//!
//! Each path corresponds to a gRPC method. The JSON is translated to that method's messages, and
//! the call is then handled like any external gRPC call. Bytes are encoded as base64, and 64-bit
//! numbers as strings.

mod responses;

use super::errors::{MAY_BE_APPLIED, request_too_large};
use super::grpc::{SMALL_BYTES_MAX, service_and_method, start_message};
use super::methods::{METHODS, Method};
use super::{ClientLink, EtcdService};
use crate::service::gate::{Operation, Ticket};
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::stream::{BoxStream, StreamExt, iter, unfold};
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MethodDescriptor};
use protocol::formats::count_json_parts;
use protocol::sharing::{Resource, keeping};
use responses::Transcoder;
use serde_json::value::RawValue;
use serde_json::{Deserializer, json};
use std::collections::HashMap;
use std::future::ready;
use std::sync::Arc;
use tonic::{Code, Status};

/// The prefix of all gateway paths.
pub(crate) const JSON_PREFIX: &str = "/v3/";

/// The prefix of older etcd versions, which etcd still serves.
const OLD_PREFIX: &str = "/v3beta/";
/// The maximum number of objects in one body. Each object takes far more memory than its text.
const OBJECTS_MAX: usize = 1 << 15;

/// Translates JSON calls to gRPC calls.
pub(crate) struct JsonCalls {
    api: Arc<EtcdService>,
    methods: HashMap<&'static str, MethodDescriptor>,
}

/// The response to a call.
pub(crate) enum JsonAnswer {
    Whole(Vec<u8>),
    /// One large message, or one line for each message of a stream. An error means that a message is incomplete.
    Parts(BoxStream<'static, Result<Bytes, Status>>),
}

impl JsonCalls {
    pub(crate) fn new(api: Arc<EtcdService>) -> JsonCalls {
        JsonCalls { api, methods: methods() }
    }

    /// The maximum body size: the largest request in base64, plus a margin for field names and
    /// whitespace.
    pub(crate) fn bytes_max(&self, method: &Method) -> u64 {
        (if method.operation == Operation::LogIn { SMALL_BYTES_MAX } else { 2 * self.api.request_bytes_max }) as u64
    }

    /// Executes a call that has been admitted.
    pub(crate) async fn call(
        &self,
        called: &Method,
        link: &ClientLink,
        ticket: &Ticket,
        text: &str,
    ) -> Result<JsonAnswer, Status> {
        let method = &self.methods[called.path];
        if method.name() == "Txn" {
            // This counts each compare as half a part. The exact number is checked later.
            self.api.check_transaction_parts(count_json_parts(text))?;
        }
        let encode = |message: &DynamicMessage| start_message(message.encoded_len(), message);
        let body = read(method, text)?.iter().map(encode).collect::<Result<Vec<_>, _>>()?.concat();
        let (head, ()) = axum::http::Request::post(called.path).body(()).expect("the path is valid").into_parts();
        let link = ClientLink { source: link.source.clone(), ..*link };
        let (head, body) =
            self.api.serve(called, &link, &head, body.into(), || ready(Ok(ticket.clone()))).await.into_parts();
        if let Some(status) = Status::from_header_map(&head.headers).filter(|status| status.code() != Code::Ok) {
            return Err(status);
        }
        // An error before the first message becomes the whole response.
        let mut transcoder = Transcoder::new(method, body);
        let Some(first) = transcoder.next().await? else { return Ok(JsonAnswer::Whole(Vec::new())) };
        if method.is_server_streaming() || transcoder.is_within_message() {
            let rest = unfold(Some(transcoder), next_part);
            let account = ticket.account().clone();
            let resource = if method.name() == "Watch" { Resource::Events } else { Resource::Responses };
            let hold = move |json: Vec<u8>| {
                let memory = account.charge(resource, json.len());
                keeping(json, memory)
            };
            return Ok(JsonAnswer::Parts(iter([Ok(first)]).chain(rest).map(move |part| part.map(&hold)).boxed()));
        }
        // An error may come after the message.
        transcoder.next().await.map(|_| JsonAnswer::Whole(first))
    }
}

async fn next_part(transcoder: Option<Transcoder>) -> Option<(Result<Vec<u8>, Status>, Option<Transcoder>)> {
    let mut transcoder = transcoder?;
    match transcoder.next().await.transpose()? {
        Ok(json) => Some((Ok(json), Some(transcoder))),
        Err(status) if transcoder.is_within_message() => Some((Err(status), None)),
        Err(status) => Some((Ok(error_line(&status)), None)),
    }
}

/// Rewrites a path under [`OLD_PREFIX`] to the same path under [`JSON_PREFIX`].
pub(crate) fn with_current_prefix(mut request: axum::extract::Request) -> axum::extract::Request {
    if request.uri().path().starts_with(OLD_PREFIX)
        && let Ok(uri) = request.uri().to_string().replacen(OLD_PREFIX, JSON_PREFIX, 1).parse()
    {
        *request.uri_mut() = uri;
    }
    request
}

/// The method of each path.
fn methods() -> HashMap<&'static str, MethodDescriptor> {
    let pool = DescriptorPool::decode(etcd_api::DESCRIPTORS).expect("the build has written them");
    let method = |(service, name)| {
        let service = pool.get_service_by_name(service).expect("the proto files have this service");
        service.methods().find(|method| method.name() == name).expect("the service has this method")
    };
    METHODS.iter().map(|it| (it.path, method(service_and_method(it.path)))).collect()
}

/// Parses the messages of a request. A streaming method accepts several consecutive objects.
fn read(method: &MethodDescriptor, text: &str) -> Result<Vec<DynamicMessage>, Status> {
    let invalid = |error: serde_json::Error| Status::invalid_argument(format!("invalid JSON request: {error}"));
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    // Keys and values are base64, so hardly any other brace or comma is counted.
    let count = |sign: u8| text.bytes().filter(|byte| *byte == sign).count();
    if count(b'{') > OBJECTS_MAX || count(b',') > 4 * OBJECTS_MAX {
        return Err(request_too_large());
    }
    let mut messages = Vec::new();
    for json in Deserializer::from_str(text).into_iter::<&RawValue>() {
        if !messages.is_empty() && !method.is_client_streaming() {
            return Err(Status::invalid_argument("invalid JSON request: this call takes one object"));
        }
        let mut json = Deserializer::from_str(json.map_err(invalid)?.get());
        messages.push(DynamicMessage::deserialize_with_options(method.input(), &mut json, &options).map_err(invalid)?);
    }
    if messages.is_empty() && !method.is_client_streaming() {
        // Without a body, all fields have their defaults.
        messages.push(DynamicMessage::new(method.input()));
    }
    Ok(messages)
}

/// Returns the line that ends a stream with an error.
pub(super) fn error_line(status: &Status) -> Vec<u8> {
    format!("{}\n", json!({ "error": error_json(status) })).into_bytes()
}

fn error_json(status: &Status) -> serde_json::Value {
    json!({ "code": status.code() as i32, "message": status.message() })
}

/// Converts an error to the response that etcd's gateway would send.
pub(crate) fn refused(status: &Status) -> Response {
    let code = match status.code() {
        // HTTP clients take 503 to mean that nothing has happened.
        _ if status.metadata().contains_key(MAY_BE_APPLIED) => StatusCode::GATEWAY_TIMEOUT,
        Code::Ok => StatusCode::OK,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::Cancelled | Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    };
    (code, [(header::CONTENT_TYPE, "application/json")], error_json(status).to_string()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_is_read_as_etcd_reads_it() {
        let methods = methods();
        let range = &methods["/etcdserverpb.KV/Range"];
        let written = |text| {
            let mut out = Vec::new();
            responses::write(&read(range, text).unwrap()[0], &mut out);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(written(""), "{}");
        let expected = r#"{"key":"YQ==","limit":"5","sort_order":"DESCEND","keys_only":true}"#;
        for text in [
            r#"{"key": "YQ==", "limit": 5, "sort_order": "DESCEND", "keys_only": true, "unknown": [1]}"#,
            r#"{"key": "YQ", "limit": "5", "sortOrder": 2, "keysOnly": true}"#,
        ] {
            assert_eq!(written(text), expected, "{text}");
        }
        for text in ["{", "[]", "{} {}", r#"{"key": "a b"}"#, r#"{"limit": "x"}"#] {
            assert_eq!(read(range, text).unwrap_err().code(), Code::InvalidArgument, "{text}");
        }
        assert_eq!(read(&methods["/etcdserverpb.Watch/Watch"], "{}\n{\"create_request\": {}}\n").unwrap().len(), 2);
        assert_eq!(read(&methods["/etcdserverpb.Watch/Watch"], &"{}".repeat(OBJECTS_MAX)).unwrap().len(), OBJECTS_MAX);
        let refused = read(&methods["/etcdserverpb.Watch/Watch"], &"{}".repeat(OBJECTS_MAX + 1)).unwrap_err();
        assert_eq!(refused.message(), "etcdserver: request is too large");
    }
}
