//! Checks the manual against the product: its links, its generated pages and its tutorial.

#![expect(clippy::wildcard_enum_match_arm, reason = "most kinds of Markdown events do not matter here")]

mod libraries;
mod links;
mod outside_ca;
mod reference;
mod tutorial;
mod undo;

use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}

/// Reads a file. A relative path starts at the root of the repository.
fn read(path: impl AsRef<Path>) -> String {
    let path = root().join(path);
    fs::read_to_string(&path).unwrap_or_else(|error| panic!("cannot read {}: {error}", path.display()))
}
