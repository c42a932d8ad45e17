//! The file `tls.crl`, and the revocation lists that were last read from it.
//!
//! The file is apart from the other TLS files, because a revocation must take effect even while one of
//! those is unusable.

use super::files::read_bytes;
use parking_lot::Mutex;
use pki::CredentialsError;
use pki::revocation_list::RevocationLists;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::sync::watch;
use transport::Revocations;
use xxhash_rust::xxh3::xxh3_128;

pub(super) struct RevocationFile {
    path: PathBuf,
    lists: watch::Sender<Arc<RevocationLists>>,
    /// The hash of the contents that are in effect, which spares parsing them every second.
    loaded: Mutex<u128>,
}

impl RevocationFile {
    pub(super) fn load(path: &Path) -> Result<RevocationFile, CredentialsError> {
        let contents = read_bytes(path)?;
        let lists = watch::Sender::new(parse(path, &contents)?);
        Ok(RevocationFile { path: path.to_owned(), lists, loaded: Mutex::new(xxh3_128(&contents)) })
    }

    /// Reads the file again. If it is unusable, the previous lists stay in effect. Blocks.
    pub(super) fn reload(&self) -> Result<(), CredentialsError> {
        let mut loaded = self.loaded.lock();
        let contents = read_bytes(&self.path)?;
        let hash = xxh3_128(&contents);
        if hash != *loaded {
            let lists = parse(&self.path, &contents)?;
            self.lists.send_replace(lists.clone());
            *loaded = hash;
            tracing::info!(
                lists = lists.digests().len(),
                revoked = lists.revoked_count(),
                "new revocation lists are in use"
            );
        }
        Ok(())
    }

    pub(super) fn revocations(&self) -> Revocations {
        Revocations::following(self.lists.subscribe())
    }
}

fn parse(path: &Path, contents: &[u8]) -> Result<Arc<RevocationLists>, CredentialsError> {
    let lists = RevocationLists::parse(contents).map(Arc::new);
    lists.map_err(|cause| CredentialsError::Malformed { path: path.to_owned(), detail: cause.to_string() })
}
