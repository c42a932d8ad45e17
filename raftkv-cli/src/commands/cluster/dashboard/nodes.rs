//! Forwards requests to the nodes' HTTPS ports, over one HTTP/2 connection to each node in use.
//!
//! Requests go to the node that responded most recently. If that node fails, they go to the next
//! node. A write is retried only if it certainly did not reach the first node.

use crate::connection::connect;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use client::{Client, Credentials};
use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::client::conn::http2::{Builder, SendRequest};
use hyper::header::{self, HeaderName, HeaderValue};
use hyper::http::request::Parts;
use hyper::http::uri::{Authority, PathAndQuery, Scheme};
use hyper::{Method, Request, Response, StatusCode, Uri, Version};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use std::collections::HashMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_rustls::TlsConnector;
use tokio_rustls::rustls;
use tokio_rustls::rustls::pki_types::ServerName;

/// The environment variable with the URL of a node's HTTPS port. The `env` files of `raftkv init`
/// and `raftkv demo` set it.
const API_VARIABLE: &str = "RAFTKV_API";
const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// The response timeout, which is longer than a node takes for any request.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between keep-alive pings, and the timeout for each ping.
const PING_INTERVAL: Duration = Duration::from_secs(3);
/// The header with which the dashboard asks for a specific node. Without it, any node may respond.
const NODE_HEADER: HeaderName = HeaderName::from_static("raftkv-node");
/// The headers that are not forwarded: hop-by-hop headers, and headers that describe the browser's
/// local origin.
const NOT_FORWARDED: [HeaderName; 10] = [
    header::HOST,
    header::ORIGIN,
    header::REFERER,
    header::COOKIE,
    header::CONNECTION,
    header::UPGRADE,
    header::TE,
    header::TRANSFER_ENCODING,
    HeaderName::from_static("keep-alive"),
    HeaderName::from_static("proxy-connection"),
];

type Connection = SendRequest<Full<Bytes>>;

/// The nodes that the dashboard's requests are forwarded to, and the open connections to them.
pub(super) struct Nodes {
    nodes: Vec<Node>,
    tls: TlsConnector,
    /// The index of the node that responded last.
    last: AtomicUsize,
    connections: Mutex<HashMap<Authority, Connection>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Node {
    /// The node's name, or an empty string if it is unknown.
    name: String,
    api: Authority,
}

/// The reason why a request got no response.
#[derive(Debug)]
pub(super) enum Problem {
    /// No node could be reached. The request had no effect.
    Unreachable(Vec<String>),
    /// A write was sent, and its response was lost.
    OutcomeUnknown(String),
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Problem::Unreachable(causes) => write!(f, "no node responds over HTTPS: {}", causes.join("; ")),
            Problem::OutcomeUnknown(cause) => {
                write!(f, "the outcome is unknown: {cause}. Check whether the request took effect before you retry")
            }
        }
    }
}

impl Problem {
    pub(super) fn status(&self) -> StatusCode {
        match self {
            Problem::Unreachable(_) => StatusCode::BAD_GATEWAY,
            Problem::OutcomeUnknown(_) => StatusCode::GATEWAY_TIMEOUT,
        }
    }

    pub(super) fn code(&self) -> &'static str {
        match self {
            Problem::Unreachable(_) => "unavailable",
            Problem::OutcomeUnknown(_) => "outcome_unknown",
        }
    }
}

impl Nodes {
    /// Discovers the members, and checks that at least one of them responds.
    pub(super) async fn find(client: &Client, credentials: Credentials, globals: &Globals) -> Result<Nodes, Failure> {
        let mut nodes = Vec::new();
        // A cluster that is named on the command line may differ from the cluster in the variable.
        let api = std::env::var(API_VARIABLE).ok().filter(|api| !api.is_empty());
        if let Some(api) = api.filter(|_| !globals.given.selects_cluster()) {
            nodes.push(Node { name: String::new(), api: authority_of(&api)? });
        }
        for status in client.cluster_status().await? {
            let name = status.member.map(|member| member.name).unwrap_or_default();
            let Ok(api) = status.address.parse::<Authority>() else { continue };
            match nodes.iter_mut().find(|node| node.api == api) {
                Some(known) => known.name = name,
                None => nodes.push(Node { name, api }),
            }
        }
        let tls = TlsConnector::from(credentials.https_client_config());
        let nodes = Nodes { nodes, tls, last: AtomicUsize::new(0), connections: Mutex::default() };
        nodes.check(globals).await?;
        Ok(nodes)
    }

    async fn check(&self, globals: &Globals) -> Result<(), Failure> {
        let (head, ()) = Request::get("/raft/status").body(()).expect("the address is valid").into_parts();
        let failed = |code, cause: String| Err(Failure::new(code, cause).at(connect::endpoints_text(globals)));
        match self.send(head, Bytes::new()).await {
            Ok(answer) if answer.status() == StatusCode::UNAUTHORIZED => {
                failed(Code::Permission, "the nodes do not know this certificate".to_owned())
            }
            // The dashboard itself displays any other error from a node.
            Ok(_) => Ok(()),
            Err(problem) => failed(Code::Unavailable, problem.to_string()).map_err(|failure| {
                failure.with_next(
                    "set node.listen_api in each node's raftkv.toml to open its HTTPS port; if another CA issued the HTTPS certificate, add that CA to the --ca file",
                )
            }),
        }
    }

    /// Sends a request to a node, and returns the response as soon as its headers arrive.
    pub(super) async fn send(&self, mut head: Parts, body: Bytes) -> Result<Response<Incoming>, Problem> {
        let wanted = head.headers.remove(NODE_HEADER);
        for name in &NOT_FORWARDED {
            head.headers.remove(name);
        }
        head.version = Version::HTTP_2;
        let is_read = [Method::GET, Method::HEAD].contains(&head.method);
        let mut causes = Vec::new();
        for index in self.order(wanted.as_ref()) {
            let api = &self.nodes[index].api;
            let mut connection = match self.connection(api).await {
                Ok(connection) => connection,
                Err(cause) => {
                    causes.push(format!("{api}: {cause}"));
                    continue;
                }
            };
            let mut head = head.clone();
            head.uri = uri_on_node(api, head.uri);
            let sent = connection.send_request(Request::from_parts(head, Full::new(body.clone())));
            let cause = match timeout(RESPONSE_TIMEOUT, sent).await {
                Ok(Ok(response)) => {
                    if wanted.is_none() {
                        self.last.store(index, Ordering::Relaxed);
                    }
                    return Ok(response);
                }
                // The request was still queued and was never sent.
                Ok(Err(error)) if error.is_canceled() => {
                    causes.push(format!("{api}: {error}"));
                    continue;
                }
                Ok(Err(error)) => format!("{api}: {error}"),
                Err(_) => format!("{api}: no response within {} s", RESPONSE_TIMEOUT.as_secs()),
            };
            if !is_read {
                return Err(Problem::OutcomeUnknown(cause));
            }
            causes.push(cause);
        }
        Err(Problem::Unreachable(causes))
    }

    /// Returns the indexes of all nodes in the order to try them: first the requested node, then
    /// the others, starting with the node that responded last.
    fn order(&self, wanted: Option<&HeaderValue>) -> Vec<usize> {
        let count = self.nodes.len();
        let last = self.last.load(Ordering::Relaxed);
        let mut order: Vec<usize> = (0..count).map(|step| (last + step) % count).collect();
        order.sort_by_key(|index| wanted.is_none_or(|wanted| self.nodes[*index].name != *wanted));
        order
    }

    async fn connection(&self, api: &Authority) -> io::Result<Connection> {
        let open = self.connections.lock().await.get(api).filter(|connection| !connection.is_closed()).cloned();
        if let Some(connection) = open {
            return Ok(connection);
        }
        // Other requests may connect concurrently. The last connection is kept, and the others
        // close when their requests finish.
        let late = |_| io::Error::new(io::ErrorKind::TimedOut, "the connection timed out");
        // A slow lookup must not use up the time for connecting.
        let address = format!("{}:{}", api.host(), api.port_u16().unwrap_or(443));
        let remotes = transport::look_up(&address).await.map_err(io::Error::other)?;
        let connection = timeout(CONNECT_TIMEOUT, self.connect(api, &remotes)).await.map_err(late)??;
        self.connections.lock().await.insert(api.clone(), connection.clone());
        Ok(connection)
    }

    async fn connect(&self, api: &Authority, remotes: &[std::net::SocketAddr]) -> io::Result<Connection> {
        let host = api.host().trim_start_matches('[').trim_end_matches(']');
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let stream = TcpStream::connect(remotes).await?;
        stream.set_nodelay(true)?;
        let stream = self.tls.connect(name, stream).await.map_err(explain_tls_error)?;
        let mut builder = Builder::new(TokioExecutor::new());
        builder.timer(TokioTimer::new()).keep_alive_interval(PING_INTERVAL).keep_alive_timeout(PING_INTERVAL);
        let (sender, connection) = builder.handshake(TokioIo::new(stream)).await.map_err(io::Error::other)?;
        // The task's result is ignored, because requests notice when the connection closes.
        tokio::spawn(connection);
        Ok(sender)
    }
}

/// Rewrites common TLS errors as readable messages.
fn explain_tls_error(error: io::Error) -> io::Error {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref::<rustls::Error>());
    if let Some(rustls::Error::InvalidCertificate(cause)) = cause {
        return io::Error::other(format!("its certificate is not accepted: {cause:?}"));
    }
    error
}

/// Returns the URI with the same path and query on the given node.
fn uri_on_node(api: &Authority, uri: Uri) -> Uri {
    let mut parts = uri.into_parts();
    (parts.scheme, parts.authority) = (Some(Scheme::HTTPS), Some(api.clone()));
    parts.path_and_query.get_or_insert(PathAndQuery::from_static("/"));
    Uri::from_parts(parts).expect("the URI has a scheme, an authority and a path")
}

fn authority_of(api: &str) -> Result<Authority, Failure> {
    let uri = api.parse::<Uri>().ok().filter(|uri| uri.scheme() == Some(&Scheme::HTTPS) && uri.path() == "/");
    uri.and_then(|uri| uri.into_parts().authority).ok_or_else(|| {
        let cause = format!("{API_VARIABLE} is {api:?}, which is not an address such as https://10.0.0.1:7420");
        Failure::usage(cause)
            .with_next("run . DIR/env to set the variable, or unset it to get the address from the endpoints")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_variable_is_the_address_of_a_node() {
        assert_eq!(authority_of("https://[::1]:7420/").unwrap(), "[::1]:7420");
        for wrong in ["n1:7420", "http://n1:7420", "https://n1/v1", "https://"] {
            let failure = authority_of(wrong).unwrap_err();
            assert_eq!(failure.code, Code::Usage);
            assert!(failure.cause.contains(wrong), "{failure}");
        }
    }

    #[test]
    fn paths_stay_as_they_were_written() {
        let moved = uri_on_node(&Authority::from_static("n1:7420"), "/v1/kv/a%2Fb?rev=7".parse().unwrap());
        assert_eq!(moved, "https://n1:7420/v1/kv/a%2Fb?rev=7");
    }
}
