//! Gives a user the password hash that the user has in etcd (`docs/decisions/0046-etcd-snapshots.md`).

use crate::consensus::driver::WriteOutcome;
use crate::serving::access::Permissions;
use crate::serving::control::submit;
use crate::serving::refusal::Refusal;
use crate::serving::requests::control_reply;
use crate::serving::service::ServiceHost;
use protocol::migration::passwords::{BCRYPT_COST_MAX, bcrypt_of};
use protocol::proto::client::ErrorCode;
use protocol::proto::control as wire;
use storage::payload::{AccessChange, AccessRow, Command, EncodedCommand, User};
use storage::state::{Access, Outcome};

/// Sets the hash, unless the user does not exist or the sender does not own an unfinished migration.
/// This node must be the leader.
///
/// # Errors
/// When the sender lacks the role `root`, when the hash is not usable, or when the change was not applied.
pub(crate) async fn copy_password(
    host: &impl ServiceHost,
    sender: &Permissions,
    request: &wire::CopiedPassword,
) -> Result<wire::Reply, Refusal> {
    loop {
        let reader = host.state().reader();
        sender.check(&reader, Access::may_govern)?;
        check(request)?;
        let access = reader.access();
        let is_owner = reader.restrictions().migration.as_ref().is_some_and(|it| it.owner == request.owner);
        let Some(user) = access.user(&request.user).filter(|_| is_owner && reader.is_migrating()) else {
            return Ok(control_reply(&reader, false, 0));
        };
        let row = AccessRow::User(request.user.clone(), Some(User { password: request.hash.clone(), ..user.clone() }));
        let change = AccessChange { seen: access.revision(), is_on: access.is_on(), rows: vec![row] };
        let command = sender.sign(&reader, EncodedCommand::of(&Command::ChangeAccess(change), None))?;
        let WriteOutcome { index, outcome, .. } = submit(host, command).await?;
        if !matches!(outcome, Outcome::AccessOutdated { .. }) {
            let succeeded = matches!(outcome, Outcome::AccessChanged { .. });
            return Ok(control_reply(&host.state().reader(), succeeded, index.0));
        }
    }
}

fn check(request: &wire::CopiedPassword) -> Result<(), Refusal> {
    if request.hash.as_deref().is_some_and(|hash| bcrypt_of(hash).is_none()) {
        let cause =
            format!("the hash of a copied password must be a bcrypt hash with a cost of at most {BCRYPT_COST_MAX}");
        return Err(Refusal::new(ErrorCode::Invalid, cause));
    }
    Ok(())
}
