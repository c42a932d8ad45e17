//! A memory budget that the requests or the responses of all clients share.

use bytes::Bytes;
use std::sync::Arc;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// A shared limit on memory. A reservation counts against it until its permit is dropped.
pub(super) struct MemoryBudget {
    free_kib: Arc<Semaphore>,
    total_kib: u32,
}

impl MemoryBudget {
    pub(super) fn new(bytes: usize) -> MemoryBudget {
        let total_kib = u32::try_from(bytes >> 10).expect("budgets are far smaller than 4 TiB");
        MemoryBudget { free_kib: Arc::new(Semaphore::new(bytes >> 10)), total_kib }
    }

    /// Waits until this many bytes are available, and reserves them.
    pub(super) async fn take(&self, bytes: u64) -> OwnedSemaphorePermit {
        self.free_kib.clone().acquire_many_owned(self.share(bytes)).await.expect("it is never closed")
    }

    /// Reserves this many bytes if they are available.
    pub(super) fn try_take(&self, bytes: usize) -> Option<OwnedSemaphorePermit> {
        self.free_kib.clone().try_acquire_many_owned(self.share(bytes as u64)).ok()
    }

    /// Reserves memory for `bytes` until their last clone is dropped.
    pub(super) fn hold(&self, bytes: Bytes) -> Option<Bytes> {
        let permit = self.try_take(bytes.len())?;
        Some(with_permit(bytes, permit))
    }

    pub(super) fn is_half_free(&self) -> bool {
        self.free_kib.available_permits() >= self.total_kib as usize / 2
    }

    /// Something that exceeds the whole budget takes all of it, because it would never fit otherwise.
    fn share(&self, bytes: u64) -> u32 {
        kib(bytes).min(self.total_kib.max(1))
    }
}

/// Keeps a permit until the last copy of the bytes is dropped.
pub(super) fn with_permit(bytes: Bytes, permit: OwnedSemaphorePermit) -> Bytes {
    Bytes::from_owner(Counted { bytes, _permit: permit })
}

struct Counted {
    bytes: Bytes,
    _permit: OwnedSemaphorePermit,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

fn kib(bytes: u64) -> u32 {
    u32::try_from((bytes >> 10) + 1).expect("bodies are far smaller than 4 TiB")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_counts_until_it_is_taken() {
        let budget = MemoryBudget::new(16 << 10);
        let hold = || budget.hold(vec![0; 10 << 10].into());
        let mut answer = hold().expect("the room is empty");
        let rest = answer.split_off(1);
        drop(answer);
        assert!(hold().is_none());
        drop(rest);
        assert!(hold().is_some());
    }
}
