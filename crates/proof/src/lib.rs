//! The data that a cluster signs, and the code to verify it (`docs/decisions/0017-audit.md`).
//!
//! This crate does no I/O and needs no cluster. To check a receipt:
//!
//! ```no_run
//! # fn check() -> Result<(), Box<dyn std::error::Error>> {
//! use raftkv_proof::{Receipt, Trust};
//!
//! let trust: Trust = std::fs::read_to_string("cluster.keys")?.parse()?;
//! let receipt: Receipt = std::fs::read_to_string("color.receipt")?.parse()?;
//! let (attestation, _signers) = receipt.verify(&trust)?;
//! assert!(attestation.key == "color" && attestation.has_value(b"green"));
//! # Ok(())
//! # }
//! ```
//!
//! The proofs make a cluster tamper-evident and its voters accountable. They do not prevent
//! tampering: whoever holds a majority of the keys can sign anything.

#![forbid(unsafe_code)]

mod checkpoint;
mod error;
mod key;
mod key_set;
mod leaf;
mod receipt;
mod text;
pub mod tree;
mod trust;
mod vote;

pub use checkpoint::{Checkpoint, Cosignature, Signer};
pub use error::ProofError;
pub use key::{PUBLIC_KEY_BYTES, SEED_BYTES, SigningKey};
pub use key_set::{Endorsement, KeySet, MemberKey, MemberSignature};
pub use leaf::{Attestation, EntryKind, LeafWriter};
pub use receipt::Receipt;
pub use trust::Trust;
pub use vote::{Certificate, DoubleVote, Election, SignedVote, Tally, Vote, VoteCollector};
