//! The threads of a node. Each worker owns its data and receives its jobs through a queue.

pub(crate) mod apply;
pub(crate) mod disk;
pub(crate) mod driver;
pub(crate) mod file_check;
pub(crate) mod log;
pub(crate) mod reads;
pub(crate) mod scrub;
pub(crate) mod space;
pub(crate) mod watches;
pub(crate) mod worker;
