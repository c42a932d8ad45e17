//! Gives the new state the users, roles and passwords of etcd.

use super::steps::Steps;
use crate::commands::Failure;
use backup::{EtcdAccess, EtcdPermission};
use pki::FIRST_USER;
use protocol::formats::printable;
use protocol::migration::notes::{BARRED, LOGIN_NEEDS_CERTIFICATE, SET};
use protocol::migration::passwords::{BCRYPT_COST_MAX, stored_form};
use protocol::migration::permissions;
use storage::payload::{AccessChange, AccessRow, Command, MigrationCommand, Permission, Role, User};
use storage::state::ROOT;

/// Returns notes for the operator. A snapshot does not show how etcd treated certificates, so the strictest case
/// applies unless the operator `allows_unknown`.
pub(super) fn restore(access: &EtcdAccess, allows_unknown: bool, steps: &mut Steps) -> Result<Vec<String>, Failure> {
    let mut rows = Vec::new();
    let mut notes = Vec::new();
    for (name, granted) in &access.roles {
        rows.push(AccessRow::Role(name.clone(), Some(role(granted))));
    }
    let mut locked_out = Vec::new();
    for (name, user) in &access.users {
        let password = user.password_hash.as_ref().and_then(|hash| stored_form(hash, rand::random()));
        if password.is_none() && user.password_hash.is_some() {
            locked_out.push(printable(name.as_bytes(), 64));
        }
        rows.push(AccessRow::User(name.clone(), Some(User { password, roles: user.roles.iter().cloned().collect() })));
    }
    if !locked_out.is_empty() {
        notes.push(format!(
            "warning: the passwords of these users are not restored, because they have no bcrypt hash with a cost of at \
             most {BCRYPT_COST_MAX}: {}. To set them: raftkv-cli user password NAME",
            locked_out.join(", ")
        ));
    }
    let mut restrictions = Vec::new();
    if access.is_enabled && !allows_unknown {
        restrictions.extend(access.users.keys().map(|name| [BARRED, name].concat()));
        restrictions.push(LOGIN_NEEDS_CERTIFICATE.to_owned());
        notes.push(
            "The snapshot does not show how etcd treated certificates. A login with a password therefore needs a client \
             certificate too, and a certificate from etcd's CA does not act as a user. If etcd allowed either, restore \
             with --allow-unknown."
                .to_owned(),
        );
    }
    if access.is_enabled && !access.users.contains_key(FIRST_USER) {
        rows.push(AccessRow::User(
            FIRST_USER.to_owned(),
            Some(User { password: None, roles: [ROOT.to_owned()].into() }),
        ));
        // etcd's CA may have issued a certificate with this name, which had no rights there.
        restrictions.push([BARRED, FIRST_USER].concat());
        notes.push(format!(
            "Access control is enabled, as in etcd. The user {FIRST_USER} was added, with the role {ROOT}."
        ));
    }
    if !restrictions.is_empty() {
        let set = restrictions.iter().map(|name| (name.as_bytes(), SET)).collect();
        steps.require(&Command::Migrate(MigrationCommand::ChangeNotes(set)))?;
    }
    if access.is_enabled || !rows.is_empty() {
        steps.require(&Command::ChangeAccess(AccessChange { seen: 0, is_on: access.is_enabled, rows }))?;
    }
    Ok(notes)
}

fn role(granted: &[EtcdPermission]) -> Role {
    let granted = granted.iter().map(|it| (it.kind, it.key.clone().into(), it.range_end.clone().into()));
    let permissions = permissions::from_etcd(granted).into_iter().map(|permission| {
        let range = permission.range.unwrap_or_default();
        Permission { start: range.start, end: range.end, read: permission.read, write: permission.write }
    });
    Role { permissions: permissions.collect() }
}
