//! Sends the requests about alarms and the migration from etcd to the leader.

use crate::service::caller::{CALL_TIMEOUT, Caller, RETRY_INTERVAL};
use prost::Message;
use protocol::internal::control::{self as wire, request::Kind};
use replica::internal::control::execute;
use replica::internal::requests::{Refused, error};
use tokio::time::{Instant, sleep, timeout_at};
use transport::AdminError;
use transport::proto::client::ErrorCode;

/// Executes a request on the leader, and retries while there is no leader.
pub(crate) async fn execute_on_leader(caller: &Caller, request: Kind) -> Result<wire::Reply, Refused> {
    let deadline = Instant::now() + CALL_TIMEOUT;
    loop {
        let late = |_| Err(error(ErrorCode::Timeout, "the leader has not responded in time"));
        match timeout_at(deadline, attempt(caller, &request)).await.unwrap_or_else(late) {
            Err(refused) if refused.code() == ErrorCode::Unavailable && Instant::now() + RETRY_INTERVAL < deadline => {
                sleep(RETRY_INTERVAL).await;
            }
            outcome => return outcome,
        }
    }
}

async fn attempt(caller: &Caller, request: &Kind) -> Result<wire::Reply, Refused> {
    if caller.leads() {
        return execute(caller.service(), request).await;
    }
    let unavailable = |cause: String| error(ErrorCode::Unavailable, cause);
    let leader = caller.leader().and_then(|id| caller.node().members.view().members.get(&id).cloned());
    let leader = leader.ok_or_else(|| unavailable("no leader".to_owned()))?;
    let connection = caller.connection(&leader, CALL_TIMEOUT / 4).await.map_err(unavailable)?;
    match connection.maintain(&wire::Request { kind: Some(request.clone()) }).await {
        Ok(reply) => wire::Reply::decode(reply).map_err(|cause| error(ErrorCode::Internal, cause.to_string())),
        Err(AdminError::Node(refused)) => Err(refused),
        Err(AdminError::Broken(cause)) => Err(unavailable(cause)),
    }
}
