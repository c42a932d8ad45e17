//! The small files that record what the next start must know, and the reserve of free space.

pub mod marker;
pub mod reserve;
pub mod shutdown_note;
