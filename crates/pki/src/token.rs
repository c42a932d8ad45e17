//! Bearer tokens, which let a program that has no certificate authenticate to the HTTP API.
//!
//! A token has the form `raftkv_ID_SECRET`. For each token, the store keeps a record with a hash of
//! the secret, whose name has the prefix [`RECORDS`].

use crate::describe_holder;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The prefix of the names of the records.
pub const RECORDS: &str = "tokens/";
/// The first part of each token.
const MARK: &str = "raftkv";
/// Precedes the hash of a token that can read only metrics and health. An older node therefore rejects such
/// a token, and does not mistake it for one with all permissions.
const METRICS_MARK: &str = "metrics:";
const ID_BYTES: usize = 6;
const SECRET_BYTES: usize = 32;

/// A token as the store keeps it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRow {
    /// A name that describes the token's purpose.
    pub name: String,
    /// The user and host that created it.
    pub created_by: String,
    /// When the token expires, in Unix seconds by its creator's clock.
    pub expires: u64,
    /// The SHA-256 of the secret, in hexadecimal. The secret is long and random, so a slow hash
    /// would add no security.
    pub sha256: String,
}

/// The name of the record of a token.
#[must_use]
pub fn record_of(id: &str) -> String {
    format!("{RECORDS}{id}")
}

/// Splits a token into its ID and its secret.
#[must_use]
pub fn parse(token: &str) -> Option<(&str, &str)> {
    let (id, secret) = token.strip_prefix(MARK)?.strip_prefix('_')?.split_once('_')?;
    (is_hexadecimal(id, ID_BYTES) && is_hexadecimal(secret, SECRET_BYTES)).then_some((id, secret))
}

/// Extracts the ID from a whole token, the beginning of a token, or a bare ID.
#[must_use]
pub fn id_of(text: &str) -> Option<&str> {
    let mut parts = text.split('_');
    let first = parts.next()?;
    let id = if first == MARK { parts.next()? } else { text };
    is_hexadecimal(id, ID_BYTES).then_some(id)
}

fn is_hexadecimal(text: &str, bytes: usize) -> bool {
    text.len() == 2 * bytes && text.bytes().all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(&byte))
}

impl TokenRow {
    /// Creates a token. Returns its ID, the token itself, and its row.
    #[must_use]
    pub fn create(name: String, ttl: Duration) -> (String, String, TokenRow) {
        let id = hex::encode(rand::random::<[u8; ID_BYTES]>());
        let secret = hex::encode(rand::random::<[u8; SECRET_BYTES]>());
        let expires = (SystemTime::now() + ttl).duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        // A token outlives the process that creates it.
        let created_by = describe_holder().split(", process ").next().unwrap_or_default().to_owned();
        (id.clone(), format!("{MARK}_{id}_{secret}"), TokenRow { name, created_by, expires, sha256: hash(&secret) })
    }

    /// Returns whether the secret belongs to this token, and the token has not expired at this time in Unix
    /// seconds. Only hashes are compared, so the timing reveals nothing about the secret.
    ///
    /// The row can outlive the token. The cluster time, by which it is dropped, stands still while the cluster
    /// is down.
    #[must_use]
    pub fn accepts(&self, secret: &str, now_seconds: u64) -> bool {
        self.sha256 == hash(secret) && now_seconds <= self.expires
    }

    /// Restricts the token to metrics and health. [`accepts`](TokenRow::accepts) rejects it afterwards.
    #[must_use]
    pub fn for_metrics(self) -> TokenRow {
        TokenRow { sha256: format!("{METRICS_MARK}{}", self.sha256), ..self }
    }

    /// Returns the row without the restriction of [`for_metrics`](TokenRow::for_metrics), if it has that.
    #[must_use]
    pub fn as_metrics_token(&self) -> Option<TokenRow> {
        Some(TokenRow { sha256: self.sha256.strip_prefix(METRICS_MARK)?.to_owned(), ..self.clone() })
    }
}

fn hash(secret: &str) -> String {
    hex::encode(Sha256::digest(secret))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_known_by_the_hash_of_its_secret() {
        let (id, token, row) = TokenRow::create("ci".into(), Duration::ZERO);
        let (found, secret) = parse(&token).unwrap();
        assert_eq!(found, id);
        let altered = format!("{}{}", if secret.starts_with('0') { '1' } else { '0' }, &secret[1..]);
        assert!(row.accepts(secret, 0) && !row.accepts(&altered, 0) && !row.sha256.contains(secret));
        for wrong in ["", "raftkv_1_2", &token[1..], &token[..token.len() - 1], &token.replace('_', "/")] {
            assert_eq!(parse(wrong), None, "{wrong}");
        }
        for given in [&id, &token, &token[..token.len() - 1]] {
            assert_eq!(id_of(given), Some(&id[..]), "{given}");
        }
        assert_eq!([secret, "", "raftkv", "raftkv_"].map(id_of), [None; 4]);
    }
}
