//! The APIs through which clients reach a node.
//!
//! Each API identifies its clients, translates their requests, and passes them to the
//! [gate](crate::service::gate). Scans and watches write to a sink that the API provides.

pub(crate) mod etcd;
pub mod fuzzing;
pub(crate) mod http;
pub(crate) mod quic;
pub(crate) mod status_page;
mod subtasks;
