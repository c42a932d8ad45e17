//! Streams a raftkv snapshot file to `etcdctl snapshot save`.

use crate::api::etcd::errors::status_of;
use crate::api::etcd::{EtcdApi, STORAGE_VERSION};
use crate::maintenance::Downloads;
use crate::node::blocking::blocking;
use backup::Header;
use backup::internal::EtcdTrailer;
use bytes::Bytes;
use etcd_api::etcdserverpb::SnapshotResponse;
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt, iter, try_unfold};
use replica::internal::requests::ReadLevel;
use std::ops::Range;
use std::sync::Arc;
use tonic::Status;
use transport::proto::admin::SnapshotBlock;

/// A snapshot that is being sent. Dropping it removes its checkpoint.
struct Download {
    downloads: Arc<Downloads>,
    id: u64,
    header: Option<Bytes>,
    blocks: Range<u64>,
    /// `None` once it has been sent.
    trailer: Option<EtcdTrailer>,
    /// The bytes that remain before the checksum.
    remaining_bytes: u64,
}

impl EtcdApi {
    pub(super) async fn stream_snapshot(&self) -> Result<BoxStream<'static, Result<SnapshotResponse, Status>>, Status> {
        self.caller.service().readable(ReadLevel::Linearizable, None).await.map_err(|refused| status_of(&refused))?;
        self.permit(storage::state::Access::may_govern)?;
        let downloads = self.downloads.clone();
        let download = blocking(move || Download::open(downloads)).await?;
        tracing::info!(client = self.client.name.as_deref(), "a snapshot is being downloaded");
        let responses = try_unfold(download, |mut download| {
            blocking(move || Ok::<_, Status>(download.next()?.map(|responses| (iter(responses).map(Ok), download))))
        });
        let (health, user) = (self.health.clone(), self.client.name.clone());
        self.caller.pipeline().access_log().record(
            user.as_deref(),
            self.client.sender().address(),
            "save_snapshot",
            "ok",
            &serde_json::json!({}),
        );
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
    fn open(downloads: Arc<Downloads>) -> Result<Download, Status> {
        let snapshot = downloads.open(false).map_err(|refused| status_of(&refused))?;
        let header = Header::read(&mut &snapshot.header[..]).expect("the node has just written this header");
        Ok(Download {
            downloads,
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
                self.downloads.read(SnapshotBlock { id: self.id, number }).map_err(|it| status_of(&it))?.into()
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
