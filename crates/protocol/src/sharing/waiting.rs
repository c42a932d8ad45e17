//! Callers that wait for a resource take turns.
//!
//! Invariant: a caller waits only while somebody holds the resource, so a release follows and no timer is needed. A
//! waiter sets `has_waiters` before it reads the total, and a release changes the total before it reads that flag.

use super::book::Row;
use super::{Account, FairQueue, Kind, QUANTUM, Reservation, Resource};
use futures_channel::oneshot;
use std::sync::atomic::Ordering::{Relaxed, SeqCst};

/// Each waiter has a weight of one, so the weight of the queue is its length.
#[derive(Default)]
pub(super) struct Waiters {
    queue: FairQueue<Waiter>,
    /// The waiter whose turn it is. Small amounts cannot keep passing it.
    first: Option<Waiter>,
    /// The number of callers that have left since the queue was last cleared of them.
    left: u64,
}

struct Waiter {
    account: Account,
    amount: usize,
    granted: oneshot::Sender<Reservation>,
}

/// Passes the turn on if the caller stops waiting.
struct Place<'a> {
    row: &'a Row,
    resource: Resource,
    granted: oneshot::Receiver<Reservation>,
    is_served: bool,
}

impl Account {
    /// Waits for the account's turn, and takes an amount.
    pub async fn take(&self, resource: Resource, amount: usize) -> Reservation {
        if let Some(reservation) = self.try_take(resource, amount) {
            return reservation;
        }
        let row = self.0.book.row(resource);
        let (sender, granted) = oneshot::channel();
        let mut place = Place { row, resource, granted, is_served: false };
        row.waiters.lock().queue.push(self.0.key, 1, Waiter { account: self.clone(), amount, granted: sender });
        row.serve(resource, None);
        let reservation = (&mut place.granted).await.expect("only waiters that have left are discarded");
        place.is_served = true;
        reservation
    }

    /// Takes the memory for a request. While the request waits, its connection may buffer `unread_bytes`. Returns
    /// `None` if there is no memory for those either.
    pub async fn take_for_request(&self, bytes: usize, unread_bytes: usize) -> Option<Reservation> {
        if let Some(memory) = self.try_take(Resource::Requests, bytes) {
            return Some(memory);
        }
        let uncharged = unread_bytes.saturating_sub(self.held(Resource::WaitingRequests));
        let _buffer = self.try_take(Resource::WaitingRequests, uncharged)?;
        Some(self.take(Resource::Requests, bytes).await)
    }

    /// Whether any caller waits for a resource.
    #[must_use]
    pub fn is_contended(&self, resource: Resource) -> bool {
        self.0.book.row(resource).has_waiters.load(Relaxed)
    }

    /// Whether another connection waits for a resource.
    #[must_use]
    pub fn do_others_wait(&self, resource: Resource) -> bool {
        let Waiters { queue, first, .. } = &*self.0.book.row(resource).waiters.lock();
        first.as_ref().is_some_and(|it| it.account.0.key != self.0.key)
            || queue.weight() > queue.standing(self.0.key, 0).0
    }

    /// Whether this connection has requests in the queue for a resource.
    #[must_use]
    pub fn is_queued(&self, resource: Resource) -> bool {
        self.is_contended(resource) && self.0.book.row(resource).waiters.lock().queue.standing(self.0.key, 0).0 > 0
    }
}

impl Row {
    /// Serves the waiters in turn. The first one may wait for long, so the minorities in a `group` may pass it.
    pub(super) fn serve(&self, resource: Resource, group: Option<&[u32]>) {
        let mut served = Vec::new();
        let mut reservations = Vec::new();
        let mut ask = |waiter: &Waiter, has_turn| {
            let granted = waiter.account.ask(resource, waiter.amount, has_turn);
            let is_done = granted.is_some() || waiter.granted.is_canceled();
            reservations.extend(is_done.then_some(granted));
            is_done
        };
        let mut waiters = self.waiters.lock();
        self.has_waiters.store(true, SeqCst);
        while let Some(waiter) = waiters.pop(resource) {
            if !ask(&waiter, true) {
                waiters.first = Some(waiter);
                break;
            }
            served.push(waiter);
        }
        if let Some(group) = group {
            waiters.queue.remove_while(group, &mut |waiter| ask(waiter, false), &mut served);
        }
        self.has_waiters.store(waiters.first.is_some(), SeqCst);
        // A reservation that nobody receives is released, which takes this lock.
        drop(waiters);
        for (waiter, reservation) in served.into_iter().zip(reservations) {
            drop(reservation.map(|it| waiter.granted.send(it)));
        }
    }
}

impl Waiters {
    fn pop(&mut self, resource: Resource) -> Option<Waiter> {
        let charge = |it: Waiter| (if resource.kind() == Kind::Bytes { it.amount as u64 } else { QUANTUM }, it);
        std::iter::from_fn(|| self.first.take().or_else(|| self.queue.pop(charge))).find(|it| !it.granted.is_canceled())
    }

    /// Keeps a queue that stands still from growing with the callers that give up and try again.
    fn note_departure(&mut self, resource: Resource) {
        self.left += 1;
        if 2 * self.left > self.queue.weight() {
            let mut rest = Waiters { first: self.pop(resource), ..Waiters::default() };
            while let Some(waiter) = self.pop(resource) {
                rest.queue.push(waiter.account.0.key, 1, waiter);
            }
            *self = rest;
        }
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        if !self.is_served {
            self.granted.close();
            self.row.waiters.lock().note_departure(self.resource);
            self.row.serve(self.resource, None);
        }
    }
}
