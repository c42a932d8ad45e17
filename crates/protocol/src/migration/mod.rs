//! The parts of a migration from etcd that `raftkv-cli`, the nodes and the simulator share
//! (`docs/decisions/0022-migration.md`). They are not part of the public API.

pub mod cut_over;
pub mod fence;
pub mod notes;
pub mod passwords;
pub mod permissions;
