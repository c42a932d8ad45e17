//! The table of resources. `docs/limits.md` and `docs/operations/sizing.md` publish its figures.

use std::time::Duration;

const KIB: usize = 1 << 10;
const MIB: usize = 1 << 20;

/// The limit on the connections to each of the two ports for clients. Each takes a descriptor or a timer.
pub const CONNECTIONS_MAX: usize = 4096;
/// The memory that one password hash takes.
pub const PASSWORD_HASH_BYTES: usize = 46 * MIB;
/// How long a client may read nothing while others need the memory that it holds. This outlasts a few
/// retransmissions, and is less than the timeouts of the clients that wait.
pub const STALL_TIME_MAX: Duration = Duration::from_secs(2);
/// The size of a connection includes this much of each kind of bytes, so no flood blocks a small request or event.
pub const ALLOWANCE_BYTES: usize = 4 * KIB;

/// What the amounts of a resource are.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Slots that a client may keep for as long as it likes. The reserve is a quarter of the limit.
    Lasting,
    /// Like `Lasting`, but most of them end at once, so they count toward the memory for requests.
    Calls,
    /// Like `Lasting`, but a request ends by itself, so a full limit is no sign of a leak.
    Brief,
    /// Memory. The reserve is half of the limit, because a single value can be large.
    Bytes,
    /// Work of which only a little may run at a time. Callers wait for it, so it needs no reserve.
    Turns,
    /// A number that only a quota limits.
    Count,
}

macro_rules! resources {
    ($memory:ident; $($name:ident $kind:ident $label:literal $description:literal $unit:expr, $limit:expr;)*) => {
        /// Something of which a node has a limited amount.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[expect(missing_docs, reason = "the table describes the variants")]
        pub enum Resource { $($name),* }

        impl Resource {
            /// All resources.
            pub const ALL: [Resource; [$($label),*].len()] = [$(Resource::$name),*];

            /// What its amounts are.
            #[must_use]
            pub fn kind(self) -> Kind { match self { $(Resource::$name => Kind::$kind),* } }
            /// Its label in the metrics.
            #[must_use]
            pub fn label(self) -> &'static str { match self { $(Resource::$name => $label),* } }
            /// Its name in messages, in the plural.
            #[must_use]
            pub fn description(self) -> &'static str { match self { $(Resource::$name => $description),* } }
            /// The memory for an amount of one.
            #[must_use]
            pub fn unit_bytes(self) -> usize { match self { $(Resource::$name => $unit),* } }

            fn limit(self, $memory: usize) -> usize { match self { $(Resource::$name => $limit),* } }
        }
    };
}

// Each kind of bytes gets a sixteenth of the memory, so that all of them fit into the sum.
// A lasting slot has the size that it needs while it is idle. A scan or a turn has the most that it can hold.
resources! { memory;
    NativeConnections Lasting "native_connections" "native connections"               40 * KIB, CONNECTIONS_MAX;
    HttpsConnections  Lasting "https_connections"  "HTTPS connections"                40 * KIB, CONNECTIONS_MAX;
    NativeWatches     Lasting "native_watches"     "native watches"                   8 * KIB,  16_384;
    HttpWatches       Lasting "http_watches"       "HTTP watches"                     8 * KIB,  4096;
    EtcdWatches       Lasting "etcd_watches"       "etcd watches"                     3 * KIB,  65_536;
    EtcdStreams       Lasting "etcd_streams"       "etcd streams"                     8 * KIB,  32_768;
    DeniedStreams     Lasting "denied_streams"     "etcd streams without a login"     8 * KIB,  2048;
    EventStreams      Lasting "event_streams"      "event streams"                    8 * KIB,  256;
    HealthChecks      Lasting "health_checks"      "health checks"                    8 * KIB,  CONNECTIONS_MAX;
    EtcdCalls         Calls   "last_calls"         "etcd calls"                       8 * KIB,  32_768;
    Scans             Brief   "scans"              "scans"                            2 * MIB,  (memory / (8 * MIB)).min(128);
    SortedScans       Brief   "sorted_scans"       "scans that are not sorted by key" 64 * MIB, (memory / (256 * MIB)).clamp(1, 8);
    Logins            Brief   "logins"             "logins"                           8 * KIB,  2048;
    Inspections       Brief   "inspections"        "inspections"                      2 * MIB,  (memory / (8 * MIB)).min(128);
    Requests          Bytes   "requests"           "bytes of requests in progress"    1,        memory / 16;
    WaitingRequests   Bytes   "waiting_requests"   "bytes of waiting requests"        1,        memory / 16;
    ReadAhead         Bytes   "read_ahead"         "bytes read ahead on gRPC streams" 1,        memory / 64;
    Responses         Bytes   "responses"          "bytes of unread responses"        1,        memory / 16;
    Events            Bytes   "unread_events"      "bytes of unread watch events"     1,        memory / 16;
    WatchReads        Turns   "watch_reads"        "reads of older events"            16 * MIB, (memory / (128 * MIB)).clamp(1, 8);
    ScanReads         Turns   "scan_reads"         "reads of scans that have begun"   0,        (memory / (64 * MIB)).max(1);
    ShortQueries      Turns   "short_queries"      "expensive reads that have begun"  32 * MIB, (memory / (256 * MIB)).clamp(1, 2);
    LongQueries       Turns   "long_queries"       "expensive reads that take long"   32 * MIB, (memory / (256 * MIB)).clamp(1, 2);
    LoginTurns        Turns   "login_turns"        "logins that are being checked"    0,        (memory / (512 * MIB)).clamp(1, 2);
    PasswordHashes    Turns   "password_hashes"    "password hashes"       PASSWORD_HASH_BYTES, (memory / (512 * MIB)).clamp(1, 2);
    Connections       Count   "connections"        "connections of clients"           0,        usize::MAX / 2;
    Watches           Count   "watches"            "watches"                          0,        usize::MAX / 2;
}

impl Resource {
    /// Whether its size counts toward the sum that lowers the limits. The others rarely need a hundredth of their
    /// size, and their own limits allow only one or two of them for each 256 MiB.
    pub(super) fn is_summed(self) -> bool {
        self.kind() != Kind::Turns && self != Resource::SortedScans
    }
}

/// The limits of one node.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub(super) memory: usize,
    pub(super) allowance: usize,
    limits: [usize; Resource::ALL.len()],
    has_reserves: bool,
}

impl Plan {
    /// Returns the limits for this many bytes of memory.
    #[must_use]
    pub fn of(memory: usize) -> Plan {
        let limits = Resource::ALL.map(|resource| resource.limit(memory));
        Plan { memory, allowance: ALLOWANCE_BYTES, limits, has_reserves: true }
    }

    /// Returns a plan with unlimited memory, whose limits go to whoever asks first.
    #[must_use]
    pub fn without_reserves() -> Plan {
        Plan { allowance: 0, has_reserves: false, ..Plan::of(usize::MAX) }
    }

    /// Replaces the amount that a caller gets if it is alone.
    #[must_use]
    pub fn with_limit(mut self, resource: Resource, limit: usize) -> Plan {
        self.limits[resource as usize] = limit.min(usize::MAX / 2);
        self.allowance = if resource.kind() == Kind::Bytes { self.allowance.min(limit) } else { self.allowance };
        self
    }

    /// Lowers a limit on slots until its reserve fits into `capacity` too.
    #[must_use]
    pub fn within(self, resource: Resource, capacity: usize) -> Plan {
        self.with_limit(resource, self.limit(resource).min(capacity - capacity.div_ceil(5)))
    }

    /// The amount that a caller gets if it is alone and there is enough memory.
    #[must_use]
    pub fn limit(&self, resource: Resource) -> usize {
        self.limits[resource as usize]
    }

    /// The limit with its reserve.
    #[must_use]
    pub fn capacity(&self, resource: Resource) -> usize {
        self.limit(resource) + self.reserve(resource, self.limit(resource))
    }

    /// The memory for all lasting slots. It leaves requests a third of the sum.
    #[must_use]
    pub fn lasting_bytes(&self) -> usize {
        self.memory / 4
    }

    /// The memory for everything that is summed. The reserves add up to half as much again, the caches of the state and
    /// the log take a quarter of the memory, and the allocator needs the rest.
    pub(super) fn sum_bytes(&self) -> usize {
        self.memory / 8 * 3
    }

    pub(super) fn reserve(&self, resource: Resource, limit: usize) -> usize {
        match resource.kind() {
            Kind::Lasting | Kind::Calls | Kind::Brief if self.has_reserves => limit.div_ceil(4),
            Kind::Bytes if self.has_reserves => limit / 2,
            Kind::Lasting | Kind::Calls | Kind::Brief | Kind::Bytes | Kind::Turns | Kind::Count => 0,
        }
    }

    /// The limit never drops below this amount, so that a leak of one resource takes no other one away. The
    /// floors of all rows together must fit into a third of the memory.
    pub(super) fn floor(&self, resource: Resource) -> usize {
        (self.memory / 128).checked_div(resource.unit_bytes()).unwrap_or(usize::MAX).max(1).min(self.limit(resource))
    }
}
