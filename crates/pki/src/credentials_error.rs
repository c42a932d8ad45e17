//! The reasons why a program's certificate or key cannot be used.

use crate::certificate::Certificate;
use crate::identity::IdentityError;
use std::io;
use std::path::{Path, PathBuf};

/// Why credentials cannot be used. Each message names the file and the next step.
#[derive(Debug, thiserror::Error)]
pub enum CredentialsError {
    /// The file does not exist.
    #[error("{}: no such file; check the path", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
    },
    /// The file exists but cannot be read.
    #[error("{}: cannot be read: {cause}; {}", path.display(), next_step(cause))]
    Unreadable {
        /// The file.
        path: PathBuf,
        /// The operating system's error.
        cause: io::Error,
    },
    /// The file is not PEM, has the wrong kind of block, or holds an encrypted key.
    #[error("{}: {}", path.display(), missing_block(path, expected))]
    NotPem {
        /// The file.
        path: PathBuf,
        /// The expected kind of block.
        expected: &'static str,
    },
    /// The file is PEM, but its contents do not parse or are not supported.
    #[error("{}: cannot be used: {detail}; issue it again", path.display())]
    Malformed {
        /// The file.
        path: PathBuf,
        /// The error in its contents.
        detail: String,
    },
    /// The key and the certificate do not belong together.
    #[error("{}: this key does not belong to the certificate {}; use the key and the certificate that were issued together", key.display(), certificate.display())]
    KeyMismatch {
        /// The key's file.
        key: PathBuf,
        /// The certificate's file.
        certificate: PathBuf,
    },
    /// The certificate was signed by another authority.
    #[error("{}: not issued by the authority in {}; the files belong to different clusters, or the CA was replaced; {}", path.display(), authority.display(), after_other_authority(path, authority))]
    OtherAuthority {
        /// The certificate's file.
        path: PathBuf,
        /// The authority's file.
        authority: PathBuf,
    },
    /// The certificate has expired.
    #[error("{}: the certificate has expired, or this machine's clock is ahead; if the clock is right, {}", path.display(), after_expiry(path))]
    Expired {
        /// The certificate's file.
        path: PathBuf,
    },
    /// The certificate is not valid yet.
    #[error("{}: the certificate is not valid yet; check this machine's clock", path.display())]
    NotYetValid {
        /// The certificate's file.
        path: PathBuf,
    },
    /// The certificate has no valid identity.
    #[error("{}: {cause}; issue it again with this cluster's authority", path.display())]
    Identity {
        /// The certificate's file.
        path: PathBuf,
        /// The error in its identity.
        cause: IdentityError,
    },
}

fn after_other_authority(path: &Path, authority: &Path) -> String {
    if is_from_outside_ca(path) || is_from_outside_ca(authority) {
        return "get a certificate from a CA in that file, and append any intermediate CAs to it".to_owned();
    }
    format!("if the CA was replaced, run: raftkv-cli cert renew --ca DIR --dir {}", quoted(folder_of(path)))
}

fn after_expiry(path: &Path) -> String {
    if is_from_outside_ca(path) {
        return "replace the file with a new certificate from the CA that issued it".to_owned();
    }
    format!(
        "renew the certificate on the machine that has the CA key: raftkv-cli cert renew --ca DIR --dir {} --trust-clock",
        quoted(folder_of(path))
    )
}

/// Reads the file again, because users of `raftkv-client` may name every field of a variant.
fn is_from_outside_ca(path: &Path) -> bool {
    let text = crate::small_file::read_to_string(path).unwrap_or_default();
    Certificate::first(&text).is_some_and(|certificate| certificate.is_from_outside_ca())
}

fn missing_block(path: &Path, expected: &str) -> String {
    if expected != "PRIVATE KEY" {
        return format!("not PEM: expected a block \"BEGIN {expected}\"; check that the file is the right one");
    }
    format!(
        "contains no unencrypted private key in PEM; check that the file is the right one, and if the key is \
         encrypted, decrypt it: openssl pkey -in {} -out NEW-FILE",
        quoted(path)
    )
}

/// Quotes a path for a command that the user may copy into a shell.
fn quoted(path: &Path) -> String {
    shell_words::quote(&path.to_string_lossy()).into_owned()
}

fn folder_of(path: &Path) -> &Path {
    path.parent().filter(|folder| !folder.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

fn next_step(cause: &std::io::Error) -> &'static str {
    if crate::small_file::is_too_large(cause) { "check the path" } else { "check its owner and mode" }
}
