//! `role`: manages roles and their permissions.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::options::KeysArguments;
use crate::output::{Output, print_stderr, printable, table, write_table};
use crate::quoting::quoted;
use clap::{Args, Subcommand, ValueEnum};
use client::{AccessChange, Permission, Range, Role};
use protocol::formats::key_field;
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;

/// The maximum display width of a name or range on a terminal, in columns.
const DISPLAY_WIDTH_MAX: usize = 60;

/// The subcommands of `role`.
#[derive(Debug, Subcommand)]
pub(crate) enum RoleCommand {
    /// Add a role without any permissions
    Add {
        /// The name of the role
        name: String,
    },
    /// Delete a role, and revoke it from all users
    Delete {
        /// The name of the role
        name: String,
    },
    /// List all roles and their permissions
    ///
    /// If the output is not a terminal, each line is `ROLE<tab>ACCESS<tab>KEYS`.
    List,
    /// Show the permissions of a role
    Show {
        /// The name of the role
        name: String,
    },
    /// Allow a role to read or write keys
    ///
    /// Replaces the role's permission for the same key, prefix or range. There are no wildcards; use
    /// --prefix instead. A role can have at most 1,000 permissions. Beyond that limit, the command
    /// exits with code 2.
    #[command(after_help = "Examples:
  raftkv-cli role grant web read --prefix web/
  raftkv-cli role grant web read-write web/counter
  raftkv-cli role grant backup read --prefix \"\"")]
    Grant(GrantArguments),
    /// Revoke a permission from a role
    ///
    /// The key, prefix or range must be the same as when the permission was granted.
    Revoke(RevokeArguments),
}

/// The type of access that a permission grants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Access {
    /// Read, compare and watch the keys
    Read,
    /// Write and delete the keys
    Write,
    /// Both read and write access
    ReadWrite,
}

/// See [`RoleCommand::Grant`].
#[derive(Debug, Args)]
pub(crate) struct GrantArguments {
    /// The name of the role
    name: String,
    /// The type of access to grant
    access: Access,
    #[command(flatten)]
    keys: KeysArguments,
}

/// See [`RoleCommand::Revoke`].
#[derive(Debug, Args)]
pub(crate) struct RevokeArguments {
    /// The name of the role
    name: String,
    #[command(flatten)]
    keys: KeysArguments,
}

pub(crate) async fn run(command: RoleCommand, globals: &Globals) -> Result<(), Failure> {
    let change = match command {
        RoleCommand::List => return show(connect::client(globals)?.roles().await?, globals),
        RoleCommand::Show { name } => return show(vec![connect::client(globals)?.role(name).await?], globals),
        RoleCommand::Add { name } => AccessChange::AddRole(name),
        RoleCommand::Delete { name } => AccessChange::DeleteRole(name),
        RoleCommand::Grant(GrantArguments { name, access, keys }) => {
            keys.warn_if_pattern();
            if let Some(key) = keys.key.as_deref().filter(|key| key.as_bytes().ends_with(b"/")).map(quoted) {
                print_stderr(&format!(
                    "warning: the permission covers only the key {key}; for all keys with a prefix, use --prefix {key}"
                ));
            }
            let (read, write) = (access != Access::Write, access != Access::Read);
            let permission = Permission { range: keys.range()?, read, write };
            AccessChange::GrantPermission { role: name, permission }
        }
        RoleCommand::Revoke(RevokeArguments { name, keys }) => {
            AccessChange::RevokePermission { role: name, range: keys.range()? }
        }
    };
    super::auth::change(change, globals).await.map(|_| ())
}

fn show(roles: Vec<Role>, globals: &Globals) -> Result<(), Failure> {
    let mut output = Output::escaping();
    let format = globals.output.unwrap_or(if output.is_terminal() { Format::Table } else { Format::Plain });
    output.write(|out| print(out, &roles, format))?;
    output.finish()
}

pub(crate) fn print(out: &mut dyn Write, roles: &[Role], format: Format) -> io::Result<()> {
    let mut rows = table(&["ROLE", "ACCESS", "KEYS"]);
    for Role { name, permissions } in roles {
        if format == Format::Json {
            let permissions: Vec<Value> = permissions.iter().map(json_of).collect();
            writeln!(out, "{}", json!({ "role": name, "permissions": permissions }))?;
            continue;
        }
        let mut lines: Vec<(&str, String)> = permissions.iter().map(|it| (access(it), keys(&it.range))).collect();
        if name == "root" {
            lines = vec![("read-write", "all".to_owned())];
        } else if lines.is_empty() {
            lines.push(("none", "-".to_owned()));
        }
        for (access, keys) in lines {
            if format == Format::Plain {
                writeln!(out, "{name}\t{access}\t{keys}")?;
            } else {
                rows.add_row([printable(name.as_bytes(), DISPLAY_WIDTH_MAX), access.to_owned(), keys]);
            }
        }
    }
    if format == Format::Table { write_table(out, &rows) } else { Ok(()) }
}

fn access(permission: &Permission) -> &'static str {
    match (permission.read, permission.write) {
        (true, true) => "read-write",
        (true, false) => "read",
        (false, true) => "write",
        (false, false) => "none",
    }
}

/// Formats a range as the command-line options that select it.
fn keys(range: &Range) -> String {
    let word = |bytes: &[u8]| quoted(OsStr::from_bytes(bytes));
    let start = &range.start;
    if *range == Range::key(start.clone()) {
        word(start)
    } else if *range == Range::prefix(start.clone()) {
        format!("--prefix {}", word(start))
    } else if let Some(end) = &range.end {
        format!("--range {} {}", word(start), word(end))
    } else {
        format!("from {} on", word(start))
    }
}

fn json_of(permission: &Permission) -> Value {
    let Permission { range, read, write } = permission;
    let field = |key: &[u8]| {
        let (name, text) = key_field(key);
        json!({ name: text })
    };
    json!({ "read": read, "write": write, "start": field(&range.start), "end": range.end.as_deref().map(field) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_permission_is_shown_as_it_is_given() {
        assert_eq!(keys(&Range::key("a b")), "'a b'");
        assert_eq!(keys(&Range::prefix("web/")), "--prefix web/");
        assert_eq!(keys(&Range::all()), "--prefix ''");
        assert_eq!(keys(&Range::between("a", "m")), "--range a m");
        assert_eq!(keys(&Range::from("z")), "from z on");
    }

    #[test]
    fn a_role_without_permissions_and_root_are_shown_too() {
        let range = Range::prefix("w/");
        let roles = [
            Role { name: "root".into(), permissions: vec![] },
            Role { name: "new".into(), permissions: vec![] },
            Role { name: "web".into(), permissions: vec![Permission { range, read: true, write: false }] },
        ];
        let mut out = Vec::new();
        print(&mut out, &roles, Format::Plain).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert_eq!(text, "root\tread-write\tall\nnew\tnone\t-\nweb\tread\t--prefix w/\n");
    }
}
