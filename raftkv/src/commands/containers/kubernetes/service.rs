//! Sets the ports of the Service for clients before an upgrade applies it.
//!
//! Its TCP port and its UDP port have the same number. Helm 3 and `kubectl apply` identify a port by its
//! number alone, so their patches collapse the two into one, or delete both. If the Service already has
//! the new ports, their patches leave the ports alone. `templates/network.yaml` handles one exception.

use super::api_server::ApiServer;
use crate::commands::tell;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::str::FromStr;

const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// The field `spec.ports` of a Service, without the node ports.
#[derive(Clone, PartialEq, Deserialize, Serialize)]
pub(super) struct Ports(Vec<Port>);

#[derive(Clone, PartialEq, Deserialize, Serialize)]
#[serde(rename_all = "camelCase")]
struct Port {
    name: String,
    port: u16,
    protocol: String,
    target_port: u16,
}

impl FromStr for Ports {
    type Err = serde_json::Error;

    fn from_str(text: &str) -> Result<Ports, serde_json::Error> {
        serde_json::from_str(text)
    }
}

pub(super) async fn set_ports(server: &ApiServer, name: &str, ports: &Ports) -> anyhow::Result<()> {
    if let Some(patch) = server.get("services", name).await?.and_then(|service| patch(&service, ports)) {
        server.patch("services", name, &patch).await?;
        tell(&format!("the Service {name} has its new ports"));
    }
    Ok(())
}

/// Returns `None` if the Service needs no change. Ports that somebody else has added are kept.
fn patch(service: &Value, wanted: &Ports) -> Option<Value> {
    let live = service["spec"]["ports"].as_array().into_iter().flatten().cloned();
    let (own, others): (Vec<_>, Vec<_>) = live.partition(is_own);
    let mut patch = json!({});
    if serde_json::from_value(json!(own)).ok().as_ref() != Some(wanted) {
        let mut ports: Vec<Value> = wanted.0.iter().map(|port| json!(port)).collect();
        // A client uses one number for both protocols, also through a node port.
        if let Some(node_port) = own.iter().find_map(|port| port.get("nodePort")) {
            ports.iter_mut().for_each(|port| port["nodePort"] = node_port.clone());
        }
        patch["spec"]["ports"] = [ports, others].concat().into();
    }
    // `kubectl apply` deletes every port number that this annotation lists more often than the manifest does.
    let applied = service["metadata"]["annotations"][LAST_APPLIED].as_str();
    if let Some(mut applied) = applied.and_then(|text| text.parse::<Value>().ok())
        && let Some(ports) = applied.pointer_mut("/spec/ports").and_then(Value::as_array_mut)
        && ports.iter().filter(|port| is_own(port)).count() > wanted.0.len()
    {
        ports.retain(|port| port["name"] != "quic");
        patch["metadata"]["annotations"][LAST_APPLIED] = applied.to_string().into();
    }
    (patch != json!({})).then_some(patch)
}

fn is_own(port: &Value) -> bool {
    port["name"] == "api" || port["name"] == "quic"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn port(name: &str, protocol: &str) -> Value {
        json!({ "name": name, "port": 443, "protocol": protocol, "targetPort": 7420 })
    }

    fn with_node_port(mut port: Value) -> Value {
        port["nodePort"] = 30443.into();
        port
    }

    #[test]
    fn a_new_port_gets_the_same_node_port_and_foreign_ports_stay() {
        let wanted = serde_json::from_value(json!([port("api", "TCP"), port("quic", "UDP")])).unwrap();
        let foreign = json!({ "name": "etcd", "port": 2379, "targetPort": "api" });
        let service = json!({ "spec": { "ports": [with_node_port(port("api", "TCP")), foreign] } });
        let ports = [with_node_port(port("api", "TCP")), with_node_port(port("quic", "UDP")), foreign];
        let patched = json!({ "spec": { "ports": ports } });
        assert_eq!(patch(&service, &wanted).unwrap(), patched);
        assert_eq!(patch(&patched, &wanted), None);
    }

    #[test]
    fn kubectl_forgets_a_removed_port_even_if_the_service_has_lost_it_already() {
        let service = |applied: Value| json!({ "metadata": { "annotations": { LAST_APPLIED: json!({ "spec": { "ports": applied } }).to_string() } } });
        let tcp = json!([port("api", "TCP")]);
        let mut live = service(json!([port("api", "TCP"), port("quic", "UDP")]));
        live["spec"]["ports"] = tcp.clone();
        assert_eq!(patch(&live, &serde_json::from_value(tcp.clone()).unwrap()).unwrap(), service(tcp));
    }
}
