//! The identity of the history that a backup belongs to (`docs/decisions/0044-catalog.md`).

use crate::encryption;
use crate::error::ReadError;
use crate::format::Header;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::io::{BufRead, BufReader, Read};

/// Identifies a history and its origin. The ID zero stands for any history from before format 8.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// The ID of the history.
    pub id: u64,
    /// The newest revision when the history got its ID.
    pub identified_at: u64,
    /// The history from which it was restored or recovered.
    pub parent: Option<u64>,
    /// Its oldest ancestor, or the history itself.
    pub root: u64,
}

impl Lineage {
    /// Reads the start of a snapshot file. It needs no key, so it trusts the header of an encrypted file.
    ///
    /// # Errors
    /// Fails if the input cannot be read, or is not a snapshot.
    pub fn of_snapshot(input: impl Read) -> Result<Lineage, ReadError> {
        let mut input = BufReader::new(input);
        if encryption::is_encrypted(input.fill_buf()?) {
            Lineage::parse(&encryption::label(input)?)
        } else {
            Ok(Header::read(&mut input)?.lineage())
        }
    }

    /// Reads the text that `to_string` returns. Empty text comes from an older version.
    ///
    /// # Errors
    /// Fails for any other text.
    pub fn parse(text: &str) -> Result<Lineage, ReadError> {
        if text.is_empty() {
            return Ok(Lineage::default());
        }
        serde_json::from_str(text).map_err(|_| ReadError::damaged("in the identity of its history"))
    }

    /// Whether a backup with the lineage `earlier` can belong to this history, if it has reached this revision.
    #[must_use]
    pub fn continues(&self, earlier: &Lineage, revision: u64) -> bool {
        self.parent == earlier.parent && (self.id == earlier.id || (earlier.id == 0 && revision <= self.identified_at))
    }
}

impl fmt::Display for Lineage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&serde_json::to_string(self).map_err(|_| fmt::Error)?)
    }
}
