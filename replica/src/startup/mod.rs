//! Recovers the data directory, and records what the next start must know.

pub mod data_loss;
pub mod incarnation;
pub mod peers;
pub mod recovery;
pub mod shutdown_note;
