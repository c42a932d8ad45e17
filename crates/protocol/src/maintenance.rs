//! The requests that share the frame for maintenance.
//!
//! Each request has exactly one field, and the number of that field selects its schema. An older node
//! does not know the number, and responds that it does not support the request.

use crate::proto::client::{Error, ErrorCode};
use crate::proto::{admin, operations};
use bytes::Bytes;
use prost::Message;
use prost::encoding::decode_key;
use raft::{Entry, EntryKind, LogIndex, Term};

/// The maximum size of a request, except for a step of a migration. It fits a few ML-DSA certificates,
/// or the observations of a full cluster.
pub const REQUEST_BYTES_MAX: usize = 128 << 10;

/// A maintenance request.
#[derive(Debug, Clone, PartialEq)]
pub enum MaintenanceRequest {
    /// A request of `admin.proto`, with the field numbers 1 to 99.
    Admin(admin::Request),
    /// A request of `control.proto`, with the field numbers 100 to 199. The receiver decodes it after it
    /// has checked the sender's permission, because lists take far more memory than their encoding.
    Control(Bytes),
    /// A request of `operations.proto`, with the field numbers 200 to 299.
    Operation(operations::request::Kind),
}

impl MaintenanceRequest {
    /// Decodes the body of a frame.
    ///
    /// # Errors
    /// Returns the response to a request that is invalid, too large or unknown.
    pub fn decode(body: Bytes) -> Result<MaintenanceRequest, Box<Error>> {
        let invalid =
            |cause| Box::new(Error::new(ErrorCode::Invalid, format!("the request cannot be decoded: {cause}")));
        let field = if body.is_empty() { 0 } else { decode_key(&mut &body[..]).map_err(invalid)?.0 };
        let request = match field {
            100..200 => Some(MaintenanceRequest::Control(body)),
            1..100 | 200..300 if body.len() > REQUEST_BYTES_MAX => {
                let text = format!("this maintenance request can have at most {REQUEST_BYTES_MAX} bytes");
                return Err(Box::new(Error::new(ErrorCode::TooLarge, text)));
            }
            1..100 => {
                let request = admin::Request::decode(body).map_err(invalid)?;
                request.kind.is_some().then_some(MaintenanceRequest::Admin(request))
            }
            200..300 => operations::Request::decode(body).map_err(invalid)?.kind.map(MaintenanceRequest::Operation),
            _ => None,
        };
        request.ok_or_else(unsupported)
    }
}

/// Returns the response to a request that this version does not know.
#[must_use]
pub fn unsupported() -> Box<Error> {
    let text = "this node does not support the request, because the client is newer than the node";
    Box::new(Error::new(ErrorCode::Unsupported, text))
}

const ENTRY_KINDS: [(u32, EntryKind); 3] = [(1, EntryKind::Command), (2, EntryKind::Noop), (3, EntryKind::Membership)];

impl operations::LogEntry {
    /// Converts an entry that was written at this time.
    #[must_use]
    pub fn of(entry: &Entry, time_ms: u64) -> operations::LogEntry {
        let kind = ENTRY_KINDS.iter().find(|(_, kind)| *kind == entry.kind).map_or(0, |(number, _)| *number);
        operations::LogEntry { term: entry.term.0, kind, time_ms, payload: entry.payload.clone() }
    }

    /// Returns the entry with this index, unless its kind is unknown.
    #[must_use]
    pub fn into_entry(self, index: LogIndex) -> Option<Entry> {
        let (_, kind) = *ENTRY_KINDS.iter().find(|(number, _)| *number == self.kind)?;
        Some(Entry { index, term: Term(self.term), kind, payload: self.payload })
    }
}

impl operations::Times {
    /// Explains why there is no revision at the time that was asked for. `show` formats a time.
    #[must_use]
    pub fn absence(&self, asked_ms: u64, show: impl Fn(u64) -> String) -> String {
        if let Some((first, last)) = self.first_candidate.zip(self.last_candidate) {
            let asked = show(asked_ms);
            return format!(
                "{asked} is uncertain, because clocks have disagreed: the cluster was between revisions {first} and {last}"
            );
        }
        match self.oldest_ms {
            None => "this node knows no times of revisions yet".to_owned(),
            Some(_) if self.is_compacted => format!("the history at {} has been compacted", show(asked_ms)),
            Some(_) => format!(
                "no revision is known for {}: the cluster is newer, or the revisions from etcd or from before its upgrade have no time",
                show(asked_ms)
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::proto::control;

    fn decode(request: &impl Message) -> Result<MaintenanceRequest, ErrorCode> {
        MaintenanceRequest::decode(request.encode_to_vec().into()).map_err(|error| error.code())
    }

    #[test]
    fn the_number_of_the_field_selects_the_schema() {
        let close = admin::Request { kind: Some(admin::request::Kind::CloseSnapshot(0)) };
        assert_eq!(decode(&close), Ok(MaintenanceRequest::Admin(close)));
        let show =
            control::Request { kind: Some(control::request::Kind::Show(control::Empty {})), ..Default::default() };
        assert_eq!(decode(&show), Ok(MaintenanceRequest::Control(show.encode_to_vec().into())));
        let lost = operations::request::Kind::LostLog(7);
        assert_eq!(decode(&operations::Request { kind: Some(lost.clone()) }), Ok(MaintenanceRequest::Operation(lost)));
    }

    #[test]
    fn unknown_and_large_requests_are_refused() {
        assert_eq!(decode(&admin::Request::default()), Err(ErrorCode::Unsupported));
        for field in [99, 299, 300] {
            let mut body = Vec::new();
            prost::encoding::uint64::encode(field, &1, &mut body);
            assert_eq!(MaintenanceRequest::decode(body.into()), Err(unsupported()));
        }
        let large = operations::request::Kind::Enrol(vec![0; REQUEST_BYTES_MAX].into());
        assert_eq!(decode(&operations::Request { kind: Some(large) }), Err(ErrorCode::TooLarge));
    }
}
