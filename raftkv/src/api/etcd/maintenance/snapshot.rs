//! Streams a raftkv snapshot file to `etcdctl snapshot save`.

use crate::api::etcd::errors::status_of;
use crate::api::etcd::{EtcdApi, Messages, STORAGE_VERSION};
use crate::maintenance::Downloads;
use crate::node::blocking::blocking;
use crate::service::gate::{Refusal, Ticket};
use backup::{EtcdTrailer, Header};
use bytes::Bytes;
use etcd_api::etcdserverpb::{SnapshotRequest, SnapshotResponse};
use futures_util::stream::{StreamExt, TryStreamExt, iter, try_unfold};
use protocol::proto::admin::SnapshotBlock;
use std::ops::Range;
use std::sync::Arc;
use tonic::Status;

/// A snapshot that is being sent. Dropping it removes its checkpoint.
struct Download {
    downloads: Arc<Downloads>,
    ticket: Ticket,
    id: u64,
    header: Option<Bytes>,
    blocks: Range<u64>,
    /// `None` once it has been sent.
    trailer: Option<EtcdTrailer>,
    /// The bytes that remain before the checksum.
    remaining_bytes: u64,
}

impl EtcdApi {
    pub(crate) async fn stream_snapshot(&self, _: SnapshotRequest) -> Result<Messages<SnapshotResponse>, Status> {
        let downloads = self.downloads.clone();
        let ticket = self.ticket.clone();
        let download = self.ticket.finish(blocking(|| Download::open(downloads, ticket)).await).map_err(status_of)?;
        let responses = try_unfold(download, |mut download| {
            blocking(move || Ok::<_, Status>(download.next()?.map(|responses| (iter(responses).map(Ok), download))))
        });
        let health = self.diagnostics.health.clone();
        // etcd's protocol has no confirmation, so a backup counts once all of it has been sent.
        let note_backup = move |response: &SnapshotResponse| {
            if response.remaining_bytes == 0 {
                health.record_backup(crate::clock::wall_clock_ms() / 1000);
            }
        };
        Ok(responses.try_flatten().inspect_ok(note_backup).boxed())
    }
}

/// These methods may block.
impl Download {
    fn open(downloads: Arc<Downloads>, ticket: Ticket) -> Result<Download, Refusal> {
        let snapshot = downloads.open(&ticket)?;
        let header = Header::read(&mut &snapshot.header[..]).expect("the node has just written this header");
        Ok(Download {
            downloads,
            ticket,
            id: snapshot.id,
            header: Some(snapshot.header),
            blocks: 0..snapshot.blocks,
            trailer: Some(EtcdTrailer::default()),
            remaining_bytes: EtcdTrailer::padded_bytes(header.file_bytes()),
        })
    }

    /// Returns the next responses. As in etcd, the checksum has a response of its own.
    fn next(&mut self) -> Result<Option<Vec<SnapshotResponse>>, Status> {
        let Some(mut trailer) = self.trailer.take() else { return Ok(None) };
        let part = match self.header.take() {
            Some(header) => header,
            None => {
                let Some(number) = self.blocks.next() else {
                    let (padding, checksum) = trailer.finish();
                    let parts = [padding, checksum.to_vec()].into_iter().filter(|part| !part.is_empty());
                    return Ok(Some(parts.map(|part| self.respond(part.into())).collect()));
                };
                self.downloads.read(&self.ticket, SnapshotBlock { id: self.id, number }).map_err(status_of)?.into()
            }
        };
        trailer.update(&part);
        self.trailer = Some(trailer);
        Ok(Some(vec![self.respond(part)]))
    }

    fn respond(&mut self, blob: Bytes) -> SnapshotResponse {
        self.remaining_bytes = self.remaining_bytes.saturating_sub(blob.len() as u64);
        SnapshotResponse {
            header: None,
            remaining_bytes: self.remaining_bytes,
            blob,
            version: STORAGE_VERSION.to_owned(),
        }
    }
}

impl Drop for Download {
    fn drop(&mut self) {
        let (downloads, id) = (self.downloads.clone(), self.id);
        // Without a runtime, the node is stopping, and its next start removes the checkpoint.
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn_blocking(move || downloads.close(id));
        }
    }
}
