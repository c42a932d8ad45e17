//! Pipelining: many concurrent requests over few connections. The program handles each response
//! when it arrives, and limits how many requests are in progress.
//!
//! ```sh
//! . demo/env    # written by `raftkv demo --dir demo`; or use the env file of your cluster
//! cargo run --locked --release --example pipelining
//! ```

#![expect(clippy::print_stdout, reason = "it shows what it does")]

mod common;

use raftkv_client::{Builder, Client, Delete, Error as ClientError, Range, Scan};
use std::error::Error;
use std::time::Instant;
use tokio::task::JoinSet;

const PREFIX: &str = "example/pipelining/";
/// The maximum number of requests in progress. This limits the program's memory and the load on the
/// cluster. A session allows up to 1,024 writes in progress.
const WINDOW: usize = 200;
const KEYS: usize = 2_000;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    example(&common::connect()?, &common::builder()?).await
}

/// Writes keys one by one, then many at the same time, and compares the speed.
pub(crate) async fn example(client: &Client, builder: &Builder) -> Result<(), Box<dyn Error>> {
    if cfg!(debug_assertions) {
        println!("warning: this is a development build, so the results are too slow; use --release");
    }
    client.delete(Delete::range(Range::prefix(PREFIX))).await?;
    // One connection carries thousands of requests. A second connection spreads the work of
    // encryption over more processors.
    let pipe = builder.clone().connections(2).build()?;
    let key = |number: usize| format!("{PREFIX}{number:06}");

    let began = Instant::now();
    for number in 0..100 {
        pipe.put((key(number), "one by one")).await?;
    }
    println!("one by one: {:.0} a second", 100.0 / began.elapsed().as_secs_f64());

    let began = Instant::now();
    // Responses arrive in any order, so each task returns the number of its key. Dropping the set
    // cancels all tasks that are not finished.
    let mut under_way: JoinSet<Result<(usize, u64), ClientError>> = JoinSet::new();
    let (mut answered, mut most, mut overtaken, mut newest) = (0, 0, 0, 0);
    let mut waiting = 0..KEYS;
    loop {
        // Start requests until the window is full. Only then wait for a response.
        while under_way.len() < WINDOW
            && let Some(number) = waiting.next()
        {
            let pipe = pipe.clone();
            under_way.spawn(async move { Ok((number, pipe.put((key(number), number.to_string())).await?.revision)) });
        }
        most = most.max(under_way.len());
        // This function returns on the first error. Writes that are still in progress may or may
        // not be applied.
        let Some(outcome) = under_way.join_next().await else { break };
        let (_number, revision) = outcome??;
        answered += 1;
        overtaken += usize::from(revision < newest);
        newest = newest.max(revision);
    }
    println!("{WINDOW} at once: {:.0} a second", KEYS as f64 / began.elapsed().as_secs_f64());
    println!("{answered} answers, {overtaken} of them after one that the cluster had carried out later");
    assert_eq!((answered, most), (KEYS, WINDOW));

    let mut reads = JoinSet::new();
    for number in 0..WINDOW {
        let pipe = pipe.clone();
        reads.spawn(async move { Ok::<_, ClientError>((number, pipe.get(key(number)).await?.kv)) });
    }
    while let Some(outcome) = reads.join_next().await {
        let (number, kv) = outcome??;
        assert_eq!(kv.map(|kv| kv.value), Some(number.to_string().into()));
    }

    let mut scan = client.scan(Scan::new(Range::prefix(PREFIX)).count_only()).await?;
    assert_eq!(scan.next().await?, None);
    assert_eq!(scan.summary().map(|summary| summary.count), Some(KEYS as u64));
    let gone = client.delete(Delete::range(Range::prefix(PREFIX))).await?;
    println!("{} keys gone at revision {}", gone.deleted, gone.revision);
    pipe.close_session().await;
    Ok(())
}
