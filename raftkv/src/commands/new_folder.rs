//! A private folder that a failed command does not leave behind.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// Dropping it removes the folders that it has created, if they are empty.
pub(super) struct NewFolder(Vec<PathBuf>);

impl NewFolder {
    /// Creates the folder and its parents, unless they exist.
    pub(super) fn create(path: &Path) -> io::Result<NewFolder> {
        let missing = NewFolder(path.ancestors().take_while(|it| !it.exists()).map(Path::to_owned).collect());
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        Ok(missing)
    }
}

impl Drop for NewFolder {
    fn drop(&mut self) {
        for folder in &self.0 {
            let _in_use = fs::remove_dir(folder);
        }
    }
}
