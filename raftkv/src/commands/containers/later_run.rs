//! Compares the options of `raftkv run` with the cluster that an earlier run has created.
//!
//! A container repeats its first command at every start, even after the operator has changed an
//! address. Other addresses and names therefore get a warning, and only another cluster is an error.

use crate::commands::init::{EntranceArguments, warn_about_missing_api_names};
use crate::commands::node::NodeArguments;
use crate::commands::{Failure, tell};
use anyhow::anyhow;
use pki::ClusterId;
use raftkv::provision::{ClusterSettings, NodeSpec};
use replica::errors::exit::USAGE;
use std::path::Path;

/// Checks the options against the files of `node`, which are below `dir`.
pub(super) fn check_options(
    dir: &Path,
    node: &NodeArguments,
    nodes: &[NodeSpec],
    cluster: Option<&ClusterId>,
    entrance: &EntranceArguments,
) -> Result<(), Failure> {
    let config = node.load()?;
    let existing = &config.cluster;
    if cluster.is_some_and(|cluster| cluster.as_str() != existing.id) {
        let cause = anyhow!(
            "the cluster in {} is named {}; omit --cluster, or choose another --dir",
            dir.display(),
            existing.id
        );
        return Err(Failure::new(USAGE, cause));
    }
    for NodeSpec { name, host, port } in nodes {
        let address = format!("{host}:{port}");
        if !existing.members.iter().any(|member| member.name == *name && member.client == address) {
            tell(&format!(
                "warning: --node {name}={address} has no effect, because the cluster exists; see raftkv-cli member --help"
            ));
        }
    }
    let given = entrance.founding(cluster, ClusterSettings::default());
    warn_about_missing_api_names(&given.api_names, &config);
    let environment = dir.join("admin/env");
    if pki::small_file::read_to_string(&environment).is_ok_and(|text| !text.contains(&given.endpoints.join(","))) {
        tell(&format!(
            "warning: --endpoints has no effect, because the cluster exists; edit {}",
            environment.display()
        ));
    }
    Ok(())
}
