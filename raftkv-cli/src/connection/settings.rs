//! Decides which cluster a command uses, and with which certificate. Flags override the
//! environment, and the environment overrides the context.
//!
//! A connection has four settings: the endpoints, the CA's certificate, the client's certificate
//! and its key. Each setting is resolved separately, so a flag can override one setting and leave
//! the others unchanged.
//!
//! A context named with `--context` also overrides the environment. A user who names a cluster on
//! the command line means that cluster, whereas variables may be left over from a file that was
//! sourced earlier. The context that `RAFTKV_CONTEXT` names, or else the current context, only
//! supplies the settings that the flags and the environment leave unset.
//!
//! If all four settings are set, the contexts file is not opened at all. An invalid contexts file
//! therefore affects only the commands that need it.

use crate::connection::contexts::{Contexts, unknown};
use crate::connection::globals::Globals;
use crate::failure::Failure;
use crate::quoting::quoted;
use clap::ArgMatches;
use clap::parser::ValueSource;
use std::ffi::OsString;
use std::path::{Path, PathBuf};

/// The environment variables of the four settings.
pub(crate) const VARIABLES: [&str; 4] = ["RAFTKV_ENDPOINTS", "RAFTKV_CA", "RAFTKV_CERT", "RAFTKV_KEY"];

/// Returns the start of a shell command that reaches the same cluster as this command, as the same user.
pub(crate) fn same_connection(globals: &Globals) -> String {
    let Globals { endpoints, ca, cert, key, context, given, .. } = globals;
    let path = |path: &Option<PathBuf>| path.clone().map(OsString::from);
    let options = [
        ("context", given.context, context.clone().map(OsString::from)),
        ("endpoints", given.endpoints, Some(endpoints.join(",").into())),
        ("ca", given.ca, path(ca)),
        ("cert", given.cert, path(cert)),
        ("key", given.key, path(key)),
    ];
    options.into_iter().fold("raftkv-cli".to_owned(), |command, (name, is_given, value)| match value {
        Some(value) if is_given => format!("{command} --{name}={}", quoted(&value).trim_start_matches("-- ")),
        Some(_) | None => command,
    })
}

/// Records which global options were on the command line. The others come from the environment,
/// have their default, or are missing.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct GivenFlags {
    endpoints: bool,
    ca: bool,
    cert: bool,
    key: bool,
    timeout: bool,
    output: bool,
    context: bool,
}

impl GivenFlags {
    /// Determines from the parsed arguments which options were on the command line.
    pub(crate) fn of(matches: &ArgMatches) -> GivenFlags {
        let given = |id| matches.value_source(id) == Some(ValueSource::CommandLine);
        GivenFlags {
            endpoints: given("endpoints"),
            ca: given("ca"),
            cert: given("cert"),
            key: given("key_file"),
            timeout: given("timeout"),
            output: given("output"),
            context: given("context"),
        }
    }

    /// Returns the names of the given options, other than `--verbose`.
    pub(crate) fn names(self) -> impl Iterator<Item = &'static str> {
        let GivenFlags { endpoints, ca, cert, key, timeout, output, context } = self;
        let flags = [
            ("--endpoints", endpoints),
            ("--ca", ca),
            ("--cert", cert),
            ("--key", key),
            ("--context", context),
            ("--timeout", timeout),
            ("--output", output),
        ];
        flags.into_iter().filter_map(|(name, is_given)| is_given.then_some(name))
    }

    /// Returns whether the command line selects a cluster. If it does, the environment variables
    /// may belong to another cluster.
    pub(crate) fn selects_cluster(self) -> bool {
        self.endpoints || self.context
    }
}

/// Rejects an empty option that selects the cluster, which usually comes from an unset variable in
/// a script. If it were ignored, the command would go to the cluster that the environment or the
/// current context names. An empty `RAFTKV_` variable is allowed: it unsets that variable for a
/// single command.
///
/// # Errors
/// Returns a usage error if such an option is empty.
pub(crate) fn check_given(globals: &Globals) -> Result<(), Failure> {
    let given = globals.given;
    let empty = [
        ("--context", "NAME", given.context && globals.context.as_deref().is_some_and(str::is_empty)),
        ("--endpoints", "HOST:PORT", given.endpoints && is_blank(&globals.endpoints)),
        ("--ca", "FILE", given.ca && !is_path(globals.ca.as_deref())),
        ("--cert", "FILE", given.cert && !is_path(globals.cert.as_deref())),
        ("--key", "FILE", given.key && !is_path(globals.key.as_deref())),
    ];
    match empty.into_iter().find(|(_, _, is_empty)| *is_empty) {
        Some((flag, value, _)) => Err(Failure::usage(format!("{flag} is empty"))
            .with_next(format!("{flag} {value}, or omit {flag} to use the environment or the current context"))),
        None => Ok(()),
    }
}

/// Fills in the settings that the flags and the environment leave unset from the context.
/// Afterwards, `context` names the context that supplied the endpoints.
///
/// # Errors
/// Returns a usage error if the named context does not exist, or if the contexts file cannot be
/// read. Having no context at all is not an error here.
pub(crate) fn complete(globals: Globals) -> Result<Globals, Failure> {
    let globals = if globals.given.context { without_environment(globals) } else { globals };
    let is_named = globals.context.as_deref().is_some_and(|name| !name.is_empty());
    if !is_named && is_complete(&globals) {
        return Ok(Globals { context: None, ..globals });
    }
    let contexts = match Contexts::path() {
        Ok(path) => Contexts::read(&path)?,
        Err(failure) if is_named => return Err(failure),
        Err(_) => Contexts::default(),
    };
    fill_in(globals, &contexts)
}

fn fill_in(mut globals: Globals, contexts: &Contexts) -> Result<Globals, Failure> {
    let named = globals.context.take().filter(|name| !name.is_empty());
    let Some(name) = named.or_else(|| contexts.current.clone()) else { return Ok(globals) };
    let context = contexts.contexts.get(&name).ok_or_else(|| unknown(contexts, &name))?;
    if is_blank(&globals.endpoints) {
        globals.endpoints.clone_from(&context.endpoints);
        globals.context = Some(name);
    }
    for (setting, stored) in
        [(&mut globals.ca, &context.ca), (&mut globals.cert, &context.cert), (&mut globals.key, &context.key)]
    {
        if !is_path(setting.as_deref()) {
            *setting = Some(stored.clone());
        }
    }
    Ok(globals)
}

/// Clears each of the four connection settings that was not given on the command line.
pub(crate) fn without_environment(mut globals: Globals) -> Globals {
    let given = globals.given;
    if !given.endpoints {
        globals.endpoints.clear();
    }
    let keep = |setting: Option<PathBuf>, is_given: bool| setting.filter(|_| is_given);
    globals.ca = keep(globals.ca, given.ca);
    globals.cert = keep(globals.cert, given.cert);
    globals.key = keep(globals.key, given.key);
    globals
}

/// Removes `--ca` from the settings and returns it if it does not name a file, so that the
/// environment or the context supplies the CA certificate.
pub(crate) fn take_ca_directory(mut globals: Globals) -> (Option<PathBuf>, Globals) {
    let directory = globals.ca.take_if(|path| globals.given.ca && !path.is_file());
    if directory.is_some() {
        (globals.ca, globals.given.ca) = (std::env::var_os("RAFTKV_CA").map(PathBuf::from), false);
    }
    (directory, globals)
}

/// Returns the settings for one line of a shell: the line's own flags, and the session's settings
/// for the rest. A context that the line names replaces all connection settings of the session.
pub(crate) fn of_line(session: &Globals, line: Globals) -> Globals {
    let given = line.given;
    let mut merged = Globals { session: session.session.clone(), verbose: line.verbose || session.verbose, ..line };
    if !given.timeout {
        merged.timeout = session.timeout;
    }
    if !given.output {
        merged.output = session.output;
    }
    if given.context {
        return merged;
    }
    merged.context = None;
    if !given.endpoints {
        merged.endpoints.clone_from(&session.endpoints);
    }
    if !given.ca {
        merged.ca.clone_from(&session.ca);
    }
    if !given.cert {
        merged.cert.clone_from(&session.cert);
    }
    if !given.key {
        merged.key.clone_from(&session.key);
    }
    merged
}

fn is_complete(globals: &Globals) -> bool {
    let paths = [&globals.ca, &globals.cert, &globals.key];
    !is_blank(&globals.endpoints) && paths.iter().all(|path| is_path(path.as_deref()))
}

/// Returns whether no endpoint is given. An empty environment variable counts as not set.
fn is_blank(endpoints: &[String]) -> bool {
    endpoints.iter().all(|endpoint| endpoint.trim().is_empty())
}

/// Returns whether a path is given. An empty environment variable counts as not set.
pub(crate) fn is_path(given: Option<&Path>) -> bool {
    given.is_some_and(|path| !path.as_os_str().is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connection::contexts::Context;
    use crate::failure::Code;
    use std::collections::BTreeMap;
    use std::time::Duration;

    fn contexts() -> Contexts {
        let context = |name: &str| Context {
            endpoints: vec![format!("{name}:7420")],
            ca: format!("/{name}/ca.crt").into(),
            cert: format!("/{name}/client.crt").into(),
            key: format!("/{name}/client.key").into(),
            http: Vec::new(),
        };
        let contexts = ["prod", "test"].map(|name| (name.to_owned(), context(name)));
        Contexts { current: Some("prod".to_owned()), contexts: BTreeMap::from(contexts) }
    }

    #[test]
    fn the_current_context_fills_in_what_is_left_open() {
        let filled = fill_in(Globals { ca: Some("/own/ca.crt".into()), ..Globals::of(&[" "]) }, &contexts()).unwrap();
        assert_eq!((filled.endpoints[0].as_str(), filled.context.as_deref()), ("prod:7420", Some("prod")));
        assert_eq!((filled.ca.unwrap(), filled.key.unwrap()), ("/own/ca.crt".into(), "/prod/client.key".into()));
        let own = fill_in(Globals::of(&["n1:1"]), &contexts()).unwrap();
        assert_eq!((own.endpoints[0].as_str(), own.context), ("n1:1", None));
    }

    #[test]
    fn a_context_named_by_flag_wins_over_the_environment_and_not_over_other_flags() {
        let mut named =
            Globals { context: Some("test".into()), ca: Some("/env/ca.crt".into()), ..Globals::of(&["env:1"]) };
        named.given = GivenFlags { context: true, ..GivenFlags::default() };
        let filled = fill_in(without_environment(named.clone()), &contexts()).unwrap();
        assert_eq!((filled.endpoints[0].as_str(), filled.ca.unwrap()), ("test:7420", "/test/ca.crt".into()));
        named.given.endpoints = true;
        let filled = fill_in(without_environment(named), &contexts()).unwrap();
        assert_eq!((filled.endpoints[0].as_str(), filled.key.unwrap()), ("env:1", "/test/client.key".into()));
    }

    #[test]
    fn an_empty_option_is_refused_and_an_empty_variable_is_none() {
        let empty = || Globals {
            context: Some(String::new()),
            ca: Some(PathBuf::new()),
            cert: Some(PathBuf::new()),
            key: Some(PathBuf::new()),
            ..Globals::of(&[""])
        };
        assert_eq!(check_given(&empty()), Ok(()), "all of the empty values came from the environment");
        assert_eq!(fill_in(empty(), &contexts()).unwrap().context.as_deref(), Some("prod"));
        let none = GivenFlags::default();
        for (flag, given) in [
            ("--context", GivenFlags { context: true, ..none }),
            ("--endpoints", GivenFlags { endpoints: true, ..none }),
            ("--ca", GivenFlags { ca: true, ..none }),
            ("--cert", GivenFlags { cert: true, ..none }),
            ("--key", GivenFlags { key: true, ..none }),
        ] {
            let failure = check_given(&Globals { given, ..empty() }).unwrap_err();
            assert_eq!((failure.code, failure.cause), (Code::Usage, format!("{flag} is empty")));
        }
    }

    #[test]
    fn an_unknown_context_is_a_usage_error_that_names_the_known_ones() {
        let failure = fill_in(Globals { context: Some("pord".into()), ..Globals::of(&[]) }, &contexts()).unwrap_err();
        assert_eq!(failure.code, Code::Usage);
        assert!(failure.to_string().contains("did you mean `prod`?"), "{failure}");
    }

    #[test]
    fn a_line_of_the_shell_keeps_the_settings_of_the_session_but_for_its_own_flags() {
        let session = Globals { key: Some("/session/key".into()), ..Globals::of(&["session:1"]) };
        let mut line = Globals { timeout: Duration::from_secs(9), ..Globals::of(&["env:1"]) };
        let merged = of_line(&session, line.clone());
        assert_eq!((merged.endpoints[0].as_str(), merged.timeout), ("session:1", Duration::from_secs(1)));
        line.given = GivenFlags { timeout: true, endpoints: true, ..GivenFlags::default() };
        let merged = of_line(&session, line.clone());
        assert_eq!((merged.endpoints[0].as_str(), merged.timeout), ("env:1", Duration::from_secs(9)));
        assert_eq!(merged.key, Some("/session/key".into()));
        line = Globals { context: Some("test".into()), ..line };
        line.given = GivenFlags { context: true, ..GivenFlags::default() };
        let merged = fill_in(without_environment(of_line(&session, line)), &contexts()).unwrap();
        assert_eq!((merged.endpoints[0].as_str(), merged.key.unwrap()), ("test:7420", "/test/client.key".into()));
    }
}
