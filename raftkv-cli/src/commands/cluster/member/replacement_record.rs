//! Records which member a new member replaces.
//!
//! The cluster forgets the name of a removed member. Without this record, `member replace` could not
//! tell the repetition of a completed replacement, which succeeds, from a misspelled name, which is
//! an error. The record is dropped some time after it has expired.

use client::{Client, Error, LEASE_TTL_MAX, Member};
use protocol::proto::control::RecordChange;
use std::time::Duration;

/// The prefix of the records. The rest of a name is the name of the new member.
const RECORDS: &str = "replacements/";
/// How long a record outlives the longest wait of the command.
const RETENTION: Duration = Duration::from_secs(86_400);

/// Records that `new` is going to replace `old` within the time `wait`.
pub(super) async fn write(client: &Client, old: &Member, new: &str, wait: Duration) -> Result<(), Error> {
    let ttl = (wait + RETENTION).min(LEASE_TTL_MAX);
    client
        .change_record(RecordChange::write(format!("{RECORDS}{new}"), format!("{} {}", old.id, old.name), Some(ttl)))
        .await
}

/// Returns whether `new` was recorded as the replacement of the member with the name or ID `old`.
pub(super) async fn exists(client: &Client, old: &str, new: &str) -> Result<bool, Error> {
    let record = client.records(RECORDS).await?.remove(new);
    Ok(record.is_some_and(|value| value.splitn(2, |byte| *byte == b' ').any(|part| part == old.as_bytes())))
}
