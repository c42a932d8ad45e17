//! The handlers of the HTTPS API, with one file for each group of routes.

pub(crate) mod cluster;
pub(crate) mod etcd_json;
pub(crate) mod health;
pub(crate) mod keys;
pub(crate) mod leases;
pub(crate) mod node;
pub(crate) mod ranges;
pub(crate) mod sessions;
pub(crate) mod times;
pub(crate) mod transactions;
pub(crate) mod usage;
pub(crate) mod watches;
