//! Errors as `application/problem+json` (RFC 9457), with the same messages as the command line.

use crate::service::gate::Refusal;
use crate::service::records::name_of;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use protocol::proto::client as wire;
use serde::Serialize;
use tonic::{Code, Status};
use wire::ErrorCode;

/// The reason why a request failed.
#[derive(Debug, Clone)]
pub(crate) struct Problem {
    status: StatusCode,
    code: String,
    detail: String,
    leader: Option<Leader>,
}

/// The current leader.
#[derive(Debug, Clone, Serialize)]
struct Leader {
    name: String,
    client_address: String,
}

#[derive(Serialize)]
struct Body<'a> {
    title: &'a str,
    status: u16,
    detail: &'a str,
    /// A machine-readable code: an error code of the client protocol, or one specific to this API.
    code: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    leader: Option<&'a Leader>,
}

impl Problem {
    /// Creates a problem that the HTTP API itself detected.
    pub(super) fn new(status: StatusCode, code: &str, detail: impl Into<String>) -> Problem {
        Problem { status, code: code.to_owned(), detail: detail.into(), leader: None }
    }

    /// The request is invalid.
    pub(super) fn invalid(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::BAD_REQUEST, "invalid", detail)
    }

    /// The request may succeed later, or on another node.
    pub(super) fn unavailable(detail: impl Into<String>) -> Problem {
        Problem::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", detail)
    }

    /// The session has returned the stored response of a different kind of write.
    pub(super) fn reused_key() -> Problem {
        let detail = "this Idempotency-Key belongs to another write; use a sequence number that you have not used yet";
        Problem::new(StatusCode::UNPROCESSABLE_ENTITY, "idempotency_key_reused", detail)
    }

    /// The problem as one line of JSON.
    pub(super) fn json(&self) -> String {
        let body = Body {
            title: self.status.canonical_reason().unwrap_or("Error"),
            status: self.status.as_u16(),
            detail: &self.detail,
            code: &self.code,
            leader: self.leader.as_ref(),
        };
        serde_json::to_string(&body).expect("strings and numbers are always JSON")
    }

    /// Converts a problem with a request body to a gRPC status for an etcd client.
    pub(super) fn into_status(self) -> Status {
        let code = match self.status {
            StatusCode::BAD_REQUEST => Code::InvalidArgument,
            StatusCode::PAYLOAD_TOO_LARGE => Code::ResourceExhausted,
            _ => Code::Unavailable,
        };
        Status::new(code, self.detail)
    }

    /// The response does not match the kind of the request.
    pub(super) fn unexpected_response() -> Problem {
        let detail = "the response does not match the request";
        Problem::new(StatusCode::INTERNAL_SERVER_ERROR, "internal", detail)
    }
}

impl From<Refusal> for Problem {
    fn from(refusal: Refusal) -> Problem {
        let leader = refusal.leader().filter(|leader| !leader.client_address.is_empty()).cloned();
        let leader = leader.map(|leader| Leader { name: leader.name, client_address: leader.client_address });
        let detail = refusal.to_string();
        match (&refusal, refusal.code()) {
            (Refusal::Unauthenticated(_) | Refusal::Revoked(_) | Refusal::NoCredential | Refusal::InvalidLogin, _) => {
                Problem::new(StatusCode::UNAUTHORIZED, "permission", detail)
            }
            (Refusal::ResponseLost, _) => Problem::new(StatusCode::GATEWAY_TIMEOUT, "answer_lost", detail),
            (Refusal::ShareUsedUp(_), _) => Problem::unavailable(detail),
            // 421 would send the client elsewhere, and there is no address to send it to.
            (_, ErrorCode::NotLeader) if leader.is_none() => Problem::unavailable(detail),
            (_, code) => Problem { status: status_of(code), code: name_of(code), detail, leader },
        }
    }
}

fn status_of(code: ErrorCode) -> StatusCode {
    match code {
        ErrorCode::NotLeader => StatusCode::MISDIRECTED_REQUEST,
        ErrorCode::Invalid => StatusCode::BAD_REQUEST,
        ErrorCode::Permission => StatusCode::FORBIDDEN,
        ErrorCode::LeaseUnknown | ErrorCode::SessionUnknown | ErrorCode::KeyUnknown | ErrorCode::FutureRevision => {
            StatusCode::NOT_FOUND
        }
        ErrorCode::LeaseExists | ErrorCode::AnswerForgotten => StatusCode::CONFLICT,
        ErrorCode::Compacted => StatusCode::GONE,
        ErrorCode::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
        ErrorCode::TooMany | ErrorCode::NoSpace => StatusCode::INSUFFICIENT_STORAGE,
        ErrorCode::Unsupported => StatusCode::NOT_IMPLEMENTED,
        ErrorCode::Unavailable | ErrorCode::WatchOverloaded | ErrorCode::NotHandedOver => {
            StatusCode::SERVICE_UNAVAILABLE
        }
        ErrorCode::OutcomeUnknown | ErrorCode::Timeout => StatusCode::GATEWAY_TIMEOUT,
        ErrorCode::Internal | ErrorCode::Corrupt => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        let kind = (header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
        let mut response = (self.status, [kind], self.json()).into_response();
        if self.status == StatusCode::UNAUTHORIZED {
            // RFC 9110 §15.5.2 requires this header.
            response.headers_mut().insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_follower_names_the_leader_or_is_unavailable() {
        let error = |leader| {
            let message = "this node is not the leader".to_owned();
            Refusal::Coded(Box::new(wire::Error {
                code: ErrorCode::NotLeader.into(),
                message,
                leader,
                ..wire::Error::default()
            }))
        };
        let leader = wire::Member { name: "n2".into(), client_address: "h:1".into(), ..wire::Member::default() };
        let problem = Problem::from(error(Some(leader)));
        assert_eq!((problem.status.as_u16(), problem.code.as_str()), (421, "not_leader"));
        assert_eq!(problem.leader.map(|leader| leader.client_address).as_deref(), Some("h:1"));
        let problem = Problem::from(error(None));
        assert_eq!((problem.status.as_u16(), problem.code.as_str()), (503, "unavailable"));
    }
}
