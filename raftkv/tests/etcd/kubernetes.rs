//! Runs a real Kubernetes API server with raftkv in place of etcd. The raftkv leader is killed
//! while objects are created, and no object may be lost.
//!
//! `make test-kubernetes` builds the API server, which takes a quarter of an hour the first time.

#![expect(clippy::print_stderr, reason = "a test that cannot go on fails, and says what it met")]

use crate::common::{Cluster, TestNode, eventually, tool};
use axum::body::{Body, to_bytes};
use harness::Process;
use hyper::client::conn::http2::SendRequest;
use hyper::{Method, Request, StatusCode};
use raftkv::launch::ports::free_runs_of_three;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::task::JoinSet;
use tokio_stream::StreamExt;

const OBJECTS: usize = 5_000;
const WRITERS: usize = 16;
const CONFIG_MAPS: &str = "/api/v1/namespaces/load/configmaps";

/// The API server's process and address, in the form that the HTTPS client takes.
struct ApiServer {
    place: TestNode,
}

impl ApiServer {
    /// Starts an API server, whose clients trust the same authority as those of the cluster.
    fn start(cluster: &Cluster) -> ApiServer {
        let (out, node) = (cluster.out(), &cluster.nodes[0]);
        let folder = cluster.folder.path().join("kubernetes");
        fs::create_dir(&folder).unwrap();
        fs::write(folder.join("tokens.csv"), "secret,admin,admin,system:masters\n").unwrap();
        let port = free_runs_of_three(1).unwrap()[0];
        let endpoints = cluster.nodes.iter().map(|node| format!("https://{}", node.config.node.listen_api.unwrap()));
        let mut command = Command::new(tool("kube-apiserver", "kube-apiserver"));
        let mut option = |name: &str, value: &dyn AsRef<std::ffi::OsStr>| {
            command.arg(format!("--{name}")).arg(value.as_ref());
        };
        option("etcd-servers", &endpoints.collect::<Vec<_>>().join(","));
        option("etcd-cafile", &out.join("admin/ca.crt"));
        option("etcd-certfile", &out.join("admin/client.crt"));
        option("etcd-keyfile", &out.join("admin/client.key"));
        option("tls-cert-file", &node.folder.join("api.crt"));
        option("tls-private-key-file", &node.folder.join("api.key"));
        option("service-account-issuer", &"https://kubernetes.default.svc");
        option("service-account-signing-key-file", &node.folder.join("api.key"));
        option("service-account-key-file", &node.folder.join("api.crt"));
        option("service-cluster-ip-range", &"10.96.0.0/24");
        option("bind-address", &"127.0.0.1");
        option("advertise-address", &"10.9.9.9");
        option("secure-port", &port.to_string());
        option("token-auth-file", &folder.join("tokens.csv"));
        option("cert-dir", &folder);
        option("disable-admission-plugins", &"ServiceAccount");
        let child = Some(Process::start(command, &folder.join("log")).unwrap());
        let mut config = node.config.clone();
        config.node.listen_api = Some(([127, 0, 0, 1], port).into());
        ApiServer { place: TestNode { name: "api".into(), folder, config, child, machine: None } }
    }

    fn request(&self, method: Method, path: &str, body: &Value) -> Request<Body> {
        let body = if body.is_null() { Body::empty() } else { body.to_string().into() };
        let request = Request::builder().method(method).uri(crate::common::https::url(&self.place, path));
        request.header("authorization", "Bearer secret").header("content-type", "application/json").body(body).unwrap()
    }

    /// Reads the response to its end: HTTP/2 resets the stream of a body that is dropped, and the
    /// server closes the connection after too many resets.
    async fn call(
        &self,
        connection: &mut SendRequest<Body>,
        method: Method,
        path: &str,
        body: &Value,
    ) -> hyper::Result<(StatusCode, Vec<u8>)> {
        let answer = connection.send_request(self.request(method, path, body)).await?;
        let status = answer.status();
        Ok((status, to_bytes(Body::new(answer.into_body()), usize::MAX).await.unwrap().into()))
    }

    async fn get(&self, connection: &mut SendRequest<Body>, path: &str) -> Value {
        let (_, body) = self.call(connection, Method::GET, path, &Value::Null).await.unwrap();
        serde_json::from_slice(&body).unwrap()
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs an API server: make test-kubernetes"]
async fn an_api_server_loses_nothing_when_the_leader_is_killed() {
    let mut cluster = Cluster::start(3).await;
    let server = Arc::new(ApiServer::start(&cluster));
    let address = server.place.config.node.listen_api.unwrap();
    eventually("the port of the API server", async || tokio::net::TcpStream::connect(address).await.ok()).await;
    let mut connection = crate::common::https::http2(&cluster, &server.place).await;
    eventually("the API server", async || {
        let (status, _) = server.call(&mut connection.clone(), Method::GET, "/readyz", &Value::Null).await.ok()?;
        (status == StatusCode::OK).then_some(())
    })
    .await;
    let namespace = json!({ "metadata": { "name": "load" } });
    let (created, _) = server.call(&mut connection, Method::POST, "/api/v1/namespaces", &namespace).await.unwrap();
    assert_eq!(created, StatusCode::CREATED);

    // One watch sees every object, without interruption.
    let watch = server.request(Method::GET, &format!("{CONFIG_MAPS}?watch=1"), &Value::Null);
    let mut events = Body::new(connection.send_request(watch).await.unwrap().into_body()).into_data_stream();
    let watched = tokio::spawn(async move {
        let (mut names, mut text) = (BTreeSet::new(), Vec::new());
        while names.len() < OBJECTS {
            text.extend(events.next().await.expect("the watch goes on").unwrap());
            while let Some(end) = text.iter().position(|byte| *byte == b'\n') {
                let event: Value = serde_json::from_slice(&text.drain(..=end).collect::<Vec<u8>>()).unwrap();
                let name = event["object"]["metadata"]["name"].as_str();
                let name = name.filter(|name| event["type"] == "ADDED" && name.starts_with("object-"));
                names.extend(name.map(str::to_owned));
            }
        }
        names
    });

    let (next, done, repeated) = (AtomicUsize::new(0), AtomicUsize::new(0), AtomicUsize::new(0));
    let counters = Arc::new((next, done, repeated));
    let mut writers = JoinSet::new();
    for _ in 0..WRITERS {
        let (server, mut connection, counters) = (server.clone(), connection.clone(), counters.clone());
        writers.spawn(async move {
            let (next, done, repeated) = &*counters;
            loop {
                let number = next.fetch_add(1, Ordering::Relaxed);
                if number >= OBJECTS {
                    return;
                }
                let object =
                    json!({ "metadata": { "name": format!("object-{number}") }, "data": { "k": "v".repeat(500) } });
                // While there is no leader, the response is an error. The object may have been
                // created anyway.
                loop {
                    let (status, _) = server.call(&mut connection, Method::POST, CONFIG_MAPS, &object).await.unwrap();
                    if matches!(status, StatusCode::CREATED | StatusCode::CONFLICT) {
                        break;
                    }
                    repeated.fetch_add(1, Ordering::Relaxed);
                    tokio::time::sleep(Duration::from_millis(100)).await;
                }
                done.fetch_add(1, Ordering::Relaxed);
            }
        });
    }
    eventually("some objects", async || (counters.1.load(Ordering::Relaxed) > OBJECTS / 5).then_some(())).await;
    let leader = cluster.agreed_leader().await;
    cluster.nodes[leader].kill();
    writers.join_all().await;
    eprintln!("{} requests were repeated", counters.2.load(Ordering::Relaxed));

    let (mut listed, mut rest) = (BTreeSet::new(), String::new());
    loop {
        let page = server.get(&mut connection, &format!("{CONFIG_MAPS}?limit=500&continue={rest}")).await;
        let items = page["items"].as_array().unwrap().iter();
        listed.extend(items.map(|item| item["metadata"]["name"].as_str().unwrap().to_owned()));
        rest = page["metadata"]["continue"].as_str().unwrap_or_default().to_owned();
        if rest.is_empty() {
            break;
        }
    }
    // The API server adds a ConfigMap to each namespace while its controllers run.
    listed.retain(|name| name.starts_with("object-"));
    assert_eq!(listed.len(), OBJECTS);
    let watched =
        tokio::time::timeout(crate::common::DEADLINE, watched).await.expect("the watch sees everything").unwrap();
    assert!(watched.is_superset(&listed));
}
