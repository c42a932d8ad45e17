//! Keeps a node whose state has diverged from starting again before it is repaired.

use crate::disk::marker::Marker;
use crate::errors::error::StartError;
use crate::errors::failure::Diverged;
use std::path::Path;
use std::sync::Arc;
use storage::wal::disk::Disk;

/// Checks the data directory at `path` for the marker of a divergence.
///
/// # Errors
/// When the marker exists, or cannot be read.
pub fn check_not_diverged(data_dir: Arc<dyn Disk>, path: &Path) -> Result<(), StartError> {
    match Marker::diverged(data_dir).read() {
        Ok(None) => Ok(()),
        Ok(Some(finding)) => Err(StartError::Diverged { path: path.to_owned(), cause: Diverged { finding } }),
        Err(source) => Err(StartError::Directory { path: path.to_owned(), source }),
    }
}
