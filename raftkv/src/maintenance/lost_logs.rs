//! Carries the notices with which a leader starts the repair of a member that has lost its log
//! (`crates/replica/src/consensus/driver/lost_logs.rs`).

use crate::node::host::LostLog;
use crate::service::executor::Executor;
use protocol::proto::operations::Request;
use protocol::proto::operations::request::Kind;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc::Receiver;
use tokio::time::{sleep, timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A member that does not act on a notice causes another one at once.
const PAUSE: Duration = Duration::from_millis(50);

/// Sends the driver's notices, until the future is dropped.
pub(super) async fn send_notices(executor: Arc<Executor>, mut notices: Receiver<LostLog>) {
    while let Some(LostLog { peer, timestamp }) = notices.recv().await {
        let Some(member) = executor.members().view().members.get(&peer).cloned() else { continue };
        let request = Request { kind: Some(Kind::LostLog(timestamp)) };
        if let Ok(Err(error)) = timeout(RESPONSE_TIMEOUT, executor.ask(&member, &request)).await {
            tracing::debug!(%peer, %error, "cannot tell a member that it has lost its log");
        }
        sleep(PAUSE).await;
    }
}
