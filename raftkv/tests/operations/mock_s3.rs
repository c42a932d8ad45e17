//! An S3 server on loopback with only the core of the API, which misbehaves on request.

use axum::body::{Body, Bytes, to_bytes};
use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode, request::Parts};
use axum::response::{IntoResponse, Response};
use base64::prelude::{BASE64_STANDARD, Engine};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;

const CHECKSUM: &str = "x-amz-checksum-sha256";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    Put,
    Create,
    Part,
    Complete,
    Abort,
    Head,
    Read,
    List,
    Delete,
    Unsupported,
}

/// What the server does with one request.
#[derive(Clone, Copy)]
pub(super) enum Behavior {
    Serve,
    Delay(Duration),
    /// Responds with this status and error code.
    Reject(u16, &'static str),
    /// Carries out the request, but responds as a proxy that has given up.
    LoseResponse,
    FlipBit,
}

/// Chooses the behavior from the step, the number of earlier requests of that step, and the headers.
type Script = dyn Fn(Step, usize, &HeaderMap) -> Behavior + Send + Sync;

#[derive(Default)]
pub(super) struct Contents {
    pub(super) objects: BTreeMap<String, Bytes>,
    /// The parts of the unfinished uploads, by key.
    pub(super) uploads: BTreeMap<String, BTreeMap<u32, Bytes>>,
    pub(super) requests: Vec<Step>,
}

pub(super) struct MockS3 {
    port: u16,
    script: Box<Script>,
    pub(super) contents: Mutex<Contents>,
}

impl MockS3 {
    /// Starts a server, which runs until the test's runtime ends.
    pub(super) async fn start(
        script: impl Fn(Step, usize, &HeaderMap) -> Behavior + Send + Sync + 'static,
    ) -> Arc<MockS3> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        let mock = Arc::new(MockS3 { port, script: Box::new(script), contents: Mutex::default() });
        tokio::spawn(
            axum::serve(listener, axum::Router::new().fallback(handle).with_state(mock.clone())).into_future(),
        );
        mock
    }

    /// Returns the command that stores a backup on this server.
    pub(super) fn backup(&self) -> String {
        format!(
            "AWS_ENDPOINT_URL_S3=http://127.0.0.1:{} AWS_ALLOW_HTTP=true AWS_ACCESS_KEY_ID=key \
             AWS_SECRET_ACCESS_KEY=secret raftkv backup --to s3://backups/kv",
            self.port
        )
    }

    pub(super) fn count(&self, step: Step) -> usize {
        self.contents.lock().requests.iter().filter(|found| **found == step).count()
    }
}

async fn handle(State(mock): State<Arc<MockS3>>, request: Request<Body>) -> Response {
    let (head, body) = request.into_parts();
    let Ok(mut body) = to_bytes(body, usize::MAX).await else { return error(400, "IncompleteBody") };
    let step = step_of(&head);
    let behavior = (mock.script)(step, mock.count(step), &head.headers);
    mock.contents.lock().requests.push(step);
    match behavior {
        Behavior::Serve | Behavior::LoseResponse => {}
        Behavior::Delay(delay) => tokio::time::sleep(delay).await,
        Behavior::Reject(status, code) => return error(status, code),
        Behavior::FlipBit => body = [&[body[0] ^ 1][..], &body[1..]].concat().into(),
    }
    let response = serve(&mut mock.contents.lock(), step, &head, body);
    if matches!(behavior, Behavior::LoseResponse) { error(504, "GatewayTimeout") } else { response }
}

fn parameter<'h>(head: &'h Parts, name: &str) -> Option<&'h str> {
    head.uri.query()?.split('&').find_map(|pair| pair.strip_prefix(name)?.strip_prefix('='))
}

fn step_of(head: &Parts) -> Step {
    match (head.method.as_str(), parameter(head, "uploadId").is_some()) {
        ("POST", false) if parameter(head, "uploads").is_some() => Step::Create,
        ("PUT", false) => Step::Put,
        ("PUT", true) => Step::Part,
        ("POST", true) => Step::Complete,
        ("DELETE", true) => Step::Abort,
        ("HEAD", _) => Step::Head,
        ("GET", _) if parameter(head, "list-type").is_some() => Step::List,
        ("GET", _) => Step::Read,
        ("DELETE", false) => Step::Delete,
        _ => Step::Unsupported,
    }
}

fn serve(Contents { objects, uploads, .. }: &mut Contents, step: Step, head: &Parts, body: Bytes) -> Response {
    let key = head.uri.path().trim_start_matches("/backups/").to_owned();
    let tags = [("etag", "\"tag\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];
    match step {
        Step::Put => {
            objects.insert(key, body);
            tags.into_response()
        }
        Step::Create => {
            uploads.insert(key, BTreeMap::new());
            "<Result><UploadId>1</UploadId></Result>".into_response()
        }
        Step::Part => {
            if head.headers.get(CHECKSUM).is_some_and(|sent| *sent != BASE64_STANDARD.encode(Sha256::digest(&body))) {
                return error(400, "BadDigest");
            }
            let Some(parts) = uploads.get_mut(&key) else { return error(404, "NoSuchUpload") };
            parts.insert(parameter(head, "partNumber").unwrap().parse().unwrap(), body);
            tags.into_response()
        }
        Step::Complete => {
            let Some(parts) = uploads.remove(&key) else { return error(404, "NoSuchUpload") };
            assert_eq!(String::from_utf8_lossy(&body).matches("<PartNumber>").count(), parts.len());
            objects.insert(key, parts.into_values().collect::<Vec<_>>().concat().into());
            "<Result><ETag>tag</ETag></Result>".into_response()
        }
        Step::Abort => uploads.remove(&key).map_or_else(|| error(404, "NoSuchUpload"), |_| ().into_response()),
        Step::Delete => objects.remove(&key).map_or_else(|| error(404, "NoSuchKey"), |_| ().into_response()),
        Step::Head => {
            objects.get(&key).map_or_else(|| error(404, "NoSuchKey"), |it| (tags, it.clone()).into_response())
        }
        Step::Read => {
            let range = head.headers["range"].to_str().unwrap().trim_start_matches("bytes=");
            let (first, last) = range.split_once('-').unwrap();
            let bytes = objects[&key].slice(first.parse::<usize>().unwrap()..=last.parse().unwrap());
            let range = [("content-range", format!("bytes {range}/{}", objects[&key].len()))];
            (StatusCode::PARTIAL_CONTENT, tags, range, bytes).into_response()
        }
        Step::List => {
            let rest = "<Size>1</Size><LastModified>2026-01-01T00:00:00Z</LastModified>";
            // Each page has one name.
            let page = parameter(head, "continuation-token").map_or(0, |token| token.parse().unwrap());
            let row = |key| {
                format!(
                    "<Contents><Key>{key}</Key>{rest}</Contents><NextContinuationToken>{}</NextContinuationToken>",
                    page + 1
                )
            };
            format!("<Result>{}</Result>", objects.keys().nth(page).map(row).unwrap_or_default()).into_response()
        }
        Step::Unsupported => error(501, "NotImplemented"),
    }
}

fn error(status: u16, code: &str) -> Response {
    (StatusCode::from_u16(status).unwrap(), format!("<Error><Code>{code}</Code></Error>")).into_response()
}
