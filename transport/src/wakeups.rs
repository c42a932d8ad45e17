//! Delays the wake-up of a task until its producer has finished a batch.
//!
//! A thread that completes a hundred requests would otherwise wake their connection's task after
//! the first one. That task would preempt the producer, write one response with a system call of
//! its own, and go back to sleep. Within [`batched`], the wake-ups of [`deferrable`] tasks are
//! collected instead, so each of these tasks finds the whole batch when it runs.
//!
//! Code within a batch must not wait for a deferrable task, because that task may not be awake. Most
//! channels hand out their waker only once, so a deferred wake-up can also delay the messages of
//! other threads on that channel. A batch must therefore be short, or call [`flush`] regularly.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Wake, Waker};

thread_local! {
    static IS_IN_BATCH: Cell<bool> = const { Cell::new(false) };
    static DEFERRED: RefCell<Vec<Arc<Deferrable>>> = const { RefCell::new(Vec::new()) };
}

/// Runs `work`, and then wakes the deferrable tasks that it has woken.
pub fn batched<T>(work: impl FnOnce() -> T) -> T {
    let _batch = Batch { is_nested: IS_IN_BATCH.replace(true) };
    work()
}

/// Wakes the tasks that the current batch has woken so far. Call it before a slow step.
pub fn flush() {
    // A waker may run any code, so the list is not borrowed while it runs.
    for task in DEFERRED.take() {
        task.0.wake_by_ref();
    }
}

/// Makes the wake-ups of a future deferrable. Each poll of the future is also a batch.
pub fn deferrable<F: Future>(future: F) -> impl Future<Output = F::Output> {
    let (mut future, mut wrapped) = (Box::pin(future), None::<Arc<Deferrable>>);
    poll_fn(move |context| {
        wrapped.take_if(|wrapped| !wrapped.0.will_wake(context.waker()));
        let wrapped = wrapped.get_or_insert_with(|| Arc::new(Deferrable(context.waker().clone())));
        batched(|| future.as_mut().poll(&mut Context::from_waker(&Waker::from(wrapped.clone()))))
    })
}

/// Ends a batch when it is dropped, so that a panic loses no wake-up.
struct Batch {
    is_nested: bool,
}

impl Drop for Batch {
    fn drop(&mut self) {
        if !self.is_nested {
            IS_IN_BATCH.set(false);
            flush();
        }
    }
}

struct Deferrable(Waker);

impl Wake for Deferrable {
    fn wake(self: Arc<Self>) {
        if IS_IN_BATCH.get() {
            DEFERRED.with_borrow_mut(|deferred| {
                if deferred.last().is_none_or(|last| !Arc::ptr_eq(last, &self)) {
                    deferred.push(self);
                }
            });
        } else {
            self.0.wake_by_ref();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::sync::atomic::{AtomicUsize, Ordering};
    use tokio::sync::oneshot;

    #[derive(Default)]
    struct Counter(AtomicUsize);

    impl Wake for Counter {
        fn wake(self: Arc<Self>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Calls `test` with a function that wakes a deferrable task, and returns the task's wake-ups.
    fn wakeups(test: impl FnOnce(Box<dyn FnOnce()>, &dyn Fn() -> usize)) -> usize {
        let (counter, (sender, receiver)) = (Arc::new(Counter::default()), oneshot::channel());
        let mut task = pin!(deferrable(receiver));
        assert!(task.as_mut().poll(&mut Context::from_waker(&counter.clone().into())).is_pending());
        let count = || counter.0.load(Ordering::Relaxed);
        test(Box::new(|| sender.send(()).unwrap()), &count);
        count()
    }

    #[test]
    fn outside_a_batch_a_task_is_woken_at_once() {
        assert_eq!(wakeups(|wake, _| wake()), 1);
    }

    #[test]
    fn a_task_is_woken_when_the_outermost_batch_ends() {
        let woken = wakeups(|wake, count| {
            batched(|| {
                batched(wake);
                assert_eq!(count(), 0);
            });
        });
        assert_eq!(woken, 1);
    }

    #[test]
    fn a_flush_wakes_a_task_within_its_batch() {
        let woken = wakeups(|wake, count| {
            batched(|| {
                wake();
                flush();
                assert_eq!(count(), 1);
            });
        });
        assert_eq!(woken, 1);
    }

    #[test]
    fn a_panic_in_a_batch_loses_no_wakeup() {
        let woken = wakeups(|wake, _| {
            let work = || {
                wake();
                std::panic::resume_unwind(Box::new(()))
            };
            std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| batched(work))).unwrap_err();
        });
        assert_eq!(woken, 1);
    }
}
