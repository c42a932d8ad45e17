//! Runs the watches of all APIs (`replica/src/serving/watch/task.rs`).

use super::Pipeline;
use crate::node::watch_event::SharedEvent;
use replica::internal::access::Requester;
use replica::internal::watch::{Watch, WatchSink};
use transport::proto::client as wire;

impl Pipeline {
    /// Starts a watch in a task of its own.
    pub(crate) fn watch(
        &self,
        requester: Requester<'_>,
        request: wire::WatchRequest,
        sink: impl WatchSink<SharedEvent>,
    ) {
        self.node.runtime.spawn(self.serve_watch(requester, request, sink));
    }

    /// Returns a future that serves a watch until it ends. The caller must keep polling that future even
    /// while the client does not read, because it may hold resources that other watches wait for.
    pub(crate) fn serve_watch<S: WatchSink<SharedEvent>>(
        &self,
        requester: Requester<'_>,
        request: wire::WatchRequest,
        mut sink: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        let (pipeline, watch) = (self.clone(), Watch::new(&self.service, requester, &request));
        async move {
            let refused = match watch {
                Ok(mut watch) => {
                    let refused = watch.serve(&mut sink).await;
                    refused.inspect(|refused| pipeline.log_if_denied(watch.user(), "watch", refused))
                }
                Err(refused) => Some(refused),
            };
            // Without an error, dropping the sink aborts the stream.
            if let Some(refused) = refused {
                Box::pin(sink.refuse(*refused)).await;
            }
        }
    }
}
