//! The public key infrastructure of a cluster: identities, keys, certificates and the certificate
//! authority (CA) that issues them (`docs/decisions/0014-certificates.md`).
//!
//! A certificate contains an [`Identity`], which names a cluster and one of its nodes or clients.
//! `raftkv-transport` checks that identity on every connection.

#![forbid(unsafe_code)]

mod authority;
mod certificate;
mod credentials_error;
mod crypto;
mod files;
mod identity;
pub mod invitation;
mod issue_time;
mod key;
mod lifetime;
mod process_description;
pub mod revocation;
pub mod revocation_list;
pub mod token;

pub use authority::{
    AUTHORITY_VALIDITY, Authority, BACKDATED_BY, Holder, IssuedCertificate, LEAF_VALIDITY, PkiError, Validity,
};
pub use certificate::{Certificate, may_sign};
pub use credentials_error::CredentialsError;
pub use crypto::{provider, without_bom};
pub use files::new_directory::{NewDirectory, UNFINISHED};
pub use files::new_folder::NewFolder;
pub use files::node_directory::{CertificateAuthority, NodeConfig, NodeDirectoryError, check_absent, clean_up};
pub use files::{atomic_file, authority_directory, small_file};
pub use identity::{ClusterId, FIRST_USER, Identity, IdentityError, Role, Subject};
pub use key::{Algorithm, PrivateKey, PublicKey};
pub use lifetime::{WARNING_PERIOD, check_lifetime};
pub use process_description::describe_holder;
