//! `token`: bearer tokens for the HTTP API.

use crate::arguments::{self, Globals};
use crate::connect;
use crate::failure::{Code, Failure};
use crate::output::{Format, Output, print_result, printable, table, write_table};
use clap::Subcommand;
use client::token::{KEYS, TokenRow, id_of, key_of, new_token};
use client::{Client, Delete, Put, Range, Scan, describe_holder};
use serde_json::json;
use std::io::{self, Write};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The most columns of a name on a terminal.
const SHOWN_MAX: usize = 60;

/// The subcommands of `token`.
#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a token, and print it
    ///
    /// Programs without a client certificate send the token with each request to the HTTP API. It
    /// allows the same as a client certificate with its name. The cluster stores only a hash of it,
    /// so the token cannot be shown again.
    #[command(after_help = "Examples:
  token=$(raftkv-cli token create ci --ttl 30d)
  curl --cacert \"$RAFTKV_CA\" -H \"Authorization: Bearer $token\" \\
    \"$RAFTKV_API/v1/kv/color\"")]
    Create {
        /// A name for the token, which `token list` shows. While access control is on, the token
        /// acts as the user with this name
        #[arg(value_name = "NAME")]
        name: String,
        /// How long the token is valid, such as 30d
        #[arg(long, default_value = "90d", value_parser = arguments::ttl)]
        ttl: Duration,
    },
    /// List the valid tokens
    ///
    /// If the output does not go to a terminal, each line is
    /// `ID<tab>NAME<tab>EXPIRES<tab>CREATED BY`.
    List,
    /// Revoke a token
    ///
    /// Exits with 3 if there is no such token.
    Revoke {
        /// The ID of the token, which `token list` shows, or the token itself
        #[arg(value_name = "ID")]
        token: String,
    },
}

pub(crate) async fn run(command: TokenCommand, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    match command {
        TokenCommand::Create { name, ttl } => create(&client, name, ttl, globals).await,
        TokenCommand::List => list(&client, globals).await,
        TokenCommand::Revoke { token } => revoke(&client, &token, globals).await,
    }
}

async fn create(client: &Client, name: String, ttl: Duration, globals: &Globals) -> Result<(), Failure> {
    let (id, token, sha256) = new_token();
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let expires = (now + ttl).as_secs();
    // A token outlives the process that creates it.
    let created_by = describe_holder().split(", process ").next().unwrap_or_default().to_owned();
    let row = TokenRow { name, created_by, expires, sha256 };
    let json = serde_json::to_vec(&row).expect("strings and numbers are always JSON");
    let written = client.put(Put::new(key_of(&id), json).ttl(ttl).if_absent()).await;
    connect::leave(client, globals).await;
    written?;
    print_result(globals, &token, &json!({ "id": id, "token": token, "expires": time(expires) }))
}

async fn list(client: &Client, globals: &Globals) -> Result<(), Failure> {
    let mut scan = client.scan(Scan::new(Range::prefix(KEYS))).await?;
    let mut rows = Vec::new();
    while let Some(kv) = scan.next().await? {
        // Somebody may have written another key there.
        if let Ok(row) = serde_json::from_slice::<TokenRow>(&kv.value) {
            rows.push((String::from_utf8_lossy(&kv.key[KEYS.len()..]).into_owned(), row));
        }
    }
    let mut output = Output::standard();
    let format = output.format(globals);
    output.write(|out| print(out, &rows, format))?;
    output.finish()
}

async fn revoke(client: &Client, token: &str, globals: &Globals) -> Result<(), Failure> {
    let not_found = |message: String| {
        Err(Failure::new(Code::NotFound, message).with_next("raftkv-cli token list, for those that there are"))
    };
    // The argument may be a secret, so it is not shown.
    let Some(id) = id_of(token) else { return not_found("this is neither a token nor the ID of one".to_owned()) };
    let deleted = client.delete(Delete::key(key_of(id))).await;
    connect::leave(client, globals).await;
    if deleted?.deleted == 0 { not_found(format!("there is no token {id}; it may have expired")) } else { Ok(()) }
}

fn time(seconds: u64) -> String {
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(seconds));
    // Later than the year 9999, which has no such form.
    let time = time.filter(|_| seconds < 253_402_300_800);
    time.map_or_else(|| "never".to_owned(), |time| humantime::format_rfc3339_seconds(time).to_string())
}

fn print(out: &mut dyn Write, tokens: &[(String, TokenRow)], format: Format) -> io::Result<()> {
    let mut rows = table(&["ID", "NAME", "EXPIRES", "CREATED BY"]);
    for (id, TokenRow { name, created_by, expires, .. }) in tokens {
        let expires = time(*expires);
        match format {
            Format::Json => {
                let row = json!({ "id": id, "name": name, "expires": expires, "created_by": created_by });
                writeln!(out, "{row}")?;
            }
            Format::Plain => writeln!(out, "{id}\t{name}\t{expires}\t{created_by}")?,
            Format::Table => {
                let shown = |text: &str| printable(text.as_bytes(), SHOWN_MAX);
                rows.add_row([shown(id), shown(name), expires, shown(created_by)]);
            }
        }
    }
    if format == Format::Table { write_table(out, &rows) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn a_list_shows_no_secrets() {
        let row =
            TokenRow { name: "c\x1bi".into(), created_by: "ann".into(), expires: 1_700_000_000, sha256: "5e".into() };
        for format in [Format::Json, Format::Table] {
            let mut out = Vec::new();
            print(&mut out, &[("0a".to_owned(), row.clone())], format).unwrap();
            let text = String::from_utf8(out).unwrap();
            assert!(text.contains("2023-11-14T22:13:20Z") && !text.contains("5e") && !text.contains('\x1b'), "{text}");
        }
        assert_eq!(time(u64::MAX), "never");
    }
}
