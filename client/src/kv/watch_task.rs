//! The background task of a watch. It receives the node's replies, forwards their events, and
//! resumes the watch after a failure.
//!
//! The watch's position is the first revision that has not arrived in full. Only a complete reply
//! advances the position, so a stream may break at any point. `routing/policy.rs` decides which
//! failures stop a watch. All other failures are retried forever, because a watch that gives up
//! misses events.
//!
//! A program that does not consume its events must not fill the connection's flow control window,
//! which requests and other watches share. If the program has consumed no events for a while, the
//! task therefore drops the stream, and opens a new stream once the program consumes events again.

use crate::client::{Client, Deadline, Done, OpenWatch, Work, unexpected_response};
use crate::error::Error;
use crate::kv::position::WatchPosition;
use crate::kv::watch::WatchBatch;
use crate::routing::policy::{Failure, Purpose, Verdict, judge, pause};
use protocol::kv::Watch;
use protocol::proto::client as wire;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio::time::timeout;
use transport::WatchError;

/// How long a stream stays open while the program consumes no events.
const CONSUMER_STALL_MAX: Duration = Duration::from_secs(1);

/// The state of the task.
pub(crate) struct WatchTask {
    client: Client,
    watch: Watch,
    position: WatchPosition,
    open: Option<OpenWatch>,
    /// How many times in a row the watch was resumed without a reply.
    resumes_without_reply: u32,
    batches: mpsc::Sender<Result<WatchBatch, Error>>,
}

/// Why the task ends.
enum End {
    /// The receiver of the events was dropped.
    Dropped,
    /// The watch cannot continue.
    Failed(Error),
}

impl WatchTask {
    /// Starts with a watch that a node has accepted, from revision `next` on.
    pub(crate) fn new(
        client: Client,
        watch: Watch,
        next: u64,
        open: OpenWatch,
        batches: mpsc::Sender<Result<WatchBatch, Error>>,
    ) -> WatchTask {
        WatchTask {
            client,
            watch,
            position: WatchPosition::new(next),
            open: Some(open),
            resumes_without_reply: 0,
            batches,
        }
    }

    /// Runs until the watch ends.
    pub(crate) async fn run(mut self) {
        loop {
            match self.advance().await {
                Ok(()) => {}
                Err(End::Dropped) => return,
                Err(End::Failed(error)) => {
                    // Fails when the receiver is gone.
                    let _sent = self.batches.send(Err(error)).await;
                    return;
                }
            }
        }
    }

    /// Receives one reply and forwards its events, or resumes the watch.
    async fn advance(&mut self) -> Result<(), End> {
        let Some(open) = &mut self.open else { return self.resume().await };
        let failure = match open.stream.next(self.watch.silence_max()).await {
            Ok(reply) => match self.position.take(reply) {
                Some(batch) => {
                    self.resumes_without_reply = 0;
                    let should_deliver = !batch.events.is_empty() || self.watch.progress;
                    return if should_deliver { self.forward(batch).await } else { Ok(()) };
                }
                None => Failure::Nonsense,
            },
            Err(error) => watch_failure(error, Failure::Lost),
        };
        let address = self.open.take().expect("the stream that was just read is open").address;
        let error = match judge(Purpose::Read, &address, failure) {
            Verdict::Fail(error) => return Err(End::Failed(error)),
            Verdict::Retry { error, .. } => error,
        };
        tracing::debug!(endpoint = %address, %error, next = self.position.next(), "resuming the watch");
        self.client.avoid(&address);
        Ok(())
    }

    async fn forward(&mut self, batch: WatchBatch) -> Result<(), End> {
        let permit = match timeout(CONSUMER_STALL_MAX, self.batches.reserve()).await {
            Ok(permit) => permit,
            Err(_) => {
                tracing::debug!(
                    next = self.position.next(),
                    "closing the stream of a watch whose events are not being read"
                );
                self.open = None;
                self.batches.reserve().await
            }
        };
        permit.map_err(|_| End::Dropped)?.send(Ok(batch));
        Ok(())
    }

    async fn resume(&mut self) -> Result<(), End> {
        if let Some(round) = self.resumes_without_reply.checked_sub(1) {
            // Without a pause, a node that accepts watches and then drops them would be asked in a
            // tight loop.
            tokio::time::sleep(pause(round, rand::random())).await;
        }
        self.resumes_without_reply = self.resumes_without_reply.saturating_add(1);
        match begin(&self.client, self.watch.resumed_at(self.position.next())).await {
            Ok(open) => {
                self.open = Some(open);
                Ok(())
            }
            Err(error @ (Error::Unavailable { .. } | Error::TimedOut { .. })) => {
                tracing::debug!(%error, next = self.position.next(), "the watch is waiting for a node");
                Ok(())
            }
            Err(error) => Err(End::Failed(error)),
        }
    }
}

/// Starts a watch at a node and reads its first reply.
pub(crate) async fn begin(client: &Client, request: wire::WatchRequest) -> Result<OpenWatch, Error> {
    match client.run(Purpose::Read, &Work::Watch(request), Deadline::after(client.timeout())).await? {
        (_, Done::Watch(open)) => Ok(*open),
        (address, Done::Call(_) | Done::Scan(_)) => Err(unexpected_response(Purpose::Read, &address)),
    }
}

pub(crate) fn watch_failure(error: WatchError, broken: impl FnOnce(String) -> Failure) -> Failure {
    match error {
        WatchError::Node(error) => Failure::Node(error),
        WatchError::Broken { cause } => broken(cause),
        WatchError::Silent { after } => Failure::Silent(after),
    }
}
