//! Clients that read and write continuously. None of their operations may fail, and their
//! history must be linearizable.
//!
//! Each write has a unique value, and its revision gives the order of writes. A read belongs right
//! after the write whose value it returns. So there is one order to check, and no search.

use crate::common::{Cluster, DEADLINE, eventually};
use bytes::Bytes;
use client::Client;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::task::JoinSet;

const CLIENTS: usize = 3;
const PAUSE: Duration = Duration::from_millis(25);
pub(crate) const KEY: &str = "register";

#[derive(Debug, Clone)]
struct Operation {
    began: Instant,
    ended: Instant,
    /// The revision of the write, or of the value that was read.
    revision: u64,
    value: Bytes,
    is_read: bool,
}

pub(crate) struct Load {
    history: Arc<Mutex<Vec<Operation>>>,
    stopped: Arc<AtomicBool>,
    clients: JoinSet<()>,
}

impl Load {
    pub(crate) async fn start(cluster: &Cluster) -> Load {
        let mut load = Load { history: Arc::default(), stopped: Arc::default(), clients: JoinSet::new() };
        for number in 0..CLIENTS {
            let nodes = cluster.nodes.iter().cycle().skip(number).take(cluster.nodes.len());
            let endpoints: Vec<String> = nodes.map(|node| node.client_address().to_owned()).collect();
            let client = Client::builder().endpoints(endpoints).credentials(cluster.credentials()).timeout(DEADLINE);
            load.clients.spawn(work(client.build().unwrap(), load.history.clone(), load.stopped.clone()));
        }
        load.goes_on().await;
        load
    }

    /// Waits until more operations have completed.
    pub(crate) async fn goes_on(&self) {
        let count = || self.history.lock().unwrap().len();
        let enough = count() + 10 * CLIENTS;
        eventually("the load to go on", async || (count() >= enough).then_some(())).await;
    }

    pub(crate) async fn finish(self) {
        self.goes_on().await;
        self.stopped.store(true, Ordering::Relaxed);
        self.clients.join_all().await;
        assert_eq!(violation(self.history.lock().unwrap().clone()), None);
    }
}

/// Pauses between the operations of a background client. Without a pause, these clients would take
/// CPU time from all tests that run concurrently.
pub(crate) async fn pace() {
    tokio::time::sleep(PAUSE).await;
}

async fn work(client: Client, history: Arc<Mutex<Vec<Operation>>>, stopped: Arc<AtomicBool>) {
    for is_read in [false, true].into_iter().cycle().take_while(|_| !stopped.load(Ordering::Relaxed)) {
        let began = Instant::now();
        let (revision, value) = if is_read {
            let found = client.get(KEY).await.unwrap().kv.unwrap();
            (found.mod_revision, found.value)
        } else {
            let value = Bytes::from(rand::random::<u64>().to_string());
            (client.put((KEY, value.clone())).await.unwrap().revision, value)
        };
        history.lock().unwrap().push(Operation { began, ended: Instant::now(), revision, value, is_read });
        // A client learns of new members twice a minute, and these tests replace them faster.
        client.member_list().await.unwrap();
        pace().await;
    }
}

fn violation(mut history: Vec<Operation>) -> Option<String> {
    history.sort_by_key(|operation| (operation.revision, operation.is_read, operation.began));
    let (mut written, mut latest_start) = (None::<&Operation>, history[0].began);
    for operation in &history {
        let same = written.filter(|write| write.revision == operation.revision);
        let is_legal =
            if operation.is_read { same.is_some_and(|write| write.value == operation.value) } else { same.is_none() };
        if !is_legal || operation.ended < latest_start {
            return Some(format!("{operation:?} after {written:?}"));
        }
        written = same.or(Some(operation));
        latest_start = latest_start.max(operation.began);
    }
    None
}

#[test]
fn stale_reads_and_lost_writes_are_violations() {
    let start = Instant::now();
    let history = |last: (u64, &'static str, bool)| {
        let operation = |((revision, value, is_read), second): ((u64, &'static str, bool), u64)| {
            let at = start + Duration::from_secs(second);
            Operation { began: at, ended: at, revision, value: value.into(), is_read }
        };
        [(2, "a", false), (3, "b", false), last].into_iter().zip(0..).map(operation).collect()
    };
    assert_eq!(violation(history((3, "b", true))), None);
    for wrong in [(2, "a", true), (3, "a", true), (4, "c", true), (3, "c", false)] {
        assert!(violation(history(wrong)).is_some(), "{wrong:?}");
    }
}
