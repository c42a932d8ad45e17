//! Converts the replies of one watch to etcd's responses.

use super::responder::{ProgressCell, Responder};
use super::response::{Event, Framing, events_len};
use crate::node::threads::watches::Progress;
use crate::node::watch_event::SharedEvent;
use crate::service::gate::Refusal;
use protocol::sharing::Reservation;
use replica::serving::watch::WatchSink;
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::{Mutex, OwnedMutexGuard};

/// Receives the replies of one watch.
pub(super) struct Sink {
    id: i64,
    responder: Arc<Mutex<Responder>>,
    /// The lock, which is kept from the first fragment or part of a response to the last.
    between_fragments: Option<OwnedMutexGuard<Responder>>,
    progress: ProgressCell,
    /// The maximum fragment size, if the client accepts the events of a revision in fragments.
    fragment_bytes_max: Option<usize>,
    /// The large revision that is being sent as one message, and the bytes of its events that are not sent yet.
    unsent: Option<(u64, usize)>,
    /// The oldest readable revision when the watch was created.
    compacted: u64,
    /// Whether the first reply was skipped. It only says where the watch starts, which the client
    /// already knows.
    has_begun: bool,
}

/// Whole revisions up to `through`, or a part of the next revision.
pub(super) struct Reply {
    through: u64,
    events: Vec<Event>,
    is_part: bool,
}

impl Sink {
    pub(super) fn new(
        id: i64,
        responder: Arc<Mutex<Responder>>,
        fragment_bytes_max: Option<usize>,
        compacted: u64,
    ) -> (Sink, ProgressCell) {
        let progress = ProgressCell::default();
        let sink = Sink {
            id,
            responder,
            between_fragments: None,
            progress: progress.clone(),
            fragment_bytes_max,
            unsent: None,
            compacted,
            has_begun: false,
        };
        (sink, progress)
    }

    fn event(&self, event: &SharedEvent, with_previous: bool) -> Event {
        // The previous value may still be stored, but etcd would have compacted it, and Kubernetes
        // relies on that.
        Event { shared: event.clone(), with_previous: with_previous && event.revision() > self.compacted, memory: None }
    }

    async fn lock(&mut self) -> OwnedMutexGuard<Responder> {
        match self.between_fragments.take() {
            Some(responder) => responder,
            None => self.responder.clone().lock_owned().await,
        }
    }

    async fn send_events(&mut self, through: u64, events: Vec<Event>, is_fragment: bool) {
        let mut responder = self.lock().await;
        responder.send_events(self.id, through, events, is_fragment).await;
        self.between_fragments = is_fragment.then_some(responder);
    }

    async fn send_in_parts(&mut self, Reply { events, is_part, .. }: Reply, revision: u64, unsent_bytes: usize) {
        let framing = if self.between_fragments.is_some() { Framing::Continued } else { Framing::First(unsent_bytes) };
        let mut responder = self.lock().await;
        // A compaction may have removed previous values since they were measured.
        let Some(rest) = unsent_bytes.checked_sub(events_len(&events)).filter(|rest| is_part || *rest == 0) else {
            return responder.abort();
        };
        responder.send_part(self.id, revision, events, framing).await;
        (self.unsent, self.between_fragments) = is_part.then_some(((revision, rest), responder)).unzip();
    }

    async fn send_in_fragments(&mut self, Reply { through, events, is_part }: Reply, bytes_max: usize) {
        let (mut fragment, mut bytes) = (Vec::new(), 0);
        for event in events {
            let length = event.encoded_len();
            if bytes + length > bytes_max && !fragment.is_empty() {
                self.send_events(through, std::mem::take(&mut fragment), true).await;
                bytes = 0;
            }
            bytes += length;
            fragment.push(event);
        }
        self.send_events(through, fragment, is_part).await;
    }
}

/// The stream's task drops a watch that is canceled or whose client has left, so the watch never
/// finds its sink closed.
impl WatchSink<SharedEvent> for Sink {
    type Frame = Reply;
    type Closed = Infallible;

    fn needs_length(&self) -> bool {
        self.fragment_bytes_max.is_none()
    }

    fn preview(&mut self, events: &[SharedEvent], with_previous: bool) {
        let Some(first) = events.first() else { return };
        let bytes = events_len(&events.iter().map(|each| self.event(each, with_previous)).collect::<Vec<_>>());
        self.unsent.get_or_insert((first.revision(), 0)).1 += bytes;
    }

    fn begun(&mut self, progress: Progress) {
        assert!(self.progress.set(progress).is_ok(), "a watch begins once");
    }

    fn reply<'e>(
        &self,
        through: u64,
        events: impl Iterator<Item = &'e SharedEvent> + Clone,
        with_previous: bool,
        is_part: bool,
        memory: Reservation,
    ) -> Reply {
        let mut events: Vec<_> = events.map(|each| self.event(each, with_previous)).collect();
        if let Some(last) = events.last_mut() {
            last.memory = Some(memory);
        }
        Reply { through, events, is_part }
    }

    async fn send(&mut self, reply: Reply) -> Result<(), Infallible> {
        if !std::mem::replace(&mut self.has_begun, true) {
            return Ok(());
        }
        if let Some((revision, unsent_bytes)) = self.unsent {
            Box::pin(self.send_in_parts(reply, revision, unsent_bytes)).await;
        } else if reply.events.is_empty() && !reply.is_part && self.between_fragments.is_none() {
            self.lock().await.send_progress(self.id, reply.through).await;
        } else if let Some(bytes_max) = self.fragment_bytes_max {
            // Boxed, so that other watches do not hold memory for it.
            Box::pin(self.send_in_fragments(reply, bytes_max)).await;
        } else {
            self.send_events(reply.through, reply.events, false).await;
        }
        Ok(())
    }

    async fn closed(&self) {
        std::future::pending().await
    }

    async fn refuse(mut self, refusal: Refusal) {
        let is_within_message = self.unsent.is_some() && self.between_fragments.is_some();
        let mut responder = self.lock().await;
        if is_within_message { responder.abort() } else { responder.fail(self.id, refusal).await }
    }
}
