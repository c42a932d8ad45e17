//! Reads the changes for a watch that is behind, on several threads at the same time.
//!
//! Reading a change from disk costs more than applying it. On a busy node, one thread would
//! therefore never catch up with the apply thread. The size of a revision is not known in advance,
//! so the number of revisions for each thread is estimated from the previous reads.

use super::WatchSizes;
use futures_util::future::join_all;
use storage::state::{Change, ChangePosition, Changes, PartBounds};

/// The number of reads that run at the same time.
const READS: usize = 4;
/// A read of more revisions would stop early even if the watch wants none of their changes.
const REVISIONS_MAX: u64 = 8192;

/// Divides the revisions that a watch has to read between concurrent reads.
pub(super) struct CatchingUp {
    /// The size that a read aims for. It stops at twice this size.
    read_bytes: usize,
    revisions_per_read: u64,
}

impl CatchingUp {
    pub(super) fn new(sizes: &WatchSizes) -> CatchingUp {
        CatchingUp { read_bytes: sizes.catch_up_bytes, revisions_per_read: sizes.catch_up_revisions }
    }

    /// Returns the next changes from `from` up to at most `last`, as if they came from one call of
    /// `read`. Only the limit on the size of a revision is taken from `bounds`.
    pub(super) async fn read<E, F: Future<Output = Result<Changes, E>>>(
        &mut self,
        from: ChangePosition,
        last: u64,
        bounds: PartBounds,
        read: impl Fn(ChangePosition, u64, PartBounds) -> F,
    ) -> Result<Changes, E> {
        let bounds = PartBounds { bytes: 2 * self.read_bytes, ..bounds };
        // The rest of a large revision may need many parts, and later reads would be wasted.
        if from.number > 0 {
            return read(from, last, bounds).await;
        }
        let count = self.revisions_per_read;
        let firsts = std::iter::successors(Some(from.revision), |first| Some(first + count));
        let reads = firsts.take_while(|first| *first <= last).take(READS).map(|first| {
            let reading = read(ChangePosition::start_of(first), last.min(first + count - 1), bounds);
            async move { (first, reading.await) }
        });
        let mut parts = join_all(reads).await.into_iter();
        let mut whole = parts.next().expect("the range has at least one revision").1?;
        // A part that is left out here is read again by the next call, which also reports its error.
        for (first, part) in parts {
            match part {
                Ok(part) if whole.next == ChangePosition::start_of(first) && !part.is_within_revision() => {
                    whole.changes.extend(part.changes);
                    whole.next = part.next;
                }
                Ok(_) | Err(_) => break,
            }
        }
        self.adapt(from.revision, last, &whole);
        Ok(whole)
    }

    fn adapt(&mut self, first: u64, last: u64, whole: &Changes) {
        let planned_last = last.min(first + READS as u64 * self.revisions_per_read - 1);
        let bytes: usize = whole.changes.iter().map(Change::bytes).sum();
        if whole.through() < planned_last {
            self.revisions_per_read = self.revisions_per_read.div_ceil(2);
        } else if planned_last < last && bytes < READS * self.read_bytes / 2 {
            self.revisions_per_read = REVISIONS_MAX.min(2 * self.revisions_per_read);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use futures_util::FutureExt;
    use std::cell::Cell;
    use std::future::ready;

    const BOUNDS: PartBounds = PartBounds { bytes: 1, revision_bytes: 1 << 20 };
    /// This revision has three changes, and each of them fills a part.
    const LARGE_REVISION: u64 = 3_000;

    /// Reads a history in which every other revision deletes one key, whose size depends on the revision.
    fn read(from: ChangePosition, last: u64, bounds: PartBounds) -> Changes {
        let change =
            |revision, bytes| Change { revision, key: Bytes::from(vec![0; bytes]), value: None, previous: None };
        if from.revision == LARGE_REVISION {
            let within = ChangePosition { number: from.number + 1, ..from };
            let next = if from.number < 2 { within } else { ChangePosition::start_of(LARGE_REVISION + 1) };
            return Changes { changes: vec![change(LARGE_REVISION, 1)], next };
        }
        let (mut changes, mut bytes, mut revision) = (Vec::new(), 0, from.revision);
        while revision <= last && revision != LARGE_REVISION && bytes < bounds.bytes {
            let size = if (5_000..5_500).contains(&revision) { 100_000 } else { 100 };
            changes.push(change(revision, size));
            (bytes, revision) = (bytes + size, revision + 1);
        }
        Changes { changes, next: ChangePosition::start_of(revision) }
    }

    #[test]
    fn every_change_is_returned_once_and_in_order_while_their_sizes_vary() {
        let (last, mut catching_up, mut from) =
            (50_000, CatchingUp::new(&WatchSizes::default()), ChangePosition::start_of(1));
        let (mut revisions, calls) = (Vec::new(), Cell::new(0));
        while from.revision <= last {
            let counted = |from, last, bounds| {
                calls.set(calls.get() + 1);
                ready(Ok::<_, ()>(read(from, last, bounds)))
            };
            let part = catching_up.read(from, last, BOUNDS, counted).now_or_never().unwrap().unwrap();
            assert!(
                !part.is_within_revision() || part.changes.len() == 1,
                "a piece of a revision is a part of its own"
            );
            revisions.extend(part.changes.iter().map(|change| change.revision));
            from = part.next;
        }
        assert_eq!(
            revisions,
            (1..=LARGE_REVISION).chain([LARGE_REVISION]).chain(LARGE_REVISION..=last).collect::<Vec<_>>()
        );
        assert!(calls.get() < 300, "{} reads for 55 MB", calls.get());
    }

    #[test]
    fn the_changes_before_a_failed_read_are_returned_first() {
        let failing =
            |from: ChangePosition, last, bounds| ready((last < 100).then(|| read(from, last, bounds)).ok_or(()));
        let mut catching_up = CatchingUp::new(&WatchSizes::default());
        let part = catching_up.read(ChangePosition::start_of(1), 999, BOUNDS, failing).now_or_never().unwrap().unwrap();
        assert_eq!(part.through(), WatchSizes::default().catch_up_revisions);
        let part = catching_up.read(part.next, 999, BOUNDS, failing).now_or_never().unwrap().unwrap();
        assert_eq!(catching_up.read(part.next, 999, BOUNDS, failing).now_or_never().unwrap(), Err(()));
    }
}
