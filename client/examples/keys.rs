//! Single keys: put, get and delete, conditions, old revisions, and what an error says about the
//! write.
//!
//! ```sh
//! . demo/env    # written by `raftkv demo --dir demo`; or use the env file of your cluster
//! cargo run --locked --release --example keys
//! ```

#![expect(clippy::print_stdout, reason = "it shows what it does")]

mod common;

use raftkv_client::{Client, Delete, Error as ClientError, Get, Level, Put};
use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    example(&common::connect()?).await
}

/// Increments a counter that several programs can share without losing an update, and reads its
/// earlier values.
pub(crate) async fn example(client: &Client) -> Result<(), Box<dyn Error>> {
    let key = "example/keys/counter";
    client.delete(Delete::key(key)).await?;
    let first = client.put(Put::new(key, "1").if_absent()).await?;
    println!("1 is there since revision {}", first.revision);

    // Write only if the key has not changed since it was read. If another program was faster, this
    // fails, and the program has to read the key again.
    let found = client.get(key).await?.kv.ok_or("somebody deleted it")?;
    let next = client.put(Put::new(key, "2").if_revision(found.mod_revision).with_previous()).await?;
    println!("2 is there since revision {}, and before it was {:?}", next.revision, next.previous.map(|kv| kv.value));
    match client.put(Put::new(key, "3").if_revision(found.mod_revision).with_previous()).await {
        Err(ClientError::PreconditionFailed { existing, .. }) => {
            println!("3 came too late: {:?}", existing.map(|kv| kv.value));
        }
        // The write was certainly not applied. Where a retry could help, the client has already
        // retried until its deadline.
        Err(error) if error.is_certainly_not_applied() => return Err(error.into()),
        // The write may have been applied or not. Read the key to find out.
        Err(error @ ClientError::OutcomeUnknown { .. }) => println!("to be looked at: {error}"),
        other => return Err(format!("{other:?}").into()),
    }

    let before = client.get(Get::new(key).at_revision(first.revision)).await?.kv;
    println!("at revision {} it was {:?}", first.revision, before.map(|kv| kv.value));
    // A stale read does not need the leader. It may miss the newest writes of others, but with this
    // minimum revision it always sees the program's own write.
    let nearby = Get::new(key).level(Level::Stale { age_max: None }).at_least_revision(next.revision);
    assert_eq!(client.get(nearby).await?.kv.map(|kv| kv.version), Some(2));

    let deleted = client.delete(Delete::key(key)).await?.deleted;
    println!("{deleted} key deleted");
    assert_eq!(client.get(key).await?.kv, None);
    Ok(())
}
