//! What the API server knows about the volumes of a release.
//!
//! A cluster exists if a volume may contain its data. The StatefulSet does not show that: the volumes
//! outlive it, and `kubectl apply` creates it together with the Job.

use super::REPLICAS;
use super::api_server::ApiServer;
use super::pruning::belongs_to;
use anyhow::ensure;
use jiff::Timestamp;
use serde_json::Value;
use std::time::Duration;

pub(super) const CLAIMS: &str = "persistentvolumeclaims";
/// The StatefulSet's controller creates a pod immediately after its new claim.
const CREATION_GAP_MAX: Duration = Duration::from_secs(10);

/// A PersistentVolumeClaim, and the pod that uses it.
pub(super) struct Volume {
    pub(super) name: String,
    claim: Value,
    pod: Option<Value>,
}

impl Volume {
    pub(super) async fn all(server: &ApiServer, release: &str) -> anyhow::Result<Vec<Volume>> {
        let mut volumes = Vec::new();
        for ordinal in 0..*REPLICAS.end() {
            let name = format!("data-{release}-{ordinal}");
            if let Some(claim) = server.get(CLAIMS, &name).await? {
                volumes.push(Volume { name, claim, pod: server.get("pods", &format!("{release}-{ordinal}")).await? });
            }
        }
        Ok(volumes)
    }

    /// Whether a node may have written to this volume. An operator may have created the claim for a release
    /// that was never installed, and then it lacks the release's labels.
    pub(super) fn may_have_data(&self, release: &str, was_installed: bool) -> bool {
        let is_ours = was_installed || belongs_to(&self.claim, release);
        self.pod.as_ref().map_or(is_ours, |pod| has_started(pod) || (is_ours && !self.was_created_for(pod)))
    }

    fn was_created_for(&self, pod: &Value) -> bool {
        let created = |it: &Value| it["metadata"]["creationTimestamp"].as_str()?.parse::<Timestamp>().ok();
        created(&self.claim)
            .zip(created(pod))
            .is_some_and(|(claim, pod)| pod <= claim || pod.duration_since(claim).unsigned_abs() <= CREATION_GAP_MAX)
    }
}

fn has_started(pod: &Value) -> bool {
    let mut containers = pod["status"]["containerStatuses"].as_array().into_iter().flatten();
    pod["status"]["phase"] != "Pending" || containers.any(|container| !container["containerID"].is_null())
}

/// Fails if the StatefulSet's claim template differs from these values, because Kubernetes cannot change it.
pub(super) fn check_unchanged(set: &Value, size: &str, class: &str) -> anyhow::Result<()> {
    let template = &set["spec"]["volumeClaimTemplates"][0]["spec"];
    let old_size = template["resources"]["requests"]["storage"].as_str().unwrap_or_default();
    ensure!(
        bytes(old_size) == bytes(size),
        "nothing was changed: persistence.size cannot change in an upgrade; keep it at {old_size}, and enlarge the \
         PersistentVolumeClaims instead"
    );
    let old_class = template["storageClassName"].as_str().unwrap_or_default();
    ensure!(
        old_class == class,
        "nothing was changed: persistence.storageClass cannot change in an upgrade; keep it at {old_class:?}"
    );
    Ok(())
}

/// Parses a quantity. The API server rewrites quantities, for example `1.5Gi` as `1536Mi`.
fn bytes(quantity: &str) -> Option<u64> {
    let number = quantity.trim_end_matches(char::is_alphabetic);
    let unit = &quantity[number.len()..];
    let (prefix, base) = unit.strip_suffix('i').map_or((unit, 1000.0_f64), |prefix| (prefix, 1024.0));
    let power = match prefix {
        "m" => -1,
        "" => 0,
        "k" | "K" => 1,
        "M" => 2,
        "G" => 3,
        "T" => 4,
        "P" => 5,
        "E" => 6,
        _ => return None,
    };
    Some((number.parse::<f64>().ok()? * base.powi(power)).round() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn volume(has_labels: bool, pod: Option<(&str, Value)>) -> Volume {
        let mut metadata = if has_labels { super::super::pruning::metadata("kv", "0") } else { json!({}) };
        metadata["creationTimestamp"] = "2026-01-01T12:00:00Z".into();
        let pod = pod.map(|(time, status)| {
            json!({ "metadata": { "creationTimestamp": format!("2026-01-01T{time}Z") }, "status": status })
        });
        Volume { name: String::new(), claim: json!({ "metadata": metadata }), pod }
    }

    #[test]
    fn a_volume_is_empty_only_if_no_pod_can_have_run_on_it() {
        let pending = || json!({ "phase": "Pending" });
        let rebooted = json!({ "phase": "Pending", "containerStatuses": [{ "containerID": "containerd://1" }] });
        for (case, volume, was_installed, expected) in [
            ("its first pod waits", volume(true, Some(("12:00:01", pending()))), true, false),
            ("a later pod waits", volume(true, Some(("12:05:00", pending()))), false, true),
            ("its pod runs", volume(false, Some(("12:00:00", json!({ "phase": "Running" })))), false, true),
            ("its pod has run", volume(true, Some(("12:00:00", rebooted))), false, true),
            ("it has outlived its pod", volume(true, None), false, true),
            ("an operator has prepared it", volume(false, None), false, false),
            ("a pod waits for a prepared claim", volume(false, Some(("12:05:00", pending()))), false, false),
            ("a prepared claim has outlived a release", volume(false, None), true, true),
        ] {
            assert_eq!(volume.may_have_data("kv", was_installed), expected, "{case}");
        }
    }

    #[test]
    fn the_same_size_may_be_spelled_differently() {
        let check = |stored: &str, size, class| {
            let template = json!({ "spec": { "resources": { "requests": { "storage": stored } } } });
            check_unchanged(&json!({ "spec": { "volumeClaimTemplates": [template] } }), size, class).is_ok()
        };
        for (stored, size) in [("1536Mi", "1.5Gi"), ("8G", "8e9"), ("1181116006400m", "1.1Gi"), ("2k", "2000")] {
            assert!(check(stored, size, ""), "{size}");
        }
        assert!(!check("8Gi", "8G", "") && !check("8Gi", "eight", "") && !check("8Gi", "8Gi", "fast"));
    }
}
