//! Creates clients from settings. In `raftkv-cli shell`, commands share the clients of the shell
//! session.

use crate::connection::globals::Globals;
use crate::connection::session::Settings;
use crate::failure::{Code, Failure};
use crate::quoting::quoted;
use client::{BuildError, Builder, Client, CredentialPaths, Credentials, Member};
use std::path::{Path, PathBuf};
use std::time::Duration;

const SETUP_HINT: &str = "raftkv-cli context add NAME --from DIR, or . DIR/env, where DIR is the directory that `raftkv demo` or `raftkv init` wrote";
/// Enough time to send a request.
const SENDING_TIME: Duration = Duration::from_millis(5);

/// Returns a client, which a shell shares between its commands.
pub(crate) fn client(globals: &Globals) -> Result<Client, Failure> {
    let build = || builder(globals)?.build().map_err(|error| build_failure(&error));
    match &globals.session {
        Some(session) => session.client(Settings::of(globals), build),
        None => build(),
    }
}

/// Closes the client's session, unless a shell still uses it. The cluster then discards the
/// responses that it kept for retries.
pub(crate) async fn close_session(client: &Client, globals: &Globals) {
    if globals.session.is_some() {
        return;
    }
    // The response takes a commit, and says nothing that matters. If the request is lost, the session expires.
    let _ = tokio::time::timeout(SENDING_TIME, client.close_session()).await;
}

/// Returns a client that writes without a session, so the number of writes in progress is not
/// limited.
pub(crate) fn client_without_session(globals: &Globals) -> Result<Client, Failure> {
    builder(globals)?.without_session().build().map_err(|error| build_failure(&error))
}

/// Returns a client that uses the given credentials instead of the configured credentials.
pub(crate) fn client_with(credentials: Credentials, globals: &Globals) -> Result<Client, Failure> {
    without_credentials(globals)?.credentials(credentials).build().map_err(|error| build_failure(&error))
}

fn builder(globals: &Globals) -> Result<Builder, Failure> {
    let builder = without_credentials(globals)?.connections(globals.connections);
    Ok(builder.credentials(credentials(globals).map_err(|failure| failure.at(endpoints_text(globals)))?))
}

fn without_credentials(globals: &Globals) -> Result<Builder, Failure> {
    let endpoints = endpoints(globals);
    if endpoints.is_empty() {
        let cause = "no endpoint: use a context, give --endpoints HOST:PORT, or set RAFTKV_ENDPOINTS";
        return Err(Failure::usage(cause).with_next(SETUP_HINT));
    }
    Ok(Client::builder().endpoints(endpoints).timeout(globals.timeout))
}

/// Returns the given endpoints. An empty environment variable counts as not set.
pub(crate) fn endpoints(globals: &Globals) -> Vec<String> {
    let given = globals.endpoints.iter().map(|endpoint| endpoint.trim());
    given.filter(|endpoint| !endpoint.is_empty()).map(str::to_owned).collect()
}

/// Returns the endpoints as text, for failures that result from several responses.
pub(crate) fn endpoints_text(globals: &Globals) -> String {
    endpoints(globals).join(",")
}

/// Returns the client's certificate and key, and the CA that it trusts.
pub(crate) fn credentials(globals: &Globals) -> Result<Credentials, Failure> {
    let paths = CredentialPaths {
        authority: path("the CA certificate", "--ca", "RAFTKV_CA", globals.ca.as_deref())?,
        certificate: path("the client's certificate", "--cert", "RAFTKV_CERT", globals.cert.as_deref())?,
        key: path("the client's key", "--key", "RAFTKV_KEY", globals.key.as_deref())?,
    };
    Credentials::load(&paths).map_err(|error| {
        use client::CredentialsError::{Expired, KeyMismatch, NotPem, NotYetValid};
        if matches!(&error, NotPem { path, .. } if *path == paths.key) && is_encrypted(&paths.key) {
            let key = quoted(paths.key.as_os_str());
            return Failure::new(
                Code::Permission,
                format!("{key}: the key is encrypted, and raftkv reads only unencrypted keys"),
            )
            .with_next(format!("openssl pkey -in {key} -out NEW-FILE, then pass --key NEW-FILE"));
        }
        let failure = Failure::new(Code::Permission, error.to_string());
        // These errors already include a next step.
        if matches!(error, Expired { .. } | NotYetValid { .. } | KeyMismatch { .. }) {
            failure
        } else {
            failure.with_next(SETUP_HINT)
        }
    })
}

/// Returns whether a PEM file holds an encrypted key, in PKCS #8 or in OpenSSL's traditional format.
fn is_encrypted(key: &Path) -> bool {
    let markers = ["BEGIN ENCRYPTED PRIVATE KEY", "Proc-Type: 4,ENCRYPTED"];
    // A pipe cannot be read a second time.
    key.is_file()
        && pki::small_file::read_to_string(key).is_ok_and(|pem| markers.iter().any(|marker| pem.contains(marker)))
}

/// Returns a required path. Without a certificate no node can be reached, so a missing path counts
/// as missing permission.
fn path(what: &str, flag: &str, variable: &str, given: Option<&Path>) -> Result<PathBuf, Failure> {
    match given {
        Some(path) if !path.as_os_str().is_empty() => Ok(path.to_owned()),
        Some(_) | None => {
            let cause = format!("{what} is required but was not given: pass {flag} FILE or set {variable}");
            Err(Failure::new(Code::Permission, cause).with_next(SETUP_HINT))
        }
    }
}

fn build_failure(error: &BuildError) -> Failure {
    match error {
        BuildError::NoCredentials => Failure::new(Code::Permission, error.to_string()).with_next(SETUP_HINT),
        BuildError::NoEndpoint
        | BuildError::TooManyEndpoints { .. }
        | BuildError::Endpoint { .. }
        | BuildError::NoTime
        | BuildError::Connections { .. } => Failure::usage(error.to_string()).with_next("raftkv-cli --help"),
    }
}

/// Lists the members for a command that concerns all of them. A node that has not joined yet knows no members,
/// and the command would succeed without doing anything.
pub(crate) async fn all_members(client: &Client) -> Result<Vec<Member>, Failure> {
    let members = client.member_list().await?;
    if members.is_empty() {
        return Err(Failure::new(Code::Unavailable, "the node that responded has not joined its cluster yet")
            .with_next("run this again when it has joined, or pass another node with --endpoints"));
    }
    Ok(members)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_endpoint_is_a_usage_error_that_names_the_variable() {
        for none in [Globals::of(&[]), Globals::of(&[""]), Globals::of(&[" "])] {
            let failure = client(&none).unwrap_err();
            assert_eq!(failure.code, Code::Usage);
            let text = failure.to_string();
            assert!(text.contains("RAFTKV_ENDPOINTS") && text.contains(". DIR/env"), "{text}");
        }
    }

    #[test]
    fn no_certificate_is_a_matter_of_permission() {
        let mut globals = Globals::of(&["n1:1"]);
        let failure = client(&globals).unwrap_err();
        assert_eq!((failure.code, failure.endpoint.as_deref()), (Code::Permission, Some("n1:1")));
        assert!(failure.cause.contains("RAFTKV_CA"), "{failure}");
        globals.ca = Some("ca.pem".into());
        globals.cert = Some(PathBuf::new());
        assert!(client(&globals).unwrap_err().cause.contains("RAFTKV_CERT"));
    }

    #[test]
    fn an_unreadable_certificate_is_named() {
        let missing = || Some(PathBuf::from("/nonexistent/raftkv.pem"));
        let globals = Globals { ca: missing(), cert: missing(), key: missing(), ..Globals::of(&["n1:1"]) };
        let failure = client(&globals).unwrap_err();
        assert_eq!(failure.code, Code::Permission);
        assert!(failure.cause.contains("/nonexistent/raftkv.pem"), "{failure}");
    }
}
