//! `/raft/members`, `/raft/settings` and `/raft/log`: the cluster as this node sees it, and the latest
//! log entries.

use crate::api::http::limits::{LOG_BYTES_MAX, LOG_ENTRIES_MAX, STATUS_TIMEOUT};
use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::node::blocking::blocking;
use crate::service::gate::Ticket;
use axum::Json;
use axum::http::Uri;
use futures_util::future::join_all;
use protocol::proto::client as wire;
use raft::{Entry, EntryKind, LogIndex, LogRange};
use serde::Serialize;
use serde_json::Value;
use std::collections::BTreeMap;
use storage::payload::{BatchDecoder, Command, HistoryCommand};
use storage::state::AuditRecord;
use storage::wal::{LogError, LogReader};

/// A member, with its status if it responds.
#[derive(Serialize)]
pub(crate) struct Member {
    id: u64,
    name: String,
    client_address: String,
    peer_address: String,
    /// `voter` or `learner`.
    kind: String,
    #[serde(flatten)]
    status: Option<Status>,
    /// Why there is no status.
    problem: Option<String>,
}

#[derive(Serialize)]
struct Status {
    version: String,
    role: String,
    term: u64,
    leader: u64,
    log_last: u64,
    commit: u64,
    applied: u64,
    revision: u64,
    uptime_ms: u64,
    state_bytes: u64,
    log_bytes: u64,
    /// Zero means that there is no quota.
    quota_bytes: u64,
    full: bool,
    under_repair: bool,
    background_errors: u64,
    disk_free_bytes: u64,
    /// In seconds since the Unix epoch.
    certificate_expires: u64,
}

impl From<wire::StatusReply> for Status {
    fn from(reply: wire::StatusReply) -> Status {
        Status {
            version: reply.version,
            role: reply.role,
            term: reply.term,
            leader: reply.leader,
            log_last: reply.log_last,
            commit: reply.commit,
            applied: reply.applied,
            revision: reply.revision,
            uptime_ms: reply.uptime_ms,
            state_bytes: reply.state_bytes,
            log_bytes: reply.log_bytes,
            quota_bytes: reply.quota_bytes,
            full: reply.full,
            under_repair: reply.under_repair,
            background_errors: reply.background_errors,
            disk_free_bytes: reply.disk_free_bytes,
            certificate_expires: reply.certificate_expires,
        }
    }
}

/// Asks every member for its status.
pub(crate) async fn members(ticket: Ticket, uri: Uri) -> Result<Json<Vec<Member>>, Problem> {
    Parameters::of(&uri)?.finish()?;
    let members: Vec<wire::Member> = ticket.members().view().members.values().cloned().collect();
    Ok(Json(join_all(members.into_iter().map(|member| member_status(&ticket, member))).await))
}

/// Lists the settings of the cluster. Those that are not set in the cluster come from this node's file.
pub(crate) async fn settings(ticket: Ticket, uri: Uri) -> Result<Json<Vec<Value>>, Problem> {
    Parameters::of(&uri)?.finish()?;
    Ok(Json(ticket.settings().known().map(|(setting, value)| value.to_json(setting)).collect()))
}

async fn member_status(ticket: &Ticket, member: wire::Member) -> Member {
    let asked = ticket.status_of(&member, STATUS_TIMEOUT).await;
    let problem = asked.as_ref().err().cloned();
    let wire::Member { id, name, peer_address, client_address, kind, .. } = member;
    Member { id, name, client_address, peer_address, kind, status: asked.ok().map(Status::from), problem }
}

/// An entry of the log.
#[derive(Debug, Serialize)]
pub(crate) struct EntryRow {
    index: u64,
    term: u64,
    /// `commands`, `noop` or `membership`.
    kind: &'static str,
    bytes: usize,
    /// The number of commands of each kind in the entry.
    commands: BTreeMap<&'static str, u64>,
}

/// Returns the latest entries of this node's log, newest first.
pub(crate) async fn log(ticket: Ticket, uri: Uri) -> Result<Json<Vec<EntryRow>>, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let limit = parameters.number("limit")?.unwrap_or(20).min(LOG_ENTRIES_MAX);
    parameters.finish()?;
    let last = ticket.driver_status().await?.log_last;
    Ok(Json(blocking(move || newest(&ticket.log(), last, limit)).await))
}

fn newest(log: &LogReader, last: LogIndex, limit: u64) -> Vec<EntryRow> {
    let (mut rows, mut bytes, mut index) = (Vec::new(), 0, last);
    while (rows.len() as u64) < limit && bytes <= LOG_BYTES_MAX && index > LogIndex::ZERO {
        match log.entries(LogRange { first: index, last: index }, 0) {
            // The latest entries have not been written to disk yet.
            Err(LogError::NotWritten { last, .. }) => index = last,
            Ok(entries) => {
                let Some(entry) = entries.first() else { break };
                bytes += entry.payload.len();
                rows.push(row(entry));
                index = index.previous();
            }
            // Older entries are compacted.
            Err(_) => break,
        }
    }
    rows
}

fn row(entry: &Entry) -> EntryRow {
    let mut commands = BTreeMap::new();
    let kind = match entry.kind {
        EntryKind::Command => "commands",
        EntryKind::Noop => "noop",
        EntryKind::Membership => "membership",
    };
    if matches!(AuditRecord::of(entry), Ok(Some(_))) {
        commands.insert("audit", 1);
    } else if entry.kind == EntryKind::Command {
        for item in BatchDecoder::new(&entry.payload) {
            let name = item.map_or("unknown", |item| name(&item.command));
            *commands.entry(name).or_default() += 1;
        }
    }
    EntryRow { index: entry.index.0, term: entry.term.0, kind, bytes: entry.payload.len(), commands }
}

fn name(command: &Command<'_>) -> &'static str {
    match command {
        Command::Put(_) => "put",
        Command::DeleteRange { .. } => "delete",
        Command::RaiseFormat { .. } => "raise format",
        Command::Transaction { .. } => "transaction",
        Command::GrantLease { .. } => "grant lease",
        Command::KeepLeaseAlive { .. } => "keep lease alive",
        Command::RevokeLease { .. } => "revoke lease",
        Command::Expire { .. } => "expire",
        Command::Compact { .. } => "compact",
        Command::OpenSession { .. } => "open session",
        Command::CloseSession { .. } => "close session",
        Command::ChangeAccess(_) | Command::DeleteUser { .. } => "change access",
        Command::SetAlarm { .. } => "alarm",
        Command::RevokeCertificates { .. } => "revoke certificates",
        Command::ChangeRecord(_) => "change record",
        Command::Migrate(_) => "migrate",
        Command::ReplaceSettings(_) => "change settings",
        Command::History(HistoryCommand::SetClock { .. } | HistoryCommand::DisputeClock { .. }) => "set clock",
        Command::History(HistoryCommand::CompactOlder { .. } | HistoryCommand::CompactUnheld { .. }) => "compact",
        Command::History(HistoryCommand::ForgetResponses) => "purge",
        Command::History(HistoryCommand::Hold { .. }) => "hold",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use raft::Term;
    use std::sync::Arc;
    use storage::payload::{BatchEncoder, Put};
    use storage::wal::ReadEntries;

    /// A log whose entries 4 to 9 are on disk.
    struct OnDisk;

    impl ReadEntries for OnDisk {
        fn entries(&self, range: LogRange, _: usize) -> Result<Vec<Entry>, LogError> {
            let first = range.first;
            match first.0 {
                10.. => Err(LogError::NotWritten { first, last: LogIndex(9) }),
                4.. => Ok(vec![Entry { term: Term(1), index: first, kind: EntryKind::Noop, payload: Bytes::new() }]),
                _ => Err(LogError::Compacted { first, start: LogIndex(3) }),
            }
        }
    }

    #[test]
    fn entries_on_their_way_to_the_disk_hide_no_others() {
        let log = LogReader::new(Arc::new(OnDisk));
        let newest = |limit| newest(&log, LogIndex(40), limit).iter().map(|row| row.index).collect::<Vec<_>>();
        assert_eq!(newest(2), [9, 8]);
        assert_eq!(newest(20), [9, 8, 7, 6, 5, 4]);
    }

    #[test]
    fn an_entry_tells_its_commands() {
        let mut batch = BatchEncoder::new();
        batch.push(&Command::Put(Put::new(b"a", b"1")));
        batch.push(&Command::Put(Put::new(b"b", b"2")));
        batch.push(&Command::Compact { revision: 1 });
        let entry = Entry { term: Term(2), index: LogIndex(9), kind: EntryKind::Command, payload: batch.take(None) };
        let row = row(&entry);
        assert_eq!((row.index, row.term, row.kind), (9, 2, "commands"));
        assert_eq!(row.commands, BTreeMap::from([("compact", 1), ("put", 2)]));
    }
}
