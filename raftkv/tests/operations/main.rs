//! Years of a cluster's life, with real processes: backups, certificates, new members, disasters
//! and upgrades. `scripts/test-deploy` runs the same tasks under systemd, from the runbooks.
#![expect(clippy::unwrap_used, reason = "a test that cannot go on fails")]

#[path = "../common/mod.rs"]
mod common;

mod addresses;
mod audit;
mod backups;
mod certificates;
mod divergence;
mod first_release;
mod joining;
mod load;
mod recovery;
mod s3;
mod shell;
