//! Revokes the certificates of a user who is deleted, so that a new user with the same name does not
//! inherit them (`docs/decisions/0024-revocation.md`).

use crate::clock::wall_clock_ms;
use crate::service::ServerHost;
use pki::revocation::OF_DELETED_USER;
use replica::access::Requester;
use replica::driver::{Input, WriteOutcome, WriteRefusal, WriteRequest};
use replica::service::{Answer, Interest, Service, ServiceHost};
use std::sync::Arc;
use std::time::Duration;
use storage::command::{ControlCommand, EncodedCommand};
use storage::state::CommandOutcome;
use transport::proto::client::{self as wire, ErrorCode, access_change_request::Change};
use transport::{Request, Response};

/// Executes a change of users or roles.
pub(super) fn change_access(
    service: &Service<ServerHost>,
    requester: Requester<'_>,
    request: wire::AccessChangeRequest,
    answer: impl Answer,
) {
    let host = service.host().clone();
    let deleted = match &request.change {
        // Without this exception, enabling access control would lock out the administrator.
        Some(Change::DeleteUser(name)) if requester == Requester::User(name) && !host.shared.is_guarded() => None,
        Some(Change::DeleteUser(name)) => Some(name.clone()),
        Some(_) | None => None,
    };
    service.call(requester, Request::AccessChange(request), Revoking { host, deleted, answer });
}

/// Delays the response to a deletion until the user's certificates are revoked.
struct Revoking<A> {
    host: Arc<ServerHost>,
    deleted: Option<String>,
    answer: A,
}

impl<A: Answer> Answer for Revoking<A> {
    fn send(self, response: Response) {
        let Revoking { host, deleted, answer } = self;
        let is_done = matches!(&response, Response::AccessChange(it) if it.refusal() == wire::AccessRefusal::None);
        let Some(user) = deleted.filter(|_| is_done) else { return answer.send(response) };
        let (subject, time) = (format!("{OF_DELETED_USER}{user}"), wall_clock_ms() / 1000);
        let command = EncodedCommand::of_control(&ControlCommand::Revoke { subject: subject.as_bytes(), time });
        let runtime = host.runtime.clone();
        let waiter = Box::new(move |result: Result<WriteOutcome, WriteRefusal>| match result {
            Ok(WriteOutcome { outcome: CommandOutcome::Transaction { outcome, .. }, .. }) if outcome.succeeded => {
                // Certificates carry whole seconds, and a certificate that is issued after the response
                // must be valid.
                let rest = Duration::from_millis(((time + 1) * 1000).saturating_sub(wall_clock_ms()).min(1000));
                runtime.spawn(async move {
                    tokio::time::sleep(rest).await;
                    answer.send(response);
                });
            }
            Ok(_) | Err(WriteRefusal::FormatPending(_)) => {
                tracing::warn!(
                    user,
                    "the certificates of a deleted user were not revoked, because a member is too old or there \
                     are too many revocations; do not use this name again"
                );
                answer.send(response);
            }
            // A retry in the same session gets the first response, and then revokes again.
            Err(refusal) => {
                let text = format!(
                    "the user was deleted, but its certificates may still be valid: {refusal}; revoke them with \
                     `raftkv-cli cert revoke --user NAME`"
                );
                answer.send(Response::error(ErrorCode::OutcomeUnknown, text));
            }
        });
        host.submit(Input::Write(WriteRequest { command, waiter }));
    }

    fn interest(&self) -> Interest {
        self.answer.interest()
    }
}
