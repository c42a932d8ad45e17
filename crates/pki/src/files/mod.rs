//! The directories that hold the files of a CA or a node. The server and the CLI share this code.

pub mod atomic_file;
pub mod authority_directory;
pub(crate) mod new_directory;
pub(crate) mod new_folder;
pub(crate) mod node_directory;
pub mod small_file;
