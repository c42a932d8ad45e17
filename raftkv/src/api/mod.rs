//! The APIs through which clients reach a node.
//!
//! Each API translates between its protocol and the [service](replica::internal::service), and leaves the
//! meaning of a request to the service. Streaming responses are produced by
//! [`scans`](crate::service::scans) and [`watches`](crate::node::threads::watches), which write to a sink
//! that the API provides.

pub(crate) mod etcd;
pub mod fuzzing;
pub(crate) mod http;
mod leaderless;
mod memory_budget;
pub(crate) mod operations;
pub(crate) mod quic;
pub(crate) mod status_page;
mod streaming;
mod subtasks;
pub(crate) mod watches;
