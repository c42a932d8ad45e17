//! The APIs through which clients reach a node.
//!
//! Each API identifies its clients, translates their requests, and passes them to the
//! [pipeline](crate::service::pipeline). Scans and watches write to a sink that the API provides.

pub(crate) mod diagnostics;
pub(crate) mod etcd;
mod folders;
pub mod fuzzing;
pub(crate) mod http;
mod leaderless;
pub(crate) mod operations;
pub(crate) mod quic;
pub(crate) mod status_page;
mod streaming;
mod subtasks;
