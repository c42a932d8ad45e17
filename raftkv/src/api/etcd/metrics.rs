//! The metrics of gRPC calls, under the names that etcd exports (`api.etcd_metrics`).

use super::call::deadline::Deadline;
use crate::metrics::{Histogram, Labels};
use axum::body::Body;
use axum::http::HeaderMap;
use axum::http::request::Parts;
use axum::response::Response;
use http_body_util::BodyExt;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::registry::Registry;
use prost_reflect::{DescriptorPool, MethodDescriptor};
use std::array;
use std::collections::HashMap;
use std::sync::{Arc, OnceLock};
use std::time::Instant;
use tonic::{Code, Status};

/// The names of the status codes in Go, by number.
const CODES: [&str; 17] = [
    "OK",
    "Canceled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];

/// Counts and times the calls of each method.
pub(crate) struct GrpcMetrics {
    /// The methods by path. A method gets its series at its first call.
    methods: HashMap<String, (MethodDescriptor, OnceLock<Arc<MethodMetrics>>)>,
    started: Family<Labels, Counter>,
    handled: Family<Labels, Counter>,
    seconds: Family<Labels, Histogram, fn() -> Histogram>,
    received_bytes: Counter,
    sent_bytes: Counter,
}

struct MethodMetrics {
    started: Counter,
    handled: [Counter; CODES.len()],
    seconds: Histogram,
}

/// A call in progress. It is recorded when it is dropped.
pub(super) struct MeasuredCall {
    method: Arc<MethodMetrics>,
    sent_bytes: Counter,
    began: Instant,
    deadline: Option<Deadline>,
    /// `None` until the response has a status.
    code: Option<Code>,
}

impl Default for GrpcMetrics {
    fn default() -> GrpcMetrics {
        let pool = DescriptorPool::decode(etcd_api::DESCRIPTORS).expect("the build has written the descriptors");
        let mut methods = HashMap::new();
        for service in pool.services() {
            let path = |method: &MethodDescriptor| format!("/{}/{}", service.full_name(), method.name());
            methods.extend(service.methods().map(|method| (path(&method), (method, OnceLock::new()))));
        }
        GrpcMetrics {
            methods,
            started: Family::default(),
            handled: Family::default(),
            seconds: Family::new_with_constructor(Histogram::of_durations),
            received_bytes: Counter::default(),
            sent_bytes: Counter::default(),
        }
    }
}

impl GrpcMetrics {
    pub(crate) fn register(&self, registry: &mut Registry) {
        registry.register("grpc_server_started", "Number of calls that have started", self.started.clone());
        registry.register("grpc_server_handled", "Number of calls that have ended", self.handled.clone());
        registry.register("grpc_server_handling_seconds", "Duration of calls", self.seconds.clone());
        let network = registry.sub_registry_with_prefix("etcd_network_client_grpc");
        network.register("received_bytes", "Bytes received from gRPC clients", self.received_bytes.clone());
        network.register("sent_bytes", "Bytes sent to gRPC clients", self.sent_bytes.clone());
    }

    /// Starts to measure a call. Unknown methods are not measured, so clients cannot create series.
    pub(super) fn start(&self, head: &Parts, body: &mut Body) -> Option<MeasuredCall> {
        let (method, metrics) = self.methods.get(head.uri.path())?;
        let method = metrics.get_or_init(|| Arc::new(self.series_of(method))).clone();
        method.started.inc();
        let received = self.received_bytes.clone();
        *body = Body::new(std::mem::take(body).map_frame(move |frame| {
            received.inc_by(frame.data_ref().map_or(0, |data| data.len() as u64));
            frame
        }));
        let sent_bytes = self.sent_bytes.clone();
        let deadline = head.extensions.get().copied();
        Some(MeasuredCall { method, sent_bytes, began: Instant::now(), deadline, code: None })
    }

    fn series_of(&self, method: &MethodDescriptor) -> MethodMetrics {
        let kind = match (method.is_client_streaming(), method.is_server_streaming()) {
            (false, false) => "unary",
            (false, true) => "server_stream",
            (true, _) => "bidi_stream",
        };
        let labels: Labels = vec![
            ("grpc_method", method.name().to_owned()),
            ("grpc_service", method.parent_service().full_name().to_owned()),
            ("grpc_type", kind.to_owned()),
        ];
        let with_code = |code: usize| [vec![("grpc_code", CODES[code].to_owned())], labels.clone()].concat();
        MethodMetrics {
            started: self.started.get_or_create_owned(&labels),
            handled: array::from_fn(|code| self.handled.get_or_create_owned(&with_code(code))),
            seconds: self.seconds.get_or_create_owned(&labels),
        }
    }
}

impl MeasuredCall {
    /// Measures the call until its response has been sent.
    pub(super) fn respond(mut self, answer: Response) -> Response {
        // An immediate error has no body, and must not get one.
        if self.read_status(answer.headers()) {
            return answer;
        }
        answer.map(|body| {
            Body::new(body.map_frame(move |frame| {
                self.sent_bytes.inc_by(frame.data_ref().map_or(0, |data| data.len() as u64));
                if let Some(trailers) = frame.trailers_ref() {
                    self.read_status(trailers);
                }
                frame
            }))
        })
    }

    /// Returns whether the headers have a status.
    fn read_status(&mut self, headers: &HeaderMap) -> bool {
        let code = headers.get(Status::GRPC_STATUS).map(|code| Code::from_bytes(code.as_bytes()));
        self.code = code.or(self.code);
        code.is_some()
    }
}

impl Drop for MeasuredCall {
    fn drop(&mut self) {
        let is_late = || self.deadline.is_some_and(Deadline::has_passed);
        let code = self.code.unwrap_or_else(|| if is_late() { Code::DeadlineExceeded } else { Code::Cancelled });
        self.method.handled[code as usize].inc();
        self.method.seconds.observe_since(self.began);
    }
}
