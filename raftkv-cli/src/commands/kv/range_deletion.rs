//! Deletes a range that is too large for a single delete, in steps.
//!
//! A step reads the next keys, without their values, and deletes the range from the first to the
//! last of them. A step reads at most half as many keys as one delete may remove, which leaves
//! capacity for keys that other clients add in the meantime.
//!
//! A step can still be rejected, because its values are too large or many keys were added. The next
//! attempt then uses half as many keys. After each success, the step size may grow by a quarter.
//! This slow growth keeps rejections rare when all values are large. A step with a single key is
//! never rejected, so the deletion always makes progress.
//!
//! Each step is atomic, but the deletion as a whole is not. A step whose outcome is unknown is not
//! retried; the caller decides what to do.

use crate::failure::{Code, Failure};
use bytes::Bytes;
use client::{Client, Delete, DeleteOutcome, Error, Range, Scan};
use protocol::kv::successor;
use std::sync::Arc;

/// The cluster operations that a step needs.
pub(crate) trait Store {
    /// Returns the first keys of a range, at most `keys_max`.
    async fn keys(&self, range: &Range, keys_max: u64) -> Result<Vec<Bytes>, Error>;

    /// Deletes a range atomically.
    async fn delete(&self, range: Range) -> Result<DeleteOutcome, Error>;
}

impl Store for Client {
    async fn keys(&self, range: &Range, keys_max: u64) -> Result<Vec<Bytes>, Error> {
        let mut scan = self.scan(Scan::new(range.clone()).keys_only().limit(keys_max)).await?;
        let mut keys = Vec::new();
        while let Some(kv) = scan.next().await? {
            keys.push(kv.key);
        }
        Ok(keys)
    }

    async fn delete(&self, range: Range) -> Result<DeleteOutcome, Error> {
        Client::delete(self, Delete::range(range)).await
    }
}

/// Deletes everything in `range`. The outcome has the total number of keys, and the revision of the
/// last step.
///
/// An interrupt takes effect between two steps. A step that was sent is awaited, so that the number
/// of deleted keys is known.
pub(crate) async fn delete<S: Store>(
    store: &S,
    range: Range,
    keys_max: u64,
    is_interrupted: impl Fn() -> bool,
    mut on_step: impl FnMut(&DeleteOutcome),
) -> Result<DeleteOutcome, Failure> {
    let mut rest = range;
    let mut total = DeleteOutcome { revision: 0, index: 0, deleted: 0, previous: Vec::new(), endpoint: Arc::default() };
    let most = (keys_max / 2).max(1);
    let mut step = most;
    loop {
        if is_interrupted() {
            let cause = format!("interrupted; {} keys were already deleted", total.deleted);
            return Err(Failure::new(Code::Interrupted, cause)
                .with_next("the same command again: it deletes the remaining keys"));
        }
        let keys = store.keys(&rest, step).await.map_err(|error| step_failure(error, total.deleted))?;
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else {
            if total.deleted > 0 {
                return Ok(total);
            }
            // Other clients have deleted all the keys. This delete returns a revision at which the
            // range is empty.
            return store.delete(rest).await.map_err(|error| step_failure(error, 0));
        };
        let end = successor(last);
        match store.delete(Range::between(first.clone(), end.clone())).await {
            Ok(outcome) => {
                on_step(&outcome);
                total.deleted += outcome.deleted;
                (total.revision, total.index, total.endpoint) = (outcome.revision, outcome.index, outcome.endpoint);
                rest.start = end;
                step = (step + (step / 4).max(1)).min(most);
            }
            Err(Error::RangeTooLarge { .. }) if keys.len() > 1 => step = (keys.len() as u64 / 2).max(1),
            Err(error) => return Err(step_failure(error, total.deleted)),
        }
    }
}

fn step_failure(error: Error, deleted: u64) -> Failure {
    let repeatable = matches!(error, Error::Unavailable { .. } | Error::TimedOut { .. } | Error::OutcomeUnknown { .. });
    let failure = Failure::from(error);
    let cause = format!("{}; {deleted} keys were already deleted", failure.cause);
    let failure = Failure { cause, ..failure };
    if repeatable { failure.with_next("the same command again: it deletes the remaining keys") } else { failure }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Code;
    use protocol::proto::client as wire;
    use std::cell::RefCell;
    use std::collections::BTreeMap;

    /// An in-memory store that holds keys with the sizes of their values, and enforces the limits
    /// of one delete.
    struct MemoryStore {
        keys: RefCell<BTreeMap<Bytes, u64>>,
        keys_max: u64,
        bytes_max: u64,
        /// The number of keys that each successful delete removed.
        steps: RefCell<Vec<u64>>,
        fails_after: usize,
    }

    impl MemoryStore {
        fn new(sizes: impl IntoIterator<Item = u64>, keys_max: u64, bytes_max: u64) -> MemoryStore {
            let keys = (0..).zip(sizes).map(|(number, size): (u32, u64)| (format!("p/{number:06}").into(), size));
            MemoryStore {
                keys: RefCell::new(keys.collect()),
                keys_max,
                bytes_max,
                steps: RefCell::default(),
                fails_after: usize::MAX,
            }
        }

        fn inside(&self, range: &Range) -> Vec<(Bytes, u64)> {
            let is_inside = |key: &Bytes| *key >= range.start && range.end.as_ref().is_none_or(|end| key < end);
            self.keys
                .borrow()
                .iter()
                .filter(|(key, _)| is_inside(key))
                .map(|(key, size)| (key.clone(), *size))
                .collect()
        }
    }

    impl Store for MemoryStore {
        async fn keys(&self, range: &Range, keys_max: u64) -> Result<Vec<Bytes>, Error> {
            let most = usize::try_from(keys_max).unwrap();
            Ok(self.inside(range).into_iter().map(|(key, _)| key).take(most).collect())
        }

        async fn delete(&self, range: Range) -> Result<DeleteOutcome, Error> {
            if self.steps.borrow().len() >= self.fails_after {
                return Err(crate::failure::tests::coded(wire::ErrorCode::OutcomeUnknown));
            }
            let inside = self.inside(&range);
            let deleted = inside.len() as u64;
            let is_single = range.end == Some(successor(&range.start));
            if !is_single
                && (deleted > self.keys_max || inside.iter().map(|(_, size)| size).sum::<u64>() > self.bytes_max)
            {
                let error = wire::Error::new(wire::ErrorCode::TooLarge, "");
                let error = wire::Error { keys_limit: Some(self.keys_max), limit: self.bytes_max, ..error };
                return Err(crate::failure::tests::refused(error));
            }
            self.keys.borrow_mut().retain(|key, _| !inside.iter().any(|(gone, _)| gone == key));
            self.steps.borrow_mut().push(deleted);
            let revision = self.steps.borrow().len() as u64;
            Ok(DeleteOutcome { revision, index: revision, deleted, previous: Vec::new(), endpoint: "n1:1".into() })
        }
    }

    #[tokio::test]
    async fn many_keys_go_in_steps_and_what_is_outside_stays() {
        let held = MemoryStore::new([1; 25], 8, 1000);
        held.keys.borrow_mut().insert("q".into(), 1);
        let outcome = delete(&held, Range::prefix("p/"), 8, || false, |_| {}).await.unwrap();
        assert_eq!((outcome.deleted, outcome.revision), (25, 7));
        assert_eq!(*held.steps.borrow(), [4, 4, 4, 4, 4, 4, 1]);
        assert_eq!(held.keys.borrow().keys().collect::<Vec<_>>(), ["q"]);
    }

    #[tokio::test]
    async fn large_values_make_steps_smaller_and_small_ones_larger_again() {
        let sizes = [60, 60, 500, 60].into_iter().chain([1; 12]);
        let held = MemoryStore::new(sizes, 8, 100);
        let outcome = delete(&held, Range::all(), 8, || false, |_| {}).await.unwrap();
        assert_eq!(outcome.deleted, 16);
        assert!(held.keys.borrow().is_empty());
        let steps = held.steps.borrow();
        assert_eq!((steps[..3].to_vec(), steps.iter().max()), (vec![1, 1, 1], Some(&4)));
    }

    #[tokio::test]
    async fn what_others_have_deleted_meanwhile_counts_for_nothing() {
        let outcome = delete(&MemoryStore::new([], 8, 1000), Range::all(), 8, || false, |_| {}).await.unwrap();
        assert_eq!((outcome.deleted, outcome.revision), (0, 1));
    }

    #[tokio::test]
    async fn an_interrupt_ends_it_between_two_steps_and_says_how_far_it_got() {
        let held = MemoryStore::new([1; 25], 8, 1000);
        let failure = delete(&held, Range::all(), 8, || held.steps.borrow().len() == 3, |_| {}).await.unwrap_err();
        assert_eq!(failure.code, Code::Interrupted);
        assert_eq!(failure.cause, "interrupted; 12 keys were already deleted");
        assert_eq!(held.keys.borrow().len(), 13);
    }

    #[tokio::test]
    async fn a_step_that_fails_says_how_far_it_got() {
        let held = MemoryStore { fails_after: 2, ..MemoryStore::new([1; 25], 8, 1000) };
        let failure = delete(&held, Range::all(), 8, || false, |_| {}).await.unwrap_err();
        assert_eq!(failure.code, Code::OutcomeUnknown);
        assert!(failure.cause.ends_with("; 8 keys were already deleted"), "{}", failure.cause);
        assert_eq!(held.steps.borrow().len(), 2, "a step of unknown outcome was repeated");
    }
}
