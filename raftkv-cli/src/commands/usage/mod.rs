//! The commands that show and limit how programs use a cluster.

pub(crate) mod du;
pub(crate) mod quota;
pub(crate) mod top;

use crate::failure::{Code, Failure};
use client::{Client, Error};
use comfy_table::{CellAlignment, Table};
use futures_util::future::join_all;
use prost::Message;
use protocol::proto::operations::request::Kind;
use std::time::Duration;

/// The replies of the members to one request.
struct Replies<T> {
    received: Vec<T>,
    /// The names of the members that did not reply.
    missing: Vec<String>,
}

/// Sends a request to all members, and fails only if none of them replies within `patience`.
async fn ask_all<T: Message + Default>(
    client: &Client,
    kind: &Kind,
    patience: Duration,
) -> Result<Replies<T>, Failure> {
    let members = client.member_list().await?;
    let asked =
        members.iter().map(|it| tokio::time::timeout(patience, client.operate(&it.client_address, kind.clone())));
    let (mut replies, mut failure) = (Replies { received: Vec::new(), missing: Vec::new() }, None::<Error>);
    for (member, result) in members.iter().zip(join_all(asked).await) {
        match result {
            Ok(Ok(reply)) => replies.received.push(reply),
            failed => {
                replies.missing.push(member.name.clone());
                failure = failure.or(failed.ok().and_then(Result::err));
            }
        }
    }
    if !replies.received.is_empty() {
        return Ok(replies);
    }
    let silent = || Failure::new(Code::Unavailable, "no member responds").with_next("raftkv-cli status");
    Err(failure.map_or_else(silent, Failure::from))
}

/// Aligns the columns from `first` on to the right, so that numbers can be compared.
fn align_numbers(table: &mut Table, first: usize) {
    table.column_iter_mut().skip(first).for_each(|column| column.set_cell_alignment(CellAlignment::Right));
}
