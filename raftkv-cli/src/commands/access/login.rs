//! `login`: exchanges a token for a client certificate, and saves a context that uses it.

use crate::commands::local::context::warn_if_environment_overrides;
use crate::connection::contexts::{Context, Contexts};
use crate::connection::globals::Globals;
use crate::connection::{connect, settings};
use crate::failure::Failure;
use crate::output::print_stderr;
use crate::process::input;
use crate::quoting::quoted;
use clap::Args;
use client::admin::invitation::Invitation;
use pki::PrivateKey;
use pki::atomic_file::{directory_of, replace};
use protocol::proto::admin::EnrolRequest;
use std::fs;
use std::path::{Path, PathBuf};

/// Get a client certificate with a token
///
/// An administrator creates the single-use token with `raftkv-cli token create NAME --login`. The
/// private key is generated on this machine and never leaves it. The cluster becomes the current
/// context, under the name USER.CLUSTER. The token contains the cluster's addresses; pass --endpoints if you
/// reach the cluster at another address, such as that of a tunnel.
#[derive(Debug, Args)]
pub(crate) struct LoginArguments {
    /// The token, or - to read it from standard input
    token: String,
    /// The directory for ca.crt, client.crt and client.key [default: next to the contexts file]
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
}

pub(crate) async fn run(arguments: LoginArguments, globals: &Globals) -> Result<(), Failure> {
    let token = match &*arguments.token {
        "-" => pki::small_file::read_text(input::explicit()?).map_err(|cause| Failure::io("standard input", &cause))?,
        _ => arguments.token,
    };
    let mut invitation: Invitation = token.parse().map_err(Failure::usage)?;
    // The environment and the current context may belong to another cluster.
    invitation.add_entrances(connect::endpoints(&settings::without_environment(globals.clone())));
    if invitation.is_for_node {
        return Err(Failure::usage("this token is for a node").with_next("raftkv join --dir DIR TOKEN"));
    }
    let contexts = Contexts::path()?;
    let name = context_name(&invitation.name, &invitation.cluster);
    let dir = arguments.dir.unwrap_or_else(|| directory_of(&contexts).join(format!("{name}.{}", invitation.id())));
    let dir = std::path::absolute(&dir).map_err(|cause| Failure::named_file(&dir, &cause))?;
    let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|name| dir.join(name));
    // The key file gets its final name in the last step. Until then, running the same command again
    // resumes with the same key.
    let new_key = dir.join("client.key.new");
    let earlier = pki::small_file::read_to_string(&new_key).ok().and_then(|pem| PrivateKey::from_pem(&pem));
    let is_resumed = earlier.is_some();
    if !is_resumed && client::check_absent(&dir).is_err() {
        return Err(Failure::usage(format!("{} is not empty; nothing is overwritten", dir.display()))
            .with_next("raftkv-cli context list, to check whether this token was already used here; if not, choose another directory with --dir"));
    }
    let private = earlier.map_or_else(|| PrivateKey::generate(invitation.algorithm()), Ok);
    let private = private.map_err(|cause| Failure::other(cause.to_string()))?;
    let _new = pki::NewFolder::create(&dir).map_err(|cause| Failure::named_file(&dir, &cause))?;
    write(&new_key, private.pem())?;

    let request = EnrolRequest { key: private.public().to_der().into(), ..EnrolRequest::default() };
    let reply = invitation.redeem(request, globals.timeout).await.map_err(|error| {
        if !error.is_permission() {
            return Failure::from(error).with_next(
                "run the same command again, with --endpoints HOST:PORT if you reach the cluster at another address",
            );
        }
        if !is_resumed {
            let _removed = fs::remove_file(&new_key);
        }
        if matches!(error, client::Error::Tls { .. }) {
            return Failure::from(error).with_next("check this machine's clock; if it is right, ask for a new token");
        }
        Failure::from(error).with_next(format!(
            "as an administrator: raftkv-cli token create {} --login",
            quoted(invitation.name.as_ref())
        ))
    })?;
    write(&ca, &reply.authorities)?;
    write(&cert, &reply.certificate)?;
    let context = Context { endpoints: reply.endpoints, ca, cert, key: key.clone(), http: Vec::new() };
    Contexts::change(&contexts, |contexts| {
        contexts.contexts.insert(name.clone(), context);
        contexts.current = Some(name.clone());
        Ok(())
    })?;
    fs::rename(&new_key, &key).map_err(|cause| Failure::named_file(&key, &cause))?;
    print_stderr(&format!(
        "logged in as {}; context {name} is in use, and its files are in {}",
        invitation.name,
        dir.display()
    ));
    warn_if_environment_overrides();
    Ok(())
}

/// The name also becomes part of a path, but a user may have any name.
fn context_name(user: &str, cluster: &str) -> String {
    let plain = |(position, it): (usize, char)| {
        if it.is_ascii_alphanumeric() || (position > 0 && "-.".contains(it)) { it } else { '_' }
    };
    format!("{user}.{cluster}").chars().enumerate().map(plain).take(63).collect()
}

fn write(path: &Path, text: &str) -> Result<(), Failure> {
    replace(path, text).map_err(|cause| Failure::named_file(path, &cause))
}
