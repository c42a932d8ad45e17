//! Checks that no lease expires because the cluster is busy: once a leader has received a renewal, it
//! proposes no expiry before that renewal, however many other writes wait.

use raft::{Entry, EntryKind, LogPosition};
use replica::consensus::driver::{WriteRefusal, WriteRequest};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use storage::payload::{BatchDecoder, BatchEncoder, Command};

/// The renewals that leaders have received and that are not in the applied log yet.
#[derive(Default)]
pub(crate) struct Renewals(Vec<Received>);

struct Received {
    lease: u64,
    /// The leader's term, and the end of its log when the renewal arrived.
    after: LogPosition,
    /// Set if the leader has refused the renewal for a reason other than its load.
    is_excused: Arc<AtomicBool>,
}

impl Renewals {
    /// Records a request that a leader is about to handle, if it is a renewal. `may_overflow` says that the
    /// core's limit is below the driver's window in this run, so that the core may refuse anything.
    pub(crate) fn received(&mut self, after: LogPosition, request: &mut WriteRequest, may_overflow: bool) {
        if !request.command.is_renewal() {
            return;
        }
        let mut batch = BatchEncoder::new();
        batch.append_encoded(&request.command);
        let (payload, is_excused) = (batch.take(None), Arc::<AtomicBool>::default());
        for item in BatchDecoder::new(&payload).flatten() {
            let Command::KeepLeaseAlive { id } = item.command else { unreachable!("{item:?} is a renewal") };
            self.0.push(Received { lease: id, after, is_excused: is_excused.clone() });
        }
        let waiter = std::mem::replace(&mut request.waiter, Box::new(|_| {}));
        request.waiter = Box::new(move |result| {
            let is_overloaded = matches!(result, Err(WriteRefusal::Overloaded));
            assert!(may_overflow || !is_overloaded, "a renewal was refused because the cluster is busy");
            is_excused.store(result.is_err(), Ordering::Relaxed);
            waiter(result);
        });
    }

    /// Checks the next entry of the log.
    pub(crate) fn applied(&mut self, entry: &Entry) {
        self.0.retain(|it| it.after.term >= entry.term && !it.is_excused.load(Ordering::Relaxed));
        let is_due = |it: &Received| it.after.term == entry.term && it.after.index < entry.index;
        for item in BatchDecoder::new(&entry.payload).flatten().filter(|_| entry.kind == EntryKind::Command) {
            if let Command::KeepLeaseAlive { id } = item.command {
                self.0.retain(|it| !is_due(it) || it.lease != id);
            } else if let (Command::Expire { .. }, Some(overtaken)) =
                (&item.command, self.0.iter().find(|it| is_due(it)))
            {
                panic!("the expiry in entry {} has overtaken a renewal of lease {}", entry.index, overtaken.lease);
            }
        }
    }
}
