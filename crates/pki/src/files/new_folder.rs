//! A private directory that is removed again if the command that created it fails and leaves it
//! empty.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

/// A guard for newly created directories. Dropping it removes them if they are empty.
#[derive(Debug)]
pub struct NewFolder(Vec<PathBuf>);

impl NewFolder {
    /// Creates the directory and its parents, unless they exist.
    pub fn create(path: &Path) -> io::Result<NewFolder> {
        let missing = NewFolder::missing(path);
        DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        Ok(missing)
    }

    /// Records which directories of `path` are missing, for a caller that creates them itself.
    pub(crate) fn missing(path: &Path) -> NewFolder {
        NewFolder(path.ancestors().take_while(|it| !it.exists()).map(Path::to_owned).collect())
    }
}

impl Drop for NewFolder {
    fn drop(&mut self) {
        for folder in &self.0 {
            let _in_use = fs::remove_dir(folder);
        }
    }
}
