//! Recovers the data directory, and recognizes that it has lost data.

pub mod data_loss;
pub mod divergence;
pub mod incarnation;
pub mod peers;
pub mod pod;
pub mod recovery;
