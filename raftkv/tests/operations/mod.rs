//! Years of a cluster's life, with real processes: backups, certificates, new members, disasters
//! and upgrades. `scripts/test-deploy` runs the same tasks under systemd, from the runbooks.

mod addresses;
mod audit;
mod backups;
mod certificates;
mod divergence;
mod first_release;
mod joining;
mod recovery;
mod s3;
