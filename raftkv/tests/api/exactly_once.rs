//! Tests exactly-once writes: while leaders are killed, every write is applied once. No write is
//! repeated, lost, or left with an unknown outcome.
//!
//! Each write has its own key. If a write was applied twice, its key has version 2. And the
//! revision in the response must be the revision of the key, whichever attempt was answered.

use crate::common::{Cluster, eventually};
use client::{Range, Scan};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::collections::BTreeMap;
use std::io::Write as _;
use std::process::Stdio;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use transport::after;

const WRITERS: u64 = 8;

/// Writes until told to stop. Returns the revision in the response to each write.
async fn write(client: client::Client, writer: u64, stop: Arc<AtomicBool>) -> BTreeMap<String, u64> {
    let mut answered = BTreeMap::new();
    let mut number = 0;
    while !stop.load(Ordering::Relaxed) {
        number += 1;
        let key = format!("writer{writer}/{number}");
        // The client retries automatically until its timeout. Ten seconds are enough for any
        // election here.
        let outcome = client.put((key.clone(), "v")).await.unwrap_or_else(|error| panic!("{key}: {error:?}"));
        answered.insert(key, outcome.revision);
    }
    answered
}

#[tokio::test(flavor = "multi_thread")]
async fn a_shell_writes_in_one_session_and_closes_it() {
    let cluster = Cluster::start(1).await;
    let connection = cluster.connection(0).await;
    let open = async || {
        let asked = Request::SessionOpen(wire::SessionOpenRequest { ttl_ms: 0 });
        let Ok(Response::SessionOpen(reply)) = connection.call(asked, None, after(crate::common::DEADLINE)).await
        else {
            return None;
        };
        Some(reply.session)
    };
    let before = eventually("the cluster to know sessions", open).await;
    let mut shell = cluster.cli_at(&cluster.endpoints());
    let mut shell = shell.arg("shell").stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let lines: String = (0..20).map(|number| format!("put k {number}\n")).collect();
    shell.stdin.take().unwrap().write_all(lines.as_bytes()).unwrap();
    assert!(shell.wait().unwrap().success());
    assert_eq!(open().await, Some(before + 2), "one of the shell, and this one");
    let session = Some(wire::SessionCall { session: before + 1, sequence: 1_000, oldest: 1_000 });
    let asked = Request::Put(wire::PutRequest { key: "k".into(), session, ..wire::PutRequest::default() });
    let Response::Error(refused) = connection.call(asked, None, after(crate::common::DEADLINE)).await.unwrap() else {
        panic!("it is open")
    };
    assert_eq!(refused.code(), wire::ErrorCode::SessionUnknown);
}

#[tokio::test(flavor = "multi_thread")]
async fn no_write_is_applied_twice_or_left_in_doubt_while_leaders_are_killed() {
    let mut cluster = Cluster::start(3).await;
    let stop = Arc::new(AtomicBool::new(false));
    let writers: Vec<_> =
        (0..WRITERS).map(|writer| tokio::spawn(write(cluster.client(), writer, stop.clone()))).collect();
    for _ in 0..crate::common::quick_or_full(3, 5) {
        let leader = cluster.agreed_leader().await;
        let before = cluster.nodes[leader].status().await.unwrap().state_applied;
        eventually("writes under this leader", async || {
            let applied = cluster.nodes[leader].status().await?.state_applied;
            (applied > before + 50).then_some(())
        })
        .await;
        cluster.nodes[leader].kill();
        cluster.nodes[leader].start();
    }
    cluster.agreed_leader().await;
    stop.store(true, Ordering::Relaxed);
    let mut answered = BTreeMap::new();
    for writer in writers {
        answered.extend(writer.await.unwrap());
    }
    let mut found = BTreeMap::new();
    let mut scan = cluster.client().scan(Scan::new(Range::prefix("writer"))).await.unwrap();
    while let Some(kv) = scan.next().await.unwrap() {
        assert_eq!(kv.version, 1, "{:?} was applied {} times", kv.key, kv.version);
        found.insert(String::from_utf8(kv.key.to_vec()).unwrap(), kv.mod_revision);
    }
    assert_eq!(found, answered, "every answer is the revision of its write, and no write is missing");
}
