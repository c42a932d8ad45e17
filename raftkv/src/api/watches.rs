//! Runs each watch in a task of its own (`replica/src/serving/watch/task.rs`).

use crate::service::ServerHost;
use replica::internal::access::Requester;
use replica::internal::service::Service;
use replica::internal::watch::{Watch, WatchSink};
use std::sync::Arc;
use transport::EncodedWatchEvent;
use transport::proto::client as wire;

/// Starts a watch.
pub(crate) fn run_watch(
    service: &Arc<Service<ServerHost>>,
    requester: Requester<'_>,
    request: wire::WatchRequest,
    mut sink: impl WatchSink<EncodedWatchEvent>,
) {
    let host = service.host().clone();
    let watch = Watch::new(service, requester, &request);
    service.host().runtime.spawn(async move {
        let refused = match watch {
            Ok(mut watch) => {
                let refused = watch.serve(&mut sink).await;
                refused.inspect(|refused| host.log_if_denied(watch.user(), "watch", refused))
            }
            Err(refused) => Some(refused),
        };
        // Without an error, dropping the sink aborts the stream.
        if let Some(refused) = refused {
            Box::pin(sink.refuse(*refused)).await;
        }
    });
}
