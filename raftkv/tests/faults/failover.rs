//! After `kill -9` of the leader, requests continue as soon as there is a new leader, whatever
//! their timeout is.
//!
//! Delays count from the moment at which a node reports that it is the leader, so the length of the
//! election does not matter here.

#![expect(clippy::print_stderr, reason = "a test that cannot go on fails, and prints its figures")]

use crate::common::{Cluster, eventually, stderr};
use client::{Builder, Client, Error};
use std::time::{Duration, Instant};

/// How many leaders are killed, one after the other.
const KILLS: usize = 3;
/// Timeouts of clients that are connected to the leader when it dies.
const TIMEOUTS: [Duration; 2] = [Duration::from_secs(5), Duration::from_secs(60)];
/// The limit for the median delay on a busy machine. The delay is usually around 10 ms.
const DELAY_MAX: Duration = Duration::from_secs(1);

/// Returns a client that has just written to the leader and read from it.
async fn connected(cluster: &Cluster, leader: usize, client: Builder) -> Client {
    let client = client.endpoints([cluster.nodes[leader].client_address()]).credentials(cluster.credentials());
    let client = client.build().unwrap();
    client.put(("key", "before")).await.unwrap();
    client.get("key").await.unwrap();
    // The leader is the only endpoint, so the client needs to know the others.
    client.member_list().await.unwrap();
    client
}

async fn put(client: &Client) -> Instant {
    client.put(("key", "after")).await.unwrap();
    Instant::now()
}

/// A write without a session must not be sent twice, so it fails, but long before its timeout.
async fn put_once(client: &Client) -> Instant {
    let error = client.put(("key", "after")).await.unwrap_err();
    assert!(matches!(error, Error::OutcomeUnknown { .. }), "{error:?}");
    Instant::now()
}

async fn get(client: &Client) -> Instant {
    client.get("key").await.unwrap();
    Instant::now()
}

async fn command(cluster: &Cluster, arguments: &[&str]) -> Instant {
    let mut command = tokio::process::Command::from(cluster.cli_at(&cluster.endpoints()));
    let output = command.args(arguments).output().await.unwrap();
    let ended = Instant::now();
    assert!(output.status.success(), "{arguments:?}: {}\n{}", stderr(&output), cluster.logs());
    ended
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_continue_as_soon_as_there_is_a_new_leader_whatever_their_timeout() {
    let mut cluster = Cluster::start(3).await;
    let mut delays = [const { Vec::new() }; 7];
    for _ in 0..KILLS {
        let leader = cluster.agreed_leader().await;
        let [short, long] = TIMEOUTS.map(|timeout| Client::builder().timeout(timeout));
        let plain = connected(&cluster, leader, long.clone().without_session()).await;
        let short = connected(&cluster, leader, short).await;
        let long = connected(&cluster, leader, long).await;
        cluster.nodes[leader].kill();
        let others: Vec<_> = cluster.nodes.iter().filter(|node| node.child.is_some()).collect();
        let elected = eventually("a new leader", || async {
            for node in &others {
                if node.status().await.is_some_and(|status| status.role == "leader") {
                    return Some(Instant::now());
                }
            }
            None
        });
        let (elected, ended) = tokio::join!(elected, async {
            tokio::join!(
                put(&short),
                get(&short),
                put(&long),
                get(&long),
                put_once(&plain),
                command(&cluster, &["put", "key", "after"]),
                command(&cluster, &["get", "key"]),
            )
            .into()
        });
        let ended: [Instant; 7] = ended;
        for (delays, ended) in delays.iter_mut().zip(ended) {
            delays.push(ended.saturating_duration_since(elected));
        }
        cluster.nodes[leader].start();
    }
    let medians = delays.map(|mut delays| {
        delays.sort();
        delays[KILLS / 2]
    });
    let figures = format!(
        "median of {KILLS} delays after an election: put and get with timeouts {TIMEOUTS:?}, \
         put without a session, put and get by raftkv-cli: {medians:.0?}"
    );
    eprintln!(
        "{figures}{}",
        if cfg!(debug_assertions) { " (too slow, because this is a development build)" } else { "" }
    );
    assert!(medians.iter().all(|median| *median < DELAY_MAX), "{figures}");
}
