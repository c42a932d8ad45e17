//! `auth`: enables and disables access control, and shows its status.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::output::print_stderr;
use crate::output::{Output, table, write_table};
use clap::Subcommand;
use client::{AccessChange, AccessError, AccessStatus, Client};
use serde_json::json;
use std::io::{self, Write};

/// The subcommands of `auth`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuthCommand {
    /// Show whether access control is enabled, and which user you are
    ///
    /// If the output is not a terminal, prints `on` or `off`, a tab, and your user name.
    Status,
    /// Enable access control
    ///
    /// Clients can then do only what the roles of their users allow. You must have the role `root`,
    /// so that you can disable access control again. The command lists the credentials that any client could have
    /// issued until now. A new cluster has access control already, unless it admits clients without credentials.
    ///
    /// Exits with code 8 if you do not have that role.
    #[command(after_help = "Examples:
  raftkv-cli auth enable --become-root
  raftkv-cli user add frontend --role web")]
    Enable {
        /// If no user has the role `root` yet, grant it to yourself in the same step
        #[arg(long)]
        become_root: bool,
    },
    /// Disable access control, which gives every client full access
    Disable,
}

pub(crate) async fn run(command: AuthCommand, globals: &Globals) -> Result<(), Failure> {
    match command {
        AuthCommand::Status => status(globals).await,
        AuthCommand::Enable { become_root } => {
            let client = connect::client(globals)?;
            let was_enabled = client.access_status().await?.enabled;
            change_with(&client, AccessChange::Enable { become_root }, globals).await?;
            print_stderr("access control is on");
            if was_enabled { Ok(()) } else { super::review::print_credentials(&client).await }
        }
        AuthCommand::Disable => {
            change(AccessChange::Disable, globals).await?;
            print_stderr("access control is off: every client may do everything");
            Ok(())
        }
    }
}

/// Applies a change to the users, the roles or the access control setting.
pub(crate) async fn change(change: AccessChange, globals: &Globals) -> Result<u64, Failure> {
    change_with(&connect::client(globals)?, change, globals).await
}

async fn change_with(client: &Client, change: AccessChange, globals: &Globals) -> Result<u64, Failure> {
    let is_enable = matches!(change, AccessChange::Enable { .. });
    let grants = matches!(&change, AccessChange::AddUser { roles, .. } if !roles.is_empty())
        || matches!(change, AccessChange::GrantRole { .. } | AccessChange::GrantPermission { .. });
    let changed = client.change_access(change).await;
    if grants && changed.is_ok() && client.access_status().await.is_ok_and(|status| !status.enabled) {
        print_stderr(
            "warning: roles have no effect yet, because access control is off and every client may do everything; to \
             change that: raftkv-cli auth enable --become-root",
        );
    }
    connect::close_session(client, globals).await;
    changed.map_err(|error| {
        let is_without_root = is_enable && matches!(error, AccessError::NoRoot { .. });
        let failure = Failure::from(error);
        if is_without_root {
            let next =
                "raftkv-cli auth enable --become-root, if no user has the root role; see \"Enable access control\" in docs/operations/security.md";
            return failure.with_next(next);
        }
        failure
    })
}

async fn status(globals: &Globals) -> Result<(), Failure> {
    let status = connect::client(globals)?.access_status().await?;
    let mut output = Output::escaping();
    let format = globals.output.unwrap_or(if output.is_terminal() { Format::Table } else { Format::Plain });
    output.write(|out| print(out, &status, format))?;
    output.finish()
}

fn print(out: &mut dyn Write, status: &AccessStatus, format: Format) -> io::Result<()> {
    let AccessStatus { enabled, revision, own_name } = status;
    let state = if *enabled { "on" } else { "off" };
    match format {
        Format::Json => writeln!(out, "{}", json!({ "enabled": enabled, "revision": revision, "user": own_name })),
        Format::Plain => writeln!(out, "{state}\t{own_name}"),
        Format::Table => {
            let mut rows = table(&["ACCESS CONTROL", "YOU"]);
            rows.add_row([state, own_name]);
            write_table(out, &rows)
        }
    }
}
