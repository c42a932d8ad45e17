//! Small files in the data directory, which record what the next start must know.

pub mod marker;
pub mod shutdown_note;
