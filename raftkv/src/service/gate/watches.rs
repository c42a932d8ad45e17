//! Runs the watches of all APIs (`crates/replica/src/serving/watch/task.rs`).

use super::Ticket;
use crate::node::watch_event::SharedEvent;
use protocol::proto::client as wire;
use replica::serving::watch::WatchSink;

impl Ticket {
    /// Serves the watch for which this ticket was issued. The caller must keep polling the future even while the
    /// client does not read, because it may hold resources that other watches wait for.
    pub(crate) async fn serve_watch(self, request: wire::WatchRequest, mut sink: impl WatchSink<SharedEvent>) {
        // Without an error, dropping the sink aborts the stream.
        if let Err(refusal) = self.admitted.watch(request, &mut sink).await {
            Box::pin(sink.refuse(self.fail(refusal))).await;
        }
    }
}
