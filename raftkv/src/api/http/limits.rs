//! The limits of the HTTPS port.
//!
//! | limit | when it is exceeded |
//! |---|---|
//! | the shared limit on connections | 503 except for probes, or the connection is closed |
//! | [`HANDSHAKE_TIMEOUT`], [`HEADER_TIMEOUT`] | the connection is closed |
//! | [`HEADER_BYTES_MAX`]; 100 fields over HTTP/1.1 | 431; 414 for a URI above 65,534 bytes |
//! | [`STREAMS_MAX`] | a new request waits in the client, or is rejected |
//! | `cluster.value_bytes_max`, [`JSON_BYTES_MAX`] | 413, before the body is read |
//! | [`BODY_TIMEOUT`] | 408 |
//! | the memory budget for requests | new bodies wait until memory is available; 503 if too many wait |
//! | the memory budget for watch events | watches wait, and connections that are not read are closed |
//! | the memory budget for responses | 503 |
//! | [`WRITE_TIMEOUT`] | the connection is closed |
//! | [`CALL_TIMEOUT`](crate::service::gate::CALL_TIMEOUT) | 503; 504 if the outcome is unknown |
//! | the shared limits on event streams, watches and health checks | 503 |
//! | [`STATUS_TIMEOUT`] | the member is shown without a status |
//! | [`LOG_ENTRIES_MAX`], [`LOG_BYTES_MAX`] | older entries are omitted |
//! | [`LOAD_TIMEOUT`], [`FOLDERS_MAX`] | the member is named as missing; smaller folders are omitted |
//! | [`GRACE`] | the connection is closed |
//!
//! Each row has a test in `connection::listener`, `connection::slow_readers` or `body`. Tests that
//! need a cluster are in `http_limits.rs` and `http_api.rs` under `raftkv/tests/`.

use std::time::Duration;

/// How long a connection beyond its caller's share may last. That is enough for a probe or an error.
pub(super) const EXCESS_TIME_MAX: Duration = Duration::from_secs(3);
/// The time allowed for the TLS handshake.
pub(super) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The time allowed for the header of a request, and for the next request on an HTTP/1.1
/// connection. An HTTP/2 client may be silent for this long, and is pinged in the meantime.
pub(super) const HEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of a request header.
pub(super) const HEADER_BYTES_MAX: usize = 128 << 10;
/// The maximum number of concurrent requests on one HTTP/2 connection. A gRPC client uses one
/// connection for everything, and calls that wait for a lock must not block the call that releases
/// it.
pub(super) const STREAMS_MAX: u32 = 5120;
/// The maximum size of a JSON request. Base64 makes its values up to a third longer.
pub(super) const JSON_BYTES_MAX: u64 = 48 << 20;
/// The time allowed for the body of a request.
pub(super) const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a client may go without reading any of a pending response.
pub(super) const WRITE_TIMEOUT: Duration = Duration::from_secs(60);
/// The time allowed for another member to report its status.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// The time allowed for another member to measure its load, which takes a second.
pub(super) const LOAD_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of folders in one response.
pub(super) const FOLDERS_MAX: usize = 1000;
/// The maximum number of log entries in one response.
pub(super) const LOG_ENTRIES_MAX: u64 = 500;
/// The approximate maximum number of log bytes that are read for one response.
pub(super) const LOG_BYTES_MAX: usize = 4 << 20;
/// How long requests in progress may take when the node shuts down.
pub(super) const GRACE: Duration = crate::service::draining::DRAIN_TIME_MAX;
