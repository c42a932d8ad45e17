//! Members: lists the nodes and their state, and shows whether one of them could be removed safely.
//! This example changes nothing.
//!
//! ```sh
//! . demo/env    # written by `raftkv demo --dir demo`; or use the env file of your cluster
//! cargo run --locked --release --example members
//! ```

#![expect(clippy::print_stdout, reason = "it shows what it does")]

mod common;

use raftkv_client::{Client, Error as ClientError, MemberEdit};
use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    example(&common::connect()?).await
}

/// Runs the checks to make before a machine is removed.
pub(crate) async fn example(client: &Client) -> Result<(), Box<dyn Error>> {
    let members = client.member_list().await?;
    for member in &members {
        match client.status_at(&member.client_address).await {
            Ok(status) => println!("{} at {}: {}", member.name, member.client_address, status.role),
            Err(error) => println!("{} at {}: {error}", member.name, member.client_address),
        }
    }
    let last = members.last().ok_or("a cluster has members")?;
    // `true` is a dry run: it only shows the result. `false` makes the change.
    match client.change_members(vec![MemberEdit::Remove(last.id)], true).await {
        Ok(change) => {
            println!("without {}, {} of {} decide", last.name, change.after.needed, change.after.voters.len())
        }
        Err(error @ ClientError::Unsafe { .. }) => println!("{} has to stay: {error}", last.name),
        Err(error) => return Err(error.into()),
    }
    assert_eq!(client.member_list().await?.len(), members.len());
    Ok(())
}
