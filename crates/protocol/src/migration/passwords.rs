//! The password hashes that are taken over from etcd (`docs/decisions/0046-etcd-snapshots.md`).
//!
//! The stored hash of a password is also the key that signs the tokens of its user. etcd's bcrypt hash is
//! therefore stored with a random secret after it. Otherwise anybody who has an old snapshot of etcd could
//! create tokens without knowing a password.

/// The highest cost of a bcrypt hash. etcd's default is 10, and each step doubles the time of a login.
/// At this cost, one login occupies a node's turn for password hashes for about a second.
pub const BCRYPT_COST_MAX: u32 = 14;
const BCRYPT_COST_MIN: u32 = 4;
/// The length of the salt and the digest, in bcrypt's variant of base64.
const SALT_AND_DIGEST_BYTES: usize = 53;
const SECRET_DIGITS: usize = 32;

/// Returns the text to store for a hash from etcd, unless a node would refuse to verify that hash.
/// `secret` must be random.
#[must_use]
pub fn stored_form(bcrypt: &str, secret: u128) -> Option<String> {
    is_usable(bcrypt).then(|| format!("{bcrypt}:{secret:0SECRET_DIGITS$x}"))
}

/// Returns the bcrypt hash in a stored text, if there is such a hash and it can be verified in bounded time.
#[must_use]
pub fn bcrypt_of(stored: &str) -> Option<&str> {
    let (bcrypt, secret) = stored.split_once(':')?;
    (is_usable(bcrypt) && secret.len() == SECRET_DIGITS).then_some(bcrypt)
}

fn is_usable(hash: &str) -> bool {
    let ["", "2a" | "2b" | "2y", cost, rest] = hash.splitn(4, '$').collect::<Vec<_>>()[..] else { return false };
    (BCRYPT_COST_MIN..=BCRYPT_COST_MAX).any(|allowed| cost == format!("{allowed:02}"))
        && rest.len() == SALT_AND_DIGEST_BYTES
        && rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"./".contains(&byte))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_hash_with_a_bounded_cost_is_stored() {
        let hash = |start: &str| format!("{start}{}", "a".repeat(SALT_AND_DIGEST_BYTES));
        for hash in ["$2a$04$", "$2b$10$", "$2y$14$"].map(hash) {
            assert_eq!(bcrypt_of(&stored_form(&hash, 1).unwrap()), Some(&hash[..]));
            assert_eq!(bcrypt_of(&hash), None, "a hash without a secret is not accepted");
        }
        for start in ["$2a$03$", "$2a$15$", "$2a$+9$", "$2a$9$", "$2x$10$", "$2a$10$a", "x$2a$10$", "$argon2id$", ""] {
            assert_eq!(stored_form(&hash(start), 1), None, "{start}");
        }
    }
}
