//! The stream of events of a watch.
//!
//! The stream delivers batches of complete revisions, in order. A task (`watch_task.rs`) receives
//! them and, after a failure, resumes the watch after the last complete revision. No event is
//! therefore lost or delivered twice, even if nodes and connections fail.

use crate::client::Client;
use crate::error::Error;
use crate::kv::watch_task::{WatchTask, begin};
use protocol::kv::{Watch, WatchEvent, header};
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// A batch with the events of complete revisions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WatchBatch {
    /// Everything up to and including this revision has arrived. A later watch that starts at the
    /// next revision misses nothing and repeats nothing.
    pub revision: u64,
    /// The events, in revision order.
    pub events: Vec<WatchEvent>,
}

/// The stream of a watch's events. Dropping it cancels the watch.
///
/// If the program consumes no events for a second, the watch closes its stream from the node. No
/// events are lost, because the watch later resumes at the same position.
#[derive(Debug)]
pub struct WatchStream {
    batches: mpsc::Receiver<Result<WatchBatch, Error>>,
    begin: u64,
    ended: Option<Error>,
    task: JoinHandle<()>,
}

impl WatchStream {
    pub(crate) async fn open(client: Client, watch: Watch) -> Result<WatchStream, Error> {
        let open = begin(&client, watch.to_wire()).await?;
        let begin = header(open.first.header).0 + 1;
        // The channel buffers one batch, and the task holds the next batch.
        let (sender, batches) = mpsc::channel(1);
        let task = tokio::spawn(WatchTask::new(client, watch, begin, open, sender).run());
        Ok(WatchStream { batches, begin, ended: None, task })
    }

    /// Waits for the next batch. Cancel-safe: the future may be dropped and the method called
    /// again, and nothing is lost.
    ///
    /// # Errors
    /// Fails if the watch cannot continue on any node, most often with
    /// [`Error::CompactedRevision`]. The watch has then stopped, and every further call returns the
    /// same error. An unreachable cluster is not an error: the watch waits for it.
    pub async fn next(&mut self) -> Result<WatchBatch, Error> {
        if let Some(error) = &self.ended {
            return Err(error.clone());
        }
        match self.batches.recv().await {
            Some(Ok(batch)) => Ok(batch),
            Some(Err(error)) => {
                self.ended = Some(error.clone());
                Err(error)
            }
            None => {
                let (endpoint, cause) = (String::new(), "the runtime of this watch is stopping".to_owned());
                Err(Error::Unavailable { endpoint, cause, reason: None })
            }
        }
    }

    /// The first revision whose events the watch delivers.
    #[must_use]
    pub fn first_revision(&self) -> u64 {
        self.begin
    }
}

impl Drop for WatchStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}
