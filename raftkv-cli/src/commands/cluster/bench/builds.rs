//! Warns when a development build takes part in a measurement.

use crate::output;
use client::Client;
use std::time::Duration;

/// The suffix of the version that a development build of the server reports.
const DEVELOPMENT_SUFFIX: &str = "+dev";
/// The timeout of the status request. An unreachable cluster must not delay the measurement, which
/// reports that problem itself.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// Warns if this program, or the node that `client` uses, is a development build.
pub(super) async fn warn_if_unoptimized(client: &Client) {
    let status = tokio::time::timeout(STATUS_TIMEOUT, client.status()).await;
    let is_node_unoptimized = matches!(status, Ok(Ok(status)) if status.version.ends_with(DEVELOPMENT_SUFFIX));
    let subject = match (cfg!(debug_assertions), is_node_unoptimized) {
        (false, false) => return,
        (true, false) => "raftkv-cli is a development build",
        (false, true) => "the server is a development build",
        (true, true) => "raftkv-cli and the server are development builds",
    };
    output::print_stderr(&format!(
        "warning: {subject}, so the results are too slow; measure the binaries that `make build` produces"
    ));
}
