//! Password login, for APIs whose clients have no certificate.
//!
//! A correct password is exchanged for a short-lived token, so that not every request needs a slow
//! hash. A token consists of a user name, an expiry time, and an HMAC of both. The HMAC key is the
//! hash of the user's password, which every member has in its state. Every member therefore accepts
//! the token, and no member needs to store tokens. Changing the password or deleting the user
//! invalidates the token.
//!
//! Like certificates, tokens expire by the members' wall clocks. The cluster time is not suitable:
//! it stands still while nothing is written, and its jump forward at the next write would make
//! every token expire.

use aws_lc_rs::hmac;
use std::num::NonZeroU64;
use std::time::Duration;
use storage::payload::password_id;
use storage::state::Access;

/// How long a token is valid.
pub const TOKEN_TTL: Duration = Duration::from_secs(300);

/// Creates a token for a user who has just given the correct password. Returns `None` if the user
/// no longer has a password.
#[must_use]
pub fn token(access: &Access, user: &str, now_ms: u64) -> Option<String> {
    let ttl_ms = u64::try_from(TOKEN_TTL.as_millis()).expect("it is minutes");
    let signed = format!("{}.{}", hex::encode(user.as_bytes()), now_ms.saturating_add(ttl_ms));
    let signature = hmac::sign(&key(access, user)?, signed.as_bytes());
    Some(format!("{signed}.{}", hex::encode(signature.as_ref())))
}

/// A login whose token is valid.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Login {
    /// The user.
    pub user: String,
    /// Identifies the password, so that a later state can tell whether it has changed.
    pub password: NonZeroU64,
    /// A time at which the token is valid.
    pub valid_at_ms: u64,
}

/// Checks a token at this wall clock time.
#[must_use]
pub fn verify(access: &Access, token: &str, now_ms: u64) -> Option<Login> {
    let (signed, signature) = token.rsplit_once('.')?;
    let (user, ends_at_ms) = signed.split_once('.')?;
    let user = String::from_utf8(hex::decode(user).ok()?).ok()?;
    hmac::verify(&key(access, &user)?, signed.as_bytes(), &hex::decode(signature).ok()?).ok()?;
    let password = password_id(access.user(&user)?.password.as_ref()?);
    (ends_at_ms.parse::<u64>().ok()? > now_ms).then_some(Login { user, password, valid_at_ms: now_ms })
}

fn key(access: &Access, user: &str) -> Option<hmac::Key> {
    let password = access.user(user)?.password.as_ref()?;
    Some(hmac::Key::new(hmac::HMAC_SHA256, password.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::{Entry, EntryKind, LogIndex, Membership, Term};
    use storage::payload::{AccessChange, AccessRow, BatchEncoder, Command, User};
    use storage::state::{Bootstrap, MemoryEngine, StateMachine};

    fn user_of(access: &Access, token: &str, now_ms: u64) -> Option<String> {
        verify(access, token, now_ms).map(|login| login.user)
    }

    /// Users with these hashes of passwords.
    fn access(users: &[(&str, Option<&str>)]) -> std::sync::Arc<Access> {
        let rows = users.iter().map(|(name, password)| {
            let user = User { password: password.map(str::to_owned), ..User::default() };
            AccessRow::User((*name).to_owned(), Some(user))
        });
        let bootstrap = Bootstrap { cluster: "test".to_owned(), membership: Membership::default() };
        let mut machine = StateMachine::open(MemoryEngine::new(), &bootstrap).unwrap();
        let mut batch = BatchEncoder::new();
        batch.push(&Command::ChangeAccess(AccessChange { seen: 0, is_on: true, rows: rows.collect() }));
        let entry = Entry { term: Term(1), index: LogIndex(1), kind: EntryKind::Command, payload: batch.take(None) };
        machine.apply_all(&[entry], &mut Vec::new()).unwrap();
        machine.access().clone()
    }

    #[test]
    fn a_token_is_valid_for_its_user_until_it_ends_or_the_password_changes() {
        let before = access(&[("änn", Some("$hash")), ("bob", Some("$other")), ("eve", None)]);
        let made = token(&before, "änn", 1_000).unwrap();
        assert!(made.is_ascii() && !made.contains("hash"), "{made}");
        assert_eq!(user_of(&before, &made, 300_999).as_deref(), Some("änn"));
        assert_eq!(user_of(&before, &made, 301_000), None, "its time is over");
        assert_eq!(token(&before, "eve", 0), None);
        for other in [access(&[("änn", Some("$new"))]), access(&[("änn", None)]), access(&[])] {
            assert_eq!(user_of(&other, &made, 1_000), None);
        }
    }

    #[test]
    fn no_other_text_is_a_token() {
        let access = access(&[("ann", Some("$hash")), ("bob", Some("$other"))]);
        let made = token(&access, "ann", 0).unwrap();
        let (_, signature) = made.rsplit_once('.').unwrap();
        let longer = made.replacen(".300000.", ".900000.", 1);
        let of_bob = made.replacen(&hex::encode(b"ann"), &hex::encode(b"bob"), 1);
        for wrong in ["", ".", "..", "a.b.c", "é.1.é", &made[1..], &made[..made.len() - 1], signature, &longer, &of_bob]
        {
            assert_eq!(user_of(&access, wrong, 0), None, "{wrong}");
        }
    }
}
