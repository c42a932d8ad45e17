//! The file `signing.key`, which holds the 32-byte seed from which this node's signing key is
//! derived.
//!
//! A node generates the seed when a leader first asks for the node's public key. A lost or damaged
//! key therefore needs no repair: the leader sees a different public key, and commits that key to
//! the log.

use parking_lot::Mutex;
use proof::{SEED_BYTES, SigningKey};
use replica::internal::marker::Marker;
use std::io::{self, Write};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};
use storage::wal::disk::Disk;

const FILE_NAME: &str = "signing.key";

/// This node's signing key, which is generated on first use.
pub(crate) struct OwnKey {
    path: PathBuf,
    key: OnceLock<SigningKey>,
    making: Mutex<()>,
}

impl OwnKey {
    pub(crate) fn open(data_dir: &Arc<dyn Disk>, is_under_repair: bool) -> io::Result<OwnKey> {
        // The node has forgotten its votes, so its old key could sign a second vote in the same
        // term.
        if is_under_repair {
            Marker::new(data_dir.clone(), FILE_NAME).remove()?;
        }
        let path = data_dir.path(FILE_NAME);
        let damaged = |_| io::Error::other(format!("the key file is not {SEED_BYTES} bytes long"));
        let key = match std::fs::read(&path).and_then(|bytes| bytes.try_into().map_err(damaged)) {
            Ok(seed) => SigningKey::from_seed(&seed).into(),
            Err(error) if error.kind() == io::ErrorKind::NotFound => OnceLock::new(),
            Err(error) => {
                tracing::warn!(path = %path.display(), %error, "the signing key cannot be read, so it will be replaced");
                OnceLock::new()
            }
        };
        Ok(OwnKey { path, key, making: Mutex::default() })
    }

    /// Returns the key if it exists. Never blocks.
    pub(crate) fn existing(&self) -> Option<&SigningKey> {
        self.key.get()
    }

    /// Returns the key, generating it if necessary. A new key is durable before it is used. Blocks.
    pub(crate) fn existing_or_new(&self) -> io::Result<&SigningKey> {
        let _making = self.making.lock();
        if let Some(key) = self.key.get() {
            return Ok(key);
        }
        let (seed, mut file) = (rand::random(), pki::internal::atomic_file::AtomicFile::create(&self.path)?);
        let key = SigningKey::from_seed(&seed);
        file.write_all(&seed).and_then(|()| file.publish())?;
        Ok(self.key.get_or_init(|| key))
    }
}
