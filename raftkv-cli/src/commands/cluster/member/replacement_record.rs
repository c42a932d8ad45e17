//! Records which member a new member replaces.
//!
//! The cluster forgets the name of a removed member. Without this record, `member replace` could not
//! tell the repetition of a completed replacement, which succeeds, from a misspelled name, which is
//! an error. The record is a key that expires by itself.

use client::{Client, Error, Get, LEASE_TTL_MAX, Member, Put};
use std::time::Duration;

/// The prefix of the keys. The rest of a key is the name of the new member.
const KEYS: &str = ".raftkv/replacements/";
/// How long a record outlives the longest wait of the command.
const RETENTION: Duration = Duration::from_secs(86_400);

/// Records that `new` is going to replace `old` within the time `wait`.
pub(super) async fn write(client: &Client, old: &Member, new: &str, wait: Duration) -> Result<(), Error> {
    let put = Put::new(format!("{KEYS}{new}"), format!("{} {}", old.id, old.name));
    client.put(put.ttl((wait + RETENTION).min(LEASE_TTL_MAX))).await.map(drop)
}

/// Returns whether `new` was recorded as the replacement of the member with the name or ID `old`.
pub(super) async fn exists(client: &Client, old: &str, new: &str) -> Result<bool, Error> {
    let record = client.get(Get::new(format!("{KEYS}{new}"))).await?.kv;
    Ok(record.is_some_and(|kv| kv.value.splitn(2, |byte| *byte == b' ').any(|part| part == old.as_bytes())))
}
