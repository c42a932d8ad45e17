//! `/v3/…`: etcd's API as JSON.

use crate::api::etcd::{JsonAnswer, LOGIN_PATHS, SMALL_BYTES_MAX, refused};
use crate::api::http::HttpApi;
use crate::service::caller::ApiClient;
use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::{Uri, header};
use axum::response::{IntoResponse, Response};
use std::sync::Arc;

pub(crate) async fn call(
    State(api): State<Arc<HttpApi>>,
    Extension(client): Extension<ApiClient>,
    Path(path): Path<String>,
    uri: Uri,
    body: Body,
) -> Response {
    let bytes_max = if LOGIN_PATHS.contains(&uri.path()) { SMALL_BYTES_MAX as u64 } else { api.etcd_json.bytes_max() };
    let (text, _memory) = match api.json(&client, body, bytes_max).await {
        Ok(read) => read,
        Err(problem) => return refused(&problem.into_status()),
    };
    let body = match api.etcd_json.call(client.clone(), &path, &text).await {
        Err(status) => return refused(&status),
        Ok(JsonAnswer::Parts(parts)) => Body::from_stream(parts),
        Ok(JsonAnswer::Whole(json)) => match api.answer(&client, json) {
            Ok(json) => Body::from(json),
            Err(problem) => return problem.into_response(),
        },
    };
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}
