//! The settings of a node that a migration compares with those of etcd.

use crate::config::Configuration;
use crate::service::executor::Executor;
use protocol::internal::control as wire;
use protocol::internal::settings::Setting;

/// Adds the settings that can change at any time.
pub(super) fn in_effect(
    executor: &Executor,
    capacity_bytes: u64,
    configured: wire::NodeSettings,
) -> wire::NodeSettings {
    let (limits, values) = (executor.service.limits(), executor.node.settings.values());
    wire::NodeSettings {
        key_bytes_max: limits.key_bytes_max,
        value_bytes_max: limits.value_bytes_max,
        leases_max: limits.leases_max,
        lease_keys_max: limits.lease_keys_max,
        step_bytes_max: limits.step_bytes_max(),
        capacity_bytes,
        compacts: values.optional(Setting::CompactRevisions).or(values.optional(Setting::CompactAge)).is_some(),
        ..configured
    }
}

/// Returns the settings that change only with a restart.
pub(super) fn configured(config: &Configuration) -> wire::NodeSettings {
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
