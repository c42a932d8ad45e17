//! Tests the operations of a long-lived cluster with real processes: backups, certificates, new
//! members, disaster recovery and upgrades. `make test-runbooks` runs the same tasks under
//! systemd, from the text of the manual.

mod addresses;
mod audit;
pub(crate) mod backups;
mod certificates;
mod check;
mod destinations;
mod divergence;
mod joining;
mod mock_s3;
mod old_ca;
mod recovery;
pub(crate) mod s3;
