//! The connections to one node.
//!
//! An endpoint has a fixed number of connection slots, which are used round-robin. A slot dials
//! when it is first used, and again after its connection has closed. Of all requests that wait for
//! a slot, one dials and the others share the result, so a node that is down delays each request by
//! only one connection attempt.

use crate::routing::dial::Dial;
use crate::routing::directory::Address;
use crate::routing::limits::Limits;
use parking_lot::{Mutex, RwLock};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use transport::{ClientConnection, ConnectError};

/// A connection that has completed its Hello exchange, with the limits that the node reported.
pub(crate) struct Connected {
    pub(crate) connection: ClientConnection,
    pub(crate) limits: RwLock<Limits>,
    /// The connection that carries this one, if it is relayed.
    pub(super) relay: Option<Arc<Connected>>,
}

pub(crate) struct Endpoint {
    address: Address,
    slots: Box<[Slot]>,
    turn: AtomicUsize,
}

#[derive(Default)]
struct Slot {
    current: Mutex<Option<Arc<Connected>>>,
    /// Held by the task that dials.
    dialling: tokio::sync::Mutex<()>,
    /// How many dials failed.
    failures: AtomicU64,
    /// The error of the last dial that failed.
    failure: Mutex<Option<ConnectError>>,
}

impl Endpoint {
    pub(crate) fn new(address: Address, connections: usize) -> Endpoint {
        assert!(connections > 0, "the builder requires at least one connection");
        let slots = (0..connections).map(|_| Slot::default()).collect();
        Endpoint { address, slots, turn: AtomicUsize::new(0) }
    }

    pub(crate) fn address(&self) -> &Address {
        &self.address
    }

    /// Returns an open connection that is not relayed.
    pub(crate) fn direct(&self) -> Option<Arc<Connected>> {
        let mut connections = self.slots.iter().filter_map(|slot| slot.current.lock().clone());
        connections.find(|connected| connected.relay.is_none() && !connected.connection.is_closed())
    }

    /// Returns the next slot's connection, or the index of that slot if it has to dial first.
    pub(crate) fn open(&self) -> Result<Arc<Connected>, usize> {
        let turn = if self.slots.len() == 1 { 0 } else { self.turn.fetch_add(1, Ordering::Relaxed) % self.slots.len() };
        self.slots[turn].current.lock().clone().ok_or(turn)
    }

    /// Connects a slot.
    pub(crate) async fn dial(&self, turn: usize, dial: &Dial<'_>) -> Result<Arc<Connected>, ConnectError> {
        let timeout = dial.timeout;
        let slot = &self.slots[turn];
        let failures_before = slot.failures.load(Ordering::Acquire);
        let timed_out = || ConnectError::TimedOut { address: self.address.to_string(), after: timeout };
        let _dialling = tokio::time::timeout(timeout, slot.dialling.lock()).await.map_err(|_| timed_out())?;
        if let Some(connected) = slot.current.lock().clone() {
            return Ok(connected);
        }
        if slot.failures.load(Ordering::Acquire) != failures_before
            && let Some(failure) = slot.failure.lock().clone()
        {
            return Err(failure);
        }
        match dial.connect(&self.address).await {
            Ok(connected) => {
                let connected = Arc::new(connected);
                *slot.current.lock() = Some(connected.clone());
                Ok(connected)
            }
            Err(error) => {
                tracing::debug!(endpoint = %self.address, %error, "no connection");
                *slot.failure.lock() = Some(error.clone());
                slot.failures.fetch_add(1, Ordering::Release);
                Err(error)
            }
        }
    }

    /// Drops a connection that is closed or unresponsive. Requests in flight keep the connection
    /// until they complete.
    pub(crate) fn discard(&self, connected: &Arc<Connected>) {
        for slot in &self.slots {
            let mut current = slot.current.lock();
            if current.as_ref().is_some_and(|known| Arc::ptr_eq(known, connected)) {
                *current = None;
            }
        }
    }
}
