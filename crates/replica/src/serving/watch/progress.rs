//! Decides which progress notifications a stream with several watches may send.
//!
//! A client that reconnects resumes its watches after the revision in the last notification. That
//! revision must therefore exist. It must also not be lower than a revision that was sent before,
//! or the client would receive events twice.

/// The revisions that one stream has sent, and its open progress request.
#[derive(Debug, Default)]
pub struct StreamProgress {
    /// The highest revision in a response with events or progress.
    sent: u64,
    /// The newest revision at the time of the request.
    requested: Option<u64>,
}

impl StreamProgress {
    /// Records a response with events up to this revision.
    pub fn events_sent(&mut self, revision: u64) {
        self.sent = self.sent.max(revision);
    }

    /// Returns whether a notification for the revision `through` may be sent, and records it if so.
    /// `newest` is the newest applied revision.
    pub fn notify(&mut self, through: u64, newest: u64) -> bool {
        let is_valid = (self.sent..=newest).contains(&through);
        if is_valid {
            self.sent = through;
        }
        is_valid
    }

    /// Records a request for the progress of all watches, which start at these revisions. As in
    /// etcd, it is ignored if there are no watches or if one starts in the future.
    pub fn request(&mut self, starts: impl Iterator<Item = u64>, newest: u64) {
        self.requested = starts.max().is_some_and(|start| start <= newest + 1).then_some(newest);
    }

    /// Whether a request waits for its response.
    #[must_use]
    pub fn is_requested(&self) -> bool {
        self.requested.is_some()
    }

    /// Returns the revision for the response to the request, once all watches have reached it. Each
    /// watch is given as its first revision and the revision up to which it has sent everything, if
    /// known.
    pub fn reached(&self, watches: impl Iterator<Item = (u64, Option<u64>)> + Clone) -> Option<u64> {
        let requested = self.requested?;
        let through = watches.clone().map(|(_, sent)| sent).min().flatten()?;
        // A watch that was created after the request must not be resumed before its start.
        let start = watches.map(|(start, _)| start).max()?;
        (through >= requested && through + 1 >= start).then_some(through)
    }

    /// Like [`notify`](StreamProgress::notify), for the response to the request.
    pub fn respond(&mut self, through: u64, newest: u64) -> bool {
        let is_valid = self.notify(through, newest);
        if is_valid {
            self.requested = None;
        }
        is_valid
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_notification_names_no_revision_that_is_outdated_or_does_not_exist() {
        let mut progress = StreamProgress::default();
        progress.events_sent(5);
        let verdicts = [4, 11, 7, 6, 7].map(|through| progress.notify(through, 10));
        assert_eq!(verdicts, [false, false, true, false, true]);
    }

    #[test]
    fn a_request_is_answered_when_every_watch_has_reached_it_and_has_started() {
        let mut progress = StreamProgress::default();
        progress.request([3, 12].into_iter(), 10);
        assert!(!progress.is_requested());
        progress.request([3, 11].into_iter(), 10);
        for (other, reached) in
            [((3, None), None), ((3, Some(9)), None), ((14, Some(13)), None), ((3, Some(11)), Some(11))]
        {
            assert_eq!(progress.reached([(11, Some(12)), other].into_iter()), reached, "{other:?}");
        }
        assert!(progress.respond(11, 12) && !progress.is_requested());
    }
}
