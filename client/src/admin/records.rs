//! Tokens, invitations and pending changes of the membership (`docs/decisions/0048-credentials.md`). They are not
//! part of the public API.
//!
//! A leader of version 0.3.0 does not know these requests, and keeps each record in a key. The format can rise while
//! such a key is read or written, so the request is repeated afterwards.

use crate::client::Client;
use crate::error::Error;
use crate::routing::policy::Purpose;
use bytes::Bytes;
use protocol::access::records::KEYS_OF_FORMAT_8;
use protocol::kv::{Delete, Put, Range, Scan};
use protocol::proto::client::StatusRequest;
use protocol::proto::control::request::Kind;
use protocol::proto::control::{RecordChange, Reply};
use protocol::{Request, Response};
use std::collections::BTreeMap;
use std::time::Duration;

/// The first format that has a table for records.
const RECORDS_SINCE: u32 = 9;

impl Client {
    /// Returns the records whose names begin with `prefix`, by the rest of their names. A record may outlast its time
    /// to live.
    #[doc(hidden)]
    pub async fn records(&self, prefix: &str) -> Result<BTreeMap<String, Bytes>, Error> {
        let in_keys = async {
            let mut scan = self.scan(Scan::new(Range::prefix([KEYS_OF_FORMAT_8, prefix].concat()))).await?;
            let mut reply = Reply::default();
            while let Some(kv) = scan.next().await? {
                reply.records.insert(String::from_utf8_lossy(&kv.key[KEYS_OF_FORMAT_8.len()..]).into(), kv.value);
            }
            Ok(reply)
        };
        let records = self.control_or(Kind::ListRecords(prefix.to_owned()), in_keys).await?.records.into_iter();
        Ok(records.filter_map(|(name, value)| Some((name.strip_prefix(prefix)?.to_owned(), value))).collect())
    }

    /// Writes or removes a record, whatever value it has.
    #[doc(hidden)]
    pub async fn change_record(&self, change: RecordChange) -> Result<(), Error> {
        let key = [KEYS_OF_FORMAT_8, &change.name].concat();
        let in_keys = async {
            let Some(value) = change.value.clone() else { return self.delete(Delete::key(key)).await.map(drop) };
            let ttl = change.ttl_ms.map(Duration::from_millis);
            self.put(ttl.into_iter().fold(Put::new(key, value), Put::ttl)).await.map(drop)
        };
        let in_keys = async { in_keys.await.map(|()| Reply::default()) };
        self.control_or(Kind::ChangeRecord(change.clone()), in_keys).await.map(drop)
    }

    /// Whether the cluster may still keep its records in keys, as it must while a member has version 0.3.0.
    #[doc(hidden)]
    pub async fn reserves_own_keys(&self) -> Result<bool, Error> {
        let (_, response) = self.call(Purpose::Read, Request::Status(StatusRequest::default())).await?;
        Ok(!matches!(response, Response::Status(status) if status.format >= RECORDS_SINCE))
    }

    async fn control_or(
        &self,
        kind: Kind,
        in_keys: impl Future<Output = Result<Reply, Error>>,
    ) -> Result<Reply, Error> {
        let attempt = || async {
            let outcome = self.control(kind.clone()).await;
            if matches!(outcome, Err(Error::Unsupported { .. })) { Ok(None) } else { outcome.map(Some) }
        };
        if let Some(reply) = attempt().await? {
            return Ok(reply);
        }
        let from_keys = in_keys.await?;
        Ok(attempt().await?.unwrap_or(from_keys))
    }
}
