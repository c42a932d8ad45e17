//! Ranges: read keys in order, sort and limit them, count them, read them at an old revision, and
//! delete them.
//!
//! ```sh
//! . demo/env    # written by `raftkv demo --dir demo`; or use the env file of your cluster
//! cargo run --locked --release --example ranges
//! ```

#![expect(clippy::print_stdout, reason = "it shows what it does")]

mod common;

use raftkv_client::{Client, Delete, Range, Scan, SortBy};
use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    example(&common::connect()?).await
}

/// Models a shelf of books: each book is a key, and the shelf is their common prefix.
pub(crate) async fn example(client: &Client) -> Result<(), Box<dyn Error>> {
    let shelf = || Range::prefix("example/ranges/");
    client.delete(Delete::range(shelf())).await?;
    let mut full = 0;
    for (number, title) in ["Walden", "Emma", "Ulysses", "Dune"].into_iter().enumerate() {
        full = client.put((format!("example/ranges/{number}"), title)).await?.revision;
    }
    client.delete(Delete::key("example/ranges/2")).await?;

    // The scan fetches keys as the program asks for them, so even a large range needs little
    // memory. All keys are read at the same revision, regardless of concurrent writes.
    let mut scan = client.scan(Scan::new(shelf())).await?;
    while let Some(kv) = scan.next().await? {
        println!("{:?} since revision {}", kv.value, kv.mod_revision);
    }
    let mut by_title = client.scan(Scan::new(shelf()).sort_by(SortBy::Value).limit(2).count_total()).await?;
    let mut titles = Vec::new();
    while let Some(kv) = by_title.next().await? {
        titles.push(kv.value);
    }
    let summary = by_title.summary().ok_or("a scan that has ended says how it ended")?;
    println!("{titles:?} come first of {:?}, more to come: {}", summary.total, summary.more);
    assert_eq!(titles, ["Dune", "Emma"]);

    // Count the books at the revision before one was deleted.
    let mut before = client.scan(Scan::new(shelf()).at_revision(full).count_only()).await?;
    assert_eq!(before.next().await?, None);
    println!("there were {:?}", before.summary().map(|summary| summary.count));

    let gone = client.delete(Delete::range(shelf())).await?;
    println!("{} books gone at revision {}", gone.deleted, gone.revision);
    Ok(())
}
