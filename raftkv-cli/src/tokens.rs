//! Reads the tokens of a cluster.

use crate::failure::Failure;
use crate::output::printable;
use client::Client;
use pki::invitation::{self, InvitationRow};
use pki::token::{self, TokenRow};
use protocol::formats::{date, unix_seconds};
use serde::de::DeserializeOwned;
use std::time::SystemTime;

/// The maximum display width of a name, in columns.
const NAME_WIDTH_MAX: usize = 60;

/// Returns a name as it can be printed.
pub(crate) fn shown(name: &str) -> String {
    printable(name.as_bytes(), NAME_WIDTH_MAX)
}

/// Describes each valid token and each certificate of a login, with the command that revokes it.
pub(crate) async fn issued_credentials(client: &Client) -> Result<Vec<String>, Failure> {
    let now = unix_seconds(SystemTime::now());
    let mut lines = Vec::new();
    for (id, token) in bearer_tokens(client).await?.into_iter().filter(|(_, token)| token.expires >= now) {
        lines.push(format!("a token for {}: raftkv-cli token revoke {id}", shown(&token.name)));
    }
    for (id, row) in invitations(client).await? {
        let name = shown(&row.token.name);
        match row.certificate {
            Some(it) if it.expires >= now => {
                lines.push(format!(
                    "a certificate for {name}, until {}: raftkv-cli cert revoke {}",
                    date(it.expires),
                    it.id
                ));
            }
            None if row.token.expires >= now && row.used_by.is_none() => {
                let kind = if row.member.is_some() { "join" } else { "login" };
                lines.push(format!("a {kind} token for {name}: raftkv-cli token revoke {id}"));
            }
            Some(_) | None => {}
        }
    }
    Ok(lines)
}

/// Returns the bearer tokens by their IDs, including some that have expired.
pub(crate) async fn bearer_tokens(client: &Client) -> Result<Vec<(String, TokenRow)>, Failure> {
    rows(client, token::RECORDS).await
}

/// Returns the single-use tokens by their IDs, including some that were used or have expired.
pub(crate) async fn invitations(client: &Client) -> Result<Vec<(String, InvitationRow)>, Failure> {
    rows(client, invitation::RECORDS).await
}

async fn rows<Row: DeserializeOwned>(client: &Client, prefix: &str) -> Result<Vec<(String, Row)>, Failure> {
    // In format 8, a client may have written an unrelated key in place of a record.
    let records = client.records(prefix).await?.into_iter();
    Ok(records.filter_map(|(id, value)| Some((id, serde_json::from_slice(&value).ok()?))).collect())
}
