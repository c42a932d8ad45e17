//! The rows of the state: their encoding, and the parts of them that are also kept in memory.

pub(crate) mod access;
pub(crate) mod counts;
pub(crate) mod cut_over;
pub(crate) mod history;
pub(crate) mod layout;
pub(crate) mod lease;
pub(crate) mod meta;
pub(crate) mod restrictions;
pub(crate) mod session;
pub(crate) mod stored_response;
pub(crate) mod thresholds;
pub(crate) mod times;
pub(crate) mod usage;
