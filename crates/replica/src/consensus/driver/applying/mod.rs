//! Starts apply jobs, and follows the state as it advances or is replaced.

pub(super) mod progress;

use super::{ApplyEntries, ApplyJob, Cost, Driver, Host, StateFacts};
use raft::{Event, Instant, LogIndex, LogPosition, Role};

impl<H: Host> Driver<H> {
    pub(super) fn apply_more(&mut self, now: Instant) {
        let Some(range) = self.applying.next_job(self.sizes.apply_entries_max) else { return };
        if self.backlogs.is_paused(now) {
            return;
        }
        let entries = self.cached(range).map_or(ApplyEntries::OnDisk(range), ApplyEntries::Cached);
        let mut cost = Cost::default();
        let waiters = self.proposals.take_through(range.last).inspect(|entry| cost += entry.cost).collect();
        self.applying.on_job_started(range, cost);
        self.backlogs.on_job_started(now, self.applying.has_waiting());
        self.host.apply(ApplyJob { entries, waiters, forwarded: self.outgoing.pending() });
    }

    pub(super) fn on_applied(&mut self, now: Instant, index: LogIndex, flushed: LogIndex, facts: StateFacts) {
        let cost = self.applying.on_job_done(index);
        self.applying.on_flushed(flushed);
        self.scheduler.finish(now, cost, facts.work.since(self.facts.work).bytes());
        self.renewals.on_applied(index);
        self.freshness.applied(index, self.node.log());
        self.refuse_outdated();
        self.backlogs.on_job_done(now, self.sizes.backlog_tolerated);
        self.apply_more(now);
        for waiters in self.reads.on_applied(index) {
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
        let is_settled =
            status.role == Role::Leader && self.node.log().term(self.applying.applied()) == Some(status.term);
        let begins_to_lead = is_settled && self.clock.lead(now, status.term, self.host.wall_clock_ms());
        if begins_to_lead || facts.format > before.format {
            self.raise_format(now);
            self.check_wall_clock(now);
            self.compact_by_age(now);
        }
    }

    pub(super) fn on_installed(&mut self, now: Instant, position: LogPosition, log_bytes: u64) {
        self.applying.on_installed(position.index);
        self.log_space.on_resized(log_bytes);
        self.scheduler.cancel(self.proposals.on_installed(position.index));
        self.outgoing.forget_all();
        self.step(now, Event::SnapshotInstalled { position });
    }
}
