//! Errors from reading a snapshot file.

use std::io;
use std::path::PathBuf;

/// The reason why a snapshot file cannot be read. The caller adds the file name to the message.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Reading failed.
    #[error("{0}")]
    Io(io::Error),
    /// The file is not a snapshot.
    #[error("not a raftkv snapshot; {hint}")]
    Foreign {
        /// The next step for the user.
        hint: &'static str,
    },
    /// The file has a newer format version.
    #[error("it was written by a newer version of raftkv, or its first line is damaged; use the version that wrote it")]
    Newer,
    /// The file is truncated.
    #[error("the file is truncated; copy it again, or use another backup")]
    Truncated,
    /// The file differs from what was written.
    #[error("the file is damaged or was altered ({place}); copy it again, or use another backup")]
    Damaged {
        /// The location of the damage.
        place: String,
    },
    /// The file is encrypted, and no key was given.
    #[error("it is encrypted; pass the secret key with --identity FILE")]
    Encrypted,
    /// The key cannot be used.
    #[error("cannot decrypt it with {}: {problem}", path.display())]
    Identity {
        /// The identity file.
        path: PathBuf,
        /// The reason why the key cannot be used.
        problem: String,
    },
    /// An unpacked file cannot be written.
    #[error("cannot write {}: {source}; use a writable directory with enough free disk space", path.display())]
    Unpack {
        /// The file that cannot be written.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
}

impl ReadError {
    /// Whether the contents of the file are at fault.
    #[must_use]
    pub fn is_damage(&self) -> bool {
        matches!(self, ReadError::Foreign { .. } | ReadError::Newer | ReadError::Truncated | ReadError::Damaged { .. })
    }

    pub(crate) fn damaged(place: impl Into<String>) -> ReadError {
        ReadError::Damaged { place: place.into() }
    }
}

impl From<io::Error> for ReadError {
    fn from(error: io::Error) -> ReadError {
        if error.kind() == io::ErrorKind::UnexpectedEof {
            ReadError::Truncated
        } else if error.kind() == io::ErrorKind::InvalidData {
            ReadError::damaged("a part of the file cannot be decrypted, or the end is missing")
        } else {
            ReadError::Io(error)
        }
    }
}
