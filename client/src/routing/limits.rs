//! Before a request is sent, checks it against the size limits that a node has reported.

use super::endpoint::Connected;
use crate::error::Part;
use prost::Message;
use protocol::Request;
use protocol::proto::client as wire;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{self, Empty, Settings};
use protocol::settings::Setting;

/// The limits that a node has last reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Limits {
    pub(crate) key_bytes_max: u64,
    pub(crate) value_bytes_max: u64,
}

/// A part of a request that exceeds a limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Excess {
    /// The part that is too large.
    pub part: Part,
    /// Its size.
    pub bytes: u64,
    /// The limit.
    pub limit: u64,
}

impl Connected {
    /// Asks the node for its current limits. A node that does not report them cannot change them either.
    pub(crate) async fn refresh_limits(&self) {
        let reply = self.connection.maintain(&operations::Request { kind: Some(Kind::Settings(Empty {})) }).await;
        let settings = reply.ok().and_then(|reply| Settings::decode(reply).ok()).unwrap_or_default();
        if let Some((key, value)) = settings.value(Setting::KeyBytesMax).zip(settings.value(Setting::ValueBytesMax)) {
            *self.limits.write() = Limits { key_bytes_max: key.in_effect(), value_bytes_max: value.in_effect() };
        }
    }
}

impl Limits {
    /// Finds a part of the request that exceeds its limit. Range ends are left for the node to
    /// check: they are not stored, and the end of a single-key range is one byte longer than the
    /// key.
    pub(crate) fn excess(&self, request: &Request) -> Option<Excess> {
        match request {
            Request::Put(put) => self.put_excess(put),
            Request::Get(get) => self.key_excess(&get.key),
            Request::Delete(delete) => self.range_excess(delete.range.as_ref()),
            Request::Transaction(request) => {
                request.transaction.as_ref().and_then(|transaction| self.transaction_excess(transaction))
            }
            Request::Status(_)
            | Request::MemberChange(_)
            | Request::NodeConfig(_)
            | Request::LeaderTransfer(_)
            | Request::LeaseGrant(_)
            | Request::LeaseKeepAlive(_)
            | Request::LeaseRevoke(_)
            | Request::LeaseShow(_)
            | Request::LeaseList(_)
            | Request::SessionOpen(_)
            | Request::SessionClose(_)
            | Request::Compact(_)
            | Request::AccessChange(_)
            | Request::AccessShow(_) => None,
        }
    }

    fn put_excess(&self, put: &wire::PutRequest) -> Option<Excess> {
        self.key_excess(&put.key).or_else(|| self.value_excess(&put.value)).or_else(|| {
            match put.condition.as_ref().and_then(|condition| condition.kind.as_ref()) {
                Some(wire::condition::Kind::Value(value)) => self.value_excess(value),
                Some(wire::condition::Kind::Absent(_) | wire::condition::Kind::ModRevision(_)) | None => None,
            }
        })
    }

    fn transaction_excess(&self, transaction: &wire::Transaction) -> Option<Excess> {
        use wire::operation::Kind;
        let compared = transaction.compares.iter().find_map(|compare| {
            self.range_excess(compare.range.as_ref()).or_else(|| match &compare.target {
                Some(wire::compare::Target::Value(value)) => self.value_excess(value),
                Some(
                    wire::compare::Target::Version(_)
                    | wire::compare::Target::CreateRevision(_)
                    | wire::compare::Target::ModRevision(_)
                    | wire::compare::Target::Lease(_),
                )
                | None => None,
            })
        });
        let mut operations = transaction.success.iter().chain(&transaction.failure);
        compared.or_else(|| {
            operations.find_map(|operation| match operation.kind.as_ref()? {
                Kind::Put(put) => self.put_excess(put),
                Kind::Delete(delete) => self.range_excess(delete.range.as_ref()),
                Kind::Range(scan) => self.range_excess(scan.range.as_ref()),
                Kind::Transaction(transaction) => self.transaction_excess(transaction),
            })
        })
    }

    fn range_excess(&self, range: Option<&wire::KeyRange>) -> Option<Excess> {
        self.key_excess(&range?.start)
    }

    fn key_excess(&self, key: &[u8]) -> Option<Excess> {
        excess(Part::Key, key.len(), self.key_bytes_max)
    }

    fn value_excess(&self, value: &[u8]) -> Option<Excess> {
        excess(Part::Value, value.len(), self.value_bytes_max)
    }
}

/// A limit of zero means that the node did not report a limit. The node still does its own check.
fn excess(part: Part, bytes: usize, limit: u64) -> Option<Excess> {
    let bytes = bytes as u64;
    (limit > 0 && bytes > limit).then_some(Excess { part, bytes, limit })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Delete, Get, Put};

    #[test]
    fn what_is_exactly_at_a_limit_passes_and_one_byte_more_does_not() {
        let limits = Limits { key_bytes_max: 4, value_bytes_max: 8 };
        let put = |key: usize, value: usize| Request::Put(Put::new(vec![b'k'; key], vec![b'v'; value]).into_wire());
        assert_eq!(limits.excess(&put(4, 8)), None);
        assert_eq!(limits.excess(&put(5, 8)), Some(Excess { part: Part::Key, bytes: 5, limit: 4 }));
        assert_eq!(limits.excess(&put(4, 9)), Some(Excess { part: Part::Value, bytes: 9, limit: 8 }));
        let conditional = Request::Put(Put::new("k", "v").if_value(vec![b'v'; 9]).into_wire());
        assert_eq!(limits.excess(&conditional), Some(Excess { part: Part::Value, bytes: 9, limit: 8 }));
        assert_eq!(limits.excess(&Request::Delete(Delete::key("abcd").into_wire())), None);
        let get = Request::Get(Get::new("abcde").into_wire());
        assert_eq!(limits.excess(&get).map(|excess| excess.part), Some(Part::Key));
    }

    #[test]
    fn a_limit_that_was_not_told_limits_nothing() {
        let limits = Limits { key_bytes_max: 0, value_bytes_max: 0 };
        assert_eq!(limits.excess(&Request::Put(Put::new(vec![0; 9000], vec![0; 9000]).into_wire())), None);
    }
}
