//! Calls etcd. Logs in again when the token has expired, and changes to the next endpoint when a
//! member does not respond.

use super::EtcdOptions;
use super::dial::Target;
use super::pairs::bounds;
use crate::failure::{Code, Failure};
use crate::process::password::read_password;
use client::Range;
use etcd_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse, ResponseHeader};
use hyper::http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};
use tonic::client::Grpc;
use tonic::metadata::AsciiMetadataValue;
use tonic::transport::Channel;
use tonic::{Request, Status, Streaming};
use tonic_prost::ProstCodec;

/// The delay before a call is sent to the next endpoint.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// How often one call logs in again. A new token can be outdated at once if users are being changed.
const LOGINS_MAX: u32 = 3;

/// A connection to an etcd cluster. Clones share the token and the choice of the endpoint.
#[derive(Clone)]
pub(crate) struct Etcd {
    shared: Arc<Shared>,
    login: Arc<Login>,
    /// The time limit of one attempt.
    timeout: Duration,
    /// How long a call is retried while etcd is unavailable.
    patience: Duration,
}

struct Shared {
    /// The endpoints as given on the command line.
    endpoints: String,
    members: Vec<(Target, Channel)>,
    /// The position of the member in use, modulo the number of members.
    current: AtomicUsize,
}

#[derive(Default)]
struct Login {
    user: Option<(String, String)>,
    token: Mutex<Option<AsciiMetadataValue>>,
    /// Whether etcd has responded to a login.
    is_done: AtomicBool,
    /// Held during a login, so that concurrent calls wait for one new token.
    turn: tokio::sync::Mutex<()>,
}

impl Etcd {
    /// Connects to the first endpoint that responds.
    pub(crate) async fn connect(
        endpoints: &str,
        options: &EtcdOptions,
        timeout: Duration,
        command: &str,
    ) -> Result<Etcd, Failure> {
        let etcd = Etcd::unconnected(endpoints, options, timeout, command)?;
        etcd.find_member().await.map(|()| etcd)
    }

    /// Reads the password and the certificates, but connects only at the first call.
    pub(crate) fn unconnected(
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
        let listed = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
        let targets = listed.map(|endpoint| Target::parse(endpoint, options)).collect::<Result<Vec<_>, _>>()?;
        if targets.is_empty() {
            return Err(Failure::usage("no etcd endpoint was given").with_next("https://HOST:2379"));
        }
        Ok(Etcd::new(endpoints, targets, timeout, Arc::new(Login { user, ..Login::default() })))
    }

    /// Changes to the first endpoint that responds, and logs in.
    pub(super) async fn find_member(&self) -> Result<(), Failure> {
        let mut failure = None;
        for (target, _) in &self.shared.members {
            let Err(status) = self.greet().await else {
                return self.log_in(None).await.map_err(|status| self.failure(&status));
            };
            let cause = format!("etcd does not respond: {}", describe(&status));
            failure = Some(Failure::new(Code::Unavailable, cause).at(target.authority()));
        }
        let next = "check the address and, for https://, --etcd-ca, --etcd-cert and --etcd-key";
        Err(failure.expect("a connection has an endpoint").with_next(next))
    }

    /// Returns a connection to one server, without a user.
    pub(super) fn at(&self, target: Target) -> Etcd {
        Etcd::new(&target.authority(), vec![target], self.timeout, Arc::default())
    }

    /// Returns a connection to one member, with the same user. It renews its token by itself, because
    /// the member may hang, or another cluster may take over its address.
    pub(super) fn member(&self, target: Target) -> Etcd {
        let token = self.login.token.lock().clone();
        let is_done = AtomicBool::new(self.login.is_done.load(Ordering::Relaxed));
        let login = Login { user: self.login.user.clone(), token: Mutex::new(token), is_done, ..Login::default() };
        Etcd { login: Arc::new(login), ..self.at(target) }
    }

    fn new(endpoints: &str, targets: Vec<Target>, timeout: Duration, login: Arc<Login>) -> Etcd {
        let members = targets.into_iter().map(|target| (target.clone(), target.channel(timeout))).collect();
        let shared = Shared { endpoints: endpoints.to_owned(), members, current: AtomicUsize::new(0) };
        Etcd { shared: Arc::new(shared), login, timeout, patience: Duration::ZERO }
    }

    /// Returns a connection that changes to the next endpoint after this time without a response.
    pub(super) fn with_timeout(&self, timeout: Duration) -> Etcd {
        Etcd { timeout, ..self.clone() }
    }

    /// Returns a connection that retries each call for this long while etcd is unavailable.
    pub(super) fn with_patience(&self, patience: Duration) -> Etcd {
        Etcd { patience, ..self.clone() }
    }

    pub(super) fn endpoints(&self) -> &str {
        &self.shared.endpoints
    }

    /// The time limit of one attempt.
    pub(super) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// The endpoint in use.
    pub(super) fn target(&self) -> &Target {
        self.targets().next().expect("a connection has an endpoint")
    }

    /// Increases whenever the connection changes to the next endpoint.
    pub(super) fn failovers(&self) -> usize {
        self.shared.current.load(Ordering::Relaxed)
    }

    /// The endpoints, starting with the one in use.
    pub(super) fn targets(&self) -> impl Iterator<Item = &Target> {
        let Shared { members, current, .. } = &*self.shared;
        let all = members.iter().cycle().skip(current.load(Ordering::Relaxed) % members.len());
        all.take(members.len()).map(|(target, _)| target)
    }

    /// The name and the password from the command line, if etcd has accepted them.
    pub(super) fn user(&self) -> Option<&(String, String)> {
        self.login.user.as_ref().filter(|_| self.login.token.lock().is_some())
    }

    /// Checks that the server speaks gRPC. An error that the server itself returns also proves that.
    pub(super) async fn greet(&self) -> Result<(), Status> {
        let request = etcd_api::etcdserverpb::StatusRequest {};
        let status = self.once::<_, etcd_api::etcdserverpb::StatusResponse>("Maintenance/Status", request, None).await;
        status.map(drop).or_else(|status| if is_transient(&status) { Err(status) } else { Ok(()) })
    }

    /// Calls a method such as `KV/Range`. The call may be executed more than once.
    pub(super) async fn call<Q, R>(&self, method: &str, request: Q) -> Result<R, Status>
    where
        Q: Message + Clone + 'static,
        R: Message + Default + 'static,
    {
        let (deadline, mut logins) = (Instant::now() + self.patience, 0);
        loop {
            let (token, response) = self.with_login(method, request.clone()).await;
            let status = match response {
                Err(status)
                    if is_token_refused(status.message()) && self.login.user.is_some() && logins < LOGINS_MAX =>
                {
                    logins += 1;
                    let Err(status) = self.log_in(token).await else { continue };
                    status
                }
                Err(status) => status,
                Ok(response) => return Ok(response),
            };
            if !is_transient(&status) || Instant::now() >= deadline {
                return Err(status);
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Without a token, etcd would take the name in the certificate for the user.
    async fn with_login<Q, R>(&self, method: &str, request: Q) -> (Option<AsciiMetadataValue>, Result<R, Status>)
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        if !self.login.is_done.load(Ordering::Relaxed)
            && let Err(status) = self.log_in(None).await
        {
            return (None, Err(status));
        }
        let token = self.login.token.lock().clone();
        (token.clone(), self.once(method, request, token).await)
    }

    /// Opens a stream with a new token, because etcd checks the token only when it reads a request.
    pub(super) async fn open_stream<Q, R>(
        &self,
        method: &str,
        requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
    ) -> Result<Streaming<R>, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        let outdated = self.login.token.lock().clone();
        self.log_in(outdated).await?;
        let mut request = with_token(requests, self.login.token.lock().clone());
        // A member without a leader then ends the stream instead of staying silent.
        request.metadata_mut().insert("hasleader", AsciiMetadataValue::from_static("true"));
        self.attempt(|mut grpc| async move {
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            grpc.streaming(request, path(method), ProstCodec::default()).await
        })
        .await
    }

    /// Returns the latest revision. This needs only the permission to read the range.
    pub(super) async fn revision(&self, range: &Range) -> Result<u64, Status> {
        self.header(range, 0).await.map(|header| header.revision.unsigned_abs())
    }

    /// Reads the first key of the range at a revision, or at the latest revision if it is zero.
    pub(super) async fn header(&self, range: &Range, revision: u64) -> Result<ResponseHeader, Status> {
        let (key, _) = bounds(range);
        let request =
            RangeRequest { key, revision: revision.cast_signed(), count_only: true, ..RangeRequest::default() };
        Ok(self.call::<_, RangeResponse>("KV/Range", request).await?.header.unwrap_or_default())
    }

    /// Replaces the `outdated` token, unless another call has already replaced it.
    async fn log_in(&self, outdated: Option<AsciiMetadataValue>) -> Result<(), Status> {
        let Some((name, password)) = self.login.user.clone() else { return Ok(()) };
        let _turn = self.login.turn.lock().await;
        if *self.login.token.lock() != outdated {
            return Ok(());
        }
        let login = self.once("Auth/Authenticate", AuthenticateRequest { name, password }, None).await;
        let invalid = |_| Status::internal("the authentication token cannot be used in a request");
        *self.login.token.lock() = match login {
            Ok(AuthenticateResponse { token, .. }) => Some(token.parse().map_err(invalid)?),
            // etcd's own client also ignores the user in this case.
            Err(status) if has_no_access_control(&status) => None,
            Err(status) => return Err(status),
        };
        self.login.is_done.store(true, Ordering::Relaxed);
        Ok(())
    }

    async fn once<Q, R>(&self, method: &str, request: Q, token: Option<AsciiMetadataValue>) -> Result<R, Status>
    where
        Q: Message + 'static,
        R: Message + Default + 'static,
    {
        self.attempt(|mut grpc| async move {
            grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
            grpc.unary(with_token(request, token), path(method), ProstCodec::default()).await
        })
        .await
    }

    /// Makes one call to the member in use. If that member is unavailable, the next call uses another.
    async fn attempt<T, F>(&self, call: impl FnOnce(Grpc<Channel>) -> F) -> Result<T, Status>
    where
        F: Future<Output = Result<tonic::Response<T>, Status>>,
    {
        let Shared { members, current, .. } = &*self.shared;
        let limit = self.timeout;
        let position = current.load(Ordering::Relaxed);
        let grpc = Grpc::new(members[position % members.len()].1.clone()).max_decoding_message_size(usize::MAX);
        let late = |_| Err(Status::unavailable(format!("no response within {} s", limit.as_secs_f32())));
        let response = timeout(limit, call(grpc)).await.unwrap_or_else(late);
        if response.as_ref().is_err_and(is_transient) {
            // A concurrent call may have moved on already.
            let _ = current.compare_exchange(position, position + 1, Ordering::Relaxed, Ordering::Relaxed);
        }
        response.map(tonic::Response::into_inner)
    }

    /// Converts the status of a failed call into a failure.
    pub(super) fn failure(&self, status: &Status) -> Failure {
        let (code, next) = if is_transient(status) {
            (Code::Unavailable, "check that etcd is running, then retry")
        } else if is_denied(status) {
            (Code::Permission, "--etcd-user with a user who may read these keys (and write them, for an export)")
        } else if status.message().contains("authentication failed") {
            // etcd reports a wrong password with the generic code `InvalidArgument`, so only the text identifies it.
            (Code::Permission, "--etcd-user NAME:PASSWORD")
        } else {
            (Code::Other, "check etcd's log, then retry")
        };
        Failure::new(code, format!("etcd: {}", describe(status))).at(self.endpoints()).with_next(next)
    }
}

fn path(method: &str) -> PathAndQuery {
    format!("/etcdserverpb.{method}").parse().expect("the name of a method is a valid path")
}

fn with_token<T>(message: T, token: Option<AsciiMetadataValue>) -> Request<T> {
    let mut request = Request::new(message);
    if let Some(token) = token {
        request.metadata_mut().insert("token", token);
    }
    request
}

/// Whether the call may succeed if it is retried. A status has a source if the connection has failed.
pub(super) fn is_transient(status: &Status) -> bool {
    matches!(status.code(), tonic::Code::Unavailable | tonic::Code::Cancelled)
        || std::error::Error::source(status).is_some()
}

/// Whether the user lacks a permission, or etcd needs a user.
pub(super) fn is_denied(status: &Status) -> bool {
    matches!(status.code(), tonic::Code::Unauthenticated | tonic::Code::PermissionDenied)
        || status.message().contains("user name is empty")
}

/// Whether a login has failed because etcd has no access control.
pub(super) fn has_no_access_control(status: &Status) -> bool {
    status.message().contains("authentication is not enabled")
}

/// Whether a new login may help. etcd's own client also recognizes these errors by their text.
fn is_token_refused(message: &str) -> bool {
    ["invalid auth token", "revision of auth store is old", "user name is empty"]
        .iter()
        .any(|text| message.contains(text))
}

/// Formats a status with its chain of causes, because a connection error says little by itself.
pub(super) fn describe(status: &Status) -> String {
    let (mut text, mut next) = (status.message().to_owned(), std::error::Error::source(status));
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}
