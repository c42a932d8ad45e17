//! Verifies passwords by logging in to etcd, which does not reveal them.
//!
//! A note records the ID of each verified password. A password that is set in any other way gets
//! another ID, so it counts as unverified again.

use super::destination::{Notes, change_notes};
use super::{Plan, source};
use crate::etcd::access::Access;
use crate::etcd::connection::{describe, has_no_access_control};
use crate::etcd::{Etcd, EtcdOptions, format_names};
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use client::internal::admin::control::Phase;
use client::internal::migration::notes::{COPIED, VERIFIED};
use client::{AccessChange, Client};
use etcd_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use std::time::Duration;

/// Verifies and sets the password of a user whom an unfinished migration has copied. Returns `false`
/// without a change for any other user, and if etcd cannot verify the password.
pub(crate) async fn set_during_migration(client: &Client, name: &str, password: &str) -> Result<bool, Failure> {
    // A client without the role `root` and an older cluster have no migration to consider.
    let Ok(notes) = Notes::read(client).await else { return Ok(false) };
    let is_unfinished = notes.migration().is_some_and(|migration| migration.phase() != Phase::Finished);
    if !is_unfinished || !notes.has(COPIED, name) {
        return Ok(false);
    }
    let request = AuthenticateRequest { name: name.to_owned(), password: password.to_owned() };
    let cause = match connect(&notes, client.timeout()).await {
        Err(failure) => failure.cause,
        Ok(etcd) => match etcd.call::<_, AuthenticateResponse>("Auth/Authenticate", request).await {
            Ok(_) => return set(client, name, password).await.map(|()| true),
            Err(status) if has_no_access_control(&status) => return Ok(false),
            Err(status) if status.message().contains("authentication failed") => {
                let failure = Failure::new(Code::Permission, "etcd does not accept this password, so it was not set");
                return Err(
                    failure.with_next("the password that the user has in etcd; you can change it after the migration")
                );
            }
            Err(status) => describe(&status),
        },
    };
    print_stderr(&format!(
        "warning: etcd could not verify the password ({cause}). Before the cut-over, set it again on the machine that \
         runs `raftkv-cli migrate`."
    ));
    Ok(false)
}

async fn connect(notes: &Notes, timeout: Duration) -> Result<Etcd, Failure> {
    let (etcd, _) = source::reconnect(notes, None, EtcdOptions::default(), timeout)?;
    etcd.find_member().await.map(|()| etcd.with_patience(timeout))
}

/// Sets a password that etcd has accepted.
pub(super) async fn set(client: &Client, name: &str, password: &str) -> Result<(), Failure> {
    client
        .change_access(AccessChange::SetPassword { user: name.to_owned(), password: Some(password.to_owned()) })
        .await?;
    let id = Notes::read(client).await?.password_id(name).unwrap_or_default();
    change_notes(client, [([VERIFIED, name].concat(), id.to_be_bytes().to_vec())]).await
}

fn is_verified(notes: &Notes, name: &str) -> bool {
    notes.password_id(name).is_some_and(|id| notes.get(VERIFIED, name) == Some(&id.to_be_bytes()))
}

/// Returns the users who could be locked out, or whose password here may differ from that in etcd.
pub(super) fn unverified<'a>(access: &'a Access, notes: &Notes, etcd: &Etcd, plan: &Plan) -> Vec<&'a str> {
    let is_settled = |name: &str| {
        let needs_none = plan.certificate_users.iter().any(|it| it == name) && notes.password_id(name).is_none();
        needs_none || is_verified(notes, name) || etcd.user().is_some_and(|(login, _)| login == name)
    };
    let users = access.definitions.iter().filter(|_| access.status.is_enabled).flat_map(|it| it.users.keys());
    users.map(String::as_str).filter(|name| !is_settled(name)).collect()
}

/// Refuses a cut-over that would lock out the programs that log in with a password.
pub(super) async fn check(client: &Client, etcd: &Etcd, access: &Access, plan: &Plan) -> Result<(), Failure> {
    let notes = Notes::read(client).await?;
    let (unchecked, missing): (Vec<&str>, Vec<&str>) =
        unverified(access, &notes, etcd, plan).into_iter().partition(|name| notes.password_id(name).is_some());
    let problems = [("have no password here", missing), ("have a password that etcd has not verified", unchecked)];
    let problems = problems.iter().filter(|(_, names)| !names.is_empty());
    let problems: Vec<_> =
        problems.map(|(what, names)| format!("these users {what}: {}", format_names(names))).collect();
    if problems.is_empty() || plan.allow_missing_passwords {
        return Ok(());
    }
    let next = "run `raftkv-cli user password NAME` for each, and then this command again; name the users who have only \
                certificates with --certificate-users";
    Err(Failure::new(Code::Unsafe, format!("etcd was not fenced, because {}", problems.join("; and "))).with_next(next))
}
