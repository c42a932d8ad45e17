//! The client protocol: a client's connection, and the port on which a node serves clients.

pub(crate) mod activity;
pub(crate) mod admin;
pub(crate) mod codec;
pub(crate) mod connection;
pub(crate) mod counting;
pub(crate) mod enrolment;
pub(crate) mod link_check;
pub(crate) mod listener;
pub(crate) mod relay;
pub(crate) mod renewal;
pub(crate) mod requests;
pub(crate) mod response_stream;
pub(crate) mod watch;
pub(crate) mod watch_stream;
