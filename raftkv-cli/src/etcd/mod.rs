//! Access to a running etcd cluster, for `import --from-etcd` and `export --to-etcd`.
//!
//! | file | contents |
//! |---|---|
//! | `mod.rs` | connects and authenticates to etcd |
//! | `pairs` | reads key-value pairs from etcd |
//! | `leases` | keeps the copied leases in sync with etcd |
//! | `copy_in` | copies keys from etcd to this cluster, and follows etcd's changes |
//! | `copy_out` | copies keys to etcd |
//! | `compare` | reports the differences between etcd and this cluster |

pub(crate) mod compare;
pub(crate) mod copy_in;
pub(crate) mod copy_out;
mod leases;
mod pairs;

use crate::failure::{Code, Failure};
use crate::process::password::read_password;
use clap::Args;
use etcd_api::etcdserverpb::AuthenticateRequest;
use etcd_api::etcdserverpb::auth_client::AuthClient;
use etcd_api::etcdserverpb::kv_client::KvClient;
use etcd_api::etcdserverpb::lease_client::LeaseClient;
use etcd_api::etcdserverpb::watch_client::WatchClient;
use indicatif::{ProgressBar, ProgressStyle};
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};
use std::time::Duration;
use tonic::metadata::AsciiMetadataValue;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::{Certificate, Channel, ClientTlsConfig, Endpoint, Identity};
use tonic::{Request, Status};

/// The interval between pings on an idle connection. etcd closes a connection that pings more often
/// than every 5 s.
const PING_INTERVAL: Duration = Duration::from_secs(30);

/// The options for connecting to etcd.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Options for etcd")]
pub(crate) struct EtcdOptions {
    /// Use TLS and trust this CA. Without this option, an https endpoint is verified against the
    /// system's CAs
    #[arg(long, value_name = "FILE")]
    etcd_ca: Option<PathBuf>,
    /// The client certificate to present to etcd
    #[arg(long, value_name = "FILE", requires = "etcd_key")]
    etcd_cert: Option<PathBuf>,
    /// The private key of the client certificate for etcd
    #[arg(long, value_name = "FILE", requires = "etcd_cert")]
    etcd_key: Option<PathBuf>,
    /// The etcd user to log in as. If the password is omitted, it is read from standard input
    #[arg(long, value_name = "NAME[:PASSWORD]")]
    etcd_user: Option<String>,
}

/// Adds the authentication token to each request.
#[derive(Debug, Clone)]
struct AuthToken(Option<AsciiMetadataValue>);

impl Interceptor for AuthToken {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if let Some(token) = &self.0 {
            request.metadata_mut().insert("token", token.clone());
        }
        Ok(request)
    }
}

type Service = InterceptedService<Channel, AuthToken>;

/// A connection to an etcd cluster.
#[derive(Clone)]
pub(crate) struct Etcd {
    /// The endpoints as given on the command line.
    endpoints: String,
    timeout: Duration,
    channel: Channel,
    user: Option<(String, String)>,
    login: AuthToken,
}

impl Etcd {
    /// Connects to the first endpoint that responds.
    pub(crate) async fn connect(
        endpoints: &str,
        options: &EtcdOptions,
        timeout: Duration,
        command: &str,
    ) -> Result<Etcd, Failure> {
        let user = match options.etcd_user.as_deref().map(|user| user.split_once(':').ok_or(user)) {
            None => None,
            Some(Ok((name, password))) => Some((name.to_owned(), password.to_owned())),
            Some(Err(name)) => Some((name.to_owned(), read_password("Password for etcd: ", command)?)),
        };
        let mut failure = Failure::usage("no etcd endpoint was given").with_next("https://HOST:2379");
        for endpoint in endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty()) {
            match endpoint_of(endpoint, options)?.connect_timeout(timeout).connect().await {
                Ok(channel) => {
                    let (endpoints, login) = (endpoints.to_owned(), AuthToken(None));
                    let mut etcd = Etcd { endpoints, timeout, channel, user, login };
                    etcd.log_in().await?;
                    return Ok(etcd);
                }
                Err(error) => {
                    let cause = format!("etcd does not respond: {}", error_chain(&error));
                    failure = Failure::new(Code::Unavailable, cause)
                        .at(endpoint)
                        .with_next("check the address and, for https://, --etcd-ca, --etcd-cert and --etcd-key");
                }
            }
        }
        Err(failure)
    }

    /// Gets a new authentication token. An unused token expires after a few minutes.
    async fn log_in(&mut self) -> Result<(), Failure> {
        let Some((name, password)) = self.user.clone() else { return Ok(()) };
        let request = AuthenticateRequest { name, password };
        let response = AuthClient::new(self.channel.clone()).authenticate(request).await;
        let token = response.map_err(|status| self.failure(&status))?.into_inner().token;
        let token = token
            .parse()
            .map_err(|_| Failure::other("etcd returned an authentication token that cannot be used in a request"))?;
        self.login = AuthToken(Some(token));
        Ok(())
    }

    fn keys(&self) -> KvClient<Service> {
        KvClient::with_interceptor(self.channel.clone(), self.login.clone()).max_decoding_message_size(usize::MAX)
    }

    fn leases(&self) -> LeaseClient<Service> {
        LeaseClient::with_interceptor(self.channel.clone(), self.login.clone()).max_decoding_message_size(usize::MAX)
    }

    fn watches(&self) -> WatchClient<Service> {
        WatchClient::with_interceptor(self.channel.clone(), self.login.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Waits for the response to a call, up to the timeout.
    async fn response<T>(&self, call: impl Future<Output = Result<tonic::Response<T>, Status>>) -> Result<T, Status> {
        match tokio::time::timeout(self.timeout, call).await {
            Ok(response) => response.map(tonic::Response::into_inner),
            Err(_) => Err(Status::unavailable(format!("no response within {} s", self.timeout.as_secs_f32()))),
        }
    }

    /// Converts the status of a failed call into a failure.
    fn failure(&self, status: &Status) -> Failure {
        let message = status.message();
        let is_refused = matches!(status.code(), tonic::Code::Unauthenticated | tonic::Code::PermissionDenied);
        let (code, next) = if is_transient(status) {
            (Code::Unavailable, "check that etcd is running, then retry")
        } else if is_refused {
            (Code::Permission, "--etcd-user with a user who may read these keys (and write them, for an export)")
        } else if message.contains("authentication failed") {
            // etcd reports a wrong password with the generic code `InvalidArgument`, so only the text identifies it.
            (Code::Permission, "--etcd-user NAME:PASSWORD")
        } else {
            (Code::Other, "check etcd's log, then retry")
        };
        Failure::new(code, format!("etcd: {message}")).at(self.endpoints.as_str()).with_next(next)
    }
}

/// Returns whether the call may succeed if it is retried. Both codes can also indicate a broken
/// connection.
fn is_transient(status: &Status) -> bool {
    matches!(status.code(), tonic::Code::Unavailable | tonic::Code::Cancelled)
}

fn endpoint_of(text: &str, options: &EtcdOptions) -> Result<Endpoint, Failure> {
    let has_tls_options = options.etcd_ca.is_some() || options.etcd_cert.is_some();
    let address = match text.split_once("://") {
        Some(_) => text.to_owned(),
        None if has_tls_options => format!("https://{text}"),
        None => format!("http://{text}"),
    };
    let invalid = |_| Failure::usage(format!("{text:?} is not a valid etcd endpoint")).with_next("https://HOST:2379");
    let endpoint = Endpoint::from_shared(address.clone()).map_err(invalid)?;
    let endpoint = endpoint.http2_keep_alive_interval(PING_INTERVAL).keep_alive_while_idle(true);
    if !address.starts_with("https://") {
        return Ok(endpoint);
    }
    let read = |path: &Path| std::fs::read(path).map_err(|cause| Failure::named_file(path, &cause));
    let mut tls = match &options.etcd_ca {
        Some(path) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(read(path)?)),
        None => ClientTlsConfig::new().with_native_roots(),
    };
    if let (Some(certificate), Some(key)) = (&options.etcd_cert, &options.etcd_key) {
        tls = tls.identity(Identity::from_pem(read(certificate)?, read(key)?));
    }
    endpoint.tls_config(tls).map_err(|error| {
        Failure::new(Code::Permission, format!("the certificates for etcd cannot be used: {}", error_chain(&error)))
            .with_next("PEM files for --etcd-ca, --etcd-cert and --etcd-key")
    })
}

/// Formats an error with its chain of causes, because a connection error says little by itself.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}

/// Formats a count with its noun, such as "1 key" or "2 keys".
fn format_count(count: u64, what: &str) -> String {
    let plural = if count == 1 { "" } else { "s" };
    format!("{count} {what}{plural}")
}

/// Returns a progress bar for the given number of keys.
fn progress(keys: u64) -> ProgressBar {
    if !io::stderr().is_terminal() {
        return ProgressBar::hidden();
    }
    let template = "{bar:32} {percent}% {human_pos}/{human_len} keys ({eta} left)";
    ProgressBar::new(keys).with_style(ProgressStyle::with_template(template).expect("the template is well-formed"))
}

/// Returns whether a key holds a token for this cluster's HTTP API. Such keys do not belong in
/// etcd.
fn is_token(key: &[u8]) -> bool {
    key.starts_with(client::token::KEYS.as_bytes())
}

#[cfg(test)]
mod tests {
    #![expect(clippy::unwrap_used, reason = "a test fails by panicking")]
    use super::*;

    #[test]
    fn an_endpoint_needs_no_scheme() {
        let options = |etcd_ca| EtcdOptions { etcd_ca, etcd_cert: None, etcd_key: None, etcd_user: None };
        assert_eq!(endpoint_of("h:2379", &options(None)).unwrap().uri().to_string(), "http://h:2379/");
        assert_eq!(endpoint_of("http://[::1]:1", &options(None)).unwrap().uri().to_string(), "http://[::1]:1/");
        assert_eq!(endpoint_of("a b", &options(None)).unwrap_err().code, Code::Usage);
        let missing = Some(PathBuf::from("/nonexistent/ca.pem"));
        // The file is read because the option implies TLS.
        assert!(endpoint_of("h:2379", &options(missing)).unwrap_err().cause.contains("/nonexistent/ca.pem"));
    }
}
