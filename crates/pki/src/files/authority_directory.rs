//! The directory that holds a cluster's CA, including the files of a CA rotation.
//!
//! | Files | Contents |
//! |---|---|
//! | `ca.crt`, `ca.key` | the CA that signs the nodes' certificates |
//! | `next.crt`, `next.key` | during a rotation: the new CA |
//! | `retired-HASH.crt`, `.key` | after a rotation: the old CA |
//!
//! Creating `next.crt` is the last step of beginning a rotation, and removing it is the last step
//! of finishing a rotation. The state of the rotation is therefore unambiguous after a crash
//! between two file operations.

use crate::files::atomic_file::replace;
use crate::files::node_directory::NodeDirectoryError;
use crate::{Algorithm, Authority, Certificate, Holder, PkiError, Validity};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

/// A loaded CA directory, with the current CA and, during a rotation, the new CA.
pub struct AuthorityDirectory {
    path: PathBuf,
    current: Authority,
    next: Option<Authority>,
}

impl AuthorityDirectory {
    /// Reads the directory.
    ///
    /// # Errors
    /// Fails if a file cannot be read or does not contain a CA.
    pub fn load(path: &Path) -> Result<AuthorityDirectory, NodeDirectoryError> {
        if path.join("next.crt").exists() && !path.join("next.key").exists() {
            // If this certificate matches this key, a crash has interrupted `finish_rotation`.
            read(path, "next.crt", "ca.key")?;
            rename(path, "next.crt", "ca.crt")?;
        }
        let next = path.join("next.crt").exists().then(|| read(path, "next.crt", "next.key")).transpose()?;
        Ok(AuthorityDirectory { path: path.to_owned(), current: read(path, "ca.crt", "ca.key")?, next })
    }

    /// The directory.
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// The CA that signs the nodes' certificates.
    #[must_use]
    pub fn current(&self) -> &Authority {
        &self.current
    }

    /// The new CA of a rotation.
    #[must_use]
    pub fn next(&self) -> Option<&Authority> {
        self.next.as_ref()
    }

    /// Returns the CA that signs a new certificate for this holder. During a rotation, all nodes
    /// trust the new CA, but some clients do not trust it yet.
    #[must_use]
    pub fn signer_for(&self, holder: &Holder) -> &Authority {
        match holder {
            Holder::Client(_) | Holder::Issuer => self.next().unwrap_or(&self.current),
            Holder::Node(_) | Holder::Https(_) => &self.current,
        }
    }

    /// Returns the validity period for a new certificate, or `None` if its CA is not valid
    /// according to this machine's clock.
    #[must_use]
    pub fn validity_for(&self, holder: &Holder, lifetime: Duration) -> Option<Validity> {
        let (own, usual) = (self.signer_for(holder).certificate().validity(), Validity::lasting(lifetime));
        // A client certificate is backdated, so that it works even if this clock is ahead. Node
        // certificates are not, because nodes derive their lifetime from the dates.
        let from = if matches!(holder, Holder::Client(_)) { own.from } else { usual.from };
        (own.from..own.until).contains(&SystemTime::now()).then_some(Validity { from, ..usual })
    }

    /// The certificates for a `ca.crt`.
    #[must_use]
    pub fn trusted_pem(&self) -> String {
        std::iter::once(&self.current).chain(&self.next).map(|authority| authority.certificate().pem()).collect()
    }

    /// Returns whether a chain leads to a CA in this directory, including retired CAs. Expiry is
    /// not checked.
    #[must_use]
    pub fn has_issued(&self, chain: &[Certificate]) -> bool {
        let files = fs::read_dir(&self.path).into_iter().flatten().flatten();
        let retired = files.filter(|file| file.file_name().to_string_lossy().starts_with("retired-"));
        let retired: String = retired.filter_map(|file| super::small_file::read_to_string(file.path()).ok()).collect();
        let authorities = Certificate::all(&(self.trusted_pem() + &retired));
        let is_ours =
            |certificate: &Certificate| authorities.iter().any(|authority| certificate.is_signed_by(authority));
        match chain {
            [leaf, ..] if is_ours(leaf) => true,
            // An issuer may not sign another issuer.
            [leaf, issuer, ..] => {
                let [is_leaf_issuer, is_issuer] = [leaf, issuer].map(|it| it.holder() == Some(Holder::Issuer));
                is_issuer && !is_leaf_issuer && leaf.is_signed_by(issuer) && is_ours(issuer)
            }
            [] | [_] => false,
        }
    }

    /// Creates the new CA, unless it already exists.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn begin_rotation(&mut self, algorithm: Algorithm) -> Result<(), NodeDirectoryError> {
        if self.next.is_none() {
            let next = Authority::create(self.current.cluster(), algorithm);
            let next = next.map_err(|cause| unusable(&self.path, &cause))?;
            self.write("next", &next)?;
            self.next = Some(next);
        }
        Ok(())
    }

    /// Replaces the old CA with the new CA, and keeps the old CA under another name.
    ///
    /// # Errors
    /// When the files cannot be changed.
    pub fn finish_rotation(&mut self) -> Result<(), NodeDirectoryError> {
        self.write(&retired_name(self.current.certificate()), &self.current)?;
        rename(&self.path, "next.key", "ca.key")?;
        *self = AuthorityDirectory::load(&self.path)?;
        Ok(())
    }

    /// Abandons the new CA, and keeps its files under another name.
    ///
    /// # Errors
    /// When the files cannot be changed.
    pub fn abort_rotation(&mut self) -> Result<(), NodeDirectoryError> {
        let Some(next) = self.next.take() else { return Ok(()) };
        let name = retired_name(next.certificate());
        ["crt", "key"]
            .iter()
            .try_for_each(|kind| rename(&self.path, &format!("next.{kind}"), &format!("{name}.{kind}")))
    }

    /// Keeps the certificate of a CA whose key is lost, so that the client certificates that it
    /// issued can be renewed.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn retire_lost(&self, authority: &Certificate) -> Result<(), NodeDirectoryError> {
        let path = self.path.join(retired_name(authority) + ".crt");
        replace(&path, &authority.pem()).map_err(failed("write", path))
    }

    fn write(&self, name: &str, authority: &Authority) -> Result<(), NodeDirectoryError> {
        for (kind, text) in [("key", &*authority.key_pem()), ("crt", authority.certificate_pem())] {
            let path = self.path.join(format!("{name}.{kind}"));
            replace(&path, text).map_err(failed("write", path))?;
        }
        Ok(())
    }
}

fn retired_name(authority: &Certificate) -> String {
    format!("retired-{}", hex::encode(&authority.key().sha256()[..4]))
}

fn read(folder: &Path, certificate: &str, key: &str) -> Result<Authority, NodeDirectoryError> {
    let text = |name| {
        let path = folder.join(name);
        let bytes = super::small_file::read(&path).map_err(|source| NodeDirectoryError::Unreadable { path, source });
        bytes.map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
    };
    Authority::load(&text(certificate)?, &text(key)?).map_err(|cause| unusable(folder, &cause))
}

fn rename(folder: &Path, from: &str, to: &str) -> Result<(), NodeDirectoryError> {
    let renamed = fs::rename(folder.join(from), folder.join(to)).and_then(|()| fs::File::open(folder)?.sync_all());
    renamed.map_err(failed("rename", folder.join(from)))
}

fn failed(operation: &'static str, path: PathBuf) -> impl FnOnce(io::Error) -> NodeDirectoryError {
    move |source| NodeDirectoryError::Io { operation, path, source }
}

pub(crate) fn unusable(folder: &Path, cause: &PkiError) -> NodeDirectoryError {
    NodeDirectoryError::Authority { path: folder.to_owned(), cause: cause.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rotation_that_a_crash_left_half_finished_is_finished() {
        let folder = tempfile::tempdir().unwrap();
        let current = Authority::create(&"main".parse().unwrap(), Algorithm::default()).unwrap();
        let mut directory = AuthorityDirectory { path: folder.path().to_owned(), current, next: None };
        directory.write("ca", &directory.current).unwrap();
        directory.begin_rotation(Algorithm::MlDsa65).unwrap();
        rename(folder.path(), "next.key", "ca.key").unwrap();
        let loaded = AuthorityDirectory::load(folder.path()).unwrap();
        assert_eq!(loaded.trusted_pem(), directory.next().unwrap().certificate_pem());
    }
}
