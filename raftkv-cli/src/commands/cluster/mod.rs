//! Commands that inspect and administer a cluster.

pub(crate) mod audit;
pub(crate) mod bench;
pub(crate) mod cert;
pub(crate) mod dashboard;
pub(crate) mod doctor;
pub(crate) mod leader;
pub(crate) mod log_level;
pub(crate) mod member;
pub(crate) mod receipt;
pub(crate) mod settings;
pub(crate) mod snapshot;
pub(crate) mod status;
pub(crate) mod version;
