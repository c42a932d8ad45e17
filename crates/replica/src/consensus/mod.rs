//! Runs the Raft core: the driver, the workers that write and apply its log, and the graceful shutdown.

pub mod apply_worker;
pub mod driver;
pub mod log_worker;
pub mod shared_state;
pub mod shutdown;
