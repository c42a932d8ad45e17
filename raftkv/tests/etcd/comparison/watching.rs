//! Watches that stay open on both stores while operations run.
//!
//! Before their events are compared, both stores must have sent all of them. So the test writes and
//! deletes a key in the watched range, and waits for those events.

use super::answer::{Coming, Event, Kind};
use super::operation::{Delete, Operation, Put, Range, Watch};
use super::{Both, DEADLINE, normalize_events};

pub struct OpenWatch {
    watch: Watch,
    etcd: Coming,
    raftkv: Coming,
    /// The oldest readable revision when the watch began.
    compacted: u64,
}

impl OpenWatch {
    pub fn new(watch: Watch, etcd: Coming, raftkv: Coming, compacted: u64) -> OpenWatch {
        OpenWatch { watch, etcd, raftkv, compacted }
    }

    /// Compares all events since the last call. Returns false if both stores have canceled the
    /// watch with the same error, or if its first revision is still in the future.
    pub async fn settle(&mut self, both: &mut Both) -> bool {
        let key = self.watch.range.start.clone();
        let put = Put { key: key.clone(), value: Some("settle".into()), lease: Some(0), previous: false };
        let put = both.run(&Operation::Put(put)).await;
        let range = Range { end: Some([&key[..], &[0]].concat().into()), start: key };
        let delete = both.run(&Operation::Delete(Delete { range, previous: false })).await;
        let last = if self.watch.no_deletes { put } else { delete };
        if last < self.watch.from {
            let early = (self.etcd.try_recv().ok(), self.raftkv.try_recv().ok());
            let is_silent = |reply: &Option<Result<Vec<Event>, Kind>>| {
                reply.as_ref().is_none_or(|events| events.as_ref().is_ok_and(Vec::is_empty))
            };
            assert!(is_silent(&early.0) && is_silent(&early.1), "events came before {}: {early:?}", self.watch.from);
            return false;
        }
        let (mut theirs, mut ours) = tokio::join!(through(&mut self.etcd, last), through(&mut self.raftkv, last));
        if let Ok(events) = &mut theirs {
            both.etcd.add_missing_previous(&self.watch, events).await;
        }
        for events in [&mut theirs, &mut ours].into_iter().flatten() {
            normalize_events(&self.watch, events, self.compacted);
        }
        let (watch, number, seed) = (&self.watch, both.number, both.seed);
        assert!(
            theirs == ours,
            "operation {number} of seed {seed}, {watch:#?}, through {last}:\netcd:   {theirs:#?}\nraftkv: {ours:#?}"
        );
        theirs.is_ok()
    }
}

/// Returns all events up to and including revision `last`, which must have an event.
async fn through(coming: &mut Coming, last: u64) -> Result<Vec<Event>, Kind> {
    let mut events: Vec<Event> = Vec::new();
    while events.last().is_none_or(|event| event.pair.mod_revision < last) {
        let more = tokio::time::timeout(DEADLINE, coming.recv()).await;
        let more = more.unwrap_or_else(|_| panic!("nothing more comes, up to {last}: {events:#?}"));
        events.extend(more.expect("a watch that has ended said why")?);
    }
    Ok(events)
}
