//! Uploads an object in parts. The object appears only when the upload is completed.

use super::retry::{Backoff, is_transient, retrying};
use crate::commands::backup::destination::wait;
use object_store::aws::AmazonS3;
use object_store::multipart::{MultipartStore, PartId};
use object_store::path::Path as ObjectPath;
use object_store::{MultipartId, ObjectStoreExt, PutPayload, PutPayloadMut};
use std::io::{self, Write};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// S3 requires parts of at least 5 MiB, and accepts at most 10,000 parts.
const PART_BYTES_MIN: u64 = 5 << 20;
const PARTS_MAX: u64 = 9_000;
const PARTS_IN_FLIGHT: usize = 2;
/// Aborting only frees space, so it must not hold back the report of a failure for long.
const ABORT_TIMEOUT: Duration = Duration::from_secs(30);

/// An upload in progress. Its methods block, and must be called in the context of a Tokio runtime.
pub(in crate::commands::backup) struct Multipart {
    target: Arc<Target>,
    part_bytes: usize,
    written_bytes: u64,
    buffer: PutPayloadMut,
    in_flight: JoinSet<object_store::Result<(usize, PartId)>>,
    /// The parts that the server has accepted, with their positions.
    stored: Vec<(usize, PartId)>,
}

struct Target {
    store: AmazonS3,
    object: ObjectPath,
    id: MultipartId,
}

impl Multipart {
    /// Starts writing an object whose length is approximately `bytes`.
    pub(super) fn begin(store: AmazonS3, object: ObjectPath, bytes: u64) -> anyhow::Result<Multipart> {
        let part_bytes = PART_BYTES_MIN.max(bytes / PARTS_MAX).try_into()?;
        let id = wait(retrying(|| store.create_multipart(&object)))?;
        Ok(Multipart {
            target: Arc::new(Target { store, object, id }),
            part_bytes,
            written_bytes: 0,
            buffer: PutPayloadMut::new(),
            in_flight: JoinSet::new(),
            stored: Vec::new(),
        })
    }

    /// Completes the upload, or aborts it if that fails.
    pub(in crate::commands::backup) fn publish(mut self) -> io::Result<()> {
        if !self.buffer.is_empty() {
            self.send_part();
        }
        let published = self.wait_for_fewer_parts_than(1).and_then(|()| {
            self.stored.sort_by_key(|(position, _)| *position);
            let parts: Vec<PartId> = self.stored.drain(..).map(|(_, part)| part).collect();
            Ok(wait(self.target.complete(&parts, self.written_bytes))?)
        });
        published.inspect_err(|_| self.abort())
    }

    pub(in crate::commands::backup) fn abort(mut self) {
        wait(self.in_flight.shutdown());
        let Target { store, object, id } = &*self.target;
        // The caller already has an error to report.
        let _aborted = wait(tokio::time::timeout(ABORT_TIMEOUT, store.abort_multipart(object, id)));
    }

    fn send_part(&mut self) {
        let (target, position) = (self.target.clone(), self.stored.len() + self.in_flight.len());
        let payload = PutPayload::from(std::mem::take(&mut self.buffer));
        self.in_flight.spawn(async move {
            let Target { store, object, id } = &*target;
            Ok((position, retrying(|| store.put_part(object, id, position, payload.clone())).await?))
        });
    }

    fn wait_for_fewer_parts_than(&mut self, count: usize) -> io::Result<()> {
        while self.in_flight.len() >= count
            && let Some(sent) = wait(self.in_flight.join_next())
        {
            self.stored.push(sent??);
        }
        Ok(())
    }
}

impl Target {
    /// A server may go on assembling the object after a proxy has given up on the request, and then
    /// no longer knows the upload. The object itself therefore decides whether an attempt has
    /// succeeded. No other backup has the same name.
    async fn complete(&self, parts: &[PartId], bytes: u64) -> object_store::Result<()> {
        let Target { store, object, id } = self;
        let mut backoff = Backoff::default();
        loop {
            let Err(error) = store.complete_multipart(object, id, parts.to_vec()).await else { return Ok(()) };
            if store.head(object).await.is_ok_and(|found| found.size == bytes) {
                return Ok(());
            }
            let may_be_assembling = backoff.has_failed() && matches!(error, object_store::Error::NotFound { .. });
            let may_succeed = may_be_assembling || is_transient(&error);
            if !(may_succeed && backoff.pause_after(&error).await) {
                return Err(error);
            }
        }
    }
}

impl Write for Multipart {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.wait_for_fewer_parts_than(PARTS_IN_FLIGHT)?;
        let taken = bytes.len().min(self.part_bytes - self.buffer.content_length());
        self.buffer.extend_from_slice(&bytes[..taken]);
        self.written_bytes += taken as u64;
        if self.buffer.content_length() == self.part_bytes {
            self.send_part();
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
