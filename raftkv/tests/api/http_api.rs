//! Tests the HTTPS API of a running cluster.

use crate::common::https::{HttpAnswer, http2, request, request_as_nobody, stream, url};
use crate::common::{Cluster, DEADLINE, TestNode, eventually};
use axum::body::{Body, Bytes, HttpBody};
use hyper::Request;
use protocol::proto::control::RecordChange;
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::pin::Pin;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

/// Sends a request with these headers.
async fn send(
    cluster: &Cluster,
    node: &TestNode,
    method: &str,
    path: &str,
    headers: &[(&str, &str)],
    body: &'static [u8],
) -> HttpAnswer {
    let mut builder = Request::builder().method(method).uri(path);
    for (name, value) in headers {
        builder = builder.header(*name, *value);
    }
    request(cluster, node, builder.body(Body::from(body)).unwrap()).await
}

/// Returns the metrics from the status page, which needs no certificate.
fn metrics(node: &TestNode) -> String {
    let mut stream = TcpStream::connect(node.config.node.listen_http.unwrap()).unwrap();
    stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    let (head, text) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.0 200"), "{answer}");
    text.to_owned()
}

/// Returns the value of a metric, summed over its labels.
fn value(metrics: &str, name: &str) -> f64 {
    let values =
        metrics.lines().filter_map(|line| line.strip_prefix(name)?.strip_prefix(['{', ' '])?.rsplit(' ').next());
    let values: Vec<f64> = values.map(|value| value.parse().unwrap()).collect();
    assert!(!values.is_empty(), "no {name} in\n{metrics}");
    values.iter().sum()
}

#[tokio::test(flavor = "multi_thread")]
async fn any_node_reads_and_writes_keys_with_conditions() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let follower = (leader + 1) % 3;
    let (cluster, leader, follower) = (&cluster, &cluster.nodes[leader], &cluster.nodes[follower]);
    // The key is not valid UTF-8, and contains the characters that are special in a URL.
    let path = "/v1/kv/%FFa%2F..%2Fb%3F%25%00";

    let created = send(cluster, follower, "PUT", path, &[("if-none-match", "*")], b"one").await;
    assert_eq!(created.status, 204, "{created:?}");
    let first = created.header("etag").to_owned();
    let found = send(cluster, leader, "GET", path, &[], b"").await;
    assert_eq!((found.status.as_u16(), &found.body[..], found.header("etag")), (200, &b"one"[..], first.as_str()));
    assert_eq!(send(cluster, leader, "GET", path, &[("if-none-match", &first)], b"").await.status, 304);

    let again = send(cluster, leader, "PUT", path, &[("if-none-match", "*")], b"two").await;
    assert_eq!((again.status.as_u16(), &again.json()["code"]), (412, &json!("precondition_failed")));
    let changed = send(cluster, follower, "PUT", path, &[("if-match", &first)], b"two").await;
    assert_eq!(changed.status, 204, "{changed:?}");
    for method in ["PUT", "DELETE"] {
        let late = send(cluster, leader, method, path, &[("if-match", &first)], b"three").await;
        assert_eq!(late.status, 412, "{late:?}");
        let existing = format!("the key exists with mod_revision {}", changed.header("etag").trim_matches('"'));
        assert!(late.json()["detail"].as_str().unwrap().contains(&existing), "{late:?}");
    }
    let revision = first.trim_matches('"');
    let old = send(cluster, follower, "GET", &format!("{path}?rev={revision}"), &[], b"").await;
    assert_eq!(old.body, "one");

    let gone = send(cluster, follower, "DELETE", path, &[("if-match", changed.header("etag"))], b"").await;
    assert_eq!((gone.status.as_u16(), &gone.json()["deleted"]), (200, &json!(1)));
    let missing = send(cluster, follower, "GET", path, &[], b"").await;
    assert_eq!((missing.status.as_u16(), missing.header("content-type")), (404, "application/problem+json"));
    let nothing = send(cluster, follower, "DELETE", path, &[], b"").await;
    assert_eq!((nothing.status.as_u16(), &nothing.json()["deleted"]), (200, &json!(0)));
    // A key that does not exist has revision 0, which is not a valid ETag.
    for method in ["PUT", "DELETE"] {
        assert_eq!(send(cluster, follower, method, path, &[("if-match", "\"0\"")], b"").await.status, 412, "{method}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn bad_requests_get_a_reason_and_change_nothing() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let before = send(&cluster, node, "GET", "/raft/status", &[], b"").await.json()["revision"].clone();
    for (method, path, headers, status, reason) in [
        ("PUT", "/v1/kv/a%zz", &[][..], 400, "%25"),
        ("PUT", "/v1/kv/a?tll=60", &[], 400, "tll"),
        ("PUT", "/v1/kv/a?ttl=soon", &[], 400, "soon"),
        ("PUT", "/v1/kv/a", &[("if-match", "17")], 400, "quotes"),
        ("PUT", "/v1/kv/a", &[("content-length", "99999999")], 413, "99999999"),
        ("POST", "/v1/txn", &[], 400, "line 1"),
        ("GET", "/v1/range", &[], 400, "specify the keys"),
        ("GET", "/v1/range?prefix=a&level=new", &[], 400, "linearizable"),
        ("GET", "/v1/watch?prefix=a&rev=1&tail=2", &[], 400, "tail"),
        ("GET", "/v1/watch?prefix=a", &[("last-event-id", "18446744073709551615")], 400, "Last-Event-ID"),
        ("GET", "/raft/status?node=2", &[], 400, "node"),
        ("GET", "/raft/events?term=2", &[], 400, "term"),
        ("GET", "/v1/kv/gr%C3%BCn", &[], 404, "key not found: \"grün\""),
        ("POST", "/v1/kv/a", &[], 405, "POST"),
        ("GET", "/v1/kv/a?rev=1000", &[], 404, "1000"),
        ("GET", "/v2/keys", &[], 404, "/v2/keys"),
    ] {
        let answer = send(&cluster, node, method, path, headers, b"").await;
        assert_eq!(answer.status.as_u16(), status, "{method} {path}: {answer:?}");
        let detail = answer.json()["detail"].as_str().unwrap().to_owned();
        assert!(detail.contains(reason), "{method} {path}: {detail}");
    }
    assert_eq!(send(&cluster, node, "GET", "/raft/status", &[], b"").await.json()["revision"], before);
}

/// If a rejection closed the stream, a client that is still sending would lose the response.
#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_does_not_cut_the_request_off() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let (parts, body) = mpsc::channel::<Result<Bytes, Infallible>>(1);
    let put = Request::put(url(node, "/v1/kv/a%zz")).body(Body::from_stream(ReceiverStream::new(body))).unwrap();
    let answer = http2(&cluster, node).await.send_request(put).await.unwrap();
    assert_eq!(answer.status(), 400);
    // Send more data than the buffers between client and server can hold.
    for _ in 0..256 {
        parts.send(Ok(vec![0; 64 << 10].into())).await.expect("the node takes the rest");
    }
}

/// A client may retry a request that failed as unavailable.
#[tokio::test(flavor = "multi_thread")]
async fn a_write_without_room_for_its_results_is_not_called_unavailable() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    cluster.client().put(("large", vec![b'v'; 2 << 20])).await.unwrap();
    let mut connection = http2(&cluster, node).await;
    let mut untaken = Vec::new();
    loop {
        let get = Request::get(url(node, "/v1/kv/large")).body(Body::empty()).unwrap();
        let answer = connection.send_request(get).await.unwrap();
        if answer.status() == 503 {
            break;
        }
        assert_eq!(answer.status(), 200);
        untaken.push(answer);
    }
    assert_eq!(send(&cluster, node, "GET", "/v1/kv/large", &[], b"").await.status, 200, "another caller has a reserve");
    let transaction = r#"{"then": [{"put": {"key": "a", "value": "1"}}, {"get": {"key": "large"}}]}"#;
    let lost = connection.send_request(Request::post(url(node, "/v1/txn")).body(transaction.into()).unwrap());
    assert_eq!(lost.await.unwrap().status(), 504);
    assert_eq!(cluster.client().get("a").await.unwrap().kv.unwrap().value, "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_is_ready_once_it_has_caught_up() {
    let mut cluster = Cluster::start(3).await;
    let behind = (cluster.agreed_leader().await + 1) % 3;
    cluster.nodes[behind].stop();
    let client = cluster.client();
    for _ in 0..64 {
        client.put(("large", vec![0; 1 << 20])).await.unwrap();
    }
    let missed = client.put(("a", "1")).await.unwrap().revision;
    cluster.nodes[behind].start();
    let node = &cluster.nodes[behind];
    eventually("its port", async || TcpStream::connect(node.config.node.listen_api.unwrap()).ok()).await;
    eventually("readiness", async || {
        let ready = Request::get("/readyz").body(Body::empty()).unwrap();
        (request_as_nobody(&cluster, node, ready).await.status == 200).then_some(())
    })
    .await;
    assert!(node.status().await.unwrap().revision >= missed, "it is still behind");
}

#[tokio::test(flavor = "multi_thread")]
async fn without_a_certificate_only_health_is_told() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let ask = |path: &str| request_as_nobody(&cluster, node, Request::get(path).body(Body::empty()).unwrap());
    for path in ["/livez", "/readyz"] {
        assert_eq!(ask(path).await.status, 200, "{path}");
    }
    for path in ["/v1/kv/a", "/raft/status", "/raft/events"] {
        let refused = ask(path).await;
        assert_eq!(refused.status, 401, "{path}");
        assert!(refused.json()["detail"].as_str().unwrap().contains("--cert"), "{refused:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn writes_go_on_at_the_next_leader() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    cluster.nodes[leader].kill();
    let (cluster, follower) = (&cluster, &cluster.nodes[(leader + 1) % 3]);
    let put = async |number| send(cluster, follower, "PUT", &format!("/v1/kv/{number}"), &[], b"1").await;
    for answer in futures_util::future::join_all((0..12).map(put)).await {
        assert_eq!(answer.status, 204, "{answer:?}");
    }
}

/// No other node can serve the request, and no node can tell whether a token is valid.
#[tokio::test(flavor = "multi_thread")]
async fn without_a_majority_requests_are_refused_as_unavailable() {
    let mut cluster = Cluster::start(2).await;
    let leader = cluster.agreed_leader().await;
    cluster.nodes[leader].kill();
    let node = &cluster.nodes[1 - leader];
    eventually("no leader is known", async || {
        let status = send(&cluster, node, "GET", "/raft/status", &[], b"").await.json();
        status["leader"].is_null().then_some(())
    })
    .await;
    let (_, token, _) = pki::token::TokenRow::create("ci".into(), crate::common::DEADLINE);
    let with_token = Request::get("/v1/kv/a").header("authorization", format!("Bearer {token}"));
    let (put, range, get) = tokio::join!(
        send(&cluster, node, "PUT", "/v1/kv/a", &[], b"1"),
        send(&cluster, node, "GET", "/v1/range?prefix=", &[], b""),
        request_as_nobody(&cluster, node, with_token.body(Body::empty()).unwrap()),
    );
    for answer in [put, range, get] {
        assert_eq!((answer.status.as_u16(), &answer.json()["code"]), (503, &json!("unavailable")), "{answer:?}");
    }
    // Scans are not counted.
    assert_eq!(value(&metrics(node), "raftkv_request_errors_total"), 2.0, "one for each request");
}

/// Reads events until an event with this name arrives, and returns its data.
async fn event(events: &mut Pin<Box<Body>>, name: &str) -> Value {
    let mut text = String::new();
    let next = async {
        loop {
            let frame = std::future::poll_fn(|context| events.as_mut().poll_frame(context)).await;
            text.push_str(std::str::from_utf8(frame.unwrap().unwrap().data_ref().unwrap()).unwrap());
            let found = text.split("\n\n").find_map(|event| event.strip_prefix(&format!("event: {name}\ndata: ")));
            if let Some(data) = found {
                return serde_json::from_str(data).unwrap();
            }
        }
    };
    tokio::time::timeout(DEADLINE, next).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn events_tell_of_the_next_leader_and_of_commits() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let follower = (leader + 1) % 3;
    let open = Request::get("/raft/events").body(Body::empty()).unwrap();
    let mut events = Box::pin(stream(&cluster, &cluster.nodes[follower], open).await);
    let first = event(&mut events, "leader").await;
    assert_eq!(first["leader"], json!(cluster.nodes[leader].config.node.id));
    assert!(event(&mut events, "commit").await["index"].as_u64().unwrap() > 0);
    cluster.nodes[leader].kill();
    let next = event(&mut events, "leader").await;
    assert!(next["term"].as_u64() > first["term"].as_u64() && next["leader"] != first["leader"], "{next}");
}

#[tokio::test(flavor = "multi_thread")]
async fn commits_are_reported_at_most_ten_times_a_second() {
    let cluster = Cluster::start(1).await;
    let (client, begun) = (cluster.client(), std::time::Instant::now());
    let open = Request::get("/raft/events").body(Body::empty()).unwrap();
    let mut events = Box::pin(stream(&cluster, &cluster.nodes[0], open).await);
    for _ in 0..11 {
        client.put(("key", "value")).await.unwrap();
        event(&mut events, "commit").await;
    }
    assert!(begun.elapsed().as_secs() >= 1, "11 events within {:?}", begun.elapsed());
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_and_transactions_are_json_as_on_the_command_line() {
    let mut cluster = Cluster::start(3).await;
    let follower = (cluster.agreed_leader().await + 1) % 3;
    let (cluster, node) = (&cluster, &cluster.nodes[follower]);
    let transaction = br#"{"if": [{"absent": {"key": "jobs/1"}}],
        "then": [{"put": {"key": "jobs/1", "value": "one"}}, {"put": {"key_base64": "am9icy//", "value": ""}}],
        "else": [{"get": {"key": "jobs/1"}}]}"#;
    let first = send(cluster, node, "POST", "/v1/txn", &[], transaction).await.json();
    assert_eq!((&first["branch"], first["results"][0]["put"].is_object()), (&json!("then"), true), "{first}");
    let second = send(cluster, node, "POST", "/v1/txn", &[], transaction).await.json();
    assert_eq!(second["results"][0]["get"]["kvs"][0]["value"], "one", "{second}");

    let found = send(cluster, node, "GET", "/v1/range?prefix=jobs/", &[], b"").await.json();
    assert_eq!((&found["count"], &found["more"]), (&json!(2), &json!(false)), "{found}");
    assert_eq!((&found["kvs"][0]["key"], &found["kvs"][1]["key_base64"]), (&json!("jobs/1"), &json!("am9icy//")));
    let one = send(cluster, node, "GET", "/v1/range?key=jobs/%FF&keys_only&limit=1", &[], b"").await.json();
    assert_eq!((one["kvs"][0]["mod_revision"].is_u64(), one["kvs"][0].get("value")), (true, None), "{one}");
    let none = send(cluster, node, "GET", "/v1/range?prefix=none/", &[], b"").await.json();
    assert_eq!((&none["kvs"], &none["count"]), (&json!([]), &json!(0)));
}

/// The range is larger than one batch of a scan.
#[tokio::test(flavor = "multi_thread")]
async fn a_long_range_is_one_object() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    for number in 0..24 {
        let path = format!("/v1/kv/{number:02}");
        assert_eq!(send(&cluster, node, "PUT", &path, &[], &[b'v'; 300_000]).await.status, 204);
    }
    let found = send(&cluster, node, "GET", "/v1/range?prefix=&reverse", &[], b"").await.json();
    let keys: Vec<&str> = found["kvs"].as_array().unwrap().iter().map(|kv| kv["key"].as_str().unwrap()).collect();
    assert_eq!((keys.len(), keys[0], keys[23], &found["count"]), (24, "23", "00", &json!(24)));
}

#[tokio::test(flavor = "multi_thread")]
async fn only_the_leader_takes_proposals() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let body = br#"{"put": {"key": "a", "value": "1"}}"#;
    let done = send(&cluster, &cluster.nodes[leader], "POST", "/raft/propose", &[], body).await.json();
    let status = send(&cluster, &cluster.nodes[leader], "GET", "/raft/status", &[], b"").await.json();
    assert_eq!((&done["term"], &done["revision"]), (&status["term"], &status["revision"]), "{done}");
    assert!(done["index"].as_u64() <= status["commit"].as_u64() && done["index"].as_u64() > Some(0), "{done}");

    let follower = &cluster.nodes[(leader + 1) % 3];
    let refused = send(&cluster, follower, "POST", "/raft/propose", &[], body).await;
    assert_eq!(refused.status, 421);
    let address = cluster.nodes[leader].client_address();
    assert_eq!(refused.json()["leader"]["client_address"], address.to_string());
    let log = send(&cluster, follower, "GET", "/raft/log?limit=3", &[], b"").await.json();
    let entry = log.as_array().unwrap().iter().find(|entry| entry["index"] == done["index"]);
    assert!(entry.is_none_or(|entry| entry["commands"]["transaction"] == 1), "{log}");
    let members = send(&cluster, follower, "GET", "/raft/members", &[], b"").await.json();
    let leaders = members.as_array().unwrap().iter().filter(|member| member["role"] == "leader");
    assert_eq!((members.as_array().unwrap().len(), leaders.count()), (3, 1), "{members}");
}

/// Waits for `count` events, and returns the data and `id` of all events that have arrived.
async fn changes(events: &mut Pin<Box<Body>>, count: usize) -> Vec<(Option<u64>, Value)> {
    let mut text = String::new();
    let next = async {
        loop {
            let frame = std::future::poll_fn(|context| events.as_mut().poll_frame(context)).await;
            text.push_str(std::str::from_utf8(frame.unwrap().unwrap().data_ref().unwrap()).unwrap());
            let whole = text.rsplit_once("\n\n").map_or("", |(whole, _)| whole);
            let found: Vec<(Option<u64>, Value)> = whole
                .split("\n\n")
                .filter(|event| !event.is_empty() && !event.starts_with("event: progress"))
                .map(|event| {
                    let field = |name| event.lines().find_map(|line| line.strip_prefix(name));
                    (
                        field("id: ").map(|id| id.parse().unwrap()),
                        serde_json::from_str(field("data: ").unwrap()).unwrap(),
                    )
                })
                .collect();
            if found.len() >= count {
                return found;
            }
        }
    };
    tokio::time::timeout(DEADLINE, next).await.unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_watch_goes_on_where_it_broke_off() {
    let cluster = Cluster::start(1).await;
    let node = &cluster.nodes[0];
    let open = |id: Option<u64>| {
        let request = Request::get("/v1/watch?prefix=a&previous");
        let request = id.into_iter().fold(request, |request, id| request.header("last-event-id", id));
        request.body(Body::empty()).unwrap()
    };
    let mut events = Box::pin(stream(&cluster, node, open(None)).await);
    send(&cluster, node, "PUT", "/v1/kv/a1", &[], b"one").await;
    let first = changes(&mut events, 1).await;
    assert_eq!((&first[0].1["type"], &first[0].1["value"]), (&json!("put"), &json!("one")));
    drop(events);
    send(&cluster, node, "PUT", "/v1/kv/b", &[], b"not watched").await;
    send(&cluster, node, "PUT", "/v1/kv/a1", &[], b"two").await;
    send(&cluster, node, "DELETE", "/v1/kv/a1", &[], b"").await;
    let mut events = Box::pin(stream(&cluster, node, open(first[0].0)).await);
    let missed = changes(&mut events, 2).await;
    assert_eq!((&missed[0].1["value"], &missed[0].1["previous"]["value"]), (&json!("two"), &json!("one")));
    assert_eq!(missed[1].1["type"], "delete");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_in_a_session_is_applied_once_wherever_it_is_repeated() {
    let mut cluster = Cluster::start(3).await;
    cluster.agreed_leader().await;
    let opened = send(&cluster, &cluster.nodes[0], "POST", "/v1/sessions", &[], b"").await;
    assert_eq!(opened.status, 201, "{opened:?}");
    let key = format!("{}-1", opened.json()["session"]);
    let headers = [("idempotency-key", key.as_str()), ("if-none-match", "*")];
    let mut tags = Vec::new();
    for node in &cluster.nodes {
        let written = send(&cluster, node, "PUT", "/v1/kv/once", &headers, b"1").await;
        assert_eq!(written.status, 204, "{written:?}");
        tags.push(written.header("etag").to_owned());
    }
    assert!(tags.iter().all(|tag| *tag == tags[0]), "{tags:?}");
    let other = send(&cluster, &cluster.nodes[0], "DELETE", "/v1/kv/once", &headers[..1], b"").await;
    assert_eq!((other.status.as_u16(), &other.json()["code"]), (422, &json!("idempotency_key_reused")));
    let wrong = send(&cluster, &cluster.nodes[0], "PUT", "/v1/kv/once", &[("idempotency-key", "mine")], b"2").await;
    assert_eq!((wrong.status.as_u16(), wrong.json()["detail"].to_string().contains("/v1/sessions")), (400, true));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_token_replaces_the_certificate_until_it_is_revoked() {
    let mut cluster = Cluster::start(3).await;
    cluster.agreed_leader().await;
    let admin = cluster.client();
    let (id, token, row) = pki::token::TokenRow::create("admin".into(), crate::common::DEADLINE);
    let record = pki::token::record_of(&id);
    admin.change_record(RecordChange::write(record.clone(), serde_json::to_vec(&row).unwrap(), None)).await.unwrap();
    let ask = |node, token: &str| {
        let request = Request::put("/v1/kv/a").header("authorization", format!("Bearer {token}"));
        request_as_nobody(&cluster, node, request.body(Body::from("1")).unwrap())
    };
    let (start, end) = token.split_at(token.len() - 1);
    let other = format!("{start}{}", if end == "0" { "1" } else { "0" });
    for node in &cluster.nodes {
        assert_eq!(ask(node, &token).await.status, 204);
        assert_eq!(ask(node, &other).await.status, 401);
    }
    admin.change_record(RecordChange::removal(record)).await.unwrap();
    for node in &cluster.nodes {
        let revoked = ask(node, &token).await;
        assert!(revoked.status == 401 && revoked.json()["detail"].to_string().contains("revoked"), "{revoked:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_page_of_another_site_may_not_use_a_browsers_certificate() {
    let cluster = Cluster::start(1).await;
    let answer =
        send(&cluster, &cluster.nodes[0], "PUT", "/v1/kv/a", &[("origin", "https://evil.example")], b"1").await;
    assert_eq!(answer.status, 403, "{answer:?}");
}

/// `docs/metrics.md` lists exactly the metrics that are exported.
#[tokio::test(flavor = "multi_thread")]
async fn the_documented_metrics_are_those_that_are_exported() {
    let mut cluster = Cluster::start(3).await;
    let leader = cluster.agreed_leader().await;
    let node = &cluster.nodes[leader];
    assert_eq!(send(&cluster, node, "PUT", "/v1/kv/a", &[], b"1").await.status, 204);
    let text = eventually("a comparison of the nodes' states", async || {
        let text = metrics(node);
        (text.contains("raftkv_peer_state_differs{") && text.contains("raftkv_health_level 0")).then_some(text)
    })
    .await;
    let names = |text: &str| -> BTreeSet<String> {
        text.lines().filter_map(|line| Some(line.strip_prefix("# TYPE ")?.split(' ').next()?.to_owned())).collect()
    };
    let exported = names(&text);
    let answer = send(&cluster, node, "GET", "/metrics", &[], b"").await;
    assert_eq!(names(std::str::from_utf8(&answer.body).unwrap()), exported);
    let page = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/metrics.md");
    let page = std::fs::read_to_string(page).unwrap();
    let names = page.lines().filter(|line| line.starts_with("| `")).filter_map(|line| line.split('|').nth(1));
    let documented = names.flat_map(|names| names.split('`').skip(1).step_by(2)).map(str::to_owned).collect();
    assert_eq!(exported, documented);
    for line in ["raftkv_is_leader 1", "raftkv_voters 3", "raftkv_has_leader 1"] {
        assert!(text.lines().any(|found| found == line), "no {line} in\n{text}");
    }
    for name in ["raftkv_log_write_seconds_count", "raftkv_apply_entries_sum", "raftkv_leader_changes_total"] {
        assert!(value(&text, name) > 0.0, "{name}");
    }
    assert!(value(&text, "process_cpu_seconds_total") > 0.0 && value(&text, "process_resident_memory_bytes") > 1e6);
}
