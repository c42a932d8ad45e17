//! The shell's history: a file of lines in the user's state directory.
//!
//! Each line is appended when it is run, so closing the terminal loses nothing, and concurrent
//! shells do not overwrite each other's lines. Because values may be secrets, only the owner can
//! read the file, and a line that begins with a space is not stored.
//!
//! If the history cannot be read or written, the shell warns once and continues without it.

use super::completion::ShellHelper;
use crate::connection::contexts::create_private_directory;
use crate::output::print_stderr;
use rustyline::Editor;
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// The maximum size of the file, which the editor reads whole.
const BYTES_MAX: u64 = 64 << 20;

/// The history file, until an error makes it unusable.
pub(super) struct History {
    path: Option<PathBuf>,
}

impl History {
    /// Loads the history into the editor. Returns `None` if the file's location cannot be
    /// determined from the environment.
    pub(super) fn open(editor: &mut Editor<ShellHelper, FileHistory>) -> Option<History> {
        let path = path()?;
        let mut history = History { path: Some(path.clone()) };
        if let Err(cause) = create(&path).map_err(ReadlineError::Io).and_then(|()| editor.load_history(&path)) {
            history.disable(&cause);
        }
        Some(history)
    }

    /// Appends the lines that were added since the last call.
    pub(super) fn append_new(&mut self, editor: &mut Editor<ShellHelper, FileHistory>) {
        if let Some(path) = &self.path
            && let Err(cause) = editor.append_history(path)
        {
            self.disable(&cause);
        }
    }

    fn disable(&mut self, cause: &ReadlineError) {
        if let Some(path) = self.path.take() {
            print_stderr(&format!("{}: {cause}; the history is not saved", path.display()));
        }
    }
}

/// Creates the file so that only its owner can read it, before the editor can create it with other
/// permissions. Fails if the file exists and is too large.
fn create(path: &Path) -> io::Result<()> {
    if let Some(parent) = path.parent() {
        create_private_directory(parent)?;
    }
    if OpenOptions::new().create(true).append(true).mode(0o600).open(path)?.metadata()?.len() > BYTES_MAX {
        return Err(io::Error::other(format!("it is larger than the limit of {} MiB, so remove it", BYTES_MAX >> 20)));
    }
    Ok(())
}

fn path() -> Option<PathBuf> {
    let variable = |name| std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from);
    let state = variable("XDG_STATE_HOME").filter(|path| path.is_absolute());
    let state = state.or_else(|| variable("HOME").map(|home| home.join(".local/state")))?;
    Some(state.join("raftkv/history"))
}
