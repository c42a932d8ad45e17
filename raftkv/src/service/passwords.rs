//! Hashes and verifies user passwords on a limited number of threads.
//!
//! Only etcd clients log in with a password. One Argon2id hash takes 46 MiB and tens of
//! milliseconds, in order to slow down guessing. Only a few hashes are therefore computed at a
//! time, and the others wait. A request is rejected if [`WAITING_MAX`] passwords are already
//! waiting or being hashed.
//!
//! A password that was taken over from etcd has a bcrypt hash until it is set again. Its check waits
//! for the same turns, and the cost of such a hash is bounded.

use super::sharing::background;
use super::sharing::pressure::{MEASURE_INTERVAL, Pressure};
use argon2::{Argon2, Params, PasswordHasher, PasswordVerifier};
use protocol::migration::passwords::bcrypt_of;
use protocol::proto::client::ErrorCode;
use protocol::sharing::{Account, PASSWORD_HASH_BYTES, Resource};
use replica::serving::requests::{Refused, error};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// The maximum number of passwords that are waiting or being hashed.
const WAITING_MAX: usize = 256;
/// How long a hash waits for free memory.
const MEMORY_WAIT_MAX: Duration = Duration::from_secs(1);
/// The longest password, in bytes.
const BYTES_MAX: usize = 1 << 10;

/// Hashes and verifies passwords with bounded concurrency and a bounded queue.
#[derive(Clone)]
pub(crate) struct Passwords {
    waiting: Arc<Semaphore>,
    account: Account,
    pressure: Pressure,
}

impl Passwords {
    pub(crate) fn new(account: Account, pressure: Pressure) -> Passwords {
        Passwords { waiting: Arc::new(Semaphore::new(WAITING_MAX)), account, pressure }
    }

    /// Hashes a password with a new salt, and passes the hash to `then`.
    pub(crate) fn hash<F>(&self, password: String, then: F) -> impl Future<Output = ()> + Send + use<F>
    where
        F: FnOnce(Result<String, Refused>) + Send + 'static,
    {
        let hash = |password: &[u8]| hasher().hash_password(password).map(|hash| hash.to_string());
        self.clone().compute(password, hash, then)
    }

    /// Tells `then` whether a password matches this hash. If there is no hash, the result is false
    /// after the same delay, so that timing does not reveal whether a user exists.
    pub(crate) fn check<F>(
        &self,
        password: String,
        hash: Option<String>,
        then: F,
    ) -> impl Future<Output = ()> + Send + use<F>
    where
        F: FnOnce(Result<bool, Refused>) + Send + 'static,
    {
        let check = move |password: &[u8]| match &hash {
            // As in etcd, only the first 72 bytes of the password count.
            Some(hash) if let Some(hash) = bcrypt_of(hash) => Ok(bcrypt::verify(password, hash).unwrap_or(false)),
            Some(hash) => Ok(hasher().verify_password(password, hash.as_str()).is_ok()),
            None => hasher().hash_password(password).map(|_| false),
        };
        self.clone().compute(password, check, then)
    }

    async fn compute<T: Send + 'static>(
        self,
        password: String,
        compute: impl FnOnce(&[u8]) -> argon2::password_hash::Result<T> + Send + 'static,
        then: impl FnOnce(Result<T, Refused>) + Send + 'static,
    ) {
        if password.is_empty() || password.len() > BYTES_MAX {
            let text = format!("a password must have 1 to {BYTES_MAX} bytes");
            return then(Err(error(ErrorCode::Invalid, text)));
        }
        let Ok(_slot) = self.waiting.try_acquire() else {
            let text = "too many passwords are waiting to be checked; try again in a moment";
            return then(Err(error(ErrorCode::Unavailable, text)));
        };
        let _turn = self.account.take(Resource::PasswordHashes, 1).await;
        let is_free = async {
            while !self.pressure.has_free(PASSWORD_HASH_BYTES) {
                sleep(MEASURE_INTERVAL).await;
            }
        };
        if timeout(MEMORY_WAIT_MAX, is_free).await.is_err() {
            let text =
                "this node has too little free memory to check a password; try again in a moment, or try another node";
            return then(Err(error(ErrorCode::Unavailable, text)));
        }
        let computed = background::spawn(move || compute(password.as_bytes())).await;
        then(match computed {
            Ok(Ok(found)) => Ok(found),
            Ok(Err(cause)) => Err(error(ErrorCode::Internal, format!("the password cannot be hashed: {cause}"))),
            Err(_) => Err(error(ErrorCode::Unavailable, "the node is stopping; try another node")),
        });
    }
}

/// One pass over 46 MiB costs about as much as the crate's default of two passes over 19 MiB. The
/// larger size is used because glibc reliably returns only blocks above 32 MiB to the system, and
/// would keep many smaller blocks.
fn hasher() -> Argon2<'static> {
    Params::new(u32::try_from(PASSWORD_HASH_BYTES >> 10).expect("it is far below 4 TiB"), 1, 1, None)
        .expect("these are within Argon2's bounds")
        .into()
}

#[cfg(test)]
mod tests {
    use super::*;
    use protocol::migration::passwords::stored_form;
    use protocol::sharing::{Ledger, Plan};
    use tokio::sync::oneshot;

    async fn hashed(passwords: &Passwords, password: &str) -> Result<String, Refused> {
        let (send, receive) = oneshot::channel();
        passwords.hash(password.to_owned(), |hash| send.send(hash).unwrap()).await;
        receive.await.unwrap()
    }

    async fn is_right(passwords: &Passwords, password: &str, hash: Option<&String>) -> bool {
        let (send, receive) = oneshot::channel();
        passwords.check(password.to_owned(), hash.cloned(), |found| send.send(found).unwrap()).await;
        receive.await.unwrap().unwrap()
    }

    #[tokio::test]
    async fn a_password_is_known_by_its_hash() {
        let passwords = Passwords::new(Ledger::new(Plan::of(1 << 30), ()).account(None).clone(), Pressure::new(None));
        let hash = hashed(&passwords, "secret").await.unwrap();
        assert!(hash.starts_with("$argon2id$") && !hash.contains("secret"), "{hash}");
        assert_ne!(hash, hashed(&passwords, "secret").await.unwrap(), "each has its own salt");
        assert!(is_right(&passwords, "secret", Some(&hash)).await);
        assert!(!is_right(&passwords, "Secret", Some(&hash)).await && !is_right(&passwords, "secret", None).await);
        assert!(!is_right(&passwords, "secret", Some(&"nonsense".to_owned())).await);
        assert_eq!(hashed(&passwords, "").await.unwrap_err().code(), ErrorCode::Invalid);
    }

    #[tokio::test]
    async fn a_bcrypt_hash_is_verified_unless_it_would_take_too_long() {
        let passwords = Passwords::new(Ledger::new(Plan::of(1 << 30), ()).account(None).clone(), Pressure::new(None));
        let bcrypt = |password: &str| {
            let hash = bcrypt::hash_with_salt(password, 4, [7; 16]).unwrap();
            stored_form(&hash.format_for_version(bcrypt::Version::TwoA), 1).unwrap()
        };
        let hash = bcrypt("secret");
        assert!(is_right(&passwords, "secret", Some(&hash)).await);
        assert!(!is_right(&passwords, "Secret", Some(&hash)).await);
        // With this cost, the check would take days.
        assert!(!is_right(&passwords, "secret", Some(&hash.replace("$04$", "$31$"))).await);
        let long = bcrypt(&"x".repeat(72));
        assert!(is_right(&passwords, &"x".repeat(100), Some(&long)).await);
        assert!(!is_right(&passwords, &"x".repeat(71), Some(&long)).await);
    }

    #[tokio::test]
    async fn guesses_beyond_the_limit_are_refused() {
        let passwords = Passwords::new(Ledger::new(Plan::of(1 << 30), ()).account(None).clone(), Pressure::new(None));
        let _all = passwords.waiting.acquire_many(u32::try_from(WAITING_MAX).unwrap()).await.unwrap();
        assert_eq!(hashed(&passwords, "secret").await.unwrap_err().code(), ErrorCode::Unavailable);
    }
}
