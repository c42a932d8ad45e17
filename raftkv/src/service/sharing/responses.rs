//! Reserves memory for the large responses to gets and queries (`docs/decisions/0034-fairness.md`).
//!
//! The size of a response is known only after it has been read. The thread that has read it therefore
//! reserves its memory before it reads anything else. If the caller has used up its share, the response is
//! dropped, and is read again when the memory has been reserved.

use super::turns::Turns;
use parking_lot::Mutex;
use protocol::internal::CallerKey;
use replica::internal::service::{Answer, SMALL_RESPONSE_BYTES_MAX};
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use transport::Response;
use transport::internal::{Budget, Reservation, value_bytes};

/// The bytes of responses that may wait to be encoded. Other requests wait while one thread encodes them.
const UNENCODED_BYTES: usize = 8 << 20;
/// Smaller responses do not count for that limit, and larger ones count only this much.
const UNENCODED_COUNTED: std::ops::RangeInclusive<usize> = 64 << 10..=1 << 20;
/// While this many reads of a connection wait for memory, its further gets are expected to be large too.
const BACKLOG_MIN: usize = 16;
/// The reads of one connection that compete for memory at a time.
const COMPETING_MAX: usize = 2;

/// The memory for the responses to gets and queries.
pub(crate) struct LargeResponses {
    memory: Budget,
    unencoded: Budget,
    queues: Turns,
    /// The number of waiting reads of each connection that has any.
    waiting: Mutex<HashMap<u32, usize>>,
    /// The number of connections in `waiting`, which can be read without the lock.
    waiting_len: AtomicUsize,
}

/// Reserved memory for one response.
pub(crate) struct Reserved {
    bytes: usize,
    memory: Reservation,
    unencoded: Reservation,
}

/// A response was dropped, because there was no memory for it.
pub(crate) struct Dropped<A> {
    pub(crate) answer: A,
    pub(crate) bytes: usize,
}

/// Counts a read as waiting until it is dropped.
struct Waiting<'a>(&'a LargeResponses, u32);

impl LargeResponses {
    pub(crate) fn new(memory: Budget) -> LargeResponses {
        let (waiting, waiting_len) = Default::default();
        let (unencoded, queues) = (Budget::new(UNENCODED_BYTES), Turns::new(COMPETING_MAX));
        LargeResponses { memory, unencoded, queues, waiting, waiting_len }
    }

    /// Whether many reads of the same connection wait for memory.
    pub(crate) fn has_backlog(&self, answer: &impl Answer) -> bool {
        self.waiting_len.load(Ordering::Relaxed) > 0 && {
            let connection = caller_of(answer).connection();
            self.waiting.lock().get(&connection).is_some_and(|count| *count >= BACKLOG_MIN)
        }
    }

    /// Sends a response if it is small, fits into the reserved memory, or gets its memory at once.
    pub(crate) fn send<A: Answer>(
        &self,
        response: Response,
        answer: A,
        reserved: Option<Reserved>,
    ) -> Result<(), Dropped<A>> {
        let bytes = value_bytes(&response);
        if bytes <= SMALL_RESPONSE_BYTES_MAX {
            answer.send(response);
            return Ok(());
        }
        // A value that changes all the time must not be read again for each additional byte.
        let reserved = reserved.filter(|reserved| bytes <= reserved.bytes + SMALL_RESPONSE_BYTES_MAX);
        let Some(reserved) = reserved.or_else(|| self.try_reserve(caller_of(&answer), bytes)) else {
            return Err(Dropped { answer, bytes });
        };
        answer.send_holding(response, Box::new(reserved.unencoded), Box::new(reserved.memory));
        Ok(())
    }

    fn try_reserve(&self, caller: CallerKey, bytes: usize) -> Option<Reserved> {
        let memory = self.memory.try_take(caller, bytes)?;
        Some(Reserved { bytes, memory, unencoded: self.unencoded.try_take(caller, unencoded(bytes))? })
    }

    /// Waits until the caller's share allows a response of this size. Zero means that the size is unknown.
    pub(crate) async fn reserve(&self, caller: CallerKey, bytes: usize) -> Option<Reserved> {
        if bytes == 0 {
            return None;
        }
        let _waiting = Waiting::new(self, caller.connection());
        let _turn = self.queues.take_within_connection(caller).await;
        let memory = self.memory.take(caller, bytes).await;
        Some(Reserved { bytes, memory, unencoded: self.unencoded.take(caller, unencoded(bytes)).await })
    }
}

/// Returns the caller that a budget counts.
pub(crate) fn caller_of(answer: &impl Answer) -> CallerKey {
    answer.source().map(|source| source.key()).unwrap_or_default()
}

fn unencoded(bytes: usize) -> usize {
    if bytes < *UNENCODED_COUNTED.start() { 0 } else { bytes.min(*UNENCODED_COUNTED.end()) }
}

impl Waiting<'_> {
    fn new(responses: &LargeResponses, connection: u32) -> Waiting<'_> {
        let mut waiting = responses.waiting.lock();
        *waiting.entry(connection).or_default() += 1;
        responses.waiting_len.store(waiting.len(), Ordering::Relaxed);
        Waiting(responses, connection)
    }
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        let Waiting(responses, connection) = *self;
        let mut waiting = responses.waiting.lock();
        let rest = waiting.remove(&connection).unwrap_or(1) - 1;
        waiting.extend((rest > 0).then_some((connection, rest)));
        responses.waiting_len.store(waiting.len(), Ordering::Relaxed);
    }
}
