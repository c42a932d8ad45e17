//! Watches a range in etcd.

use super::Etcd;
use super::pairs::bounds;
use client::Range;
use etcd_api::etcdserverpb::watch_request::RequestUnion;
use etcd_api::etcdserverpb::{WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Status, Streaming};

/// A watch on a range in etcd. Each response has whole revisions.
pub(super) struct Changes {
    /// The request stream, which stays open until the watch ends.
    requests: mpsc::Sender<WatchRequest>,
    responses: Streaming<WatchResponse>,
}

impl Changes {
    pub(super) async fn open(etcd: &Etcd, range: &Range, start_revision: i64) -> Result<Changes, Status> {
        Changes::open_many(etcd, range, &[start_revision]).await
    }

    /// Opens one watch for each start revision, all on the same stream.
    pub(super) async fn open_many(etcd: &Etcd, range: &Range, start_revisions: &[i64]) -> Result<Changes, Status> {
        let (requests, outgoing) = mpsc::channel(start_revisions.len());
        for &start_revision in start_revisions {
            let (key, range_end) = bounds(range);
            let create = WatchCreateRequest { key, range_end, start_revision, ..WatchCreateRequest::default() };
            let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
            requests.try_send(request).expect("the channel has capacity for these requests");
        }
        let responses = etcd.open_stream("Watch/Watch", ReceiverStream::new(outgoing)).await?;
        Ok(Changes { requests, responses })
    }

    /// Asks for a response without events, which tells how far the watch has come. Before versions
    /// 3.4.31 and 3.5.13, etcd may send that response ahead of the events.
    pub(super) fn request_progress(&self) {
        let request = RequestUnion::ProgressRequest(WatchProgressRequest {});
        // If the channel is full, a request is already waiting. If the watch has ended, its last
        // response says so.
        let _sent = self.requests.try_send(WatchRequest { request_union: Some(request) });
    }

    /// Returns the next response. This is cancel safe.
    pub(super) async fn next(&mut self) -> Result<WatchResponse, Status> {
        self.responses.message().await?.ok_or_else(|| Status::unavailable("etcd has closed the watch"))
    }
}
