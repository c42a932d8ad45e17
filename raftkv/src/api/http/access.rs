//! Authenticates clients by a certificate, a bearer token or a login token. Each credential carries
//! a name, which is the user name while access control is enabled. While access control is
//! disabled, a client needs no name if it has a certificate without one, or if the settings allow it
//! to connect without a certificate.

use super::HttpApi;
use crate::api::etcd::{ClientLink, login_token};
use crate::clock::wall_clock_ms;
use crate::service::gate::{Api, Caller, Gate, Intent, Operation, Principal, Refusal, Ticket};
use axum::body::{Body, HttpBody};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{Version, header};
use axum::response::Response;
use futures_util::TryStreamExt;
use http_body_util::{BodyStream, StreamBody};
use parking_lot::Mutex;
use protocol::sharing::Source;
use replica::serving::login::{self, TOKEN_TTL};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use storage::payload::{Credential, EncodedCredential};

/// The client of a connection, and its login.
pub(crate) struct Connection {
    pub(super) link: ClientLink,
    address: SocketAddr,
    /// Set if the connection exceeds its client's share, so that it serves only probes.
    pub(super) excess: Option<String>,
    /// Set if the client's certificate was already revoked when it connected.
    pub(super) revoked: Option<String>,
    /// Whether the client has a trusted certificate that does not name it.
    pub(super) has_unnamed_certificate: bool,
    /// Whether the client's name is only the common name of its certificate.
    pub(super) has_common_name: bool,
    /// Whether the client has no TLS on a listener that is meant for the programs on this machine.
    pub(super) is_local_only: bool,
    login: Mutex<Option<Login>>,
    /// The source of the last user that a token has named on this connection.
    other_source: Mutex<Option<Arc<Source>>>,
}

/// The login token that was last accepted on a connection.
struct Login {
    token: String,
    valid_at_ms: u64,
    last_used_ms: u64,
}

impl Connection {
    pub(super) fn new(name: Option<Arc<str>>, address: SocketAddr, is_plaintext: bool) -> Connection {
        let source = Arc::new(Source::new(name, Some(address)));
        let link = ClientLink { source, is_plaintext };
        Connection {
            link,
            address,
            excess: None,
            revoked: None,
            has_unnamed_certificate: false,
            has_common_name: false,
            is_local_only: false,
            login: Mutex::default(),
            other_source: Mutex::default(),
        }
    }

    /// Returns the source of the requests of this principal. A connection counts for each of its users.
    fn source_of(&self, principal: &Principal, gate: &Gate) -> Result<Arc<Source>, Refusal> {
        let name = if let Principal::User(name) | Principal::Monitor(name) = principal { Some(name) } else { None };
        if name.is_none() || name == self.link.source.name() {
            return Ok(self.link.source.clone());
        }
        let mut other = self.other_source.lock();
        if let Some(source) = other.as_ref().filter(|source| source.name() == name) {
            return Ok(source.clone());
        }
        let source = Source::new(name.cloned(), Some(self.address));
        gate.connect(&source).map_err(Refusal::Busy)?;
        Ok(other.insert(Arc::new(source)).clone())
    }

    /// Returns the time at which a token has to be valid.
    ///
    /// As in etcd, a token does not expire while it is in use, because some client libraries never
    /// log in again. A password change still invalidates it.
    fn time_for(&self, token: &str, now_ms: u64) -> u64 {
        let is_recent = |login: &Login| u128::from(now_ms.saturating_sub(login.last_used_ms)) < TOKEN_TTL.as_millis();
        self.login.lock().as_ref().filter(|it| it.token == token && is_recent(it)).map_or(now_ms, |it| it.valid_at_ms)
    }
}

/// Rejects cross-origin requests. A browser presents its certificate and connects to loopback on
/// behalf of any page, but only pages served from this port may use the API.
fn is_same_origin(head: &Parts, is_plaintext: bool) -> bool {
    let Some(origin) = head.headers.get(header::ORIGIN) else {
        // A page cannot read the response to an image or a frame, but could keep watches open with them. A link to
        // the dashboard is allowed.
        let is = |name: &str, value: &str| head.headers.get(name).is_some_and(|found| found == value);
        let is_foreign = is("sec-fetch-site", "cross-site") || is("sec-fetch-site", "same-site");
        return !is_foreign || is("sec-fetch-dest", "document");
    };
    let (scheme, host) = (if is_plaintext { "http://" } else { "https://" }, host_of(head));
    host.is_some() && origin.to_str().ok().and_then(|origin| origin.strip_prefix(scheme)) == host
}

/// Whether a request without TLS may come from a site that has pointed its own name at this machine
/// (DNS rebinding). Browsers do not use HTTP/2 without TLS.
pub(crate) fn may_be_rebound(head: &Parts) -> bool {
    head.version != Version::HTTP_2 && !host_of(head).is_none_or(is_loopback)
}

fn host_of(head: &Parts) -> Option<&str> {
    // HTTP/2 carries the host in the URI.
    let host = head.headers.get(header::HOST).and_then(|host| host.to_str().ok());
    host.or_else(|| head.uri.authority().map(Authority::as_str))
}

fn is_loopback(authority: &str) -> bool {
    let Ok(authority) = authority.parse::<Authority>() else { return false };
    let host = authority.host().trim_matches(['[', ']']);
    host.eq_ignore_ascii_case("localhost") || host.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns the token in the `Authorization` header, which is empty if the header is malformed.
fn bearer_token(head: &Parts) -> Option<&str> {
    let parts = head.headers.get(header::AUTHORIZATION)?.to_str().ok().and_then(|value| value.split_once(' '));
    Some(parts.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map_or("", |(_, token)| token.trim()))
}

impl HttpApi {
    /// Identifies the client of a request, and passes the request to the gate.
    pub(super) async fn admit(
        &self,
        connection: &Connection,
        head: &Parts,
        api: Api,
        operation: Operation,
    ) -> Result<Ticket, Refusal> {
        let identified = self.identify(connection, head, api, operation).await;
        let stranger = |refusal| (Principal::Stranger(Box::new(refusal)), EncodedCredential::default());
        let (principal, credential) = identified.unwrap_or_else(stranger);
        let source = Some(connection.source_of(&principal, &self.gate)?);
        self.gate.enter(Caller { principal, credential, source, api }, Intent::Route(operation)).await
    }

    /// Returns the bearer token that has to stay valid until the response to this request has been sent.
    pub(super) fn lasting_token(
        &self,
        connection: &Connection,
        head: &Parts,
        operation: Operation,
    ) -> Option<Arc<str>> {
        use Operation::{EtcdStream, Events, Observe, OpenSnapshot, Scan, Watch};
        let is_stream = matches!(operation, EtcdStream | Events | Observe | OpenSnapshot | Scan | Watch);
        let is_open = matches!(operation, Operation::Probe | Operation::HealthCheck | Operation::LogIn);
        let token = bearer_token(head).filter(|_| !is_open && self.certified(connection).is_none())?;
        pki::token::parse(token).filter(|_| is_stream || self.gate.rules.is_outdated()).map(|_| token.into())
    }

    /// Aborts a response at its first part after the token has expired or was revoked.
    pub(super) fn while_valid(&self, token: Option<Arc<str>>, response: Response) -> Response {
        let has_data = response.status().is_success() && !response.body().is_end_stream();
        let Some(token) = token.filter(|_| has_data) else { return response };
        let gate = self.gate.clone();
        let check = move |frame| {
            let gate = gate.clone();
            let token = token.clone();
            async move { gate.rules.bearer(&token, Operation::Events).await.map(|_| frame).map_err(axum::Error::new) }
        };
        response.map(|body| Body::new(StreamBody::new(BodyStream::new(body).and_then(check))))
    }

    /// The futures of the rarer cases are boxed, because their size would add to every request.
    async fn identify(
        &self,
        connection: &Connection,
        head: &Parts,
        api: Api,
        operation: Operation,
    ) -> Result<(Principal, EncodedCredential), Refusal> {
        if matches!(operation, Operation::Probe | Operation::HealthCheck) {
            return Ok((Principal::Unnamed, EncodedCredential::default()));
        }
        self.check_connection(connection, head)?;
        let rules = &self.gate.rules;
        let has_certificate = connection.link.source.name().is_some() || connection.has_unnamed_certificate;
        let is_trusted = has_certificate || connection.link.is_plaintext || self.settings.insecure_allow_anonymous;
        // As in etcd, a login takes precedence over a certificate. A new login ignores the old token.
        let login = api.is_etcd().then(|| login_token(&head.headers)).flatten();
        let certificate: EncodedCredential = connection.link.source.attachment().cloned().unwrap_or_default();
        let by_password = match login {
            _ if operation == Operation::LogIn => Some((Principal::Unnamed, certificate.clone())),
            Some(token) => Box::pin(self.check_login(connection, token, operation)).await?.map(|login| {
                let credential = Credential { password: Some(login.password), ..certificate.parts() };
                (Principal::User(login.user.into()), credential.encode())
            }),
            None => None,
        };
        if by_password.is_some() && !is_trusted {
            Box::pin(rules.check_login_without_certificate(operation)).await?;
        }
        if let Some(identified) = by_password {
            return Ok(identified);
        } else if let Some(principal) = self.certified(connection) {
            return Ok((principal, certificate));
        }
        match bearer_token(head).filter(|_| login.is_none()) {
            Some(token) => {
                let (principal, id) = Box::pin(rules.bearer(token, operation)).await?;
                Ok((principal, Credential { token: Some(id), ..certificate.parts() }.encode()))
            }
            None if is_trusted => Ok((Principal::Unnamed, certificate)),
            // An etcd client must not be asked to log in if that cannot help.
            None if api.is_etcd() && !rules.is_guarded() => {
                self.refusals.log_missing_certificate(connection.address);
                Err(Refusal::Unauthenticated(Refusal::NoCredential.to_string()))
            }
            None => Err(Refusal::NoCredential),
        }
    }

    fn check_connection(&self, connection: &Connection, head: &Parts) -> Result<(), Refusal> {
        let is_plaintext = connection.link.is_plaintext;
        let is_host_refused = connection.is_local_only && may_be_rebound(head);
        if is_host_refused || !is_same_origin(head, is_plaintext) {
            let why = "cross-origin requests are not allowed; without TLS, the host must be localhost or 127.0.0.1";
            return Err(Refusal::Forbidden(why));
        }
        let excess = connection.excess.clone().map(Refusal::Busy);
        excess.or(connection.revoked.clone().map(Refusal::Revoked)).map_or(Ok(()), Err)
    }

    /// Returns the user that the client's certificate names.
    fn certified(&self, connection: &Connection) -> Option<Principal> {
        let name = connection.link.source.name()?.clone();
        if !connection.has_common_name {
            return Some(Principal::User(name));
        }
        (!self.gate.rules.is_barred(&name)).then_some(Principal::CommonName(name))
    }

    /// Checks a login token, unless access control is disabled.
    async fn check_login(
        &self,
        on: &Connection,
        token: &str,
        operation: Operation,
    ) -> Result<Option<login::Login>, Refusal> {
        let now_ms = wall_clock_ms();
        let login = self.gate.rules.login(token, operation, on.time_for(token, now_ms), |it| self.gate.clock_of(it));
        let Some(login) = login.await? else { return Ok(None) };
        *on.login.lock() =
            Some(Login { token: token.to_owned(), valid_at_ms: login.valid_at_ms, last_used_ms: now_ms });
        Ok(Some(login))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::Request;

    fn head(uri: &str, headers: &[(&str, &str)]) -> Parts {
        let request = headers.iter().fold(Request::get(uri), |request, (name, value)| request.header(*name, *value));
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn pages_of_other_sites_are_refused() {
        let passes = |origin| is_same_origin(&head("/v1/kv/a", &[("origin", origin), ("host", "n1:7420")]), false);
        assert!(is_same_origin(&head("/v1/kv/a", &[]), false) && passes("https://n1:7420"));
        for other in ["https://n1", "http://n1:7420", "https://evil.example", "null"] {
            assert!(!passes(other), "{other}");
        }
        assert!(is_same_origin(&head("https://n1:7420/v1/kv/a", &[("origin", "https://n1:7420")]), false));
        let fetch =
            |site, kind| is_same_origin(&head("/", &[("sec-fetch-site", site), ("sec-fetch-dest", kind)]), true);
        assert!(fetch("same-origin", "empty") && fetch("cross-site", "document"));
        assert!(!fetch("cross-site", "image") && !fetch("same-site", "iframe"));
    }

    #[test]
    fn without_tls_the_host_is_this_machine() {
        let passes = |headers: &[(&str, &str)]| {
            let head = head("/v3/kv/put", headers);
            is_same_origin(&head, true) && !may_be_rebound(&head)
        };
        for host in ["localhost", "LOCALHOST:2379", "127.0.0.1:2379", "[::1]:2379"] {
            assert!(passes(&[("host", host)]) && passes(&[("host", host), ("origin", &format!("http://{host}"))]));
            assert!(!passes(&[("host", host), ("origin", "http://evil.example")]), "{host}");
        }
        for host in ["evil.example:2379", "localhost.evil.example", "127.0.0.1.evil.example"] {
            assert!(!passes(&[("host", host)]), "{host}");
        }
    }

    #[test]
    fn a_login_lasts_while_it_is_in_use() {
        let connection = Connection::new(None, ([127, 0, 0, 1], 1).into(), false);
        assert_eq!(connection.time_for("token", 7), 7);
        *connection.login.lock() = Some(Login { token: "token".to_owned(), valid_at_ms: 7, last_used_ms: 400_000 });
        assert_eq!(connection.time_for("token", 600_000), 7);
        assert_eq!(connection.time_for("other", 600_000), 600_000, "this one was never in use");
        assert_eq!(connection.time_for("token", 700_000), 700_000, "it was unused for too long");
    }
}
