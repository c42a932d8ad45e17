//! Counts the events in a run, because a check proves nothing if the situation that it checks never
//! occurs.
//!
//! [`SOMETIMES`] lists the events that must occur at least once in a large enough set of seeds.
//! So must each kind of fault, and each command and outcome (`commands`). `tests/sim/tests/seeds.rs` and the simulator program
//! enforce this.

use crate::faults::FaultKind;
use std::collections::BTreeMap;

/// The events that must occur in at least some runs.
pub const SOMETIMES: &[&str] = &[
    "elections: a leader changed",
    "process: kill -9",
    "process: power cut",
    "process: leader crashed",
    "process: leader crashed during a log write",
    "process: crash in the middle of a log write",
    "process: crash in the middle of recovery",
    "process: pause",
    "process: leader paused",
    "process: slow node",
    "process: blackout",
    "process: all nodes down at once",
    "disk: crash during the flush of a layer",
    "recovery: torn tail dropped",
    "recovery: log extends beyond the applied index",
    "recovery: state lost in a crash was replayed from the log",
    "recovery: interrupted snapshot installation completed",
    "gate: a state that had gone back decided nothing",
    "gate: a guest was denied",
    "clock: drift",
    "clock: jump forward",
    "clock: jump backward",
    "clock: wall clock set forward",
    "clock: wall clock set back",
    "network: loss",
    "network: duplicate",
    "network: long delay",
    "network: a message overtook another",
    "network: clients cut off from a node",
    "network: message sent before its sender restarted",
    "network: message sent before its receiver restarted",
    "network: partition",
    "network: one-way cut",
    "network: partial partition",
    "network: leader cut off from a majority",
    "network: messages in their encoded form",
    "log: entries replaced by a new leader",
    "log: compacted",
    "log: entries for a follower read from disk",
    "log: entries to apply read from disk",
    "disk: stall",
    "sickness: a leader stopped applying",
    "sickness: a slow flush",
    "sickness: reads failed",
    "sickness: lossy links",
    "sickness: one broken link",
    "sickness: a broken link after a slow leader",
    "sickness: a link of each leader broke",
    "sickness: two damaged states",
    "sickness: two damaged states stopped applying",
    "sickness: slow reads",
    "sickness: all nodes stopped applying",
    "sickness: all links were narrow",
    "disk: all lost",
    "disk: all lost, directories left empty",
    "disk: all lost, node reinstalled",
    "repair: a reinstalled node was recognized",
    "repair: all initial members confirmed that they are new",
    "disk: log lost",
    "disk: log lost, directory left empty",
    "disk: state lost",
    "disk: a leader's disk lost",
    "disk: lost during a membership change",
    "disk: bit rot",
    "disk: full",
    "disk: a read failed",
    "disk: a write failed",
    "disk: a flush failed",
    "disk: a flush failed and marked its pages clean",
    "disk: a write was misdirected",
    "disk: a write failed because the disk was full",
    "disk: a sector was lost at a power cut",
    "disk: a sector was torn at a power cut",
    "disk: a name was lost at a power cut",
    "process: stopped by a disk error",
    "process: leader with a damaged disk crashed",
    "repair: a damaged log was moved aside",
    "repair: a node started under repair",
    "repair: damage found while running",
    "repair: a node was repaired",
    "repair: a running node missed its log",
    "repair: a leader told a node of its loss",
    "membership: change done",
    "membership: change requested during a partition",
    "membership: several edits in one change",
    "membership: voters cut off as a change began",
    "membership: leader asked to remove itself",
    "membership: rejected, unsafe",
    "membership: rejected, learner lags",
    "membership: rejected, busy",
    "membership: a removed node exited",
    "membership: a message from a removed node was rejected",
    "settings: change done",
    "settings: election timeout changed",
    "settings: priority changed",
    "settings: rejected, would not work",
    "settings: rejected, not possible now",
    "upgrade: a node was upgraded",
    "upgrade: a node applied a format upgrade",
    "upgrade: records left the keys",
    "upgrade: a node was downgraded",
    "upgrade: the old version refused to start on a newer state",
    "upgrade: the old version stopped at a newer format",
    "snapshot: transfer failed partway",
    "snapshot: transfer interrupted",
    "snapshot: installed",
    "snapshot: installed during a partition",
    "leadership: transfer completed",
    "leadership: transfer aborted",
    "shutdown: a leader transferred leadership",
    "shutdown: an open request was awaited",
    "shutdown: a node was restarted",
    "shutdown: before the state had caught up after a crash",
    "commit: the leader sent a promise",
    "forwarding: a batch of commands was sent",
    "forwarding: a follower asked about its commands",
    "forwarding: the leader declined commands",
    "admission: a follower reported its backlog",
    "lease: a renewal was considered for an early response",
    "admission: writes waited for the window",
    "session: opened from the reserve",
    "watch: admitted from the reserve",
    "watch: refused, its share is used up",
    "client: a get waited for memory",
    "client: a large get was dropped and read again",
    "forwarding: a request reached another member",
    "forwarding: a write was retried in its session",
    "client: write rejected, not the leader",
    "client: outcome unknown",
    "client: condition failed",
    "client: an attempt got no response",
    "client: redirected to the leader",
    "client: read served by a follower",
    "client: read between a write and its publication",
    "client: lease read at a leader",
    "client: scan",
    "client: scan in several parts",
    "client: range deleted",
    "client: transaction",
    "client: read-only transaction",
    "client: stale read",
    "client: stale read rejected, the state is too old",
    "space: write rejected, quota exceeded",
    "space: writes accepted again",
    "space: write rejected for a disk or an alarm",
    "space: a command was accepted while a disk was full",
    "space: a disk has room again",
    "divergence: states were compared",
    "divergence: a node stopped",
    "divergence: a node was repaired",
    "upgrade: the members began with different formats",
    "space: automatic compaction",
    "client: compaction",
    "client: session opened",
    "client: write retried",
    "watch: event delivered",
    "watch: event delivered with its previous value",
    "watch: read from disk",
    "watch: waited for memory",
    "watch: progress notification sent",
    "watch: a progress request was answered",
    "watch: an invalid progress notification was withheld",
    "watch: ended by a shutdown or a copy",
    "watch: ended without permission",
    "watch: a part of a revision was previewed",
    "watch: a revision was sent in parts",
    "watch: a revision was too large to be gathered",
    "watch: a stream timed out",
    "watch: a stream broke with a reply in transit",
    "watch: a client closed its stream",
    "watch: started at a revision that the node has not reached",
    "watch: its next revision was compacted",
    "watch: changes were compacted before they were gathered",
    "transaction: compares failed",
    "session: a retry got the cached response",
    "session: expired",
    "lease: expired",
    "lease: an expiry reached its limit",
    "lease: a key deleted with its lease",
    "delete: large, without the overlay",
    "client: scan in several chunks",
    "client: lease shown",
    "client: leases listed",
    "client: access shown",
    "access: a token ended with its user",
    "access: a credential worked before its revocation",
    "access: a node that lagged refused a revoked read",
    "access: a node that lagged refused a revoked write",
    "audit: enabled",
    "audit: disabled",
    "audit: a vote was signed",
    "audit: an election was proven",
    "audit: a checkpoint was verified",
    "audit: a key set was endorsed",
    "audit: a member's key was replaced",
    "audit: a receipt was verified",
    "promotion: a learner was promoted",
    "promotion: a request was completed",
    "removal: a peer refused a node",
    "removal: a peer reported a recent removal",
    "removal: a refusal was recalled after a restart",
    "removal: a stale read was rejected",
    "time: a revision has its true time",
    "time: true despite a wrong clock",
    "rollback: keys were restored",
    "space: short while a revision was held",
    "time: uncertain",
    "rollback: a key had changed after the summary",
    "rollback: a key with a lease was skipped",
    "backup: an entry was received",
    "backup: a node's log did not continue",
    "purge: an entry has left the files",
    "memory: a key with a TTL was refused",
    "pod: created the cluster",
    "pod: joined",
    "pod: resumed",
    "pod: waited",
];

/// The number of times that each event happened.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Counters(BTreeMap<&'static str, u64>);

impl Counters {
    /// Counts one event.
    pub fn count(&mut self, what: &'static str) {
        self.add(what, 1);
    }

    /// Counts several events.
    pub fn add(&mut self, what: &'static str, times: u64) {
        *self.0.entry(what).or_default() += times;
    }

    /// How often an event happened.
    #[must_use]
    pub fn of(&self, what: &str) -> u64 {
        self.0.get(what).copied().unwrap_or(0)
    }

    /// Adds the counters of another run.
    pub fn merge(&mut self, other: &Counters) {
        for (what, times) in &other.0 {
            self.add(what, *times);
        }
    }

    /// All events, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, u64)> + '_ {
        self.0.iter().map(|(what, times)| (*what, *times))
    }

    /// The required events that never happened.
    #[must_use]
    pub fn missing(&self) -> Vec<&'static str> {
        let kinds = FaultKind::ALL.map(FaultKind::counted_as);
        SOMETIMES
            .iter()
            .copied()
            .chain(kinds)
            .chain(crate::commands::counters())
            .filter(|what| self.of(what) == 0)
            .collect()
    }
}
