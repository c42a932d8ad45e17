//! Decides which node receives a request, and whether a failed request may be sent again.

pub mod clock;
pub(crate) mod dial;
pub mod directory;
pub(crate) mod endpoint;
pub(crate) mod find_leader;
pub(crate) mod limits;
pub(crate) mod nearest;
pub mod policy;
pub mod route;
pub(crate) mod writing;
