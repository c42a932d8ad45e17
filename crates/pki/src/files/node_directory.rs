//! The directory that a new node starts from. It contains the configuration that the cluster
//! provides, and a certificate that is issued locally with the cluster's CA.
//!
//! The files are written into `UNFINISHED.tmp` and then moved into place, so a crash cannot leave a
//! partly written directory that looks complete. Nothing is overwritten.

use crate::files::authority_directory::{AuthorityDirectory, unusable};
use crate::{Holder, Identity, LEAF_VALIDITY, NewDirectory};
use raft::NodeId;
use std::fs;
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

/// The files that a new member needs to start, apart from its certificates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// The cluster's name.
    pub cluster: String,
    /// Paths relative to the node's directory, and the text of each file.
    pub files: Vec<(String, String)>,
}

/// Why a node's directory was not written. Nothing is left behind.
#[derive(Debug, thiserror::Error)]
pub enum NodeDirectoryError {
    /// A file of the authority could not be read.
    #[error("cannot read {}: {source}", path.display())]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// A file could not be written.
    #[error("cannot {operation} {}: {source}", path.display())]
    Io {
        /// The action that failed.
        operation: &'static str,
        /// The file.
        path: PathBuf,
        /// The cause.
        source: io::Error,
    },
    /// The directory exists and is not empty.
    #[error("{} exists and is not empty; nothing was overwritten; choose another directory", path.display())]
    Exists {
        /// The directory.
        path: PathBuf,
    },
    /// The authority cannot be used.
    #[error("the authority in {} cannot be used: {cause}", path.display())]
    Authority {
        /// The CA directory.
        path: PathBuf,
        /// The cause.
        cause: String,
    },
    /// The authority belongs to another cluster.
    #[error("the authority in {} belongs to cluster {found}, but the nodes belong to cluster {expected}", path.display())]
    OtherCluster {
        /// The CA directory.
        path: PathBuf,
        /// The cluster of the authority.
        found: String,
        /// The cluster of the nodes.
        expected: String,
    },
    /// The name of the user cannot be part of a certificate.
    #[error(transparent)]
    UserName(crate::IdentityError),
    /// A file's path leads out of the directory.
    #[error("the node sent the file path {path:?}, which leads outside the output directory")]
    Path {
        /// The path.
        path: String,
    },
}

/// A cluster's certificate authority, as `raftkv init` wrote it: `ca.crt` and `ca.key` in one
/// directory.
pub struct CertificateAuthority(AuthorityDirectory);

impl CertificateAuthority {
    /// Reads the authority from its directory.
    ///
    /// # Errors
    /// Fails if a file cannot be read or does not contain a CA.
    pub fn load(directory: &Path) -> Result<CertificateAuthority, NodeDirectoryError> {
        AuthorityDirectory::load(directory).map(CertificateAuthority)
    }

    /// Writes the directory of node `node`, ready to copy to its machine and to start from.
    ///
    /// # Errors
    /// See [`NodeDirectoryError`].
    pub fn write_node_directory(&self, out: &Path, node: u64, config: &NodeConfig) -> Result<(), NodeDirectoryError> {
        self.write_directory(out, node, config, None)
    }

    /// Like [`write_node_directory`](CertificateAuthority::write_node_directory), with a
    /// certificate for the node's HTTPS port, at this host name or address.
    ///
    /// # Errors
    /// See [`NodeDirectoryError`].
    pub fn write_https_node_directory(
        &self,
        out: &Path,
        node: u64,
        config: &NodeConfig,
        host: &str,
    ) -> Result<(), NodeDirectoryError> {
        self.write_directory(out, node, config, Some(host))
    }

    /// Writes a directory for the user `name`: `ca.crt`, `client.crt` and `client.key`.
    ///
    /// # Errors
    /// See [`NodeDirectoryError`].
    pub fn write_client_directory(&self, out: &Path, name: &str) -> Result<(), NodeDirectoryError> {
        Identity::client(self.0.current().cluster().clone(), name).map_err(NodeDirectoryError::UserName)?;
        check_absent(out)?;
        let error = |source| NodeDirectoryError::Io { operation: "create", path: out.to_owned(), source };
        let directory = NewDirectory::begin(out).map_err(error)?;
        let folder = directory.unfinished();
        write_file(&folder.join("ca.crt"), &self.0.trusted_pem(), 0o644)?;
        self.write_certificate(&folder, "client", &Holder::Client(name.to_owned()))?;
        directory.finish().map_err(error)
    }

    fn write_directory(
        &self,
        out: &Path,
        node: u64,
        config: &NodeConfig,
        https_host: Option<&str>,
    ) -> Result<(), NodeDirectoryError> {
        let found = self.0.current().cluster().to_string();
        if found != config.cluster {
            let (path, expected) = (self.0.path().to_owned(), config.cluster.clone());
            return Err(NodeDirectoryError::OtherCluster { path, found, expected });
        }
        check_absent(out)?;
        let error = |source| NodeDirectoryError::Io { operation: "create", path: out.to_owned(), source };
        let directory = NewDirectory::begin(out).map_err(error)?;
        self.write_all(&directory.unfinished(), node, config, https_host)?;
        directory.finish().map_err(error)
    }

    fn write_all(
        &self,
        folder: &Path,
        node: u64,
        config: &NodeConfig,
        https_host: Option<&str>,
    ) -> Result<(), NodeDirectoryError> {
        write_file(&folder.join("ca.crt"), &self.0.trusted_pem(), 0o644)?;
        self.write_certificate(folder, "node", &Holder::Node(NodeId(node)))?;
        if let Some(host) = https_host {
            self.write_certificate(folder, "api", &Holder::https(host))?;
        }
        for (path, text) in &config.files {
            let relative = Path::new(path);
            if !relative.components().all(|part| matches!(part, Component::Normal(_))) {
                return Err(NodeDirectoryError::Path { path: path.clone() });
            }
            let parent = relative.parent().filter(|parent| !parent.as_os_str().is_empty());
            if let Some(parent) = parent.map(|parent| folder.join(parent)).filter(|parent| !parent.exists()) {
                make_directory(&parent)?;
            }
            write_file(&folder.join(relative), text, 0o644)?;
        }
        Ok(())
    }

    fn write_certificate(&self, folder: &Path, name: &str, holder: &Holder) -> Result<(), NodeDirectoryError> {
        let validity = self.0.validity_for(holder, LEAF_VALIDITY).ok_or_else(|| NodeDirectoryError::Authority {
            path: self.0.path().to_owned(),
            cause:
                "according to this machine's clock, the CA certificate is not valid yet or has expired; check the clock"
                    .to_owned(),
        })?;
        let issued = self.0.signer_for(holder).issue(holder, validity);
        let issued = issued.map_err(|cause| unusable(self.0.path(), &cause))?;
        write_file(&folder.join(format!("{name}.crt")), &issued.certificate_pem, 0o644)?;
        write_file(&folder.join(format!("{name}.key")), &issued.key_pem, 0o600)
    }
}

/// Checks that a node's directory can be created at `out`.
///
/// # Errors
/// [`NodeDirectoryError::Exists`] if `out` exists and is not an empty directory.
pub fn check_absent(out: &Path) -> Result<(), NodeDirectoryError> {
    match NewDirectory::is_free(out) {
        Ok(true) => Ok(()),
        Ok(false) | Err(_) => Err(NodeDirectoryError::Exists { path: out.to_owned() }),
    }
}

/// Completes or removes the files that a killed command left at `out`.
///
/// # Errors
/// Fails if that command is still running, or if the directory cannot be changed.
pub fn clean_up(out: &Path) -> Result<(), NodeDirectoryError> {
    let cleaned = NewDirectory::clean_up(out);
    cleaned.map(drop).map_err(|source| NodeDirectoryError::Io { operation: "clean up", path: out.to_owned(), source })
}

fn make_directory(path: &Path) -> Result<(), NodeDirectoryError> {
    let made = fs::DirBuilder::new().mode(0o700).create(path);
    made.map_err(|source| NodeDirectoryError::Io { operation: "create", path: path.to_owned(), source })
}

fn write_file(path: &Path, text: &str, mode: u32) -> Result<(), NodeDirectoryError> {
    let write = || {
        let mut file = fs::OpenOptions::new().write(true).create_new(true).mode(mode).open(path)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()
    };
    write().map_err(|source| NodeDirectoryError::Io { operation: "write", path: path.to_owned(), source })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Authority;

    fn authority(folder: &Path) -> CertificateAuthority {
        let created = Authority::create(&"test".parse().unwrap(), crate::Algorithm::default()).unwrap();
        fs::write(folder.join("ca.crt"), created.certificate_pem()).unwrap();
        fs::write(folder.join("ca.key"), created.key_pem()).unwrap();
        CertificateAuthority::load(folder).unwrap()
    }

    fn config(files: &[(&str, &str)]) -> NodeConfig {
        let files = files.iter().map(|(path, text)| ((*path).to_owned(), (*text).to_owned())).collect();
        NodeConfig { cluster: "test".to_owned(), files }
    }

    #[test]
    fn directory_has_certificates_and_the_files_of_the_cluster() {
        let folder = tempfile::tempdir().unwrap();
        let authority = authority(folder.path());
        let out = folder.path().join("new/n4");
        authority.write_node_directory(&out, 4, &config(&[("raftkv.toml", "x"), ("data/FIRST_START", "y")])).unwrap();
        for name in ["ca.crt", "node.crt", "node.key", "raftkv.toml", "data/FIRST_START"] {
            assert!(out.join(name).is_file(), "{name}");
        }
        let error = authority.write_node_directory(&out, 4, &config(&[])).unwrap_err();
        assert!(matches!(error, NodeDirectoryError::Exists { .. }), "{error}");
        // A mount point, for instance.
        let empty = folder.path().join("empty");
        fs::create_dir(&empty).unwrap();
        authority.write_https_node_directory(&empty, 4, &config(&[]), "10.0.0.4").unwrap();
        assert!(empty.join("node.key").is_file() && empty.join("api.key").is_file());
    }

    #[test]
    fn a_user_gets_a_certificate_with_the_name() {
        let folder = tempfile::tempdir().unwrap();
        let authority = authority(folder.path());
        let out = folder.path().join("ann");
        let error = authority.write_client_directory(&out, "ann\n").unwrap_err();
        assert!(error.to_string().contains("control characters") && !out.exists(), "{error}");
        authority.write_client_directory(&out, "ann").unwrap();
        let read = |name| fs::read_to_string(out.join(name)).unwrap();
        let certificate = crate::Certificate::first(&read("client.crt")).unwrap();
        assert_eq!(certificate.holder(), Some(Holder::Client("ann".to_owned())));
        assert_eq!(crate::PrivateKey::from_pem(&read("client.key")).unwrap().public(), certificate.key());
        assert_eq!(read("ca.crt"), authority.0.trusted_pem());
    }

    #[test]
    fn nothing_is_written_outside_and_nothing_is_left_behind() {
        let folder = tempfile::tempdir().unwrap();
        let authority = authority(folder.path());
        for path in ["../escaped", "/tmp/escaped", "a/../../escaped"] {
            let error = authority.write_node_directory(&folder.path().join("out"), 4, &config(&[(path, "x")]));
            assert!(matches!(error.unwrap_err(), NodeDirectoryError::Path { .. }), "{path}");
        }
        let other = NodeConfig { cluster: "other".to_owned(), files: Vec::new() };
        let error = authority.write_node_directory(&folder.path().join("out"), 4, &other).unwrap_err();
        assert!(error.to_string().contains("cluster test"), "{error}");
        assert_eq!(fs::read_dir(folder.path()).unwrap().count(), 2, "the authority's two files");
    }

    #[test]
    fn missing_authority_names_the_file() {
        let error = CertificateAuthority::load(Path::new("/nonexistent")).err().unwrap();
        assert!(error.to_string().contains("/nonexistent/ca.crt"), "{error}");
    }
}
