//! `/v1/range`: a range of keys as one JSON object, which is streamed while the keys are read.

use super::times::Point;
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::api::http::stream::{Aborted, body_of};
use crate::service::gate::Ticket;
use crate::service::gate::streaming::{Part, StartedResponse};
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use protocol::formats::{self, SORTS, sort_by, write_line};
use protocol::kv::{KeyValue, Level, Scan};
use protocol::proto::client as wire;
use std::fmt::Write as _;
use tokio::sync::mpsc;

/// Returns a range.
pub(crate) async fn range(ticket: Ticket, uri: Uri) -> Result<Response, Problem> {
    let (scan, parts, point, level) = scan(&uri)?;
    let (revision, headers) = point.resolve(&ticket, level).await?;
    let request = wire::ScanRequest { revision, ..scan.to_wire() };
    let StartedResponse { first, rest } = ticket.scan(request).await?;
    let revision = first.header.unwrap_or_default().revision;
    let mut writer = RangeWriter { parts, is_first: true, is_complete: false };
    let mut start = format!("{{\"revision\":{revision},\"kvs\":[").into_bytes();
    start.extend(writer.reply(first));
    let body = body_of(start.into(), (writer, rest), next);
    Ok((headers, [(header::CONTENT_TYPE, "application/json")], body).into_response())
}

fn scan(uri: &Uri) -> Result<(Scan, formats::Parts, Point, Level), Problem> {
    let mut parameters = Parameters::of(uri)?;
    let (range, level) = (parameters.range()?, parameters.level()?);
    let mut scan = Scan::new(range).level(level);
    if let Some(limit) = parameters.number("limit")? {
        if limit == 0 {
            return Err(Problem::invalid("`limit` must be at least 1; use count_only to get only the number of keys"));
        }
        scan = scan.limit(limit);
    }
    let point = Point::of(&mut parameters)?;
    if let Some(by) = parameters.parsed("sort", |word| sort_by(word).ok_or_else(|| SORTS.to_owned()))? {
        scan = scan.sort_by(by);
    }
    if parameters.flag("reverse")? {
        scan = scan.reverse();
    }
    if parameters.flag("count_only")? {
        scan = scan.count_only();
    }
    let keys_only = parameters.flag("keys_only")?;
    parameters.finish()?;
    let (scan, parts) =
        if keys_only { (scan.keys_only(), formats::Parts::KeyOnly) } else { (scan, formats::Parts::KeyAndValue) };
    Ok((scan, parts, point, level))
}

/// Writes the JSON response piece by piece.
struct RangeWriter {
    parts: formats::Parts,
    is_first: bool,
    is_complete: bool,
}

impl RangeWriter {
    /// Encodes the key-value pairs of a reply, and closes the object after the last reply.
    fn reply(&mut self, reply: wire::ScanReply) -> Vec<u8> {
        let mut json = Vec::new();
        for kv in reply.kvs {
            if !std::mem::take(&mut self.is_first) {
                json.push(b',');
            }
            write_line(&mut json, &KeyValue::from(kv), self.parts).expect("a vector takes everything");
        }
        if reply.last {
            self.is_complete = true;
            let mut end = String::new();
            writeln!(end, "],\"count\":{},\"more\":{}}}", reply.count, reply.more).expect("a string takes everything");
            json.extend(end.into_bytes());
        }
        json
    }
}

type Rest = (RangeWriter, mpsc::Receiver<Part<wire::ScanReply>>);

async fn next((mut writer, mut rest): Rest) -> Option<(Result<Bytes, Aborted>, Rest)> {
    if writer.is_complete {
        return None;
    }
    let part = match rest.recv().await {
        Some(Ok(reply)) => Ok(writer.reply(reply).into()),
        Some(Err(error)) => Err(Aborted(error.to_string())),
        None => Err(Aborted("the node is stopping".to_owned())),
    };
    writer.is_complete |= part.is_err();
    Some((part, (writer, rest)))
}
