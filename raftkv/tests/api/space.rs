//! Tests the space quota, the options of range reads, and stale reads with a minimum revision, with
//! real processes.

use crate::common::{Cluster, DEADLINE, eventually, stderr};
use bytes::Bytes;
use client::{Delete, Error, NewLease, Put, Range, Scan, SortBy};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use raftkv::config::FILE_NAME;
use std::process::Output;
use transport::after;

/// Starts a single node with these lines under `[cluster]`.
async fn start_with(lines: &str) -> Cluster {
    let mut cluster = Cluster::provision(1);
    let path = cluster.nodes[0].folder.join(FILE_NAME);
    let text = std::fs::read_to_string(&path).unwrap();
    std::fs::write(&path, text.replacen("[cluster]\n", &format!("[cluster]\n{lines}\n"), 1)).unwrap();
    cluster.start_all().await;
    cluster
}

/// Returns a mebibyte that does not compress.
fn mebibyte(seed: u64) -> Bytes {
    let mut state = seed | 1;
    let mut next = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_be_bytes()
    };
    (0..(1 << 17)).flat_map(|_| next()).collect()
}

/// Writes values of a mebibyte until a write is rejected for lack of space.
async fn fill(client: &client::Client) -> Error {
    for number in 0..200_u64 {
        if let Err(refusal) = client.put(Put::new(format!("fill/{number}"), mebibyte(number + 1))).await {
            return refusal;
        }
    }
    panic!("200 MiB are in, and the quota is 32 MiB");
}

fn text(output: &Output) -> String {
    assert!(output.status.success(), "{}", stderr(output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_full_store_refuses_what_adds_data_and_takes_deletes() {
    let cluster = start_with("quota_mib = 32").await;
    let client = cluster.client();
    let refusal = fill(&client).await;
    assert!(refusal.is_certainly_not_applied(), "{refusal}");
    let message = refusal.to_string();
    assert!(message.contains("quota of the cluster is 32 MiB") && message.contains("cluster.quota_mib"), "{message}");
    assert_eq!(client.delete(Delete::key("fill/0")).await.unwrap().deleted, 1);
    assert!(client.get("fill/1").await.unwrap().kv.is_some(), "reads go on");
    let refused = cluster.cli(&["put", "small", "v"]);
    assert!(!refused.status.success() && stderr(&refused).contains("quota"), "{}", stderr(&refused));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_write_that_is_sent_again_to_a_full_store_gets_its_first_answer() {
    let cluster = start_with("quota_mib = 32").await;
    let client = cluster.client();
    eventually("the cluster to know sessions", async || client.create_lease(NewLease::new(DEADLINE)).await.ok()).await;
    let connection = cluster.connection(0).await;
    let ask = async |request| connection.call(request, None, after(DEADLINE)).await.unwrap();
    let open = Request::SessionOpen(wire::SessionOpenRequest { ttl_ms: 0 });
    let Response::SessionOpen(wire::SessionOpenReply { session, .. }) = ask(open).await else { panic!("no session") };
    let put = |sequence, key: &'static str, value| {
        let session = Some(wire::SessionCall { session, sequence, oldest: 1 });
        let put = wire::PutRequest { key: key.into(), value, previous: true, session, ..wire::PutRequest::default() };
        Request::Put(put)
    };
    let requests = [put(1, "k", "one".into()), put(2, "large", mebibyte(1)), put(3, "large", "small".into())];
    let mut answers = Vec::new();
    for request in &requests {
        answers.push(ask(request.clone()).await);
    }
    assert!(matches!(&answers[2], Response::Put(reply) if reply.previous.as_ref().unwrap().value == mebibyte(1)));
    fill(&client).await;
    let Response::Error(refused) = ask(put(4, "k", "two".into())).await else { panic!("there is room") };
    assert_eq!(refused.code(), wire::ErrorCode::NoSpace);
    for (request, answer) in requests.iter().zip(answers) {
        let (Response::Put(again), Response::Put(first)) = (ask(request.clone()).await, answer) else {
            panic!("{request:?}: it is refused now")
        };
        let outcome = |reply: wire::PutReply| (reply.header.unwrap().revision, reply.succeeded, reply.previous);
        assert_eq!(outcome(again), outcome(first));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_are_sorted_filtered_and_counted_as_the_command_line_says() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    let mut revisions = Vec::new();
    for (key, value) in [("a", "3"), ("b", "2"), ("c", "1"), ("a", "9")] {
        revisions.push(client.put((key, value)).await.unwrap().revision);
    }
    let keys = |arguments: &[&str]| {
        let scan = cluster.cli(&[&["scan", "--keys-only", "-o", "plain"], arguments].concat());
        text(&scan).split_whitespace().collect::<String>()
    };
    assert_eq!(keys(&["--sort", "value"]), "cba");
    assert_eq!(keys(&["--sort", "mod", "--reverse", "--limit", "2"]), "ac");
    assert_eq!(keys(&["--sort", "create"]), "abc");
    assert_eq!(keys(&["--min-mod-rev", &revisions[2].to_string()]), "ac");
    assert_eq!(keys(&["--max-create-rev", &revisions[1].to_string(), "--reverse"]), "ba");
    let limited = cluster.cli(&["scan", "--limit", "1", "--total", "--min-mod-rev", &revisions[1].to_string()]);
    assert!(stderr(&limited).starts_with("total: 3\nthere are more keys;"), "{}", stderr(&limited));

    let mut scan = client.scan(Scan::new(Range::all()).sort_by(SortBy::Version).limit(1).count_total()).await.unwrap();
    assert_eq!(scan.next().await.unwrap().unwrap().key, "b");
    assert!(scan.next().await.unwrap().is_none());
    let summary = scan.summary().unwrap();
    assert_eq!((summary.count, summary.more, summary.total), (1, true, Some(3)));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_stale_read_waits_for_the_revision_it_asks_for() {
    let cluster = Cluster::start(3).await;
    let client = cluster.client();
    // Ask every node right after the write was acknowledged. At that moment, one of the three may
    // not have it yet.
    for round in 0..20 {
        let revision = client.put(("k", round.to_string())).await.unwrap().revision;
        for node in 0..3 {
            let get = client::Get::new("k").level(client::Level::Stale { age_max: None }).at_least_revision(revision);
            let found = cluster.client_at(node).get(get).await.unwrap();
            assert_eq!(found.kv.unwrap().value, round.to_string(), "node {node}");
        }
    }
    // On a busy machine, the timeout may end before any node has responded.
    let never = eventually("a response", async || {
        let never = cluster.cli(&["get", "k", "--at-least-rev", "1000000", "--timeout", "1s"]);
        stderr(&never).contains("before 1000000").then_some(never)
    })
    .await;
    assert_eq!(never.status.code(), Some(5), "{}", stderr(&never));
    let contradiction = cluster.cli(&["get", "k", "--level", "lease", "--at-least-rev", "1"]);
    assert_eq!(contradiction.status.code(), Some(2), "{}", stderr(&contradiction));
}
