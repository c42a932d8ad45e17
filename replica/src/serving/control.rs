//! Executes the requests about alarms and the migration from etcd (`protocol/proto/control.proto`).
//! The caller must have checked the sender's permission.

use super::requests::{ReadLevel, Refused, control_reply, error, write_refused};
use super::service::{Service, ServiceHost};
use crate::consensus::driver::{Input, WriteOutcome, WriteRefusal, WriteRequest};
use futures_channel::oneshot;
use protocol::internal::control::{self as wire, request::Kind};
use protocol::proto::client::ErrorCode;
use storage::internal::Outcome;
use storage::state::{Engine, StateReader};
use xxhash_rust::xxh3::xxh3_64;

/// Executes a request on this node, which must be the leader unless the request only reads.
///
/// # Errors
/// When the request is invalid, or was not applied.
pub async fn execute(service: &Service<impl ServiceHost>, request: &Kind) -> Result<wire::Reply, Refused> {
    let host = service.host();
    let Some(command) = service.limits().control(request)? else {
        service.readable(ReadLevel::Linearizable, None).await?;
        let reader = host.state().reader();
        let reply = control_reply(&reader, true, 0);
        return Ok(if matches!(request, Kind::ShowNotes(_)) { with_notes(reply, &reader) } else { reply });
    };
    let (sender, result) = oneshot::channel();
    // The client may have disconnected.
    host.submit(Input::Write(WriteRequest {
        command,
        source: None,
        waiter: Box::new(|result| drop(sender.send(result))),
    }));
    match result.await.unwrap_or(Err(WriteRefusal::Stopping)) {
        Ok(WriteOutcome { index, outcome, .. }) => {
            let succeeded = matches!(outcome, Outcome::AlarmSet | Outcome::CertificatesRevoked | Outcome::Migrated);
            Ok(control_reply(&host.state().reader(), succeeded, index.0))
        }
        // The commands are idempotent, so the client can retry in these cases.
        Err(refusal @ (WriteRefusal::OutcomeUnknown | WriteRefusal::NotLeader { .. })) => {
            Err(error(ErrorCode::Unavailable, refusal.to_string()))
        }
        Err(refusal) => Err(write_refused(&refusal, &host.members().view().members)),
    }
}

fn with_notes(mut reply: wire::Reply, reader: &StateReader<impl Engine>) -> wire::Reply {
    for (name, value) in reader.restrictions().notes.iter() {
        reply.notes.insert(String::from_utf8_lossy(name).into_owned(), value.clone());
    }
    // Each stored hash has a random salt, which the ID does not reveal.
    for (name, user) in reader.access().users() {
        reply.password_ids.extend(user.password.as_ref().map(|hash| (name.to_owned(), xxh3_64(hash.as_bytes()))));
    }
    reply
}
