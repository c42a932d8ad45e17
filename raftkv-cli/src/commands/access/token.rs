//! `token`: bearer tokens for the HTTP API, and single-use tokens for logins and new members.

use crate::connection::connect;
use crate::connection::globals::Format;
use crate::connection::globals::Globals;
use crate::failure::{Code, Failure};
use crate::options::{self};
use crate::output::{Output, print_result, print_stderr, printable, table, write_table};
use crate::quoting::quoted;
use crate::tokens::{bearer_tokens, invitations};
use clap::Subcommand;
use client::admin::invitation::Invitation;
use client::{AccessError, Client, Error};
use pki::invitation::{self, InvitationRow, InvitedMember};
use pki::token::{self, TokenRow, id_of};
use protocol::formats::{date, unix_seconds};
use protocol::proto::control::RecordChange;
use serde_json::json;
use std::io::{self, Write};
use std::time::{Duration, SystemTime};

/// The maximum display width of a name on a terminal, in columns.
const DISPLAY_WIDTH_MAX: usize = 60;
const DAY: Duration = Duration::from_secs(86_400);

/// The subcommands of `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print it
    ///
    /// Programs without a client certificate send the token with each request to the HTTP API. The
    /// token has the same permissions as a client certificate with the same name. The cluster
    /// stores only a hash of the token, so it cannot be shown again.
    #[command(after_help = "Examples:
  token=$(raftkv-cli token create ci --ttl 30d)
  curl --cacert \"$RAFTKV_CA\" -H \"Authorization: Bearer $token\" \\
    \"$RAFTKV_API/v1/kv/color\"")]
    Create {
        /// A name for the token, which `token list` shows. While access control is enabled, the
        /// token authenticates as the user with this name
        #[arg(value_name = "NAME")]
        name: String,
        /// How long the token is valid, such as 30d [default: 90d, with --login 1d]
        #[arg(long, value_parser = options::ttl)]
        ttl: Option<Duration>,
        /// Instead, print a single-use command with which a colleague gets a client certificate
        /// with this name. While access control is enabled, the user must exist
        #[arg(long)]
        login: bool,
        /// How long the certificate of a login is valid, such as 8h [default: 2 years]
        #[arg(long, value_name = "DURATION", requires = "login", conflicts_with = "metrics", value_parser = lifetime)]
        lifetime: Option<Duration>,
        /// Allow only reading /metrics and the health routes, as a scraper needs
        #[arg(long, conflicts_with = "login")]
        metrics: bool,
    },
    /// List the valid tokens
    ///
    /// If the output is not a terminal, each line is
    /// `ID<tab>NAME<tab>EXPIRES<tab>CREATED BY<tab>KIND`. The kind is http, metrics, login or join.
    List,
    /// Revoke a token
    ///
    /// Exits with code 3 if the token does not exist, and with code 4 if a login has already used it.
    Revoke {
        /// The ID of the token, which `token list` shows, or the token itself
        #[arg(value_name = "ID")]
        token: String,
    },
}

fn lifetime(text: &str) -> Result<Duration, String> {
    options::ttl(text).and_then(pki::check_lifetime)
}

pub(crate) async fn run(command: TokenCommand, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    match command {
        TokenCommand::Create { name, ttl, login: false, metrics, .. } => {
            if !metrics && client.access_status().await?.enabled && is_unknown_user(&client, &name).await {
                print_stderr(&format!("warning: there is no user `{name}`, so the token has no permissions yet"));
            }
            create(&client, name, ttl.unwrap_or(90 * DAY), metrics, globals).await
        }
        TokenCommand::Create { name, ttl, login: true, lifetime, .. } => {
            check_login_user(&client, &name).await?;
            let command = |token: &Invitation| format!("raftkv-cli login {token}");
            invite(&client, &name, None, ttl.unwrap_or(DAY), lifetime, command, globals).await
        }
        TokenCommand::List => list(&client, globals).await,
        TokenCommand::Revoke { token } => revoke(&client, &token, globals).await,
    }
}

/// Returns whether the cluster reports that there is no such user. After any other error, the
/// request that creates the token reports the cause.
async fn is_unknown_user(client: &Client, name: &str) -> bool {
    matches!(client.user(name).await, Err(AccessError::Unknown { .. }))
}

/// Rejects a login whose certificate could not be used for anything.
async fn check_login_user(client: &Client, name: &str) -> Result<(), Failure> {
    let is_enabled = client.access_status().await?.enabled;
    if !is_unknown_user(client, name).await {
        return Ok(());
    }
    let add = format!("raftkv-cli user add {} --role ROLE", quoted(name.as_ref()));
    if is_enabled {
        return Err(Failure::new(
            Code::NotFound,
            format!("there is no user `{name}`, so the login would have no permissions"),
        )
        .with_next(format!("raftkv-cli user list, to check the name; or {add}")));
    }
    print_stderr(&format!(
        "warning: there is no user `{name}`, so the certificate works only while access control is disabled; to add the user: {add}"
    ));
    Ok(())
}

async fn create(
    client: &Client,
    name: String,
    ttl: Duration,
    is_for_metrics: bool,
    globals: &Globals,
) -> Result<(), Failure> {
    let (id, token, row) = TokenRow::create(name, ttl);
    let row = if is_for_metrics { row.for_metrics() } else { row };
    let json = serde_json::to_vec(&row).expect("strings and numbers always serialize to JSON");
    let written = client.change_record(RecordChange::write(token::record_of(&id), json, Some(ttl))).await;
    connect::close_session(client, globals).await;
    written?;
    print_result(globals, &token, &json!({ "id": id, "token": token, "expires": date(row.expires) }))
}

/// Creates a single-use token, and prints the command that redeems it.
pub(crate) async fn invite(
    client: &Client,
    name: &str,
    member: Option<InvitedMember>,
    ttl: Duration,
    lifetime: Option<Duration>,
    command: impl Fn(&Invitation) -> String,
    globals: &Globals,
) -> Result<(), Failure> {
    if lifetime.is_some() && client.reserves_own_keys().await? {
        let cause = "a member of version 0.3.0 would ignore --lifetime, and this cluster still allows such members";
        return Err(Failure::new(Code::Unsafe, cause).with_next("upgrade all members, and remove node.format_max"));
    }
    let created = Invitation::create_limited(client, name, member, ttl, lifetime).await;
    connect::close_session(client, globals).await;
    let invitation = created.map_err(|error| {
        if !matches!(error, Error::Unsupported { .. }) {
            return error.into();
        }
        Failure::from(error).with_next(
            "use --ca-dir with `member add` or `user certificate` instead of a token; tokens work after `raftkv-cli cert renew --ca DIR`, or after `cert rotate-ca` if version 0.1.0 created the CA; if the cluster uses an outside CA, get the certificate from that CA instead",
        )
    })?;
    let (command, expires) = (command(&invitation), date(unix_seconds(SystemTime::now() + ttl)));
    print_stderr(&format!("Run this on the machine of {name}. It works once, until {expires}:"));
    let object =
        json!({ "id": invitation.id(), "token": invitation.to_string(), "command": command, "expires": expires });
    print_result(globals, &command, &object)
}

async fn list(client: &Client, globals: &Globals) -> Result<(), Failure> {
    let bearers = bearer_tokens(client).await?.into_iter().map(|(id, row)| {
        let kind = if row.as_metrics_token().is_some() { "metrics" } else { "http" };
        (id, row, kind)
    });
    let unused = invitations(client).await?.into_iter().filter(|(_, row)| row.used_by.is_none());
    let invitations = unused.map(|(id, row)| (id, row.token, if row.member.is_some() { "join" } else { "login" }));
    let now = unix_seconds(SystemTime::now());
    let rows: Vec<_> = bearers.chain(invitations).filter(|(_, row, _)| row.expires >= now).collect();
    let mut output = Output::escaping();
    let format = output.format(globals);
    output.write(|out| print(out, &rows, format))?;
    output.finish()
}

async fn revoke(client: &Client, token: &str, globals: &Globals) -> Result<(), Failure> {
    let not_found = |message: String| {
        Err(Failure::new(Code::NotFound, message).with_next("raftkv-cli token list, to see the existing tokens"))
    };
    // The argument may be a secret, so it is not shown.
    let Some(id) = id_of(token) else { return not_found("this is neither a token nor a token ID".to_owned()) };
    for name in [token::record_of(id), invitation::record_of(id)] {
        let Some(value) = client.records(&name).await?.remove("") else { continue };
        if let Ok(InvitationRow { certificate: Some(issued), .. }) = serde_json::from_slice(&value) {
            let cause = format!("the token {id} was already exchanged for a certificate, which stays valid");
            return Err(Failure::new(Code::PreconditionFailed, cause)
                .with_next(format!("raftkv-cli cert revoke {}", issued.id)));
        }
        let revoked = client.change_record(RecordChange::removal(name)).await;
        connect::close_session(client, globals).await;
        return Ok(revoked?);
    }
    not_found(format!("there is no token {id}; it may have expired"))
}

fn print(out: &mut dyn Write, tokens: &[(String, TokenRow, &str)], format: Format) -> io::Result<()> {
    let mut rows = table(&["ID", "NAME", "EXPIRES", "CREATED BY", "KIND"]);
    for (id, TokenRow { name, created_by, expires, .. }, kind) in tokens {
        let expires = date(*expires);
        match format {
            Format::Json => {
                let row = json!({ "id": id, "name": name, "expires": expires, "created_by": created_by, "kind": kind });
                writeln!(out, "{row}")?;
            }
            Format::Plain => writeln!(out, "{id}\t{name}\t{expires}\t{created_by}\t{kind}")?,
            Format::Table => {
                let shown = |text: &str| printable(text.as_bytes(), DISPLAY_WIDTH_MAX);
                rows.add_row([shown(id), shown(name), expires, shown(created_by), shown(kind)]);
            }
        }
    }
    if format == Format::Table { write_table(out, &rows) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_shows_no_secrets() {
        let row =
            TokenRow { name: "c\x1bi".into(), created_by: "ann".into(), expires: 1_700_000_000, sha256: "5e".into() };
        for format in [Format::Json, Format::Table] {
            let mut out = Vec::new();
            print(&mut out, &[("0a".to_owned(), row.clone(), "http")], format).unwrap();
            let text = String::from_utf8(out).unwrap();
            assert!(text.contains("2023-11-14T22:13:20Z") && !text.contains("5e") && !text.contains('\x1b'), "{text}");
        }
        assert_eq!(date(u64::MAX), "never");
    }
}
