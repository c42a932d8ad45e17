//! `/v3/…`: etcd's API as JSON.

use crate::api::etcd::{JsonAnswer, Method, refused, status_of};
use crate::api::http::HttpApi;
use crate::api::http::access::Connection;
use crate::api::http::problem::Problem;
use crate::service::gate::Api;
use axum::body::Body;
use axum::extract::{Extension, Path, Request, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use std::sync::Arc;
use tonic::Status;

pub(crate) async fn call(
    State(api): State<Arc<HttpApi>>,
    Extension(connection): Extension<Arc<Connection>>,
    Path(path): Path<String>,
    request: Request,
) -> Response {
    answer(&api, &connection, &path, request).await.unwrap_or_else(|status| refused(&status))
}

async fn answer(api: &HttpApi, connection: &Connection, path: &str, request: Request) -> Result<Response, Status> {
    let (head, body) = request.into_parts();
    let method = Method::of_json(path).ok_or_else(|| Status::not_found("Not Found"))?;
    let token = api.lasting_token(connection, &head, method.operation);
    let ticket = api.admit(connection, &head, Api::EtcdJson, method.operation).await.map_err(status_of)?;
    let (text, _memory) =
        api.json(&ticket, body, api.etcd_json.bytes_max(method)).await.map_err(Problem::into_status)?;
    let body = match api.etcd_json.call(method, &connection.link, &ticket, &text).await? {
        JsonAnswer::Parts(parts) => Body::from_stream(parts),
        JsonAnswer::Whole(json) => api.hold(&ticket, json.into(), false).map_err(status_of)?.into(),
    };
    Ok(api.while_valid(token, ([(header::CONTENT_TYPE, "application/json")], body).into_response()))
}
