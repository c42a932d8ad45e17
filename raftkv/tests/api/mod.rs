//! Tests the requests of clients, over raftkv's own protocol and over HTTPS.

mod compaction;
mod exactly_once;
mod examples;
mod http_api;
mod http_limits;
mod large_requests;
mod leases_and_locks;
mod openapi;
mod requests;
mod space;
mod stale_reads;
pub(crate) mod streaming;
mod watches;
