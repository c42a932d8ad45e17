//! `user`: manages users, their roles and their passwords.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::etcd::migrate::set_during_migration;
use crate::failure::Failure;
use crate::output::{Output, printable, table, write_table};
use crate::process::password::read_password;
use clap::Subcommand;
use client::{AccessChange, CertificateAuthority, User};
use serde_json::json;
use std::io::{self, Write};
use std::path::PathBuf;

/// The maximum display width of a name on a terminal, in columns.
const DISPLAY_WIDTH_MAX: usize = 60;

/// The subcommands of `user`.
#[derive(Debug, Subcommand)]
pub(crate) enum UserCommand {
    /// Add a user
    ///
    /// A client authenticates as this user with a client certificate or a token of the same name.
    #[command(after_help = "Examples:
  raftkv-cli role add web
  raftkv-cli role grant web read --prefix web/
  raftkv-cli user add frontend --role web")]
    Add {
        /// The name of the user
        name: String,
        /// A role for the user; can be given several times
        #[arg(long = "role", value_name = "ROLE")]
        roles: Vec<String>,
    },
    /// Delete a user
    Delete {
        /// The name of the user
        name: String,
    },
    /// List all users with their roles
    ///
    /// If the output is not a terminal, each line is `NAME<tab>ROLES<tab>PASSWORD`. ROLES is a
    /// comma-separated list, and PASSWORD is `yes` if the user has a password.
    List,
    /// Show a user and the permissions of its roles
    Show {
        /// The name of the user. The default is the name in your own certificate
        name: Option<String>,
    },
    /// Grant a role to a user
    ///
    /// A user can have at most 64 roles.
    Grant {
        /// The name of the user
        name: String,
        /// The role; `root` allows everything
        role: String,
    },
    /// Revoke a role from a user
    Revoke {
        /// The name of the user
        name: String,
        /// The role
        role: String,
    },
    /// Write a client certificate for a user
    ///
    /// Writes ca.crt, client.crt and client.key. This requires the key of the cluster's CA, but
    /// does not connect to the cluster.
    #[command(after_help = "Examples:
  raftkv-cli user certificate frontend --ca-dir out/ca --out frontend
  cp out/admin/env frontend && . frontend/env")]
    Certificate {
        /// The name of the user
        name: String,
        /// The directory with ca.crt and ca.key, which `raftkv init` wrote
        #[arg(long, value_name = "DIR")]
        ca_dir: PathBuf,
        /// The directory for the files, which must be new or empty
        #[arg(long, value_name = "DIR")]
        out: PathBuf,
    },
    /// Set the password of a user
    ///
    /// Reads the password as one line from standard input. Only clients of the etcd API log in with
    /// a password. During a migration from etcd, the password must be the one that etcd accepts.
    Password {
        /// The name of the user
        name: String,
        /// Remove the password, so that the user can no longer log in with one
        #[arg(long)]
        remove: bool,
    },
}

pub(crate) async fn run(command: UserCommand, globals: &Globals) -> Result<(), Failure> {
    let change = match command {
        UserCommand::List => return list(globals).await,
        UserCommand::Show { name } => return show(name, globals).await,
        UserCommand::Certificate { name, ca_dir, out } => {
            let authority = CertificateAuthority::load(&ca_dir)?;
            return authority.write_client_directory(&out, &name).map_err(Failure::from);
        }
        UserCommand::Add { name, roles } => AccessChange::AddUser { name, roles },
        UserCommand::Delete { name } => AccessChange::DeleteUser(name),
        UserCommand::Grant { name, role } => AccessChange::GrantRole { user: name, role },
        UserCommand::Revoke { name, role } => AccessChange::RevokeRole { user: name, role },
        UserCommand::Password { name, remove } => {
            let password =
                if remove { None } else { Some(read_password("New password: ", "raftkv-cli user password NAME")?) };
            if let Some(password) = &password
                && set_verified_password(&name, password, globals).await?
            {
                return Ok(());
            }
            AccessChange::SetPassword { user: name, password }
        }
    };
    super::auth::change(change, globals).await.map(|_| ())
}

async fn set_verified_password(name: &str, password: &str, globals: &Globals) -> Result<bool, Failure> {
    let client = connect::client(globals)?;
    let is_set = set_during_migration(&client, name, password).await;
    connect::close_session(&client, globals).await;
    is_set
}

async fn list(globals: &Globals) -> Result<(), Failure> {
    let users = connect::client(globals)?.users().await?;
    let mut output = Output::escaping();
    let format = globals.output.unwrap_or(if output.is_terminal() { Format::Table } else { Format::Plain });
    output.write(|out| print(out, &users, format))?;
    output.finish()
}

async fn show(name: Option<String>, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let name = match name {
        Some(name) => name,
        None => client.access_status().await?.own_name,
    };
    let user = client.user(name).await?;
    let mut roles = Vec::new();
    for role in &user.roles {
        roles.push(client.role(role).await?);
    }
    let mut output = Output::escaping();
    let format = globals.output.unwrap_or(Format::Table);
    output.write(|out| {
        print(out, std::slice::from_ref(&user), format)?;
        // The other formats are for programs, which query the roles themselves.
        if format == Format::Table { super::role::print(out, &roles, format) } else { Ok(()) }
    })?;
    output.finish()
}

fn print(out: &mut dyn Write, users: &[User], format: Format) -> io::Result<()> {
    let mut rows = table(&["USER", "ROLES", "PASSWORD"]);
    for User { name, roles, has_password } in users {
        let password = if *has_password { "yes" } else { "no" };
        match format {
            Format::Json => {
                writeln!(out, "{}", json!({ "user": name, "roles": roles, "has_password": has_password }))?;
            }
            Format::Plain => writeln!(out, "{name}\t{}\t{password}", roles.join(","))?,
            Format::Table => {
                let shown = |text: &str| printable(text.as_bytes(), DISPLAY_WIDTH_MAX);
                let roles = if roles.is_empty() { "-".to_owned() } else { shown(&roles.join(" ")) };
                rows.add_row([shown(name), roles, password.to_owned()]);
            }
        }
    }
    if format == Format::Table { write_table(out, &rows) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_shown_in_all_forms() {
        let users = [
            User { name: "ann".into(), roles: vec!["root".into(), "web".into()], has_password: true },
            User { name: "b\x1bob".into(), roles: vec![], has_password: false },
        ];
        let printed = |format| {
            let mut out = Vec::new();
            print(&mut out, &users, format).unwrap();
            String::from_utf8(out).unwrap()
        };
        assert!(printed(Format::Plain).starts_with("ann\troot,web\tyes\n"));
        let table = printed(Format::Table);
        assert!(table.contains("root web") && !table.contains('\x1b'), "{table}");
        assert_eq!(printed(Format::Json).lines().count(), 2);
    }
}
