//! Lists the credentials that any client could have issued while access control was disabled.

use crate::failure::Failure;
use crate::output::print_stderr;
use crate::quoting::quoted;
use crate::tokens::{issued_credentials, shown};
use client::Client;

/// Call this once access control is enabled, because nothing can be added to the list then.
pub(super) async fn print_credentials(client: &Client) -> Result<(), Failure> {
    let mut lines = issued_credentials(client).await?;
    for user in client.users().await?.iter().filter(|user| user.has_password) {
        let name = shown(&quoted(user.name.as_ref()));
        lines.push(format!("a password for {name}: raftkv-cli user password {name} --remove"));
    }
    if !lines.is_empty() {
        print_stderr(
            "Until now, any client could have issued these credentials. Revoke those that you do not recognize:",
        );
        lines.iter().for_each(|line| print_stderr(&format!("  {line}")));
    }
    print_stderr(
        "Any client could also have changed users, roles and members, and version 0.3.0 kept no record of logins. Check \
         `raftkv-cli user list`, `member list` and `cert clients`.",
    );
    Ok(())
}
