//! The threads of a node. Each thread owns its data and receives its work through a channel.

pub(crate) mod apply;
pub(crate) mod disk;
pub(crate) mod driver;
pub(crate) mod log;
pub(crate) mod reads;
pub(crate) mod space;
