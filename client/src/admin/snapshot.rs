//! Downloads a snapshot file from a node.
//!
//! The node keeps a checkpoint of its state, and the client requests the blocks of the snapshot by
//! number, a few at a time. A broken connection therefore loses only the blocks that were in
//! flight.

use crate::client::{Client, Deadline};
use crate::error::Error;
use crate::routing::directory::Address;
use bytes::Bytes;
use protocol::proto::admin as messages;
use protocol::proto::admin::request::Kind;
use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;
use tokio::task::JoinHandle;

/// The number of 1 MiB blocks that are requested ahead.
const BLOCKS_AHEAD: usize = 6;
/// How long a download waits for its node to come back, unless the client's timeout is longer.
const RESUME_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The maximum number of attempts that a caller should make if the node serving a download fails.
pub const ATTEMPTS_MAX: u32 = 3;

/// A snapshot file that is being downloaded: its header, and then its blocks.
pub struct Download {
    client: Client,
    address: Address,
    id: u64,
    header: Bytes,
    unrequested: Range<u64>,
    in_flight: VecDeque<JoinHandle<Result<Bytes, Error>>>,
}

impl Download {
    /// Tries the addresses in order, and opens a snapshot on the first node that can
    /// create it.
    ///
    /// # Errors
    /// Fails if no node opens a snapshot within the client's timeout.
    pub async fn open(
        client: &Client,
        addresses: &[String],
        options: messages::SnapshotOptions,
    ) -> Result<Download, Error> {
        let deadline = Deadline::after(client.timeout());
        loop {
            let mut errors = Vec::new();
            for address in addresses.iter().map(|address| Address::from(address.as_str())) {
                match client.admin(&address, Kind::OpenSnapshot(options)).await {
                    Ok(messages::Snapshot { id, header, blocks }) => {
                        let (client, in_flight) = (client.clone(), VecDeque::new());
                        return Ok(Download { client, address, id, header, unrequested: 0..blocks, in_flight });
                    }
                    Err(error) => errors.push(error),
                }
            }
            if deadline.is_over() || !errors.iter().any(is_transient) {
                return Err(errors.into_iter().min_by_key(is_transient).expect("a client has at least one endpoint"));
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// The start of the file.
    #[must_use]
    pub fn header(&self) -> &Bytes {
        &self.header
    }

    /// Returns the next block, or `None` at the end of the file.
    ///
    /// # Errors
    /// Fails if the node has restarted or remains unreachable. A new download may succeed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, Error> {
        while self.in_flight.len() < BLOCKS_AHEAD
            && let Some(number) = self.unrequested.next()
        {
            let block = messages::SnapshotBlock { id: self.id, number };
            self.in_flight.push_back(tokio::spawn(fetch(self.client.clone(), self.address.clone(), block)));
        }
        let Some(first) = self.in_flight.pop_front() else { return Ok(None) };
        first.await.expect("the task neither panics nor is aborted").map(Some)
    }

    /// Lets the node remove its checkpoint. Otherwise it does so after a while.
    pub async fn close(self) {
        let closed = self.client.admin_bytes(&self.address, Kind::CloseSnapshot(self.id));
        let _closed = tokio::time::timeout(CLOSE_TIMEOUT, closed).await;
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        self.in_flight.iter().for_each(JoinHandle::abort);
    }
}

async fn fetch(client: Client, address: Address, block: messages::SnapshotBlock) -> Result<Bytes, Error> {
    let mut deadline = None;
    loop {
        let error = match client.admin_bytes(&address, Kind::ReadSnapshot(block)).await {
            Err(error) if is_transient(&error) => error,
            outcome => return outcome,
        };
        if deadline.get_or_insert_with(|| Deadline::after(RESUME_TIMEOUT.max(client.timeout()))).is_over() {
            return Err(error);
        }
        tracing::debug!(%error, block = block.number, "resuming the download");
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Unavailable { .. } | Error::TimedOut { .. })
}
