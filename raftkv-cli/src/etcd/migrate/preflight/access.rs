//! Checks that etcd's users and roles fit this cluster, and that nobody gains access.

use super::{Node, Preflight, names_of};
use crate::etcd::access::{Access, Definitions};
use crate::etcd::dial::has_common_name;
use crate::etcd::migrate::destination::Notes;
use crate::etcd::migrate::{Goal, Plan, passwords, users};
use crate::etcd::{Etcd, format_count, format_names, snapshot};
use crate::failure::Failure;
use client::{Client, Permission};
use protocol::access::limits::{BYTES_MAX, NAME_BYTES_MAX, ROLE_PERMISSIONS_MAX, ROW_BYTES, USER_ROLES_MAX};
use protocol::migration::notes::COPIED;
use protocol::proto::control::NodeSettings;

/// An upper bound on the size of a stored password.
const PASSWORD_BYTES: usize = 128;

impl Preflight {
    pub(super) async fn check_access(
        &mut self,
        client: &Client,
        etcd: &Etcd,
        plan: &Plan,
        nodes: &[Node],
        notes: &Notes,
    ) -> Result<(), Failure> {
        let access = Access::read(etcd).await?;
        let own = client.access_status().await?;
        self.check_certificates(etcd, plan, nodes, access.status.is_enabled).await?;
        let Some(definitions) = &access.definitions else {
            if matches!(plan.goal, Goal::CutOver { .. }) {
                self.error("only a user with the role `root` can fence etcd; name such a user with --etcd-user");
            } else if own.enabled {
                self.warning(
                    "users and roles are not copied, because only a user with the role `root` can read them in etcd",
                );
            } else {
                self.exposure(plan, "etcd has access control, but this user cannot read its users and roles, so every client would have full access here; use a user with the role `root`, or run `raftkv-cli auth enable`");
            }
            return Ok(());
        };
        if access.status.is_enabled && self.has_fragile_fence {
            self.warning("while this version of etcd is fenced, it lets every user change users and roles; stop it at once with --stop-etcd, and check its users after an attempt that has failed");
        }
        let counts = [(definitions.users.len(), "user"), (definitions.roles.len(), "role")];
        let [users, roles] = counts.map(|(count, what)| format_count(count as u64, what));
        let copied = format!("{users} and {roles} are copied");
        let mut extra = client.users().await?;
        match (access.status.is_enabled, own.enabled) {
            (false, true) if users::opens(&access, &extra) => self.ok(format!("etcd has no access control, so it is disabled here too; {copied}")),
            (true, _) => self.ok(format!("etcd has access control, which is enabled here too; {copied}")),
            (false, true) => self.warning("etcd has no access control, but this cluster has; give each program a user, or run `raftkv-cli auth disable`"),
            (false, false) => self.ok(format!("etcd has no access control; {copied}")),
        }
        for text in excesses(definitions, self.scope.key_bytes_max)
            .into_iter()
            .chain(users::name_conflict(&access, &own.own_name))
        {
            self.error(text);
        }
        let unknown: Vec<&String> = plan.certificate_users.iter().filter(|name| !access.has_user(name)).collect();
        if !unknown.is_empty() {
            self.error(format!("--certificate-users names users that etcd does not have: {}", format_names(&unknown)));
        }
        self.check_passwords(etcd, plan, notes, &access).await;
        if access.status.is_enabled && !own.enabled && extra.iter().any(|it| it.name == own.own_name && it.has_password)
        {
            self.exposure(plan, &format!("your user becomes an administrator, but has a password that any client could have set; run `raftkv-cli user password {} --remove`", own.own_name));
        }
        if let Some(cause) = users::open_credentials(client, &access, &own).await? {
            self.exposure(plan, &format!("{cause}; revoke them"));
        }
        // A user who was copied earlier and has left etcd since is deleted.
        extra.retain(|it| !access.has_user(&it.name) && it.name != own.own_name && !notes.has(COPIED, &it.name));
        let names: Vec<&String> = extra.iter().map(|user| &user.name).collect();
        let text =
            format!("these users exist only here, and would keep their rights: {}; delete them", format_names(&names));
        if access.status.is_enabled && extra.iter().any(|user| !user.roles.is_empty()) {
            self.exposure(plan, &text);
        } else if !extra.is_empty() {
            self.warning(format!("{text} unless you need them"));
        }
        Ok(())
    }

    /// Finds out whether the passwords can be taken from a snapshot.
    async fn check_passwords(&mut self, etcd: &Etcd, plan: &Plan, notes: &Notes, access: &Access) {
        if !access.status.is_enabled || !passwords::need_snapshot(access, etcd) {
            return;
        }
        let available = snapshot::probe(etcd).await;
        let names = passwords::unverified(access, notes, etcd, plan);
        match available {
            Ok(()) => self.ok("passwords are copied from a snapshot of etcd"),
            Err(_) if names.is_empty() => {}
            Err(cause) => self.warning(format!(
                "passwords cannot be copied, because {cause}; after the copy, set them again with `raftkv-cli user password NAME` for: {}",
                format_names(&names)
            )),
        }
    }

    /// Finds out what etcd does with client certificates, and chooses the same for this cluster.
    async fn check_certificates(
        &mut self,
        etcd: &Etcd,
        plan: &Plan,
        nodes: &[Node],
        is_guarded: bool,
    ) -> Result<(), Failure> {
        let is_required = self.needs_certificate;
        // `listeners.rs` checks clients without TLS for each listener, if the node reports its listeners.
        let is_open = |it: &NodeSettings| it.allows_anonymous || it.allows_plaintext && it.listeners.is_empty();
        if is_required && let Some(names) = names_of(nodes, is_open) {
            self.exposure(plan, &format!("etcd requires a client certificate, but clients without one can connect to {names}; remove the settings api.insecure_…"));
        }
        if is_required && !self.unchecked.is_empty() {
            let names = self.unchecked.join(", ");
            self.unknown(plan, &format!("etcd requires a client certificate, and it is unknown which clients {names} would admit; start every node"));
        }
        self.guards.login_needs_certificate = is_required;
        if !is_guarded || !nodes.iter().any(|node| node.settings.has_client_ca) {
            return Ok(());
        }
        let ignores_names = match &plan.options.etcd_cert {
            _ if !etcd.target().has_tls() => None,
            // With --client-cert-auth, etcd would not have admitted this process.
            None => Some(true),
            Some(certificate) if has_common_name(certificate)? => {
                let read = etcd.at(etcd.target().clone()).revision(&plan.range).await;
                Some(read.is_err_and(|status| status.message().contains("user name is empty")))
            }
            Some(_) => None,
        };
        self.guards.bars_copied_users = ignores_names == Some(true);
        match ignores_names {
            Some(true) if !plan.certificate_users.is_empty() => {
                self.error("etcd runs without --client-cert-auth, so all of its users need a password; remove --certificate-users");
            }
            Some(true) => self.ok("etcd does not treat the name in a certificate as a user, and neither will this cluster"),
            Some(false) => {}
            None if !plan.certificate_users.is_empty() => {}
            None => self.unknown(plan, "a certificate from tls.api_client_ca will act as the user that it names, and this command cannot tell whether etcd allows that; give --etcd-cert a certificate with a common name"),
        }
        Ok(())
    }
}

/// Describes each limit of this cluster that the users and roles exceed.
fn excesses(Definitions { users, roles }: &Definitions, key_bytes_max: u64) -> Vec<String> {
    let key_lengths = |it: &Permission| [it.range.start.len(), it.range.end.as_ref().map_or(0, |end| end.len())];
    // The end of a range may be one byte longer than a key.
    let is_too_long = |it: &Permission| matches!(key_lengths(it), [start, end] if start.max(end.saturating_sub(1)) as u64 > key_bytes_max);
    let is_invalid = |name: &&String| name.len() > NAME_BYTES_MAX || name.chars().any(char::is_control);
    let checks: [(Vec<&String>, String); 4] = [
        (
            users.keys().chain(roles.keys()).filter(is_invalid).collect(),
            format!("these names have more than {NAME_BYTES_MAX} bytes or a control character"),
        ),
        (
            users.iter().filter(|(_, roles)| roles.len() > USER_ROLES_MAX).map(|(name, _)| name).collect(),
            format!("these users have more than {USER_ROLES_MAX} roles"),
        ),
        (
            roles.iter().filter(|(_, all)| all.len() > ROLE_PERMISSIONS_MAX).map(|(name, _)| name).collect(),
            format!("these roles have more than {ROLE_PERMISSIONS_MAX} permissions"),
        ),
        (
            roles.iter().filter(|(_, all)| all.iter().any(is_too_long)).map(|(name, _)| name).collect(),
            "these roles name a key that is longer than cluster.key_bytes_max".to_owned(),
        ),
    ];
    let found = checks.into_iter().filter(|(names, _)| !names.is_empty());
    let mut texts: Vec<String> = found
        .map(|(names, what)| {
            format!("{what}, which this cluster does not allow: {}; change them in etcd", format_names(&names))
        })
        .collect();
    let of_users =
        users.iter().map(|(name, roles)| name.len() + PASSWORD_BYTES + roles.iter().map(String::len).sum::<usize>());
    let of_roles = roles.iter().map(|(name, all)| name.len() + all.iter().flat_map(key_lengths).sum::<usize>());
    if of_users.chain(of_roles).map(|bytes| ROW_BYTES + bytes).sum::<usize>() > BYTES_MAX {
        texts.push(format!("users and roles exceed this cluster's limit of {} MiB, in which each counts as at least 1 KiB; delete some in etcd", BYTES_MAX >> 20));
    }
    texts
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::Range;

    #[test]
    fn each_limit_on_users_and_roles_is_reported_only_beyond_its_value() {
        let of_size = |excess: usize| {
            let mut all = Definitions::default();
            let permission = |key: String| Permission { range: Range::key(key), read: true, write: false };
            all.users.insert("n".repeat(NAME_BYTES_MAX + excess), Vec::new());
            all.users.insert("busy".to_owned(), vec![String::new(); USER_ROLES_MAX + excess]);
            all.roles.insert("wide".to_owned(), vec![permission("k".to_owned()); ROLE_PERMISSIONS_MAX + excess]);
            all.roles.insert("long".to_owned(), vec![permission("k".repeat(10 + excess))]);
            all.roles.extend((0..excess * BYTES_MAX / ROW_BYTES).map(|number| (number.to_string(), Vec::new())));
            excesses(&all, 10)
        };
        assert_eq!(of_size(0), [""; 0]);
        let found = of_size(1);
        assert_eq!(found.len(), 5, "{found:?}");
        for (text, name) in found.iter().zip([": nnn", ": busy;", ": wide;", ": long;", "16 MiB"]) {
            assert!(text.contains(name), "{text}");
        }
    }
}
