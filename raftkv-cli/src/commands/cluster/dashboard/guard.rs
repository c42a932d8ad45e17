//! Restricts the dashboard to the user who started it, and to requests from its own page.
//!
//! Every user of this machine can reach a loopback port, and so can every page in the browser. A
//! request therefore has to pass these checks:
//!
//! - `Host` is an address of this port. Another site can point its own host name at 127.0.0.1 (DNS
//!   rebinding), and the browser would then treat that site's pages as part of the dashboard's
//!   site.
//! - The cookie contains the secret that the `dashboard` command printed. Only the first page load
//!   has the secret in its URL.
//! - `Origin` and `Sec-Fetch-Site`, which browsers add, name no other site. Browsers send cookies
//!   to all ports of a host, so requests from pages on other ports would carry the cookie too.

use hyper::header::{self, HeaderMap, HeaderName, HeaderValue};
use hyper::{Method, Request, StatusCode, Uri};

const FETCH_SITE: HeaderName = HeaderName::from_static("sec-fetch-site");
const SECRET_BYTES: usize = 16;

/// Authorizes the browser's requests by checking their host, secret, origin and method.
pub(super) struct Guard {
    port: u16,
    secret: String,
    is_read_only: bool,
}

/// The decision about a request.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// The request has the secret in its URL, and receives the cookie.
    Login,
    /// The request may be forwarded to a node.
    Forward,
    /// The request is rejected with this status and reason.
    Reject(StatusCode, String),
}

impl Guard {
    /// Creates a guard with a random secret.
    pub(super) fn new(port: u16, is_read_only: bool) -> Guard {
        Guard { port, secret: hex::encode(rand::random::<[u8; SECRET_BYTES]>()), is_read_only }
    }

    /// Returns the URL to open in the browser.
    pub(super) fn address(&self) -> String {
        format!("http://127.0.0.1:{}/?secret={}", self.port, self.secret)
    }

    pub(super) fn is_read_only(&self) -> bool {
        self.is_read_only
    }

    /// Returns the cookie with the secret. Its name includes the port, because browsers keep one
    /// set of cookies for all ports of a host.
    pub(super) fn cookie(&self) -> HeaderValue {
        let cookie = format!("{}={}; Path=/; HttpOnly; SameSite=Strict", self.cookie_name(), self.secret);
        HeaderValue::try_from(cookie).expect("the cookie contains only characters that are valid in a header")
    }

    fn cookie_name(&self) -> String {
        format!("raftkv-dashboard-{}", self.port)
    }

    pub(super) fn authorize<B>(&self, request: &Request<B>) -> Verdict {
        let (uri, headers) = (request.uri(), request.headers());
        if !self.is_own_host(uri, headers) {
            let reason = format!(
                "This is the dashboard of raftkv-cli, and it has been opened under a wrong host name. Another site may be \
                 trying to use it, so nothing was read or changed.\n\nOpen the address that `raftkv-cli dashboard` has \
                 printed. It begins with http://127.0.0.1:{}/\n",
                self.port
            );
            return Verdict::Reject(StatusCode::FORBIDDEN, reason);
        }
        let secret = uri.query().and_then(|query| query.strip_prefix("secret="));
        if uri.path() == "/" && secret.is_some_and(|secret| self.is_secret(secret)) {
            return Verdict::Login;
        }
        if !self.has_cookie(headers) {
            let reason = "This is the dashboard of raftkv-cli. Open the address that `raftkv-cli dashboard` has printed: that address contains the access secret.\n";
            return Verdict::Reject(StatusCode::UNAUTHORIZED, reason.to_owned());
        }
        if !is_same_origin(headers) {
            let reason = "Requests from other sites to this dashboard are not allowed.\n";
            return Verdict::Reject(StatusCode::FORBIDDEN, reason.to_owned());
        }
        if self.is_read_only && ![Method::GET, Method::HEAD].contains(request.method()) {
            let reason = "This dashboard was started with --read-only, so it changes nothing.\n";
            return Verdict::Reject(StatusCode::FORBIDDEN, reason.to_owned());
        }
        Verdict::Forward
    }

    /// Checks the `Host` header. A request with an absolute URI is rejected, because that URI names
    /// a host of its own.
    fn is_own_host(&self, uri: &Uri, headers: &HeaderMap) -> bool {
        let own = ["127.0.0.1", "localhost", "[::1]"].map(|host| format!("{host}:{}", self.port));
        let host = headers.get(header::HOST).and_then(|host| host.to_str().ok());
        uri.authority().is_none() && host.is_some_and(|host| own.iter().any(|own| own.eq_ignore_ascii_case(host)))
    }

    fn has_cookie(&self, headers: &HeaderMap) -> bool {
        let name = self.cookie_name();
        let cookies = headers.get_all(header::COOKIE).iter().filter_map(|cookies| cookies.to_str().ok());
        let mut pairs =
            cookies.flat_map(|cookies| cookies.split(';')).filter_map(|cookie| cookie.trim().split_once('='));
        pairs.any(|(own, secret)| own == name && self.is_secret(secret))
    }

    /// Compares `given` with the secret, in constant time for all inputs of the correct length.
    fn is_secret(&self, given: &str) -> bool {
        let differences = given.bytes().zip(self.secret.bytes()).fold(0, |found, (a, b)| found | (a ^ b));
        given.len() == self.secret.len() && differences == 0
    }
}

fn is_same_origin(headers: &HeaderMap) -> bool {
    let host = headers.get(header::HOST).map(HeaderValue::as_bytes);
    let is_own = |origin: &HeaderValue| origin.as_bytes().strip_prefix(b"http://") == host;
    let is_allowed_site = |site: &HeaderValue| site == "same-origin" || site == "none";
    headers.get(header::ORIGIN).is_none_or(is_own) && headers.get(FETCH_SITE).is_none_or(is_allowed_site)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn authorize(guard: &Guard, method: Method, uri: &str, headers: &[(&str, &str)]) -> Option<u16> {
        let mut request = Request::builder().method(method).uri(uri);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        match guard.authorize(&request.body(()).unwrap()) {
            Verdict::Login => Some(200),
            Verdict::Forward => None,
            Verdict::Reject(status, _) => Some(status.as_u16()),
        }
    }

    #[test]
    fn only_the_own_page_passes() {
        let guard = Guard::new(8080, false);
        let cookie = format!("other=1; raftkv-dashboard-8080={}", guard.secret);
        let get = |headers: &[(&str, &str)]| authorize(&guard, Method::GET, "/raft/status", headers);
        for host in ["127.0.0.1:8080", "localhost:8080", "LocalHost:8080", "[::1]:8080"] {
            assert_eq!(get(&[("host", host), ("cookie", &cookie)]), None, "{host}");
            assert_eq!(get(&[("host", host)]), Some(401));
        }
        for host in ["evil.example:8080", "127.0.0.1", "127.0.0.1:8081", "127.0.0.1:8080.evil.example", ""] {
            assert_eq!(get(&[("host", host), ("cookie", &cookie)]), Some(403), "{host}");
        }
        assert_eq!(get(&[("cookie", &cookie)]), Some(403));
        let own = [("host", "localhost:8080"), ("cookie", cookie.as_str())];
        let with = |name, value| get(&[own[0], own[1], (name, value)]);
        assert_eq!(with("origin", "http://localhost:8080"), None);
        assert_eq!(with("sec-fetch-site", "same-origin"), None);
        for (name, value) in [
            ("origin", "http://127.0.0.1:8080"),
            ("origin", "http://localhost:9090"),
            ("origin", "null"),
            ("sec-fetch-site", "same-site"),
            ("sec-fetch-site", "cross-site"),
        ] {
            assert_eq!(with(name, value), Some(403), "{value}");
        }
        assert_eq!(authorize(&guard, Method::GET, "http://evil.example/raft/status", &own), Some(403));
    }

    #[test]
    fn the_secret_in_the_address_lets_in() {
        let guard = Guard::new(8080, false);
        let host = [("host", "127.0.0.1:8080")];
        let address = guard.address();
        let path = address.strip_prefix("http://127.0.0.1:8080").unwrap();
        assert_eq!(authorize(&guard, Method::GET, path, &host), Some(200));
        for wrong in ["/", "/?secret=", &path[..path.len() - 1], "/?secret=00000000000000000000000000000000"] {
            assert_eq!(authorize(&guard, Method::GET, wrong, &host), Some(401), "{wrong}");
        }
    }

    #[test]
    fn a_read_only_dashboard_passes_reads_alone() {
        let guard = Guard::new(8080, true);
        let cookie = format!("raftkv-dashboard-8080={}", guard.secret);
        let headers = [("host", "127.0.0.1:8080"), ("cookie", cookie.as_str())];
        assert_eq!(authorize(&guard, Method::GET, "/v1/kv/a", &headers), None);
        for method in [Method::PUT, Method::POST, Method::DELETE] {
            assert_eq!(authorize(&guard, method, "/v1/kv/a", &headers), Some(403));
        }
    }
}
