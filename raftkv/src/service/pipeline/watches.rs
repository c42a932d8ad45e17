//! Runs the watches of all APIs (`replica/src/serving/watch/task.rs`).

use super::{Pipeline, Sender};
use crate::node::threads::watches::Progress;
use crate::node::watch_event::SharedEvent;
use crate::service::local_node::LocalNode;
use crate::service::sharing::accounts::{Counted, note_limit};
use crate::service::sharing::limits::{ShareUsedUp, SharedLimit};
use crate::service::sharing::load::Traffic;
use protocol::internal::Source;
use replica::internal::requests::Refused;
use replica::internal::shares::Slot;
use replica::internal::watch::{Watch, WatchSink};
use std::sync::Arc;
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
        sink: S,
    ) -> impl Future<Output = ()> + Send + use<S> {
        let (pipeline, watch) = (self.clone(), Watch::new(&self.service, sender.requester, &request));
        let address = sender.address();
        let mut sink = Metered { sink, node: self.node.clone(), source: sender.source.cloned() };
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

/// Counts the events of a watch for `raftkv-cli top`.
struct Metered<S> {
    sink: S,
    node: Arc<LocalNode>,
    source: Option<Arc<Source>>,
}

impl<S> Metered<S> {
    fn count<'e>(&self, events: impl Iterator<Item = &'e SharedEvent>, with_previous: bool) {
        self.node.load.count_events(self.source.as_ref(), || events.map(|event| event.bytes(with_previous)).sum());
    }
}

impl<S: WatchSink<SharedEvent>> WatchSink<SharedEvent> for Metered<S> {
    type Frame = S::Frame;
    type Closed = S::Closed;

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
    ) -> S::Frame {
        self.count(events.clone(), with_previous);
        self.sink.reply(through, events, with_previous)
    }

    fn part<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
    ) -> S::Frame {
        self.count(events.clone(), with_previous);
        self.sink.part(through, events, with_previous)
    }

    fn needs_length(&self) -> bool {
        self.sink.needs_length()
    }

    fn preview(&mut self, events: &[SharedEvent], with_previous: bool) {
        self.sink.preview(events, with_previous);
    }

    fn begun(&mut self, progress: Progress) {
        self.sink.begun(progress);
    }

    fn send(&mut self, frame: S::Frame) -> impl Future<Output = Result<(), S::Closed>> + Send {
        self.sink.send(frame)
    }

    fn closed(&self) -> impl Future<Output = ()> + Send {
        self.sink.closed()
    }

    fn refuse(self, error: wire::Error) -> impl Future<Output = ()> + Send {
        self.sink.refuse(error)
    }
}
