//! `/v3/…`: etcd's API as JSON.

use super::HttpDoor;
use crate::doors::caller::ApiClient;
use crate::doors::etcd::{JsonAnswer, refused};
use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::header;
use axum::response::{IntoResponse, Response};
use futures_util::stream::StreamExt;
use std::convert::Infallible;
use std::sync::Arc;

pub(super) async fn call(
    State(door): State<Arc<HttpDoor>>,
    Extension(client): Extension<ApiClient>,
    Path(path): Path<String>,
    body: Body,
) -> Response {
    let (text, _room) = match door.json(body).await {
        Ok(read) => read,
        Err(problem) => return problem.into_response(),
    };
    let body = match door.etcd_json.call(client, &path, &text).await {
        Err(status) => return refused(&status),
        Ok(JsonAnswer::Many(lines)) => Body::from_stream(lines.map(Ok::<_, Infallible>)),
        Ok(JsonAnswer::One(json)) => match door.answer(json) {
            Ok(json) => Body::from(json),
            Err(problem) => return problem.into_response(),
        },
    };
    ([(header::CONTENT_TYPE, "application/json")], body).into_response()
}
