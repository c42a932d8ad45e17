//! The server's side of the [service](replica::serving::service): the steps through which the requests of
//! all APIs pass, and everything that only the process knows.

pub(crate) mod draining;
pub(crate) mod executor;
pub(crate) mod gate;
pub(crate) mod health;
pub(crate) mod host;
pub(crate) mod leader_wait;
pub(crate) mod listeners;
pub(crate) mod local_node;
pub(crate) mod long_reads;
pub(crate) mod passwords;
pub(crate) mod records;
pub(crate) mod settings;
pub(crate) mod sharing;
