//! Checks of our parsers on arbitrary input.
//!
//! Each module has a function `check`, which panics if a parser misbehaves on an input, and a
//! function `samples` with valid inputs to start from. `make fuzz` runs the checks under libFuzzer.
//! The tests run the checks on seeded mutations of the samples.
//!
//! Where a format has checksums, the check first corrects the checksums in the input. Otherwise
//! nearly every input would be rejected before it reaches the parser.

pub mod authorities;
pub mod backups;
pub mod commands;
pub mod etcd_snapshots;
pub mod frames;
pub mod imports;
pub mod log_records;
pub mod receipts;
mod state;
pub mod transactions;

use std::path::PathBuf;

/// Writes the samples into the directory that `RAFTKV_FUZZ_CORPUS` names, if it is set.
///
/// # Panics
/// Panics if the samples cannot be written.
pub fn seed_corpus(samples: Vec<Vec<u8>>) {
    let Some(corpus) = std::env::var_os("RAFTKV_FUZZ_CORPUS").map(PathBuf::from) else { return };
    for (number, sample) in samples.iter().enumerate() {
        let path = corpus.join(format!("sample-{number}"));
        std::fs::write(&path, sample).unwrap_or_else(|error| panic!("cannot write {}: {error}", path.display()));
    }
}

#[cfg(test)]
mod tests;
