//! `context add`: stores a cluster's settings under a name.
//!
//! The settings are validated first: the certificates and the key must be readable and must match,
//! and the endpoints must be valid addresses. The cluster itself is not contacted, because it may
//! be down or unreachable.

use super::warn_if_environment_overrides;
use crate::connection::connect;
use crate::connection::contexts::{Context, Contexts, check_name};
use crate::connection::environment_file::{self, EnvironmentFile, addresses};
use crate::connection::globals::Globals;
use crate::connection::settings::{is_path, without_environment};
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::quoting::quoted;
use clap::Args;
use std::path::{Path, PathBuf};

/// Save the settings of a cluster as a context
///
/// --from takes the settings from the file `env` in a directory that `raftkv demo` or `raftkv init`
/// wrote; without --from, they come from the environment. --endpoints, --ca, --cert and --key take
/// precedence over both. Paths are made absolute and the certificates are checked, but the cluster
/// is not contacted. The first context that you add becomes the current context.
#[derive(Debug, Args)]
#[command(after_help = "Examples:
  raftkv-cli context add demo --from /tmp/demo
  raftkv-cli context add prod --use --endpoints 10.0.0.1:7420,10.0.0.2:7420 \\
      --ca out/admin/ca.crt --cert out/admin/client.crt \\
      --key out/admin/client.key")]
pub(crate) struct AddArguments {
    /// The name of the context: letters, digits, `-`, `_` and `.`
    #[arg(value_name = "NAME")]
    pub(crate) name: String,
    /// A directory with a file `env` or `admin/env`, or the path of such a file
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    /// Addresses of the nodes' status pages, for other programs; `context show` prints them
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT,…")]
    pub(crate) http: Vec<String>,
    /// Make the new context the current context
    #[arg(long = "use")]
    pub(crate) use_it: bool,
    /// Replace an existing context of this name
    #[arg(long)]
    pub(crate) replace: bool,
}

pub(super) fn run(arguments: AddArguments, globals: &Globals) -> Result<(), Failure> {
    check_name(&arguments.name)
        .map_err(|problem| Failure::usage(problem).with_next("raftkv-cli context add NAME, such as prod or eu-1"))?;
    let (settings, http) = settings(&arguments, globals)?;
    if connect::endpoints(&settings).is_empty() {
        return Err(Failure::usage("no endpoint is given, and the environment has none")
            .with_next("--from DIR, or --endpoints with --ca, --cert and --key"));
    }
    // Building a client reads the certificates and checks the addresses, but does not connect.
    connect::client(&settings)?;
    let context = Context {
        endpoints: connect::endpoints(&settings),
        ca: absolute(settings.ca.as_deref())?,
        cert: absolute(settings.cert.as_deref())?,
        key: absolute(settings.key.as_deref())?,
        http,
    };
    let AddArguments { name, use_it, replace, .. } = arguments;
    let in_use = Contexts::change(&Contexts::path()?, |contexts| {
        if contexts.contexts.contains_key(&name) && !replace {
            return Err(
                Failure::usage(format!("context {name} already exists")).with_next("another name, or --replace")
            );
        }
        if use_it || contexts.contexts.is_empty() {
            contexts.current = Some(name.clone());
        }
        let in_use = contexts.current.as_ref() == Some(&name);
        contexts.contexts.insert(name.clone(), context);
        Ok(in_use)
    })?;
    if in_use {
        print_stderr(&format!("context {name} is added and in use"));
        warn_if_environment_overrides();
    } else {
        print_stderr(&format!("context {name} is added; to use it, run: raftkv-cli context use {name}"));
    }
    Ok(())
}

/// Returns the connection settings (endpoints, CA, certificate and key), and the addresses of the
/// status pages.
fn settings(arguments: &AddArguments, globals: &Globals) -> Result<(Globals, Vec<String>), Failure> {
    // This client only validates the settings, so a shell session must not cache it.
    let globals = Globals { session: None, ..globals.clone() };
    let given_http = (!arguments.http.is_empty()).then(|| arguments.http.clone());
    let Some(from) = &arguments.from else {
        let variable = std::env::var("RAFTKV_HTTP").unwrap_or_default();
        return Ok((globals, given_http.unwrap_or_else(|| addresses(&variable))));
    };
    let EnvironmentFile { endpoints, ca, cert, key, http } = environment_file::read(from)?;
    let mut globals = without_environment(globals);
    if globals.endpoints.is_empty() {
        globals.endpoints = endpoints;
    }
    for (setting, found) in [(&mut globals.ca, ca), (&mut globals.cert, cert), (&mut globals.key, key)] {
        if !is_path(setting.as_deref()) {
            *setting = found;
        }
    }
    Ok((globals, given_http.unwrap_or(http)))
}

fn absolute(path: Option<&Path>) -> Result<PathBuf, Failure> {
    let path = path.expect("the path is set, because a client was created with it");
    let absolute = std::path::absolute(path).map_err(|cause| Failure::io(&path.display().to_string(), &cause))?;
    if absolute.to_str().is_none() {
        let shown = quoted(absolute.as_os_str());
        return Err(Failure::new(
            Code::Usage,
            format!("{shown} is not valid UTF-8, so it cannot be stored in the contexts file"),
        )
        .with_next("a directory with another name"));
    }
    Ok(absolute)
}
