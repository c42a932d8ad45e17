//! The file `signing.key`, which holds the 32-byte seed from which this node's signing key is
//! derived.
//!
//! A node generates the seed when a leader first asks for the node's public key. A lost or damaged
//! key therefore needs no repair: the leader sees a different public key, and commits that key to
//! the log.

use crate::disk::marker::Marker;
use parking_lot::Mutex;
use proof::{SEED_BYTES, SignedVote, SigningKey, Vote};
use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use storage::wal::disk::Disk;

/// The name of the file in the data directory.
pub const KEY_FILE: &str = "signing.key";

/// Generates a seed and stores it durably in [`KEY_FILE`], where only this node can read it.
pub type CreateSeed = Box<dyn FnMut() -> io::Result<[u8; SEED_BYTES]> + Send>;

/// This node's signing key, which is generated on first use.
pub struct OwnKey {
    cluster: String,
    key: OnceLock<SigningKey>,
    create_seed: Mutex<CreateSeed>,
    /// The size of the largest tree that this process has signed.
    signed_max: AtomicU64,
}

impl OwnKey {
    /// Reads the key, if there is one. Blocks.
    ///
    /// # Errors
    /// When the key of a node under repair cannot be removed.
    pub fn open(
        cluster: &str,
        data_dir: Arc<dyn Disk>,
        is_under_repair: bool,
        create_seed: CreateSeed,
    ) -> io::Result<OwnKey> {
        let file = Marker::new(data_dir, KEY_FILE);
        // The node has forgotten its votes, so its old key could sign a second vote in the same
        // term.
        if is_under_repair {
            file.remove()?;
        }
        let damaged = |_| io::Error::other(format!("the key file is not {SEED_BYTES} bytes long"));
        let key = match file.read_bytes().and_then(|bytes| bytes.map(|it| it.try_into().map_err(damaged)).transpose()) {
            Ok(Some(seed)) => SigningKey::from_seed(&seed).into(),
            Ok(None) => OnceLock::new(),
            Err(error) => {
                tracing::warn!(path = %file.path().display(), %error, "the signing key cannot be read, so it will be replaced");
                OnceLock::new()
            }
        };
        Ok(OwnKey {
            cluster: cluster.to_owned(),
            key,
            create_seed: Mutex::new(create_seed),
            signed_max: AtomicU64::new(0),
        })
    }

    /// The name of the cluster, which every signature covers.
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    /// Signs a vote, if the key exists. Never blocks.
    pub fn sign_vote(&self, vote: Vote) -> Option<SignedVote> {
        self.existing().map(|key| SignedVote::new(Vote { cluster: self.cluster.clone(), ..vote }, key))
    }

    /// Records that a tree of this size is signed. Returns whether no larger tree has been signed.
    pub(super) fn note_signed(&self, size: u64) -> bool {
        self.signed_max.fetch_max(size, Ordering::Relaxed) <= size
    }

    /// Returns the key if it exists. Never blocks.
    pub fn existing(&self) -> Option<&SigningKey> {
        self.key.get()
    }

    /// Returns the key, generating it if necessary. A new key is durable before it is used. Blocks.
    pub(super) fn existing_or_new(&self) -> io::Result<&SigningKey> {
        let mut create_seed = self.create_seed.lock();
        if let Some(key) = self.key.get() {
            return Ok(key);
        }
        let key = SigningKey::from_seed(&create_seed()?);
        Ok(self.key.get_or_init(|| key))
    }
}
