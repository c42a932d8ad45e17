//! The `Lock` service.

use crate::api::etcd::EtcdApi;
use etcd_api::etcdserverpb::DeleteRangeRequest;
use etcd_api::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tonic::Status;

impl EtcdApi {
    pub(crate) async fn lock(&self, request: LockRequest) -> Result<LockResponse, Status> {
        let LockRequest { name, lease } = request;
        let (entry, _) = self.join(&name, lease, bytes::Bytes::new()).await?;
        let header =
            self.wait_for_turn(&name, &entry).await?.ok_or_else(|| Status::unknown("mutex: session is expired"))?;
        Ok(LockResponse { header: Some(header), key: entry.key })
    }

    pub(crate) async fn unlock(&self, request: UnlockRequest) -> Result<UnlockResponse, Status> {
        let delete = DeleteRangeRequest { key: request.key, ..DeleteRangeRequest::default() };
        let deleted = self.delete_keys(delete).await?;
        Ok(UnlockResponse { header: deleted.header })
    }
}
