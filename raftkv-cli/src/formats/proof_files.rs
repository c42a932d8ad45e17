//! Reads and writes the audit files: receipts, keys, checkpoints and evidence.

use crate::failure::{Code, Failure};
use crate::process::source;
use client::proof::ProofError;
use encoding_rs::UTF_8;
use pki::atomic_file::AtomicFile;
use std::fmt::Display;
use std::io::{Read, Write};
use std::path::Path;
use std::str::FromStr;

/// The maximum file size. It is enough for the keys of five thousand memberships with seven voters
/// each.
const BYTES_MAX: u64 = 64 << 20;

/// Reads a file in UTF-8, or in UTF-16 with a byte order mark.
pub(crate) fn read<T: FromStr<Err = ProofError>>(path: &Path) -> Result<T, Failure> {
    let mut bytes = Vec::new();
    let read = source::open(path)?.take(BYTES_MAX + 1).read_to_end(&mut bytes);
    if read.map_err(|cause| Failure::named_file(path, &cause))? as u64 > BYTES_MAX {
        return Err(Failure::usage(format!("{} is too large: the limit is {BYTES_MAX} bytes", path.display()))
            .with_next("give a file that raftkv-cli has written"));
    }
    let (text, ..) = UTF_8.decode(&bytes);
    // Mail and web pages turn spaces into no-break spaces.
    text.replace('\u{a0}', " ").parse().map_err(|cause| {
        let failure = invalid(path.display(), &cause);
        let next = "the file is not UTF-8 text; save it as UTF-8 if an editor has converted it, or get another copy";
        if text.contains(['\0', char::REPLACEMENT_CHARACTER]) { failure.with_next(next) } else { failure }
    })
}

/// Writes the content and publishes the file.
pub(crate) fn write(mut file: AtomicFile, path: &Path, content: &impl Display) -> Result<(), Failure> {
    let written = file.write_all(content.to_string().as_bytes()).and_then(|()| file.publish());
    written.map_err(|cause| Failure::named_file(path, &cause))
}

/// Creates the file early, so that a wrong path is reported before any work is done.
pub(crate) fn create(path: &Path) -> Result<AtomicFile, Failure> {
    if path == Path::new("-") {
        return Err(Failure::usage("this file cannot be written to standard output").with_next("give a file name"));
    }
    AtomicFile::create(path).map_err(|cause| Failure::named_file(path, &cause))
}

/// Returns whether a membership change could explain the error. After voters have left, a real
/// majority has too few signatures for the older keys.
pub(crate) fn may_need_newer_keys(cause: &ProofError) -> bool {
    matches!(cause, ProofError::UnknownMembership { .. } | ProofError::TooFewSignatures { .. })
}

/// Returns the failure for an item that fails verification.
pub(crate) fn invalid(what: impl Display, cause: &ProofError) -> Failure {
    let next = if may_need_newer_keys(cause) {
        "raftkv-cli receipt keys --trust KEYS > NEW-KEYS, if the members have changed; otherwise do not trust the data"
    } else if matches!(cause, ProofError::OtherCluster { .. }) {
        "--trust with the keys of that cluster"
    } else if matches!(cause, ProofError::OtherKind { .. }) {
        "check that each argument names the right file; if the arguments are correct, the file is damaged"
    } else {
        "get another copy; do not rely on this copy"
    };
    Failure::new(Code::Corruption, format!("{what}: {cause}")).with_next(next)
}
