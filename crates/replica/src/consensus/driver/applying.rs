//! Starts apply jobs, and follows the state as it advances or is replaced.

use super::{ApplyEntries, ApplyJob, Driver, Host, StateFacts};
use raft::{Event, Instant, LogIndex, LogPosition, LogRange, Role};

impl<H: Host> Driver<H> {
    pub(super) fn apply_more(&mut self, now: Instant) {
        if self.apply_in_flight || self.apply_waiting.is_empty() || self.backlogs.is_paused(now) {
            return;
        }
        let first = self.apply_waiting.first;
        let last = self.apply_waiting.last.min(LogIndex(first.0 + self.sizes.apply_entries_max - 1));
        let range = LogRange { first, last };
        let entries = self.cached(range).map_or(ApplyEntries::OnDisk(range), ApplyEntries::Cached);
        let mut waiters = Vec::new();
        while self.proposed.front().is_some_and(|entry| entry.position.index <= last) {
            let entry = self.proposed.pop_front().expect("the front was just looked at");
            self.applying_cost += entry.cost;
            waiters.push(entry);
        }
        self.apply_waiting.first = last.next();
        self.apply_in_flight = true;
        self.backlogs.on_job_started(now, !self.apply_waiting.is_empty());
        self.host.apply(ApplyJob { entries, waiters, forwarded: self.outgoing.pending() });
    }

    pub(super) fn on_applied(&mut self, now: Instant, index: LogIndex, flushed: LogIndex, facts: StateFacts) {
        assert!(index >= self.applied, "applied index went back from {} to {index}", self.applied);
        self.applied = index;
        self.scheduler.finish(now, std::mem::take(&mut self.applying_cost), facts.work.since(self.facts.work).bytes());
        self.renewals.on_applied(index);
        self.freshness.applied(index, self.node.log());
        self.flushed = self.flushed.max(flushed);
        self.apply_in_flight = false;
        self.refuse_outdated();
        self.backlogs.on_job_done(now, self.sizes.backlog_tolerated);
        self.apply_more(now);
        let later = self.reads_awaiting_apply.split_off(&index.next());
        for waiters in std::mem::replace(&mut self.reads_awaiting_apply, later).into_values() {
            self.host.serve(waiters);
        }
        self.step(now, Event::Applied { index });
        self.update_facts(now, facts);
        // The writes that have waited go before those that are still in the inbox.
        self.admit_queued(now);
        let needless = self.node.peer_progress().map(|peer| peer.matched).fold(index, LogIndex::min);
        self.node.shrink_cache(needless, self.sizes.spare_cache_bytes);
    }

    /// Called when the state has changed or was replaced.
    pub(super) fn update_facts(&mut self, now: Instant, facts: StateFacts) {
        let before = std::mem::replace(&mut self.facts, facts);
        // The counter of a replaced state restarts from zero.
        let rewritten = facts.rewritten_bytes.saturating_sub(before.rewritten_bytes);
        self.space.quota.add_usage(rewritten);
        self.clock.applied(now, facts.time_ms);
        let status = self.node.status();
        let is_settled = status.role == Role::Leader && self.node.log().term(self.applied) == Some(status.term);
        let begins_to_lead = is_settled && self.clock.lead(now, status.term, self.host.wall_clock_ms());
        if begins_to_lead || facts.format > self.formats.in_effect {
            self.formats.in_effect = self.formats.in_effect.max(facts.format);
            self.raise_format(now);
            self.check_wall_clock(now);
            self.compact_by_age(now);
        }
    }

    pub(super) fn on_installed(&mut self, now: Instant, position: LogPosition, log_bytes: u64) {
        assert!(position.index >= self.applied, "a snapshot at {position} was installed over {}", self.applied);
        self.applied = position.index;
        self.flushed = position.index;
        self.log_bytes = log_bytes;
        self.apply_waiting = LogRange { first: position.index.next(), last: position.index };
        self.forget_installed(position.index);
        self.outgoing.forget_all();
        self.step(now, Event::SnapshotInstalled { position });
    }
}
