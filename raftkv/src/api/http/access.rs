//! Authenticates clients by a certificate, a bearer token or a login token. Each credential carries
//! a name, which is the user name while access control is enabled. While access control is
//! disabled, a client needs no name if it has a certificate without one, or if the settings allow it
//! to connect without a certificate.

use super::HttpApi;
use super::problem::Problem;
use crate::api::etcd::{
    AUTH_STATUS_PATHS, JSON_PREFIX, LOGIN_PATHS, WatchPriority, invalid_auth_token, is_grpc, login_token, refused,
    user_empty,
};
use crate::clock::wall_clock_ms;
use crate::node::blocking::blocking;
use crate::service::caller::ApiClient;
use crate::service::pipeline::Sender;
use crate::service::sharing::accounts::Accounts;
use axum::body::Body;
use axum::extract::{Extension, Request, State};
use axum::http::request::Parts;
use axum::http::uri::Authority;
use axum::http::{HeaderMap, StatusCode, Version, header};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use parking_lot::Mutex;
use pki::token::{TokenRow, key_of, parse};
use protocol::internal::Source;
use protocol::kv::{Get, Level};
use replica::internal::login::TOKEN_TTL;
use replica::internal::migration::{is_barred, login_needs_certificate};
use replica::internal::requests::Refused;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use storage::state::Access;
use tonic::Status;

/// Routes that describe the node and show no keys.
const MONITORING_PATHS: [&str; 6] =
    ["/metrics", "/raft/events", "/raft/health", "/raft/history", "/raft/members", "/raft/status"];
/// The client of a connection, and its login.
pub(crate) struct Connection {
    pub(super) client: ApiClient,
    address: SocketAddr,
    /// Set if the connection exceeds its client's share, so that it serves only probes.
    pub(super) excess: Option<Problem>,
    /// Set if the client's certificate was already revoked when it connected.
    pub(super) revoked: Option<String>,
    /// Whether the client has a trusted certificate that does not name it.
    has_unnamed_certificate: bool,
    /// Whether the client's name is only the common name of its certificate.
    pub(super) has_common_name: bool,
    login: Mutex<Option<Login>>,
    /// The source of the last user that a token has named on this connection.
    other_source: Mutex<Option<Arc<Source>>>,
    pub(super) priority: Arc<WatchPriority>,
}

/// The login token that was last accepted on a connection.
struct Login {
    token: String,
    first_used_ms: u64,
    last_used_ms: u64,
}

impl Connection {
    pub(super) fn new(mut client: ApiClient, address: SocketAddr, has_unnamed_certificate: bool) -> Connection {
        client.source = Some(Arc::new(Source::new(client.name.clone(), Some(address))));
        let (login, other_source, priority) = Default::default();
        Connection {
            client,
            address,
            excess: None,
            revoked: None,
            has_unnamed_certificate,
            has_common_name: false,
            login,
            other_source,
            priority,
        }
    }

    /// Returns the source of the requests with this name. A connection counts for each of its users.
    fn source_of(&self, name: Option<&Arc<str>>, accounts: &Accounts) -> Result<Option<Arc<Source>>, Refused> {
        if name.is_none() || name == self.client.name.as_ref() {
            return Ok(self.client.source.clone());
        }
        let mut other = self.other_source.lock();
        if other.as_ref().is_none_or(|source| source.name() != name) {
            let source = Source::new(name.cloned(), Some(self.address));
            accounts.connect(&source)?;
            *other = Some(Arc::new(source));
        }
        Ok(other.clone())
    }

    /// Returns the user of a token. `user_at` returns that user if the token is valid at a given
    /// time.
    ///
    /// As in etcd, a token does not expire while it is in use, because some client libraries never
    /// log in again. A password change still invalidates it.
    fn user_of(&self, token: &str, now_ms: u64, user_at: impl FnOnce(u64) -> Option<String>) -> Option<String> {
        let mut login = self.login.lock();
        let is_recent = |login: &Login| u128::from(now_ms.saturating_sub(login.last_used_ms)) < TOKEN_TTL.as_millis();
        if let Some(login) = login.as_mut().filter(|login| login.token == token && is_recent(login)) {
            login.last_used_ms = now_ms;
            return user_at(login.first_used_ms);
        }
        let user = user_at(now_ms)?;
        *login = Some(Login { token: token.to_owned(), first_used_ms: now_ms, last_used_ms: now_ms });
        Some(user)
    }
}

/// The reason why a client is rejected.
pub(super) enum Refusal {
    Problem(Problem),
    /// etcd clients match on the message of this status, and log in again.
    Etcd(Status),
}

impl Refusal {
    /// Converts the refusal to a response in the protocol of the request.
    pub(super) fn answer(self, head: &Parts) -> Response {
        let status = match self {
            Refusal::Problem(problem) if !is_for_etcd(head) => return problem.into_response(),
            Refusal::Problem(problem) => problem.into_status(),
            Refusal::Etcd(status) => status,
        };
        if is_grpc(&head.headers) { status.into_http::<Body>() } else { refused(&status) }
    }
}

/// Middleware that admits only authenticated clients.
pub(super) async fn for_clients_only(
    State(api): State<Arc<HttpApi>>,
    Extension(connection): Extension<Arc<Connection>>,
    request: Request,
    next: Next,
) -> Response {
    let (mut head, body) = request.into_parts();
    match api.admit(&connection, &head).await {
        Ok(client) => {
            head.extensions.insert(client);
            next.run(Request::from_parts(head, body)).await
        }
        Err(refusal) => refusal.answer(&head),
    }
}

fn is_for_etcd(head: &Parts) -> bool {
    is_grpc(&head.headers) || head.uri.path().starts_with(JSON_PREFIX)
}

/// Rejects cross-origin requests. A browser presents its certificate and connects to loopback on
/// behalf of any page, but only pages served from this port may use the API.
fn is_same_origin(head: &Parts, is_plaintext: bool) -> bool {
    let Some(origin) = head.headers.get(header::ORIGIN) else { return true };
    let (scheme, host) = (if is_plaintext { "http://" } else { "https://" }, host_of(head));
    host.is_some() && origin.to_str().ok().and_then(|origin| origin.strip_prefix(scheme)) == host
}

/// Whether a request without TLS may come from a site that has pointed its own name at this machine
/// (DNS rebinding). Browsers do not use HTTP/2 without TLS.
fn may_be_rebound(head: &Parts) -> bool {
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

impl HttpApi {
    /// Authenticates a request, and returns its client.
    pub(super) async fn admit(&self, connection: &Connection, head: &Parts) -> Result<ApiClient, Refusal> {
        let may_be_barred = connection.has_common_name && !self.caller.is_guarded();
        let mut is_monitor = false;
        let name = self.identify(connection, head, &mut is_monitor).await;
        let name = name.inspect_err(|refusal| self.log_denial(connection, refusal))?;
        let source = connection.source_of(name.as_ref(), &self.caller.node().accounts);
        let barred_by = (may_be_barred && name == connection.client.name).then(|| self.caller.node().shared.clone());
        Ok(ApiClient {
            name,
            source: source.map_err(|refused| Refusal::Problem((*refused).into()))?,
            is_monitor,
            is_plaintext: connection.client.is_plaintext,
            barred_by,
        })
    }

    /// Whether a client may learn who holds the most of a shared limit.
    pub(super) fn may_see_holders(&self, client: &ApiClient) -> bool {
        let permissions = self.caller.service().permissions(client.requester());
        client.is_monitor || permissions.check(&self.caller.node().shared.reader(), Access::may_govern).is_ok()
    }

    fn log_denial(&self, connection: &Connection, refusal: &Refusal) {
        let status = match refusal {
            Refusal::Problem(problem) => problem.clone().into_status(),
            Refusal::Etcd(status) => status.clone(),
        };
        // A token that cannot be checked without a leader is not denied.
        if status.code() != tonic::Code::Unavailable {
            let reason = format!("{} (from {})", status.message(), connection.address);
            let access_log = self.caller.pipeline().access_log();
            access_log.denied(connection.client.name.as_deref(), Some(connection.address), "authenticate", &reason);
        }
    }

    /// The futures of the rarer cases are boxed, because their size would add to every request.
    async fn identify(
        &self,
        connection: &Connection,
        head: &Parts,
        is_monitor: &mut bool,
    ) -> Result<Option<Arc<str>>, Refusal> {
        let (client, path) = (&connection.client, head.uri.path());
        let is_host_refused = client.is_plaintext && !self.settings.insecure_allow_plaintext && may_be_rebound(head);
        if is_host_refused || !is_same_origin(head, client.is_plaintext) {
            let detail = "cross-origin requests are not allowed; without TLS, the host must be localhost or 127.0.0.1";
            return Err(Refusal::Problem(Problem::new(StatusCode::FORBIDDEN, "permission", detail)));
        }
        if let Some(problem) = &connection.excess {
            return Err(Refusal::Problem(problem.clone()));
        }
        if let Some(reason) = &connection.revoked {
            return Err(Refusal::Problem(Problem::new(StatusCode::UNAUTHORIZED, "permission", reason)));
        }
        // A login needs no credentials, and the client's old token may have expired.
        if LOGIN_PATHS.contains(&path) {
            return self.check_certificate_for_login(connection).map(|()| None);
        }
        // As in etcd, a login takes precedence over a certificate.
        let login = login_token(path, &head.headers);
        if let Some(token) = login
            && let Some(user) = Box::pin(self.check_login(connection, token)).await.map_err(Refusal::Etcd)?
        {
            return self.check_certificate_for_login(connection).map(|()| Some(user.into()));
        }
        let is_barred = self.is_name_barred(connection);
        if client.name.is_some() && !is_barred {
            return Ok(client.name.clone());
        }
        if login.is_some() || !head.headers.contains_key(header::AUTHORIZATION) {
            let may_be_unnamed = is_barred || self.admits_unnamed(connection);
            if may_be_unnamed && self.caller.is_guarded() {
                // Another member may have just disabled access control.
                Box::pin(self.caller.catch_up()).await;
            }
            let is_guarded = self.caller.is_guarded();
            if may_be_unnamed && (!is_guarded || AUTH_STATUS_PATHS.contains(&path)) {
                return Ok(None);
            }
            if is_guarded && is_for_etcd(head) {
                return Err(Refusal::Etcd(user_empty()));
            }
            if is_for_etcd(head) {
                self.refusals.log_missing_certificate(connection.address);
            }
        }
        let name;
        (name, *is_monitor) = Box::pin(self.check_token(&head.headers, path)).await.map_err(Refusal::Problem)?;
        if *is_monitor && !MONITORING_PATHS.contains(&path) {
            let detail = format!("this token can read only {}", MONITORING_PATHS.join(", "));
            return Err(Refusal::Problem(Problem::new(StatusCode::FORBIDDEN, "permission", detail)));
        }
        Ok(Some(name.into()))
    }

    fn admits_unnamed(&self, connection: &Connection) -> bool {
        connection.client.is_plaintext || connection.has_unnamed_certificate || self.settings.insecure_allow_anonymous
    }

    fn check_certificate_for_login(&self, connection: &Connection) -> Result<(), Refusal> {
        let is_needed = || login_needs_certificate(&self.caller.node().shared.reader().restrictions());
        if connection.client.name.is_some() || self.admits_unnamed(connection) || !is_needed() {
            return Ok(());
        }
        let detail = "a login needs a client certificate too, as it did in the etcd from which this cluster was migrated; \
                      api.insecure_allow_anonymous removes this requirement";
        Err(Refusal::Problem(Problem::new(StatusCode::UNAUTHORIZED, "permission", detail)))
    }

    /// Whether a migration keeps the client's certificate from acting as the user that it names.
    fn is_name_barred(&self, connection: &Connection) -> bool {
        let name = connection.client.name.as_deref().filter(|_| connection.has_common_name);
        name.is_some_and(|name| is_barred(&self.caller.node().shared.reader(), name))
    }

    /// Returns the user of a login token. Returns `None` while access control is disabled, because
    /// logins are then ignored.
    async fn check_login(&self, connection: &Connection, token: &str) -> Result<Option<String>, Status> {
        let service = self.caller.service();
        let check = || {
            let user = || connection.user_of(token, wall_clock_ms(), |at_ms| service.user_of(token, at_ms));
            self.caller.is_guarded().then(|| user().ok_or_else(invalid_auth_token)).transpose()
        };
        if let Ok(Some(user)) = check() {
            return Ok(Some(user));
        }
        // The member that issued the token may be ahead of this member.
        self.caller.catch_up().await;
        check()
    }

    /// Checks the token of a request, and returns its name and whether it is only for metrics.
    async fn check_token(&self, headers: &HeaderMap, path: &str) -> Result<(String, bool), Problem> {
        let refused = |detail: &str| Err(Problem::new(StatusCode::UNAUTHORIZED, "permission", detail));
        let Some(authorization) = headers.get(header::AUTHORIZATION) else {
            return refused(
                "this request needs a client certificate (curl --cert $RAFTKV_CERT --key $RAFTKV_KEY) or a token from \
                 `raftkv-cli token create` (curl -H 'Authorization: Bearer TOKEN')",
            );
        };
        let token = authorization.to_str().ok().and_then(|value| value.split_once(' '));
        let token = token.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| token.trim());
        let Some((id, secret)) = token.and_then(parse) else {
            return refused(
                "the Authorization header must be `Bearer TOKEN`, with a token from `raftkv-cli token create`",
            );
        };
        let name_in = |value: &[u8]| {
            let row = serde_json::from_slice::<TokenRow>(value).ok();
            let for_metrics = row.as_ref().and_then(TokenRow::as_metrics_token);
            let is_monitor = for_metrics.is_some();
            let row = for_metrics.or(row).filter(|row| row.is_of(secret));
            row.map_or_else(|| refused("this token is invalid"), |row| Ok((row.name, is_monitor)))
        };
        let node = self.caller.node();
        // A node refuses stale reads after a crash, but monitoring must work during an outage.
        if node.is_replaying() && MONITORING_PATHS.contains(&path) {
            let (reader, key) = (node.shared.reader(), key_of(id));
            if let Ok(Some(kv)) = blocking(move || reader.get(key.as_ref(), None)).await {
                return name_in(&kv.value);
            }
        }
        // This node may not have applied a new token yet.
        for level in [Level::Stale { age_max: None }, Level::Linearizable] {
            let get = Get::new(key_of(id)).level(level).into_wire();
            let response = self.caller.call(Sender::NODE, transport::Request::Get(get)).await;
            // Without a leader, the token cannot be verified. A 401 would claim that it is invalid.
            let transport::Response::Get(reply) = response else { return Err(Problem::refused(response)) };
            if let Some(kv) = reply.kv {
                return name_in(&kv.value);
            }
        }
        refused(
            "this token has expired, was revoked, or belongs to another cluster; create a new token with `raftkv-cli token create`",
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let connection = Connection::new(ApiClient::default(), ([127, 0, 0, 1], 1).into(), false);
        let expiring = |at_ms| (at_ms < 300_000).then(|| "ann".to_owned());
        for now_ms in [0, 200_000, 400_000, 600_000] {
            assert_eq!(connection.user_of("token", now_ms, expiring).as_deref(), Some("ann"));
        }
        assert_eq!(connection.user_of("other", 600_000, expiring), None, "this one was never in use");
        assert_eq!(connection.user_of("token", 600_000, |_| None), None, "the password has changed");
        assert_eq!(connection.user_of("token", 900_000, expiring), None, "it was unused for too long");
    }
}
