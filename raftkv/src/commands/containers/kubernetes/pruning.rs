//! Keeps Argo CD from deleting the objects that must outlive a release.
//!
//! With label tracking, Argo CD considers every object with the label `app.kubernetes.io/instance` its
//! own, and deletes it because the chart does not render it. It spares a claim only while the claim's
//! StatefulSet exists. Flux and Helm delete only objects that they have applied.

use super::api_server::ApiServer;
use crate::commands::tell;
use serde_json::{Map, Value, json};

const ANNOTATIONS: [(&str, &str); 2] = [
    ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
    // The application would otherwise be out of sync forever.
    ("argocd.argoproj.io/compare-options", "IgnoreExtraneous"),
];

/// Returns the metadata for the new object `NAME-SUFFIX`.
pub(super) fn metadata(name: &str, suffix: &str) -> Value {
    let labels = json!({ "app.kubernetes.io/name": "raftkv", "app.kubernetes.io/instance": name });
    json!({ "name": format!("{name}-{suffix}"), "labels": labels, "annotations": missing_annotations(&Value::Null) })
}

/// Whether an object has the labels of the release.
pub(super) fn belongs_to(object: &Value, release: &str) -> bool {
    let labels = &object["metadata"]["labels"];
    labels["app.kubernetes.io/name"] == "raftkv" && labels["app.kubernetes.io/instance"] == release
}

/// Annotates an object if it exists and belongs to the release. The operator's own annotations are kept.
pub(super) async fn protect(server: &ApiServer, release: &str, resource: &str, name: &str) -> anyhow::Result<()> {
    let object = server.get(resource, name).await?.filter(|object| belongs_to(object, release));
    if let Some(annotations) = object.as_ref().map(missing_annotations).filter(|missing| !missing.is_empty()) {
        server.patch(resource, name, &json!({ "metadata": { "annotations": annotations } })).await?;
        tell(&format!("{name} is protected from pruning"));
    }
    Ok(())
}

fn missing_annotations(object: &Value) -> Map<String, Value> {
    let missing = ANNOTATIONS.into_iter().filter(|(key, _)| object["metadata"]["annotations"][key].is_null());
    missing.map(|(key, value)| (key.to_owned(), value.into())).collect()
}
