//! The ways into a node for its clients.
//!
//! A door translates between its protocol and the [service](replica::service), and decides nothing
//! about what a request means. Answers that stream are written by [`scans`](crate::scans) and
//! [`watches`](crate::watches), to whatever the door gives them.

pub(crate) mod caller;
pub(crate) mod etcd;
pub(crate) mod http;
mod leaderless;
mod parts;
pub(crate) mod quic;
mod room;
