//! Watches: every change of a range, in order. A program can continue a watch later, without
//! missing a change or seeing one twice.
//!
//! ```sh
//! . demo/env    # written by `raftkv demo --dir demo`; or use the env file of your cluster
//! cargo run --locked --release --example watches
//! # Prints changes until Ctrl-C. Stop nodes meanwhile, even all of them, and start them again:
//! cargo run --locked --release --example watches -- --follow
//! ```

#![expect(clippy::print_stdout, reason = "it shows what it does")]

mod common;

use raftkv_client::{Client, Range, Watch, WatchEvent, WatchStream};
use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let client = common::connect()?;
    if std::env::args().nth(1).as_deref() == Some("--follow") { follow(&client).await } else { example(&client).await }
}

/// Prints every change for as long as the program runs. If the node of the watch fails or cannot be
/// reached, the client continues at another node. No change is missed or repeated.
async fn follow(client: &Client) -> Result<(), Box<dyn Error>> {
    let mut watch = client.watch(Watch::range(Range::all())).await?;
    loop {
        let (revision, events) = next_events(&mut watch).await?;
        println!("through revision {revision}: {events:?}");
    }
}

async fn next_events(watch: &mut WatchStream) -> Result<(u64, Vec<WatchEvent>), Box<dyn Error>> {
    loop {
        // A batch without events only reports progress: this watch has no more events up to that
        // revision.
        let batch = watch.next().await?;
        if !batch.events.is_empty() {
            return Ok((batch.revision, batch.events));
        }
    }
}

/// Follows a configuration, and continues where it stopped after a restart.
pub(crate) async fn example(client: &Client) -> Result<(), Box<dyn Error>> {
    let range = || Range::prefix("example/watches/");
    let mut watch = client.watch(Watch::range(range()).no_deletes()).await?;
    client.put(("example/watches/color", "green")).await?;
    let (seen, events) = next_events(&mut watch).await?;
    println!("through revision {seen}: {events:?}");
    // The program exits, which closes its watch. The change below is not lost.
    drop(watch);
    let changed = client.put(("example/watches/color", "blue")).await?.revision;

    // Continue after the last revision that was handled. A real program has to store `seen` for
    // this.
    let again = Watch::range(range()).from_revision(seen + 1).with_previous();
    let mut watch = client.watch(again).await?;
    let (_, events) = next_events(&mut watch).await?;
    assert_eq!(events[0].revision(), changed);
    let before = events[0].previous().map(|kv| kv.value.clone());
    println!("{:?} was {before:?} and changed at revision {changed}", events[0].key());
    Ok(())
}
