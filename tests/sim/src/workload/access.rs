//! Changes to users and roles. Most changes preserve the clients' permissions, so that the run
//! keeps making progress.

use crate::environment::random::Random;
use crate::workload::{OPERATOR, Workload, user_name};
use protocol::Request;
use protocol::proto::client as wire;
use wire::access_change_request::Change;

/// One role covers all keys, and the other role covers some keys. Both may lose their permissions.
const ROLES: [&str; 2] = ["all", "some"];

impl Workload {
    pub(crate) fn change_access(&mut self, random: &mut Random) -> Option<Request> {
        Some(request(draw(self.users?, random)))
    }

    pub(crate) fn delete_user(&mut self, random: &mut Random) -> Option<Request> {
        Some(request(Change::DeleteUser(user_name(random.index(self.users?)))))
    }
}

fn request(change: Change) -> Request {
    Request::AccessChange(wire::AccessChangeRequest { change: Some(change), session: None })
}

/// Draws the next change, for one of `users` clients. The first two of them make the changes.
fn draw(users: usize, random: &mut Random) -> Change {
    let role = (*random.pick(&ROLES)).to_owned();
    let user = user_name(random.index(users));
    let of_user = wire::UserRole { user: user.clone(), role: role.clone() };
    match random.below(100) {
        0..=4 => Change::GrantRole(wire::UserRole { user: user_name(OPERATOR), role: "root".to_owned() }),
        5..=39 => Change::AddUser(wire::NewUser { name: user, password: None, roles: vec!["all".to_owned()] }),
        40..=49 => Change::GrantRole(of_user),
        50..=55 => Change::RevokeRole(of_user),
        56..=66 => Change::AddRole(role),
        67..=81 => Change::GrantPermission(permission(role, random)),
        82 => Change::RevokePermission(permission(role, random)),
        83 => Change::DeleteRole(role),
        84..=97 => Change::Enable(wire::AccessEnable { become_root: true, by_password: false }),
        _ => Change::Disable(true),
    }
}

fn permission(role: String, random: &mut Random) -> wire::RolePermission {
    let range = if role == "all" {
        wire::KeyRange { start: "".into(), end: None }
    } else {
        wire::KeyRange { start: "k01".into(), end: Some(random.pick(&["k02", "k03"]).as_bytes().to_vec().into()) }
    };
    let is_all = role == "all";
    let permission = wire::Permission { range: Some(range), read: is_all || random.chance(700), write: true };
    wire::RolePermission { role, permission: Some(permission) }
}
