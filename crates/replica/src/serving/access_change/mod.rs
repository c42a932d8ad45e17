//! Carries out a change of users and roles.
//!
//! The change is computed from the newest users and roles (`requests/access.rs`), and is computed
//! again if they are changed before it is applied.

mod copied_password;
mod credentials;

pub(crate) use copied_password::copy_password;

use crate::consensus::driver::{Input, WriteOutcome, WriteRefusal, WriteRequest};
use crate::serving::access::Permissions;
use crate::serving::requests::{
    Asked, RequestLimits, Unchanged, first_answer, session_call, unchanged_reply, write_reply,
};
use crate::serving::service::{Answer, ServiceHost, read_failed, read_refused, write_refused};
use credentials::Credentials;
use protocol::Response;
use protocol::proto::client as wire;
use std::sync::Arc;
use storage::payload::{AccessChange, Command, EncodedCommand, SessionCall};
use storage::state::{Access, Outcome};
use wire::access_change_request::Change;

/// Hashes the password in a request, if there is one, and carries out the request.
pub(crate) fn begin<H: ServiceHost>(
    host: &Arc<H>,
    limits: RequestLimits,
    sender: Permissions,
    request: wire::AccessChangeRequest,
    answer: impl Answer,
) {
    let session = match session_call(request.session.as_ref()) {
        Ok(session) => session,
        Err(error) => return answer.refuse(error),
    };
    let mut change = AccessRequest { host: host.clone(), limits, sender, request, session, answer };
    let Some(password) = change.password().and_then(Option::take) else { return change.execute() };
    host.hash_password(password, move |hashed| match hashed {
        Ok(hash) => {
            *change.password().expect("the request had a password") = Some(hash);
            change.execute();
        }
        Err(refused) => change.answer.refuse(refused),
    });
}

/// A change of users and roles, until it is applied or refused.
struct AccessRequest<H, A> {
    host: Arc<H>,
    limits: RequestLimits,
    sender: Permissions,
    request: wire::AccessChangeRequest,
    session: Option<SessionCall>,
    answer: A,
}

impl<H: ServiceHost, A: Answer> AccessRequest<H, A> {
    fn password(&mut self) -> Option<&mut Option<String>> {
        match &mut self.request.change {
            Some(
                Change::AddUser(wire::NewUser { password, .. }) | Change::SetPassword(wire::Password { password, .. }),
            ) => Some(password),
            Some(_) | None => None,
        }
    }

    /// Waits for the newest users and roles, and proposes the change.
    fn execute(self) {
        self.host.clone().submit(Input::Read(Box::new(move |allowed| {
            if let Err(refusal) = allowed {
                return self.answer.refuse(read_refused(&*self.host, refusal));
            }
            match self.change() {
                Ok(change) => self.propose(change),
                Err(response) => self.respond(*response),
            }
        })));
    }

    /// Returns the change to propose, or the response if there is nothing to do.
    fn change(&self) -> Result<AccessChange, Box<Response>> {
        let reader = self.host.state().reader();
        if let Some(call) = self.session {
            match first_answer(&reader, call, &self.sender, Asked::Access) {
                Ok(Some(first)) => return Err(Box::new(first)),
                Ok(None) => {}
                Err(cause) => return Err(Box::new(Response::Error(*read_failed(&*self.host, cause)))),
            }
        }
        let access = reader.access();
        let allowed = self.sender.check(&reader, Access::may_govern).map_err(Unchanged::from);
        let change = allowed.and_then(|()| self.limits.access_change(&access, &self.sender, &self.request));
        change.map_err(|unchanged| Box::new(unchanged_reply(unchanged, reader.revision(), &access)))
    }

    fn propose(self, change: AccessChange) {
        let Some(Change::DeleteUser(user)) = &self.request.change else {
            let command = EncodedCommand::of(&Command::ChangeAccess(change), self.session);
            return self.submit(command, Self::finish);
        };
        // Without this exception, enabling access control would lock out the administrator.
        let keeps_certificates = !change.is_on && self.sender.user() == Some(user);
        let revoked_at = (!keeps_certificates).then(|| self.host.wall_clock_ms() / 1000);
        let credentials = match Credentials::of(user, revoked_at, &self.host.state().reader()) {
            Ok(credentials) => credentials,
            Err(cause) => return self.answer.refuse(read_failed(&*self.host, cause)),
        };
        let command = Command::DeleteUser { change, credentials: Box::new(credentials.ended()) };
        let command = EncodedCommand::of(&command, self.session);
        self.submit(command, move |request, result| {
            credentials.warn_unless_revoked(&result, &request.host.state().reader());
            request.finish(result);
        });
    }

    fn submit(
        self,
        command: EncodedCommand,
        then: impl FnOnce(Self, Result<WriteOutcome, WriteRefusal>) + Send + 'static,
    ) {
        let host = self.host.clone();
        let command = match self.sender.sign(&host.state().reader(), command) {
            Ok(command) => command,
            Err(refused) => return self.answer.refuse(refused),
        };
        host.submit(Input::Write(WriteRequest {
            command,
            source: None,
            waiter: Box::new(move |result| then(self, result)),
        }));
    }

    fn finish(self, result: Result<WriteOutcome, WriteRefusal>) {
        match result {
            Ok(WriteOutcome { outcome: Outcome::AccessOutdated { .. }, .. }) => self.execute(),
            Ok(outcome) => self.respond(write_reply(outcome, Asked::Access)),
            Err(refusal) => self.answer.refuse(write_refused(&*self.host, &refusal)),
        }
    }

    /// Certificates carry whole seconds, and a certificate that is issued after the response to a
    /// deletion must be valid. That response therefore waits for the next second.
    fn respond(self, response: Response) {
        let AccessRequest { host, request, answer, .. } = self;
        let is_done =
            matches!(&response, Response::AccessChange(reply) if reply.refusal() == wire::AccessRefusal::None);
        if !is_done || !matches!(request.change, Some(Change::DeleteUser(_))) {
            return answer.send(response);
        }
        host.at_wall_clock((host.wall_clock_ms() + 1).next_multiple_of(1000), move || answer.send(response));
    }
}
