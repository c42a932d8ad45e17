//! Copies etcd's password hashes from a snapshot (`docs/decisions/0046-etcd-snapshots.md`). If there is no
//! snapshot, the operator enters each password, which is verified by logging in to etcd.
//!
//! A note records the ID of each password that was copied or verified. A password that is set in any other
//! way gets another ID, so it counts as unverified again.

use super::destination::{Notes, change_notes, check_owner, send};
use super::{Plan, source};
use crate::etcd::access::Access;
use crate::etcd::connection::{describe, has_no_access_control};
use crate::etcd::{Etcd, EtcdOptions, format_count, format_names, snapshot};
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use backup::EtcdAccess;
use client::{AccessChange, AccessStatus, Client};
use etcd_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse};
use protocol::migration::notes::{COPIED, HASHED, VERIFIED};
use protocol::migration::passwords::{BCRYPT_COST_MAX, stored_form};
use protocol::proto::control::{CopiedPassword, Phase, request};
use std::time::Duration;
use xxhash_rust::xxh3::xxh3_64;

/// This leaves time for the rest of the cut-over.
const FENCED_SNAPSHOT_TIME_MAX: Duration = Duration::from_secs(3);

/// Gives the users who were just copied their passwords, as far as that is possible without the operator.
/// `own` describes the access control of this cluster, and the operator's user.
pub(super) async fn copy(
    client: &Client,
    owner: u64,
    etcd: &Etcd,
    access: &Access,
    own: &AccessStatus,
) -> Result<(), Failure> {
    // Without access control in etcd, anybody could have set these passwords. They must not open a cluster that has
    // access control, or the operator's own user.
    let is_trusted = |name: &&str| access.status.is_enabled || !own.enabled && *name != own.own_name;
    let names: Vec<&str> = users(access).filter(is_trusted).collect();
    let notes = Notes::read(client).await?;
    let is_current = |name: &&str| {
        access.status.revision.is_some_and(|revision| {
            notes.get(HASHED, name) == Some(&hashed_note(notes.password_id(name), revision)[..])
        })
    };
    if !names.iter().all(is_current) {
        // The old notes go first, because the passwords that they vouch for may have changed in etcd.
        check_owner(client, owner).await?;
        let old = notes.names().filter(|name| name.starts_with(HASHED));
        change_notes(client, old.map(|name| (name.clone(), Vec::new()))).await?;
        if need_snapshot(access, etcd) {
            match snapshot::read_access(etcd, access.status.revision.unwrap_or(0)).await {
                Ok(hashes) => copy_hashes(client, owner, &hashes, &names).await?,
                Err(cause) => print_stderr(&format!(
                    "warning: passwords were not copied, because {cause}; set them with `raftkv-cli user password NAME`"
                )),
            }
        }
    }
    if let Some((name, password)) = etcd.user()
        && !Notes::read(client).await?.has(HASHED, name)
    {
        check_owner(client, owner).await?;
        set(client, name, password).await?;
    }
    Ok(())
}

/// Whether etcd has a user whose password this process does not know.
pub(super) fn need_snapshot(access: &Access, etcd: &Etcd) -> bool {
    users(access).any(|name| etcd.user().is_none_or(|(login, _)| login != name))
}

/// Whether only another snapshot would reveal a new password. etcd 3.4 does not report its auth revision.
pub(super) fn can_change_unnoticed(access: &Access) -> bool {
    access.status.is_enabled && access.status.revision.is_none() && access.definitions.is_some()
}

/// Finds out whether a password has changed between the last copy and the fence, if only a snapshot can tell.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct PasswordCheck {
    /// The auth revision of a snapshot from before the last copy.
    revision: Option<u64>,
    allows_unknown: bool,
}

impl PasswordCheck {
    pub(super) async fn begin(etcd: &Etcd, plan: &Plan) -> Result<PasswordCheck, Failure> {
        let check = PasswordCheck { revision: None, allows_unknown: plan.allow_unknown };
        match snapshot::read_access(etcd, 0).await {
            Ok(access) => Ok(PasswordCheck { revision: Some(access.revision), ..check }),
            Err(cause) => check.unknown(&cause).map(|()| check),
        }
    }

    /// Call this behind the fence. It does not copy a new password, because a fenced etcd lets any user set one.
    pub(super) async fn have_changed(self, etcd: &Etcd) -> Result<bool, Failure> {
        let Some(revision) = self.revision else { return Ok(false) };
        let late = |_| Err("etcd's snapshot takes too long to download while writes are paused".to_owned());
        match tokio::time::timeout(FENCED_SNAPSHOT_TIME_MAX, snapshot::read_access(etcd, revision))
            .await
            .unwrap_or_else(late)
        {
            Ok(access) => Ok(access.revision != revision),
            Err(cause) => self.unknown(&cause).map(|()| false),
        }
    }

    fn unknown(self, cause: &str) -> Result<(), Failure> {
        let text = format!("this version of etcd shows a changed password only in a snapshot, but {cause}");
        if !self.allows_unknown {
            let next = "make sure that nobody changes a password during the cut-over, and add --allow-unknown";
            return Err(Failure::new(Code::Unsafe, text).with_next(next));
        }
        print_stderr(&format!("warning: {text}"));
        Ok(())
    }
}

fn users(access: &Access) -> impl Iterator<Item = &str> {
    access.definitions.iter().flat_map(|it| it.users.keys()).map(String::as_str)
}

async fn copy_hashes(client: &Client, owner: u64, hashes: &EtcdAccess, names: &[&str]) -> Result<(), Failure> {
    let mut notes = Vec::new();
    let mut unusable = Vec::new();
    let mut count = 0;
    // A user who is missing from the snapshot has just been deleted, which the next check for changes finds.
    for (name, user) in names.iter().filter_map(|name| Some((*name, hashes.users.get(*name)?))) {
        let hash = user.password_hash.as_ref().and_then(|hash| stored_form(hash, rand::random()));
        if hash.is_none() && user.password_hash.is_some() {
            unusable.push(name);
            continue;
        }
        // The nodes compute the ID in the same way. Reading it back could yield the ID of a later password.
        let id = hash.as_ref().map(|hash| xxh3_64(hash.as_bytes()));
        let request = request::Kind::CopyPassword(CopiedPassword { owner, user: name.to_owned(), hash });
        let reply = send(client, request).await?;
        if reply.succeeded {
            notes.push(([HASHED, name].concat(), hashed_note(id, hashes.revision)));
            count += u64::from(id.is_some());
        }
    }
    check_owner(client, owner).await?;
    change_notes(client, notes).await?;
    print_stderr(&format!("copied {} from a snapshot of etcd", format_count(count, "password")));
    if !unusable.is_empty() {
        print_stderr(&format!(
            "warning: these users have no bcrypt hash with a cost of at most {BCRYPT_COST_MAX}, so set their passwords \
             with `raftkv-cli user password NAME`: {}",
            format_names(&unusable)
        ));
    }
    Ok(())
}

fn hashed_note(password_id: Option<u64>, auth_revision: u64) -> Vec<u8> {
    [password_id.unwrap_or(0), auth_revision].map(u64::to_be_bytes).concat()
}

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
async fn set(client: &Client, name: &str, password: &str) -> Result<(), Failure> {
    client
        .change_access(AccessChange::SetPassword { user: name.to_owned(), password: Some(password.to_owned()) })
        .await?;
    let id = Notes::read(client).await?.password_id(name).unwrap_or_default();
    change_notes(client, [([VERIFIED, name].concat(), id.to_be_bytes().to_vec())]).await
}

fn is_verified(notes: &Notes, name: &str) -> bool {
    let id = notes.password_id(name);
    id.is_some_and(|id| notes.get(VERIFIED, name) == Some(&id.to_be_bytes()))
        || notes.get(HASHED, name).is_some_and(|note| note.starts_with(&id.unwrap_or(0).to_be_bytes()))
}

/// Returns the users who could be locked out, or whose password here may differ from that in etcd.
pub(super) fn unverified<'a>(access: &'a Access, notes: &Notes, etcd: &Etcd, plan: &Plan) -> Vec<&'a str> {
    let is_settled = |name: &str| {
        let needs_none = plan.certificate_users.iter().any(|it| it == name) && notes.password_id(name).is_none();
        needs_none || is_verified(notes, name) || etcd.user().is_some_and(|(login, _)| login == name)
    };
    users(access).filter(|name| access.status.is_enabled && !is_settled(name)).collect()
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
