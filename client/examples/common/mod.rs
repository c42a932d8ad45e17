//! Connects the examples to the cluster.

use raftkv_client::{Builder, Client, CredentialPaths, Credentials};
use std::env;
use std::error::Error;

/// Returns a client of the cluster that the environment variables describe.
pub(crate) fn connect() -> Result<Client, Box<dyn Error>> {
    Ok(builder()?.build()?)
}

/// Returns a builder with the endpoints and credentials, for examples that need other settings.
/// They come from `RAFTKV_ENDPOINTS`, `RAFTKV_CA`, `RAFTKV_CERT` and `RAFTKV_KEY`, which are set by
/// the file `env` that `raftkv init` and `raftkv demo` write.
pub(crate) fn builder() -> Result<Builder, Box<dyn Error>> {
    let variable = |name: &str| env::var(name).map_err(|_| format!("{name} is not set; run `. demo/env` first"));
    let credentials = Credentials::load(&CredentialPaths {
        authority: variable("RAFTKV_CA")?.into(),
        certificate: variable("RAFTKV_CERT")?.into(),
        key: variable("RAFTKV_KEY")?.into(),
    })?;
    let endpoints = variable("RAFTKV_ENDPOINTS")?;
    Ok(Client::builder().endpoints(endpoints.split(',')).credentials(credentials))
}
