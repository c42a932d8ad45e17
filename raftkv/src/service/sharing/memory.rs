//! The owner of the memory that grows with requests (`docs/operations/sizing.md`).

use super::pressure::Pressure;
use crate::config::MemoryPlan;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::Semaphore;
use transport::internal::Budget;

/// The memory that one password hash takes.
pub(crate) const PASSWORD_HASH_BYTES: usize = 46 << 20;

/// The budgets of all APIs.
pub(crate) struct Memory {
    pub(crate) plan: MemoryPlan,
    /// Decides whether the sum of all parts may grow.
    pub(crate) pressure: Arc<Pressure>,
    /// The requests in progress, including those of clients that have not logged in.
    pub(crate) requests: Budget,
    /// The responses of the HTTPS port and the large native responses, until their clients have read them.
    pub(crate) responses: Budget,
    /// The bytes of the responses that native clients have not read.
    pub(crate) quic_responses: Arc<AtomicUsize>,
    /// A permit for each byte that may be read ahead on gRPC streams.
    pub(crate) read_ahead: Arc<Semaphore>,
    /// A permit for each password that may be hashed at a time.
    pub(crate) password_hashes: Arc<Semaphore>,
}

/// One part of the memory, in bytes.
pub(crate) struct Part {
    pub(crate) name: &'static str,
    pub(crate) limit: usize,
    pub(crate) used: usize,
}

impl Memory {
    pub(crate) fn new(plan: MemoryPlan) -> Memory {
        let pressure = Arc::new(Pressure::new(plan.kernel_limit));
        let budget = || {
            let pressure = pressure.clone();
            Budget::within(plan.in_flight, move |bytes| pressure.grant(bytes))
        };
        Memory {
            plan,
            requests: budget(),
            responses: budget(),
            pressure,
            quic_responses: Arc::default(),
            read_ahead: Arc::new(Semaphore::new(plan.read_ahead)),
            password_hashes: Arc::new(Semaphore::new(plan.password_hashes)),
        }
    }

    /// Returns the parts that this owner hands out.
    pub(crate) fn parts(&self) -> [Part; 6] {
        let of_budget = |name, budget: &Budget| Part { name, limit: budget.capacity(), used: budget.used() };
        let of_permits = |name, permits: &Semaphore, count: usize, bytes: usize| Part {
            name,
            limit: count * bytes,
            used: (count - permits.available_permits()) * bytes,
        };
        let [used, limit] =
            <[u64; 2]>::from(self.pressure.slot_bytes()).map(|it| usize::try_from(it).unwrap_or(usize::MAX));
        [
            Part { name: "connections_and_watches", limit, used },
            of_budget("requests", &self.requests),
            of_budget("responses", &self.responses),
            Part {
                name: "quic_responses",
                limit: self.plan.in_flight,
                used: self.quic_responses.load(Ordering::Relaxed),
            },
            of_permits("read_ahead", &self.read_ahead, self.plan.read_ahead, 1),
            of_permits("password_hashes", &self.password_hashes, self.plan.password_hashes, PASSWORD_HASH_BYTES),
        ]
    }
}
