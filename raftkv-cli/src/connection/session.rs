//! The connections of a shell. The first command that needs a client creates it, and later commands
//! reuse it.
//!
//! There is one client for each set of settings. So a line with another `--timeout` or `--context`
//! gets its own client, which later lines with the same settings share. If there are too many
//! clients, the oldest client is dropped.

use crate::connection::globals::Globals;
use crate::failure::Failure;
use client::Client;
use parking_lot::Mutex;
use std::path::PathBuf;
use std::time::Duration;

/// The maximum number of cached clients.
const CLIENTS_MAX: usize = 8;

/// The clients of a session.
#[derive(Debug, Default)]
pub(crate) struct Session {
    /// The clients in the order of their creation, the oldest first.
    clients: Mutex<Vec<(Settings, Client)>>,
}

/// The settings on which a client depends.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Settings {
    endpoints: Vec<String>,
    credentials: [Option<PathBuf>; 3],
    timeout: Duration,
    connections: usize,
}

impl Settings {
    pub(crate) fn of(globals: &Globals) -> Settings {
        Settings {
            endpoints: globals.endpoints.clone(),
            credentials: [globals.ca.clone(), globals.cert.clone(), globals.key.clone()],
            timeout: globals.timeout,
            connections: globals.connections,
        }
    }
}

impl Session {
    /// Returns the client with these settings. Creates it with `build` if it does not exist yet.
    pub(crate) fn client(
        &self,
        settings: Settings,
        build: impl FnOnce() -> Result<Client, Failure>,
    ) -> Result<Client, Failure> {
        let mut clients = self.clients.lock();
        if let Some((_, client)) = clients.iter().find(|(known, _)| *known == settings) {
            return Ok(client.clone());
        }
        let client = build()?;
        if clients.len() >= CLIENTS_MAX {
            clients.remove(0);
        }
        clients.push((settings, client.clone()));
        Ok(client)
    }

    /// Closes the sessions of all clients, when the shell exits.
    pub(crate) async fn close_all(&self) {
        let clients = std::mem::take(&mut *self.clients.lock());
        for (_, client) in clients {
            client.close_session().await;
        }
    }
}
