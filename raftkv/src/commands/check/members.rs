//! Compares the node's settings with those of the members that are running.

use super::report::Section;
use crate::commands::Failure;
use anyhow::anyhow;
use client::Client;
use futures_util::future::join_all;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, Settings};
use raftkv::{Configuration, credentials_of};
use replica::errors::exit::USAGE;
use std::time::Duration;

/// The check must not take long while the other members are down.
const TIMEOUT: Duration = Duration::from_secs(1);

/// Reports nothing if no other member responds, which is normal before the first start.
pub(super) fn check(config: &Configuration, section: &mut Section<'_>) {
    let Ok(runtime) = tokio::runtime::Builder::new_current_thread().enable_all().build() else { return };
    let (others, ours) = (runtime.block_on(ask_others(config)), config.listed_settings());
    // A name lookup that hangs must not delay the exit.
    runtime.shutdown_background();
    let conflict = |(name, theirs): &(String, Settings)| Some((format!("the file of {name}"), ours.conflict(theirs)?));
    if let Some((their_file, conflict)) = others.iter().find_map(conflict) {
        let cause = anyhow!(
            "the node could not connect to the others, because {}; undo the change, or change all nodes: {}",
            conflict.describe("this file", &their_file),
            conflict.remedy()
        );
        return section.error(Failure::new(USAGE, cause));
    }
    let Some((name, theirs)) = others.first() else { return };
    section.ok("the settings allow the node to connect to the members that are running".to_owned());
    for difference in ours.differences(theirs) {
        section.warning(format!(
            "{}, so a new leader can change it; next step: {}",
            difference.describe("this file", &format!("the file of {name}")),
            difference.remedy()
        ));
    }
    for (setting, own) in ours.known().filter(|(setting, own)| own.in_file != setting.default_value()) {
        if let Some(value) = theirs.value(setting).and_then(|it| it.in_cluster).filter(|it| *it != own.in_file) {
            section.ok(format!(
                "{} has no effect, because the cluster sets it to {}",
                setting.key(),
                setting.show(value)
            ));
        }
    }
}

/// Returns the name and the settings of each other member that responds.
async fn ask_others(config: &Configuration) -> Vec<(String, Settings)> {
    // The check of the certificates reports credentials that are unusable.
    let Ok(credentials) = credentials_of(config) else { return Vec::new() };
    let listed = config.cluster.members.iter().filter(|member| member.id != config.node.id);
    let endpoints = listed.map(|member| member.client.clone()).chain([config.local_client_address().to_string()]);
    let Ok(client) = Client::builder().endpoints(endpoints).credentials(credentials).timeout(TIMEOUT).build() else {
        return Vec::new();
    };
    // The members may have changed since the file was written.
    let members = client.member_list().await.unwrap_or_default();
    let ask = async |member: client::Member| {
        Some((member.name, client.operate(&member.client_address, Kind::Settings(Empty {})).await.ok()?))
    };
    let others = members.into_iter().filter(|member| member.id != config.node.id);
    join_all(others.map(ask)).await.into_iter().flatten().collect()
}
