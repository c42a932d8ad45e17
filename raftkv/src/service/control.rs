//! Executes the requests about alarms and the migration from etcd (`protocol/proto/control.proto`).
//! The caller must have checked the sender's permission.

use crate::service::caller::{CALL_TIMEOUT, Caller, RETRY_INTERVAL};
use crate::service::{ServerHost, readable};
use prost::Message;
use protocol::internal::control::request::Kind;
use protocol::internal::control::{self as wire};
use replica::internal::driver::{Input, WriteOutcome, WriteRefusal, WriteRequest};
use replica::internal::requests::{ReadLevel, Refused, control_reply, error, write_refused};
use replica::internal::service::{Service, ServiceHost};
use storage::internal::Outcome;
use storage::state::StateReader;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};
use transport::AdminError;
use transport::proto::client::ErrorCode;
use xxhash_rust::xxh3::xxh3_64;

/// Executes a request on this node, which must be the leader unless the request only reads.
pub(crate) async fn execute(service: &Service<ServerHost>, request: &Kind) -> Result<wire::Reply, Refused> {
    let host = service.host();
    let Some(command) = service.limits().control(request)? else {
        readable(service, ReadLevel::Linearizable, None).await?;
        let reader = host.shared.reader();
        let reply = control_reply(&reader, true, 0);
        return Ok(if matches!(request, Kind::ShowNotes(_)) { with_notes(reply, &reader) } else { reply });
    };
    let (sender, result) = oneshot::channel();
    // The client may have disconnected.
    host.submit(Input::Write(WriteRequest { command, waiter: Box::new(|result| drop(sender.send(result))) }));
    match result.await.unwrap_or(Err(WriteRefusal::Stopping)) {
        Ok(WriteOutcome { index, outcome, .. }) => {
            let succeeded = matches!(outcome, Outcome::AlarmSet | Outcome::CertificatesRevoked | Outcome::Migrated);
            Ok(control_reply(&host.shared.reader(), succeeded, index.0))
        }
        // The commands are idempotent, so the client can retry in these cases.
        Err(refusal @ (WriteRefusal::OutcomeUnknown | WriteRefusal::NotLeader { .. })) => {
            Err(error(ErrorCode::Unavailable, refusal.to_string()))
        }
        Err(refusal) => Err(write_refused(&refusal, &host.members.view().members)),
    }
}

fn with_notes(mut reply: wire::Reply, reader: &StateReader) -> wire::Reply {
    for (name, value) in reader.restrictions().notes.iter() {
        reply.notes.insert(String::from_utf8_lossy(name).into_owned(), value.clone());
    }
    // Each stored hash has a random salt, which the ID does not reveal.
    for (name, user) in reader.access().users() {
        reply.password_ids.extend(user.password.as_ref().map(|hash| (name.to_owned(), xxh3_64(hash.as_bytes()))));
    }
    reply
}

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
    let leader = caller.leader().and_then(|id| caller.service().host().members.view().members.get(&id).cloned());
    let leader = leader.ok_or_else(|| unavailable("no leader".to_owned()))?;
    let connection = caller.connection(&leader, CALL_TIMEOUT / 4).await.map_err(unavailable)?;
    match connection.maintain(&wire::Request { kind: Some(request.clone()) }).await {
        Ok(reply) => wire::Reply::decode(reply).map_err(|cause| error(ErrorCode::Internal, cause.to_string())),
        Err(AdminError::Node(refused)) => Err(refused),
        Err(AdminError::Broken(cause)) => Err(unavailable(cause)),
    }
}
