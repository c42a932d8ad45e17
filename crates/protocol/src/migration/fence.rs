//! The member IDs for which a cut-over raises etcd's alarm `CORRUPT`.
//!
//! etcd keeps one alarm for each ID, and refuses changes while any of them is active. Each attempt
//! has an ID of its own, so a delayed request to lift one fence cannot lift a later fence.

use crate::proto::control::{Attempt, Stage};

/// The low half of each ID, which is "ftkv" in ASCII. It tells a fence from a real alarm.
const MARKER: u32 = 0x6674_6b76;

/// Whether an alarm is the fence of any raftkv cluster.
#[must_use]
pub fn is_fence(member: u64) -> bool {
    member as u32 == MARKER
}

impl Attempt {
    /// The ID of this attempt's fence.
    #[must_use]
    pub fn fence(&self) -> u64 {
        self.seed.wrapping_add(self.number) << 32 | u64::from(MARKER)
    }

    /// Returns how many attempts before this attempt the fence was raised, if it belongs to the same
    /// migration.
    #[must_use]
    pub fn age_of(&self, member: u64) -> Option<u64> {
        let age = self.fence().wrapping_sub(member) >> 32;
        (self.stage() != Stage::NotBegun && is_fence(member) && age < self.number).then_some(age)
    }

    /// Whether this record proves that the fence belongs to an abandoned attempt.
    #[must_use]
    pub fn may_lift(&self, member: u64) -> bool {
        self.age_of(member).is_some_and(|age| age > 0 || self.stage() == Stage::Abandoned)
    }

    /// Whether the attempt has opened the cluster.
    #[must_use]
    pub fn has_opened(&self) -> bool {
        matches!(self.stage(), Stage::Opened | Stage::Complete)
    }
}
