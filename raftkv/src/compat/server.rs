//! The released type for an embedded node.

use super::config::{Config, Settings};
use crate::status::NodeStatus;
use crate::{Bootstrap, Node, NodeFailure, Observer, StartError, StartFailure};
use replica::data_loss::Loss;
use replica::failure::FatalError;

/// A running node with the configuration and the errors of version 0.1. New programs use [`Node`].
pub struct Server(Node);

impl Server {
    /// Like [`Node::start`], with [`Bootstrap::Marker`] and the defaults for the newer sections.
    pub async fn start(config: Config, observer: Box<dyn Observer>) -> Result<Server, StartError> {
        Server::start_with(config, observer, Bootstrap::Marker).await
    }

    /// Like [`Node::start`], with the defaults for the newer sections.
    pub async fn start_with(
        config: Config,
        observer: Box<dyn Observer>,
        bootstrap: Bootstrap,
    ) -> Result<Server, StartError> {
        Server::start_with_settings(config.into(), observer, bootstrap).await
    }

    /// See [`Node::start`].
    pub async fn start_with_settings(
        settings: Settings,
        observer: Box<dyn Observer>,
        bootstrap: Bootstrap,
    ) -> Result<Server, StartError> {
        Node::start(settings.into(), observer, bootstrap).await.map(Server).map_err(StartFailure::into_released)
    }

    /// See [`Node::failed`].
    pub async fn failed(&mut self) -> FatalError {
        self.0.failed().await.into()
    }

    /// See [`Node::remember`].
    pub fn remember(&self, failure: &FatalError) -> bool {
        if let Some(file) = failure.displaced_file() {
            return self.0.remember(&NodeFailure::Displaced { file: file.to_owned() });
        }
        failure.is_reinstalled() || Loss::behind_failure(failure).is_some_and(|loss| self.0.record_damage(loss))
    }

    /// See [`Node::client`].
    pub fn client(&self) -> Result<client::Client, client::BuildError> {
        self.0.client()
    }

    /// See [`Node::status`].
    pub async fn status(&self) -> Option<NodeStatus> {
        self.0.status().await
    }

    /// See [`Node::ask_driver`].
    pub fn ask_driver(&self, answered: impl FnOnce() + Send + 'static) {
        self.0.ask_driver(answered);
    }

    /// See [`Node::stop`].
    pub async fn stop(self) -> Result<(), FatalError> {
        Ok(self.0.stop().await?)
    }
}
