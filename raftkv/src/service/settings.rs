//! The settings that are in effect on this node.

use protocol::proto::operations::Settings;
use protocol::settings::{Setting, SettingValues};
use replica::consensus::driver::FileSettings;
use replica::consensus::shared_state::SharedState;
use std::sync::Arc;
use std::time::Duration;

/// Combines the node's file with the settings in its state.
#[derive(Clone)]
pub(crate) struct LiveSettings {
    pub(crate) file: FileSettings,
    pub(crate) state: Arc<SharedState>,
}

impl LiveSettings {
    pub(crate) fn values(&self) -> SettingValues {
        self.state.with_settings(|stored| self.file.in_effect(stored))
    }

    pub(crate) fn election_timeout(&self) -> Duration {
        self.values().duration(Setting::ElectionTimeout)
    }

    /// Lists the settings for clients and for other nodes.
    pub(crate) fn list(&self) -> Settings {
        self.state.with_settings(|stored| self.file.listed_with(stored))
    }
}
