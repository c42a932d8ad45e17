//! A node's certificates and keys on disk.
//!
//! A change is first written to a journal in the data directory, and then to the configured files.
//! The node uses the journal's copy of a certificate and its key as long as the certificate file
//! and the key file each hold either their old or their new contents. This rule handles a crash
//! between the writes of the two files, as well as files that the node is not allowed to write.
//! Files that were replaced externally take precedence over the journal.

use crate::config::Configuration;
use pki::CredentialsError;
use pki::atomic_file::replace;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use transport::CredentialPaths;
use xxhash_rust::xxh3::xxh3_64;

const JOURNAL: &str = "certificates.json";

/// Files that change together.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Part {
    Authorities,
    Node,
    Api,
    ApiClientAuthorities,
    Issuer,
}

/// The file contents of each existing part: its certificates, followed by its key if it has a key.
pub(crate) type Texts = BTreeMap<Part, Vec<String>>;

#[derive(Serialize, Deserialize)]
struct Change {
    /// The hashes of the configured files before the change.
    before: Vec<u64>,
    after: Vec<String>,
}

/// The paths of a node's certificate and key files, and of the journal that may override them.
pub(super) struct CertificateFiles {
    paths: BTreeMap<Part, Vec<PathBuf>>,
    journal: PathBuf,
}

impl CertificateFiles {
    pub(super) fn of(config: &Configuration) -> CertificateFiles {
        let tls = config.tls.clone();
        let mut paths = BTreeMap::from([
            (Part::Issuer, vec![tls.cert.with_file_name("issuer.crt"), tls.key.with_file_name("issuer.key")]),
            (Part::Authorities, vec![tls.ca]),
            (Part::Node, vec![tls.cert, tls.key]),
        ]);
        if config.node.listen_api.is_some() {
            paths.insert(Part::Api, vec![tls.api_cert, tls.api_key]);
            paths.extend(tls.api_client_ca.map(|path| (Part::ApiClientAuthorities, vec![path])));
        }
        CertificateFiles { paths, journal: config.node.data_dir.join(JOURNAL) }
    }

    /// Returns the certificate file of a configured part.
    pub(super) fn path(&self, part: Part) -> &Path {
        &self.paths[&part][0]
    }

    /// Returns the certificate and key files of a configured part that has a key, together with the
    /// CA file.
    pub(super) fn paths(&self, part: Part) -> CredentialPaths {
        let (authority, certificate) = (self.path(Part::Authorities).to_owned(), self.path(part).to_owned());
        CredentialPaths { authority, certificate, key: self.paths[&part][1].clone() }
    }

    pub(super) fn read(&self) -> Result<Texts, CredentialsError> {
        let mut texts: Texts = self.pending().into_iter().map(|(part, change)| (part, change.after)).collect();
        for (part, paths) in &self.paths {
            if texts.contains_key(part) {
                continue;
            }
            match paths.iter().map(|path| read(path)).collect() {
                Ok(found) => drop(texts.insert(*part, found)),
                // A node can serve without an issuer.
                Err(_) if *part == Part::Issuer => {}
                Err(error) => return Err(error),
            }
        }
        Ok(texts)
    }

    /// Replaces these parts durably and atomically.
    pub(super) fn write(&self, texts: Texts) -> io::Result<()> {
        let mut pending = self.pending();
        for (part, mut after) in texts {
            let paths = &self.paths[&part];
            if matches!(&paths[..], [certificate, key] if certificate == key) {
                after = vec![after.concat(); 2];
            }
            pending.insert(part, Change { before: paths.iter().map(|path| hash_of(path)).collect(), after });
        }
        let written = replace(&self.journal, &serde_json::to_string_pretty(&pending)?);
        written.map_err(|cause| {
            io::Error::new(cause.kind(), format!("cannot write {}: {cause}", self.journal.display()))
        })?;
        let mut files = pending.iter().flat_map(|(part, change)| self.paths[part].iter().zip(&change.after));
        if let Err(cause) =
            files.try_for_each(|(path, text)| replace(path, text)).and_then(|()| fs::remove_file(&self.journal))
        {
            tracing::info!(%cause, file = %self.journal.display(), "cannot replace the certificate files, so the new certificates stay in the data directory");
        }
        Ok(())
    }

    /// Returns the changes in the journal that still override their files. If the journal is
    /// unreadable, the configured files are used, and any error about them names the next step.
    fn pending(&self) -> BTreeMap<Part, Change> {
        let journal = fs::read(&self.journal).unwrap_or_default();
        let mut changes: BTreeMap<Part, Change> = serde_json::from_slice(&journal).unwrap_or_default();
        changes.retain(|part, Change { before, after }| {
            let Some(paths) = self.paths.get(part).filter(|paths| paths.len() == after.len()) else { return false };
            let mut files = paths.iter().zip(before).zip(after);
            files.all(|((path, before), after)| [*before, xxh3_64(after.as_bytes())].contains(&hash_of(path)))
        });
        changes
    }
}

fn hash_of(path: &Path) -> u64 {
    xxh3_64(&pki::small_file::read(path).unwrap_or_default())
}

fn read(path: &Path) -> Result<String, CredentialsError> {
    read_bytes(path).map(|bytes| String::from_utf8_lossy(&bytes).into_owned())
}

pub(super) fn read_bytes(path: &Path) -> Result<Vec<u8>, CredentialsError> {
    match pki::small_file::read(path) {
        Ok(bytes) => Ok(bytes),
        Err(cause) if cause.kind() == io::ErrorKind::NotFound => Err(CredentialsError::Missing { path: path.into() }),
        Err(cause) => Err(CredentialsError::Unreadable { path: path.into(), cause }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_half_written_pair_reads_as_the_new_one_until_somebody_replaces_it() {
        let folder = tempfile::tempdir().unwrap();
        let [certificate, key, journal] = ["node.crt", "keys/node.key", JOURNAL].map(|name| folder.path().join(name));
        let files = CertificateFiles { paths: [(Part::Node, vec![certificate.clone(), key.clone()])].into(), journal };
        let pair = |name: &str| Texts::from([(Part::Node, vec![format!("{name} certificate"), format!("{name} key")])]);

        // The key cannot be written, because its directory is missing.
        files.write(pair("new")).unwrap();
        assert!(certificate.exists() && !key.exists());
        assert_eq!(files.read().unwrap(), pair("new"));

        fs::create_dir(key.parent().unwrap()).unwrap();
        fs::write(&certificate, "own certificate").unwrap();
        fs::write(&key, "own key").unwrap();
        assert_eq!(files.read().unwrap(), pair("own"));

        files.write(pair("last")).unwrap();
        assert!(!files.journal.exists());
        assert_eq!(files.read().unwrap(), pair("last"));
    }
}
