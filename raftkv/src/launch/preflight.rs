//! The validation that a node performs when it starts, for `raftkv check`.

use crate::config::Configuration;
use crate::config::volume::DataVolume;
use crate::node::certificates::Certificates;
use protocol::proto::admin as wire;
use replica::disk::reserve::{REWRITE_BYTES_MAX, working_bytes};
use replica::errors::error::StartError;

/// Loads the certificates and keys that the node would use, and describes the certificates.
///
/// # Errors
/// Fails if the node could not start with these files.
pub fn certificates(config: &Configuration) -> Result<Vec<wire::Certificate>, StartError> {
    Ok(Certificates::load(config, config.api.https())?.status().certificates)
}

/// Returns the warnings that the node would log about these settings.
#[must_use]
pub fn warnings(config: &Configuration) -> Vec<String> {
    config.api.warnings()
}

/// Returns the part of the disk reserve that is known without opening the state.
#[must_use]
pub fn disk_reserve_min(config: &Configuration, volume_bytes: u64, state_bytes: u64) -> u64 {
    let derived = || working_bytes(volume_bytes) + state_bytes.min(REWRITE_BYTES_MAX);
    config.resources.disk_reserve_mib.map_or_else(derived, |mib| mib << 20)
}

/// Returns the free space and the size of the data directory's volume in bytes, within any quota. A
/// quota that is not known yet can be found only if the node `is_stopped`.
#[must_use]
pub fn disk_space(config: &Configuration, is_stopped: bool) -> Option<(u64, u64)> {
    let volume = config.volume();
    let found = is_stopped.then(|| volume.find_limit(config.storage.log_segment_bytes())).flatten();
    let limit_mib = found.map(|bytes| bytes >> 20).into_iter().chain(config.resources.volume_mib).min();
    let space = DataVolume::new(volume.data_dir(), limit_mib).space_for("")?;
    Some((space.free_bytes, space.total_bytes))
}

/// Frees the disk space that a stopped node keeps for its next start.
pub fn release_ballast(config: &Configuration) {
    config.volume().resize_ballast(0);
}
