//! Handles the requests of `protocol/proto/control.proto` that arrive on the client port.

use super::access::{check_root, pending_record};
use crate::config::Configuration;
use crate::service::pipeline::Pipeline;
use bytes::Bytes;
use prost::Message;
use protocol::internal::Source;
use protocol::internal::control::request::Kind;
use protocol::internal::control::{self as wire};
use protocol::internal::settings::Setting;
use replica::internal::control;
use replica::internal::requests::{ReadLevel, Refused, error};
use std::sync::Arc;
use transport::proto::client::ErrorCode;
use transport::{Identity, Subject};

pub(super) async fn answer(
    pipeline: &Pipeline,
    settings: wire::NodeSettings,
    client: &Identity,
    source: &Arc<Source>,
    request: Bytes,
) -> Result<Vec<u8>, Refused> {
    pipeline.service().readable(ReadLevel::Linearizable, None).await?;
    let allowed = check_root(pipeline, client);
    allowed.inspect_err(|error| pipeline.log_if_denied(name_of(client), source.address(), "maintain", error))?;
    let invalid = |cause| error(ErrorCode::Invalid, format!("the request cannot be decoded: {cause}"));
    let request = wire::Request::decode(request).map_err(invalid)?.kind.ok_or_else(super::unsupported)?;
    if !matches!(request, Kind::Settings(_)) {
        let (action, details) = super::records::of_control(&request);
        let record = pending_record(pipeline, client, source, action, details);
        let result = control::execute(pipeline.service(), &request).await;
        record.iter().for_each(|record| record.finish_with(&result));
        return Ok(result?.encode_to_vec());
    }
    let status = pipeline.node().reporter.ask().await;
    let status = status.ok_or_else(|| error(ErrorCode::Unavailable, "the node is stopping"))?;
    let (limits, values) = (pipeline.service().limits(), pipeline.node().settings.values());
    let settings = wire::NodeSettings {
        key_bytes_max: limits.key_bytes_max,
        value_bytes_max: limits.value_bytes_max,
        leases_max: limits.leases_max,
        lease_keys_max: limits.lease_keys_max,
        step_bytes_max: limits.step_bytes_max(),
        capacity_bytes: status.capacity_bytes(),
        compacts: values.optional(Setting::CompactRevisions).or(values.optional(Setting::CompactAge)).is_some(),
        ..settings
    };
    Ok(settings.encode_to_vec())
}

fn name_of(client: &Identity) -> Option<&str> {
    if let Subject::Client(name) = &client.subject { Some(name) } else { None }
}

/// Returns the settings that a migration compares with etcd, except for those that can change at any time.
pub(super) fn node_settings(config: &Configuration) -> wire::NodeSettings {
    let api = &config.api;
    wire::NodeSettings {
        format_max: config.node.format_max,
        api_port: config.node.listen_api.map(|address| address.port().into()),
        port_after_migration: api.listen_after_migration.map(|address| address.port().into()),
        etcd_request_bytes_max: config.etcd_request_bytes_max(),
        etcd_operations_max: api.etcd_operations_max(),
        allows_tls12: api.allow_tls12,
        allows_plaintext: api.insecure_allow_plaintext,
        allows_anonymous: api.insecure_allow_anonymous,
        has_etcd_metrics: api.etcd_metrics,
        has_client_ca: config.tls.api_client_ca.is_some(),
        ..wire::NodeSettings::default()
    }
}
