//! A run's parameters, drawn from its seed: the cluster's size and limits, the workload, and the
//! kinds of faults.
//!
//! Only some kinds of faults happen in one run, because a few frequent kinds would hide the rest.
//! Limits are small, so that within a simulated minute log segments fill up, caches evict entries,
//! logs are compacted and snapshots are needed.

use crate::environment::network::NetworkSettings;
use crate::environment::random::Random;
use crate::faults::{FaultKind, FaultPlan};
use crate::workload::LIMITS;
use protocol::kv::milliseconds;
use protocol::settings::{Setting, SettingValues};
use raft::{Membership, NodeId};
use replica::cluster::directory::{DirectoryMember, MemberDirectory};
use replica::consensus::driver::{DriverSizes, FileSettings, SpaceLimits};
use replica::serving::requests::RequestLimits;
use replica::serving::watch::WatchSizes;
use replica::startup::recovery::Provisioned;
use std::time::Duration;
use storage::state::{ResponseLimits, Thresholds};

/// The cluster's name.
pub(crate) const CLUSTER: &str = "simulated";
/// A limit above that of native clients, which permits deletes without the overlay, as etcd's API does.
pub(crate) const LARGE_DELETE_KEYS_MAX: u32 = 200_000;
/// Limits that the workload reaches.
const SMALL_LIMITS: RequestLimits =
    RequestLimits { leases_max: 4, lease_keys_max: 2, sessions_max: 4, session_answers_max: 1, ..LIMITS };
const SMALL_THRESHOLDS: Thresholds = Thresholds {
    revision_max: u64::MAX,
    recent_changes_max: 3,
    part_pairs_max: 2,
    part_rows_max: 5,
    handover_bytes_max: 3_000,
    overlay_keys_max: 1,
    delete_part_bytes: 20,
    removed_keys_max: 1,
    alarms_max: 2,
    revocations_max: 5,
    notes_bytes_max: 40,
    records_bytes_max: 400,
    responses: ResponseLimits { responses_max: 12, reserved: 2, inline_bytes_max: 200 },
};

/// The parameters of one run, drawn from its seed.
#[derive(Debug, Clone)]
pub struct Settings {
    /// The number of initial members.
    pub founders: usize,
    /// The number of nodes that may be added.
    pub spares: usize,
    /// The number of clients.
    pub clients: usize,
    /// The minimum number of operations that get a response.
    pub operations: u64,
    /// The minimum simulated duration.
    pub duration: Duration,
    /// The number of keys.
    pub keys: u64,
    /// A client's longest pause between two operations.
    pub think_time_max: Duration,
    /// A client's timeout for an operation.
    pub client_timeout: Duration,
    /// The core's settings.
    pub raft: raft::Config,
    /// Size of a log segment.
    pub segment_bytes: u64,
    /// The maximum payload size of a log record, in bytes.
    pub record_bytes_max: usize,
    /// The maximum number of segments kept for reuse.
    pub recycled_segments_max: usize,
    /// The minimum number of log bytes that are retained.
    pub log_retained_bytes: u64,
    /// Limits on history and on the size of the state.
    pub space: SpaceLimits,
    /// Whether history gives way when space runs short.
    pub compacts_early: bool,
    /// Whether two clients change users and roles, and switch access control on and off.
    pub access: bool,
    /// Whether the cluster begins with access control.
    pub begins_guarded: bool,
    /// The number of watching clients.
    pub watchers: usize,
    /// Whether an administrator raises alarms and revokes certificates.
    pub administers: bool,
    /// Whether the cluster begins with a migration from etcd.
    pub migrates: bool,
    /// Whether the administrator switches auditing on, and requests receipts.
    pub audits: bool,
    /// Whether an operator rolls keys back, follows the log for a backup, and purges logs.
    pub undoes: bool,
    /// The error of the first node's wall clock at the start.
    pub wall_clock_error_ms: i64,
    /// The most key-value pairs in one chunk of a scan.
    pub chunk_pairs_max: usize,
    /// One in this many gets finds no memory for its response, and is read later.
    pub gets_per_shortage: Option<u64>,
    /// The limit on the watches of a node, without the reserve.
    pub watches_max: usize,
    /// The same for the bytes of the events that watchers have not read.
    pub(crate) event_bytes_max: usize,
    /// The limits on requests.
    pub limits: RequestLimits,
    /// The most keys that one request may delete.
    pub delete_keys_max: u32,
    /// The sizes at which the state machine takes another path.
    pub thresholds: Thresholds,
    /// The amounts that a driver handles at a time.
    pub driver_sizes: DriverSizes,
    /// The amounts that watches handle at a time.
    pub watch_sizes: WatchSizes,
    /// The maximum number of inputs that a driver accepts before it starts the collected writes and
    /// reads.
    pub drain_max: usize,
    /// The shortest and the longest duration of a log flush.
    pub(crate) flush_time: (Duration, Duration),
    /// The network.
    pub network: NetworkSettings,
    /// The faults.
    pub faults: FaultPlan,
}

impl Settings {
    /// Draws the parameters.
    #[must_use]
    pub fn draw(random: &mut Random) -> Settings {
        let founders = *random.pick(&[1, 3, 3, 3, 3, 3, 5, 5]);
        let faults = FaultPlan::draw(random, founders);
        let spares = if faults.is_on(FaultKind::MembershipChanges) { random.index(5) + 1 } else { 0 };
        let election_timeout = Duration::from_millis(*random.pick(&[300, 500, 1000]));
        let migrates = random.chance(200);
        let access = random.chance(250);
        Settings {
            founders,
            spares,
            clients: random.index(7) + 3,
            operations: 1000,
            duration: Duration::from_secs(60),
            keys: *random.pick(&[3, 10, 30]),
            think_time_max: Duration::from_millis(*random.pick(&[100, 300, 600])),
            client_timeout: Duration::from_millis(*random.pick(&[1000, 2000, 5000])),
            raft: raft::Config {
                election_timeout,
                heartbeat_interval: election_timeout / 10,
                inflight_messages_max: *random.pick(&[1, 4, 256]),
                inflight_bytes_max: *random.pick(&[1 << 10, 16 << 20]),
                append_bytes_max: *random.pick(&[512, 4 << 10, 1 << 20]),
                uncommitted_bytes_max: *random.pick(&[8 << 10, 64 << 20]),
                cache_bytes_max: *random.pick(&[1 << 10, 16 << 10, 32 << 20]),
                // Lease reads rely on clocks that do not jump.
                lease_reads: random.chance(500) && !faults.is_on(FaultKind::ClockJumps),
                ..raft::Config::new(NodeId(1))
            },
            segment_bytes: *random.pick(&[16 << 10, 32 << 10]),
            record_bytes_max: *random.pick(&[1 << 10, 256 << 10]),
            recycled_segments_max: random.index(3),
            log_retained_bytes: *random.pick(&[48 << 10, 96 << 10, 1 << 20]),
            space: SpaceLimits {
                quota_bytes: if !migrates && random.chance(200) {
                    Some(*random.pick(&[40 << 10, 100 << 10]))
                } else {
                    None
                },
                keep_revisions: if random.chance(200) { Some(*random.pick(&[20, 200])) } else { None },
                keep_age: if random.chance(200) { Some(Duration::from_secs(*random.pick(&[3, 20]))) } else { None },
            },
            compacts_early: random.chance(300),
            access,
            begins_guarded: access && random.chance(500),
            watchers: random.index(5),
            administers: migrates || random.chance(250),
            migrates,
            audits: random.chance(150),
            undoes: random.chance(300),
            wall_clock_error_ms: *random.pick(&[0, 0, 0, 5_000, -3_600_000, 400 * 86_400_000]),
            chunk_pairs_max: *random.pick(&[1, 3, 512]),
            gets_per_shortage: *random.pick(&[None, Some(2), Some(7)]),
            watches_max: *random.pick(&[1, 100, 100]),
            // A migration is refused if the data does not fit the limits.
            limits: if !migrates && random.chance(200) { SMALL_LIMITS } else { LIMITS },
            delete_keys_max: *random.pick(&[3, 100_000, LARGE_DELETE_KEYS_MAX, LARGE_DELETE_KEYS_MAX]),
            thresholds: if random.chance(800) { SMALL_THRESHOLDS } else { Thresholds::default() },
            driver_sizes: DriverSizes {
                entry_bytes_max: *random.pick(&[200, 1 << 20]),
                apply_entries_max: *random.pick(&[2, 4096]),
                backlog_tolerated: Duration::from_millis(*random.pick(&[2, 200])),
                expired_max: *random.pick(&[1, 1_000]),
                expired_keys_max: *random.pick(&[1, 10_000]),
                window_bytes_min: *random.pick(&[1, 32 << 10]),
                window_bytes_max: *random.pick(&[300, 2_000, 17 << 20]),
                queue_bytes_max: 128 << 20,
                stall_time: Duration::from_micros(*random.pick(&[20, 500, 100_000])),
                senders_max: *random.pick(&[1, 4096, 4096, 4096]),
                declined_max: *random.pick(&[1, 4096]),
                spare_cache_bytes: if random.chance(500) { 1 << 20 } else { 300 },
            },
            watch_sizes: WatchSizes {
                ring_bytes: *random.pick(&[0, 500, 5_000, 16 << 20]),
                gathered_bytes: *random.pick(&[1, 300, 1 << 20]),
                batch_bytes: *random.pick(&[1, 300, 32 << 10]),
                scanned_events_max: *random.pick(&[2, 4096]),
                revision_bytes: *random.pick(&[1, 300, 1 << 20]),
                catch_up_bytes: *random.pick(&[100, 2_000, 512 << 10]),
                catch_up_revisions: *random.pick(&[1, 4, 64]),
                catch_up_slots: random.index(3),
            },
            drain_max: *random.pick(&[1, 16, 4096]),
            flush_time: (Duration::from_micros(100), Duration::from_millis(8)),
            network: Settings::draw_network(random, &faults),
            faults,
            event_bytes_max: *random.pick(&[1, 2_000, 16 << 20]),
        }
    }

    /// Returns the values of the nodes' files that settings in the cluster can override.
    pub(crate) fn in_file(&self) -> FileSettings {
        let values = SettingValues::default()
            .with(Setting::ElectionTimeout, milliseconds(self.raft.election_timeout))
            .with(Setting::HeartbeatInterval, milliseconds(self.raft.heartbeat_interval))
            .with(Setting::Quota, self.space.quota_bytes.unwrap_or(0))
            .with(Setting::CompactRevisions, self.space.keep_revisions.unwrap_or(0))
            .with(Setting::CompactAge, self.space.keep_age.map_or(0, milliseconds))
            .with(Setting::CompactEarly, self.compacts_early.into())
            .with(Setting::CompactAgeMin, 2000)
            .with(Setting::LeasesMax, self.limits.leases_max.into())
            .with(Setting::LeaseKeysMax, self.limits.lease_keys_max.into());
        FileSettings {
            values,
            delete_keys_max: self.delete_keys_max,
            ignores_cluster_timeouts: false,
            admits_anonymous: !self.begins_guarded,
        }
    }

    /// Returns the total number of nodes in the run.
    #[must_use]
    pub fn nodes(&self) -> usize {
        self.founders + self.spares
    }

    /// Returns the initial membership.
    #[must_use]
    pub fn founding_membership(&self) -> Membership {
        Membership::new((1..=self.founders as u64).map(NodeId))
    }

    /// Whether stale reads must respect their age limit, which is the case only if no monotonic
    /// clock jumps.
    #[must_use]
    pub fn ages_hold(&self) -> bool {
        !self.faults.is_on(FaultKind::ClockJumps)
    }

    /// The number of wrong wall clocks, or `None` if any clock may drift or jump.
    pub(crate) fn wrong_clocks(&self) -> Option<usize> {
        let is_steady = self.ages_hold() && !self.faults.is_on(FaultKind::ClockDrift);
        is_steady.then_some((self.wall_clock_error_ms != 0).into())
    }

    /// A node's provisioning for its first start, or after an operator has confirmed that it has
    /// peers.
    #[must_use]
    pub fn provisioned(&self, node: NodeId, configured_to_join: bool) -> Provisioned {
        let founders = self.founders as u64;
        let joining = node.0 > founders || configured_to_join;
        let members = (1..=founders).map(member_of).collect();
        Provisioned {
            node,
            membership: if joining { Membership::default() } else { self.founding_membership() },
            directory: MemberDirectory { id_max: if joining { 0 } else { founders }, members },
            joining,
        }
    }

    /// Whether a single large value or a full window can reach the core's limit on uncommitted entries.
    pub(crate) fn may_overflow_core(&self) -> bool {
        self.raft.uncommitted_bytes_max as u64 <= self.driver_sizes.window_bytes_max + 2 * self.limits.value_bytes_max
    }

    fn draw_network(random: &mut Random, faults: &FaultPlan) -> NetworkSettings {
        let when = |kind: FaultKind, value: u64| if faults.is_on(kind) { value } else { 0 };
        let far = Duration::from_micros(*random.pick(&[500, 2_000, 30_000]));
        NetworkSettings {
            loss: when(FaultKind::Loss, random.between(1, 100)),
            duplicates: when(FaultKind::Duplicates, random.between(1, 100)),
            late: when(FaultKind::LateMessages, random.between(1, 20)),
            late_max: Duration::from_secs(*random.pick(&[1, 10, 30, 150])),
            delay: (Duration::from_micros(50), if faults.is_on(FaultKind::Reordering) { far * 10 } else { far }),
            encoded: random.chance(300),
        }
    }
}

/// A node's name and addresses.
#[must_use]
pub fn member_of(id: u64) -> DirectoryMember {
    DirectoryMember {
        id,
        name: format!("n{id}"),
        peer_address: format!("n{id}:2"),
        client_address: format!("n{id}:1"),
        http_address: None,
    }
}
