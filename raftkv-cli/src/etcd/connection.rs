//! Calls etcd. Logs in again when the token has expired, and changes to the next endpoint when a
//! member does not respond.

use super::EtcdOptions;
use super::dial::Target;
use super::pairs::bounds;
use crate::failure::{Code, Failure};
use crate::process::password::read_password;
use client::Range;
use etcd_api::etcdserverpb::{AuthenticateRequest, AuthenticateResponse, RangeRequest, RangeResponse};
use hyper::http::uri::PathAndQuery;
use parking_lot::Mutex;
use prost::Message;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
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
    /// How long a call is retried while etcd is unavailable.
    patience: Duration,
}

struct Shared {
    /// The endpoints as given on the command line.
    endpoints: String,
    members: Vec<(Target, Channel)>,
    /// The position of the member in use, modulo the number of members.
    current: AtomicUsize,
    timeout: Duration,
    user: Option<(String, String)>,
    token: Mutex<Option<AsciiMetadataValue>>,
    /// Held during a login, so that concurrent calls wait for one new token.
    login: tokio::sync::Mutex<()>,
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
        let listed = endpoints.split(',').map(str::trim).filter(|endpoint| !endpoint.is_empty());
        let targets = listed.map(|endpoint| Target::parse(endpoint, options)).collect::<Result<Vec<_>, _>>()?;
        let mut failure = Failure::usage("no etcd endpoint was given").with_next("https://HOST:2379");
        let etcd = Etcd::new(endpoints, targets, timeout, user);
        for (target, _) in &etcd.shared.members {
            match etcd.greet().await {
                Ok(()) => {
                    return etcd.log_in(None).await.map_err(|status| etcd.failure(&status)).map(|()| etcd.clone());
                }
                Err(status) => {
                    failure = Failure::new(Code::Unavailable, format!("etcd does not respond: {}", describe(&status)))
                        .at(target.authority())
                        .with_next("check the address and, for https://, --etcd-ca, --etcd-cert and --etcd-key");
                }
            }
        }
        Err(failure)
    }

    /// Returns a connection to one server, without a user.
    pub(super) fn at(&self, target: Target) -> Etcd {
        Etcd::new(&target.authority(), vec![target], self.shared.timeout, None)
    }

    fn new(endpoints: &str, targets: Vec<Target>, timeout: Duration, user: Option<(String, String)>) -> Etcd {
        let members = targets.into_iter().map(|target| (target.clone(), target.channel(timeout))).collect();
        let (endpoints, current) = (endpoints.to_owned(), AtomicUsize::new(0));
        let shared =
            Shared { endpoints, members, current, timeout, user, token: Mutex::default(), login: Default::default() };
        Etcd { shared: Arc::new(shared), patience: Duration::ZERO }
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
        self.shared.timeout
    }

    /// The endpoints, starting with the one in use.
    pub(super) fn targets(&self) -> impl Iterator<Item = &Target> {
        let Shared { members, current, .. } = &*self.shared;
        let all = members.iter().cycle().skip(current.load(Ordering::Relaxed) % members.len());
        all.take(members.len()).map(|(target, _)| target)
    }

    /// The name and the password from the command line.
    pub(super) fn user(&self) -> Option<&(String, String)> {
        self.shared.user.as_ref()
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
            let token = self.shared.token.lock().clone();
            let status = match self.once(method, request.clone(), token.clone()).await {
                Err(status) if is_token_refused(status.message()) && token.is_some() && logins < LOGINS_MAX => {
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
        let outdated = self.shared.token.lock().clone();
        self.log_in(outdated).await?;
        let mut request = with_token(requests, self.shared.token.lock().clone());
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
        let request = RangeRequest { key: bounds(range).0, count_only: true, ..RangeRequest::default() };
        let response: RangeResponse = self.call("KV/Range", request).await?;
        Ok(response.header.map_or(0, |header| header.revision.unsigned_abs()))
    }

    /// Replaces the `outdated` token, unless another call has already replaced it.
    async fn log_in(&self, outdated: Option<AsciiMetadataValue>) -> Result<(), Status> {
        let Some((name, password)) = self.shared.user.clone() else { return Ok(()) };
        let _turn = self.shared.login.lock().await;
        if *self.shared.token.lock() == outdated {
            let response: AuthenticateResponse =
                self.once("Auth/Authenticate", AuthenticateRequest { name, password }, None).await?;
            let invalid = |_| Status::internal("the authentication token cannot be used in a request");
            *self.shared.token.lock() = Some(response.token.parse().map_err(invalid)?);
        }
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
        let Shared { members, current, timeout: limit, .. } = &*self.shared;
        let position = current.load(Ordering::Relaxed);
        let grpc = Grpc::new(members[position % members.len()].1.clone()).max_decoding_message_size(usize::MAX);
        let late = |_| Err(Status::unavailable(format!("no response within {} s", limit.as_secs_f32())));
        let response = timeout(*limit, call(grpc)).await.unwrap_or_else(late);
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
