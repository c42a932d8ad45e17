//! Checks a caller against the permission in a row.

use super::{Api, Caller, Currency, Gate, GateHost, Permission, Principal, Refusal, Row};
use crate::serving::access::{Permissions, Sender};
use crate::serving::service::is_replaying;
use protocol::proto::client::{self as wire, ErrorCode};
use storage::payload::KeyRange;
use storage::state::{Access, Right};

impl<H: GateHost> Gate<H> {
    /// Refuses the callers that no state would admit.
    pub(super) fn check_credential(&self, caller: &Caller, permission: Permission) -> Result<(), Refusal> {
        match (&caller.principal, permission) {
            (Principal::Stranger(refusal), _) => Err(*refusal.clone()),
            (Principal::Monitor(_), Permission::Monitor | Permission::Anybody) => Ok(()),
            (Principal::Monitor(_), _) => Err(Refusal::Forbidden(
                "this token can read only /metrics, /raft/events, /raft/health, /raft/history, /raft/members, /raft/status",
            )),
            (Principal::User(name), Permission::Member | Permission::Peer) => {
                Err(self.not_a_member(&format!("client/{name}")))
            }
            _ => Ok(()),
        }
    }

    fn not_a_member(&self, subject: &str) -> Refusal {
        let who = format!("raftkv://{}/{subject}", self.host().cluster());
        Refusal::new(ErrorCode::Permission, format!("only members may send this request, and {who} is not a member"))
    }

    /// Returns the identity for which the service checks permissions.
    pub(super) fn permissions(&self, caller: &Caller) -> Permissions {
        let sender = match &caller.principal {
            Principal::CommonName(name) if self.is_barred(name) => Sender::Unnamed,
            Principal::CommonName(name) => Sender::CommonName(name.clone()),
            Principal::User(name) | Principal::Monitor(name) => Sender::User(name.clone()),
            Principal::Stranger(_) | Principal::Unnamed | Principal::Member(_) => Sender::Unnamed,
            Principal::Local => Sender::Node,
        };
        Permissions { sender, credential: caller.credential.clone() }
    }

    /// Checks a caller against the present state. `keys` are keys that it must be allowed to read.
    pub(super) fn check(&self, caller: &Caller, row: &Row, keys: Option<&wire::KeyRange>) -> Result<(), Refusal> {
        self.check_credential(caller, row.permission)?;
        if row.state > Currency::Any && is_replaying(self.host()) {
            return Err(Refusal::Recovering);
        }
        let reader = self.host().state().reader();
        let sender = self.permissions(caller);
        sender.check_credential(&reader.access())?;
        match (row.permission, &caller.principal, keys) {
            (Permission::Anybody | Permission::Connected, ..) => Ok(()),
            // A request that a member forwards does not have the permissions of that member.
            (Permission::Root | Permission::Member | Permission::Peer, Principal::Member(id), _)
                if caller.api == Api::Maintenance =>
            {
                let view = self.host().members().view();
                let is_known =
                    view.members.contains_key(id) || (row.permission == Permission::Peer && view.peers.admits(*id));
                if is_known { Ok(()) } else { Err(self.not_a_member(&format!("node/{id}"))) }
            }
            _ if caller.api.is_http() && sender.is_unnamed() && reader.is_guarded() => Err(Refusal::NoCredential),
            (Permission::Member | Permission::Peer, ..) => {
                Err(Refusal::Forbidden("only members may send this request"))
            }
            (Permission::Root, ..) => Ok(sender.check(&reader, Access::may_govern)?),
            (_, _, Some(keys)) => {
                let keys = KeyRange { start: &keys.start, end: keys.end.as_deref() };
                Ok(sender.check(&reader, |access, user| access.may(user, Right::Read, keys))?)
            }
            (Permission::Monitor | Permission::Client | Permission::Roles, _, None) => Ok(()),
        }
    }
}
