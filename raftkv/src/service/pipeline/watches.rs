//! Runs the watches of all APIs (`replica/src/serving/watch/task.rs`).

use super::{Pipeline, Sender};
use crate::node::watch_event::SharedEvent;
use crate::service::sharing::accounts::{Counted, note_limit};
use crate::service::sharing::limits::{ShareUsedUp, SharedLimit};
use crate::service::sharing::load::Traffic;
use replica::internal::requests::Refused;
use replica::internal::shares::Slot;
use replica::internal::watch::{Watch, WatchSink};
use transport::proto::client as wire;

/// Counts a watch against its shared limit and the quota of its user, until it is dropped.
pub(crate) struct WatchSlot {
    _shared: Slot,
    _counted: Option<Counted>,
}

/// Why a client gets no further watch.
pub(crate) enum WatchRefusal {
    Shared(ShareUsedUp),
    Quota(Refused),
}

impl Pipeline {
    /// Admits a watch that a client has asked for, and that begins at this key.
    pub(crate) fn admit_watch(
        &self,
        sender: Sender<'_>,
        limit: &SharedLimit,
        key: &[u8],
    ) -> Result<WatchSlot, WatchRefusal> {
        let (accounts, source) = (&self.node.accounts, sender.source);
        self.node.load.count(source, || Traffic::of_read(key));
        let counted = accounts.charge(source, || false).and_then(|()| accounts.watch(source));
        let counted =
            counted.inspect_err(|refused| note_limit(source, &refused.message)).map_err(WatchRefusal::Quota)?;
        let shared = limit.take(&sender.holder()).inspect_err(|used_up| note_limit(source, &used_up.to_string()));
        Ok(WatchSlot { _shared: shared.map_err(WatchRefusal::Shared)?, _counted: counted })
    }

    /// Starts a watch in a task of its own.
    pub(crate) fn watch(&self, sender: Sender<'_>, request: wire::WatchRequest, sink: impl WatchSink<SharedEvent>) {
        self.node.runtime.spawn(self.serve_watch(sender, request, sink));
    }

    /// Returns a future that serves a watch until it ends. The caller must keep polling that future even
    /// while the client does not read, because it may hold resources that other watches wait for.
    pub(crate) fn serve_watch<S: WatchSink<SharedEvent>>(
        &self,
        sender: Sender<'_>,
        request: wire::WatchRequest,
        mut sink: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        let (pipeline, watch) = (self.clone(), Watch::new(&self.service, sender.requester, &request));
        let address = sender.address();
        async move {
            let refused = match watch {
                Ok(mut watch) => {
                    let refused = watch.serve(&mut sink).await;
                    refused.inspect(|refused| pipeline.log_if_denied(watch.user(), address, "watch", refused))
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
