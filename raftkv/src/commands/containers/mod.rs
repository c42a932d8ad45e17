//! The commands that run a node in a container (`docs/operations/containers.md`), or for development.

mod development;
mod growth;
mod host;
pub(crate) mod kubernetes;
mod later_run;
pub(crate) mod probe;
pub(crate) mod run;

use anyhow::anyhow;
use std::fmt::Display;
use std::str::FromStr;

/// Reads the environment variable of a setting. An empty variable counts as not set, whereas clap would reject it.
fn setting<T: FromStr<Err: Display>>(name: &str) -> anyhow::Result<Option<T>> {
    let text = std::env::var(name).ok().filter(|text| !text.is_empty());
    text.map(|text| text.trim().parse().map_err(|cause| anyhow!("{name}: {cause}"))).transpose()
}
