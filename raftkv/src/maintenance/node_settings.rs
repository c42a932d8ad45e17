//! The settings of a node that a migration compares with those of etcd.

use crate::config::Configuration;
use crate::config::listeners::{Listener, Plaintext, api_listeners};
use crate::node::certificates::Certificates;
use crate::service::listeners::{Listeners, try_address};
use protocol::proto::control as wire;
use protocol::settings::{Setting, SettingValues};
use replica::serving::requests::RequestLimits;
use std::io::ErrorKind;

/// Adds the settings that can change at any time.
pub(super) fn in_effect(
    limits: RequestLimits,
    values: &SettingValues,
    listeners: &Listeners,
    certificates: &Certificates,
    capacity_bytes: u64,
    configured: wire::NodeSettings,
) -> wire::NodeSettings {
    wire::NodeSettings {
        listeners: listeners.all.iter().map(|listener| describe(listener, listeners)).collect(),
        revocation_lists: certificates
            .credentials()
            .revocations()
            .lists()
            .digests()
            .iter()
            .map(|it| it.to_vec().into())
            .collect(),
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

fn describe(listener: &Listener, listeners: &Listeners) -> wire::Listener {
    let is_served = listeners.is_served(listener);
    let error = if is_served { None } else { try_address(listener.address).err() };
    let is_in_use = error.as_ref().is_some_and(|error| error.kind() == ErrorKind::AddrInUse);
    wire::Listener {
        address: listener.address.to_string(),
        allows_plaintext: listener.plaintext != Plaintext::Refused,
        is_after_migration: listener.is_after_migration,
        is_served,
        is_in_use,
        obstacle: error.filter(|_| !is_in_use).map(|error| error.to_string()),
    }
}

/// Returns the settings that change only with a restart.
pub(super) fn configured(config: &Configuration) -> wire::NodeSettings {
    let api = &config.api;
    let listeners = api_listeners(config);
    wire::NodeSettings {
        format_max: config.node.format_max,
        api_port: config.node.listen_api.map(|address| address.port().into()),
        port_after_migration: listeners.iter().find(|it| it.is_after_migration).map(|it| it.address.port().into()),
        etcd_request_bytes_max: config.etcd_request_bytes_max(),
        etcd_operations_max: api.etcd_operations_max(),
        allows_tls12: api.allow_tls12,
        allows_plaintext: listeners.iter().any(|it| it.plaintext == Plaintext::Anybody),
        allows_anonymous: api.insecure_allow_anonymous,
        has_etcd_metrics: api.etcd_metrics,
        has_client_ca: config.tls.api_client_ca.is_some(),
        ..wire::NodeSettings::default()
    }
}
