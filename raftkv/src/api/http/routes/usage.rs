//! `/raft/top` and `/v1/folders`: who causes the load of the cluster, and where its data is.

use crate::api::http::limits::{FOLDERS_MAX, LOAD_TIMEOUT};
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::service::gate::Ticket;
use axum::Json;
use axum::http::Uri;
use futures_util::future::join_all;
use protocol::proto::client::Member;
use protocol::proto::operations::{Folder, FoldersRequest, Load};
use serde_json::{Value, json};
use std::cmp::Reverse;

/// Measures the load of all members for a second.
pub(crate) async fn top(ticket: Ticket, uri: Uri) -> Result<Json<Value>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let members: Vec<Member> = ticket.members().view().members.values().cloned().collect();
    let reports = join_all(members.iter().map(|member| ticket.load_of(member, LOAD_TIMEOUT))).await;
    let missing: Value = members.iter().zip(&reports).filter(|(_, it)| it.is_none()).map(|(it, _)| &*it.name).collect();
    let mut json = Load::combine(reports.into_iter().flatten()).to_json();
    json["missing"] = missing;
    Ok(Json(json))
}

/// Returns the size of a prefix and of its largest folders.
pub(crate) async fn folders(ticket: Ticket, uri: Uri) -> Result<Json<Value>, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let mut request =
        FoldersRequest { prefix: parameters.bytes("prefix").unwrap_or_default(), ..FoldersRequest::default() };
    parameters.finish()?;
    let (mut sums, mut total, mut more) =
        (Vec::new(), Folder { prefix: request.prefix.clone(), ..Folder::default() }, false);
    loop {
        let page = ticket.folders(&request).await?;
        page.folders.iter().for_each(|folder| total.add(folder));
        sums = Folder::combine(sums.into_iter().chain(page.folders));
        // Only these two can still grow, because the pages are in key order.
        let is_open = |it: &Folder| page.next.as_ref().is_some_and(|next| next.starts_with(&it.prefix));
        sums.sort_by_key(|folder| Reverse((is_open(folder), folder.bytes)));
        more |= sums.len() > FOLDERS_MAX;
        sums.truncate(FOLDERS_MAX);
        request.from = page.next;
        if request.from.is_none() {
            let folders: Value = sums.iter().map(Folder::to_json).collect();
            return Ok(Json(json!({ "keys": total.keys, "bytes": total.bytes, "folders": folders, "more": more })));
        }
    }
}
