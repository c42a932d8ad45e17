//! The record of a migration's cut-over (`docs/decisions/0022-migration.md`).
//!
//! It is the row `cut-over` of `meta`: stage (1), attempt (8), seed (8), revision (8).

use super::layout::LayoutError;
use super::meta::take_u64;

pub(crate) const CUT_OVER: &[u8] = b"cut-over";

/// The latest attempt to cut over. All earlier attempts of the same migration were abandoned.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CutOver {
    /// How far the attempt has come.
    pub stage: CutOverStage,
    /// The number of the attempt. It never decreases, so a delayed step cannot affect a later attempt.
    pub attempt: u64,
    /// The owner of the migration's first attempt, which is a random number. It tells the fences of
    /// this migration from the fences of other clusters.
    pub seed: u64,
    /// The last revision that was copied from etcd, once the attempt is sealed or has opened.
    pub revision: u64,
}

/// The stages of an attempt.
///
/// ```text
/// NotBegun → Begun → Sealed → Opened ⇄ Complete
///             ↑ ↓      ↓
///            Abandoned ←
/// ```
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CutOverStage {
    /// The migration has had no attempt.
    #[default]
    NotBegun = 0,
    /// etcd may be fenced, and may have writes that the state lacks.
    Begun = 1,
    /// The state has etcd's last revision, and no step may change its keys or leases.
    Sealed = 2,
    /// The attempt will never open the state, so its fence may be lifted.
    Abandoned = 3,
    /// Clients may write. The copied leases do not expire, because etcd may still renew them.
    Opened = 4,
    /// etcd has stopped, and the copied leases can expire.
    Complete = 5,
}

impl CutOver {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let numbers = [self.attempt, self.seed, self.revision].into_iter().flat_map(u64::to_be_bytes);
        [self.stage as u8].into_iter().chain(numbers).collect()
    }

    pub(crate) fn decode(row: &[u8]) -> Result<CutOver, LayoutError> {
        use CutOverStage::{Abandoned, Begun, Complete, NotBegun, Opened, Sealed};
        let (&found, mut rest) = row.split_first().ok_or(LayoutError::Short { bytes: 0 })?;
        let stage = [NotBegun, Begun, Sealed, Abandoned, Opened, Complete].into_iter().find(|it| *it as u8 == found);
        Ok(CutOver {
            stage: stage.ok_or(LayoutError::Format { found })?,
            attempt: take_u64(&mut rest)?,
            seed: take_u64(&mut rest)?,
            revision: take_u64(&mut rest)?,
        })
    }
}
