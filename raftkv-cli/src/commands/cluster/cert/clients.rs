//! `cert clients` and `cert revoke`: lists and revokes the certificates of clients.

use crate::connection::connect;
use crate::connection::globals::{Format, Globals};
use crate::failure::{Code, Failure};
use crate::output::{Output, print_stderr, printable, table, write_table};
use crate::tokens::invitations;
use clap::Args;
use client::{Client, Error};
use futures_util::future::join_all;
use pki::revocation::{ClientCertificate, ID_DIGITS, OF_DELETED_USER, OF_KEY, OF_USER, of_clients};
use protocol::formats::{date, unix_seconds};
use protocol::proto::control::Revocation;
use protocol::proto::control::request::Kind::Revoke;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{ClientCertificate as Seen, ClientCertificates, Empty};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use serde_json::json;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, SystemTime};

const DISPLAY_WIDTH_MAX: usize = 64;
const WIDTH_WITH_TIMES: usize = 120;

/// Revoke a client certificate, and close its connections
///
/// A revocation is permanent. It covers every certificate for the same key, so the client needs a new
/// key. Exits with code 3 if no node knows the ID or the user, and with code 8 if the revocation would
/// cover your own certificate.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli cert revoke frontend/client.crt
  raftkv-cli cert revoke 3f9a0c1d22e47b58
  raftkv-cli cert revoke --user frontend")]
#[group(id = "certificates", required = true, multiple = false)]
pub(crate) struct RevokeArguments {
    /// The certificate's file, or its ID from `cert clients`
    #[arg(value_name = "FILE|ID")]
    certificate: Option<String>,
    /// Instead, revoke all certificates that have been issued for this name so far
    #[arg(long, value_name = "NAME")]
    user: Option<String>,
}

pub(super) async fn list(globals: &Globals) -> Result<(), Failure> {
    let known = known(&connect::client(globals)?).await?;
    let mut output = Output::standard();
    let format = output.format(globals);
    // Three full times do not fit into a standard terminal.
    let is_narrow = format == Format::Table && output.width().is_some_and(|width| width < WIDTH_WITH_TIMES);
    let day = |seconds| date(seconds).chars().take_while(|it| !is_narrow || *it != 'T').collect::<String>();
    let mut rows: Vec<[Option<String>; 6]> = Vec::new();
    for it in &known.seen {
        let state = if it.is_revoked { "revoked" } else { "valid" };
        let (id, user) = (it.id.clone(), it.user.clone());
        rows.push([id, user, day(it.issued), day(it.expires), day(it.last_connected), state.into()].map(Some));
    }
    for (subject, time) in known.revocations.iter().collect::<BTreeMap<_, _>>() {
        let id = subject.strip_prefix(OF_KEY).map(str::to_owned);
        let user = subject.strip_prefix(OF_USER).or_else(|| subject.strip_prefix(OF_DELETED_USER)).map(str::to_owned);
        if !known.seen.iter().any(|seen| Some(&seen.id) == id.as_ref()) {
            let issued = user.is_some().then(|| format!("until {}", date(*time)));
            rows.push([id, user, issued, None, None, Some("revoked".to_owned())]);
        }
    }
    let shown = |row: &[Option<String>; 6]| {
        row.each_ref().map(|cell| printable(cell.as_deref().unwrap_or("-").as_bytes(), DISPLAY_WIDTH_MAX))
    };
    output.write(|out| match format {
        Format::Json => rows.iter().try_for_each(|[id, user, issued, expires, last_connected, state]| {
            let object = json!({
                "id": id, "user": user, "issued": issued, "expires": expires, "last_connected": last_connected, "state": state
            });
            writeln!(out, "{object}")
        }),
        Format::Plain => rows.iter().try_for_each(|row| writeln!(out, "{}", shown(row).join("\t"))),
        Format::Table => {
            let headers = ["ID", "USER", "ISSUED", "EXPIRES", "LAST CONNECTED", "STATE"];
            write_table(out, table(&headers).add_rows(rows.iter().map(shown)))
        }
    })?;
    output.finish()
}

pub(super) async fn revoke(arguments: &RevokeArguments, globals: &Globals) -> Result<(), Failure> {
    let client = connect::client(globals)?;
    let (subject, what) = match (&arguments.certificate, &arguments.user) {
        (Some(certificate), _) => {
            let id = id_of(&client, certificate).await?;
            (format!("{OF_KEY}{id}"), format!("the certificate {id} is"))
        }
        (None, Some(user)) => {
            check_user(&client, user).await?;
            (format!("{OF_USER}{user}"), format!("the certificates of {} are", printable(user.as_bytes(), usize::MAX)))
        }
        (None, None) => unreachable!("clap requires a certificate or a user"),
    };
    let time = unix_seconds(SystemTime::now());
    let own = globals.cert.as_deref().map(read).transpose()?;
    if own.is_some_and(|own| [format!("{OF_KEY}{}", own.id), format!("{OF_USER}{}", own.user)].contains(&subject)) {
        return Err(Failure::new(Code::Unsafe, "this would revoke your own certificate and lock you out")
            .with_next("get a new certificate first, and use it to revoke the old certificate by its ID"));
    }
    if !client.control(Revoke(Revocation { subject, time })).await.map_err(Failure::of_repeatable)?.succeeded {
        return Err(Failure::other("the cluster has reached its limit of 65,536 revocations, which is permanent")
            .with_next("raftkv-cli cert rotate-ca --ca DIR, to invalidate all certificates instead"));
    }
    // Certificates carry whole seconds, and a certificate that is issued after this command must be valid.
    if arguments.user.is_some() && unix_seconds(SystemTime::now()) == time {
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    print_stderr(&format!("{what} revoked"));
    Ok(())
}

/// Merges what all members know. Fails only if no member responds.
async fn known(client: &Client) -> Result<ClientCertificates, Failure> {
    let nodes = client.cluster_status().await?;
    let ask = async |node: &client::MemberStatus| {
        node.status.as_ref().map_err(Error::clone)?;
        client.operate::<ClientCertificates>(&node.address, Kind::ClientCertificates(Empty {})).await
    };
    let replies = join_all(nodes.iter().map(ask)).await;
    if let Some(Err(error)) = replies.first().filter(|_| replies.iter().all(Result::is_err)) {
        return Err(error.clone().into());
    }
    let (mut seen, mut known) = (BTreeMap::<(String, String), Seen>::new(), ClientCertificates::default());
    for reply in replies {
        let reply = reply.inspect_err(|error| {
            print_stderr(&format!("the clients of {} are missing: {error}", error.endpoint()));
        });
        let ClientCertificates { seen: of_node, revocations } = reply.unwrap_or_default();
        known.revocations.extend(revocations);
        for certificate in of_node {
            let latest = seen.entry((certificate.user.clone(), certificate.id.clone())).or_default();
            if certificate.last_connected >= latest.last_connected {
                *latest = Seen { is_revoked: certificate.is_revoked || latest.is_revoked, ..certificate };
            }
        }
    }
    Ok(ClientCertificates { seen: seen.into_values().collect(), ..known })
}

/// Returns the ID of a file or checks a given ID, because revoking a mistyped ID would protect nothing.
async fn id_of(client: &Client, text: &str) -> Result<String, Failure> {
    if Path::new(text).exists() || text.len() != ID_DIGITS || !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
        let (certificate, own) = (read(Path::new(text))?, client.status().await?.cluster);
        return match certificate.cluster.filter(|cluster| cluster.as_str() != own) {
            Some(other) => Err(Failure::usage(format!("{text} belongs to cluster {other}, but this is cluster {own}"))
                .with_next("connect to the other cluster, or give another file")),
            None => Ok(certificate.id),
        };
    }
    let (id, known) = (text.to_ascii_lowercase(), known(client).await?);
    let is_of_login =
        invitations(client).await?.into_iter().filter_map(|(_, row)| row.certificate).any(|it| it.id == id);
    let is_revoked = known.revocations.contains_key(&format!("{OF_KEY}{id}"));
    if is_of_login || is_revoked || known.seen.iter().any(|seen| seen.id == id) {
        return Ok(id);
    }
    Err(Failure::new(Code::NotFound, format!("no node has seen the certificate {id} since it started"))
        .with_next("raftkv-cli cert clients, or give the certificate's file or --user NAME"))
}

async fn check_user(client: &Client, name: &str) -> Result<(), Failure> {
    let was_seen = known(client).await?.seen.iter().any(|seen| seen.user == name);
    if was_seen || client.users().await?.iter().any(|user| user.name == name) {
        return Ok(());
    }
    let name = printable(name.as_bytes(), DISPLAY_WIDTH_MAX);
    Err(Failure::new(Code::NotFound, format!("there is no user {name}, and no node has seen a certificate for it"))
        .with_next("raftkv-cli cert clients; if the name is right, add the user first, or give the certificate's file"))
}

fn read(path: &Path) -> Result<ClientCertificate, Failure> {
    let bytes = pki::small_file::read(path).map_err(|cause| Failure::named_file(path, &cause))?;
    let text = bytes.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&bytes);
    let mut ders: Vec<CertificateDer<'_>> = CertificateDer::pem_slice_iter(text).flatten().collect();
    if ders.is_empty() {
        ders.push(bytes.as_slice().into());
    }
    match <[ClientCertificate; 1]>::try_from(of_clients(&ders)) {
        Ok([certificate]) => Ok(certificate),
        Err(found) if found.is_empty() => {
            Err(Failure::usage(format!("{} is not a client certificate", path.display()))
                .with_next("give a file such as client.crt; to shut out a node, use raftkv-cli member remove"))
        }
        Err(found) => Err(Failure::usage(format!("{} contains {} client certificates", path.display(), found.len()))
            .with_next("give a file with one certificate, or revoke each ID from raftkv-cli cert clients")),
    }
}
