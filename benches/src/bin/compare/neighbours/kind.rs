//! The list of neighbours. `benches/kubernetes/neighbour.go` implements them under the same names,
//! except for `writers-8m`.

use super::large_writers;
use crate::etcd::EtcdSettings;
use clap::ValueEnum;
use serde::{Serialize, Serializer};

/// A careless client.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Neighbour {
    /// Opens up to 5,000 idle gRPC connections to each node
    Connections,
    /// Runs 1,000 writers of 16 kB
    #[value(name = "writers-16k")]
    Writers16k,
    /// Deletes two million keys in one request
    LargeDelete,
    /// Leaks up to 70,000 watches on each node
    WatchLeak,
    /// Leaks up to 110,000 leases
    LeaseLeak,
    /// Has four watches with prev_kv on the leader, and does not read them during a delete of 200 MB
    StalledWatches,
    /// Lists 50 MB twelve times at once through the leader's JSON gateway
    JsonLists,
    /// Makes 64 calls of 4 MB at once to the leader's gRPC health service, without a certificate
    HealthCalls,
    /// Runs 16 writers of 8 MB; raftkv gets them through its native API
    #[value(name = "writers-8m")]
    Writers8m,
    /// Runs 1,000 writers of 100 bytes
    SmallWrites,
    /// Lists 50 MB twelve times at once from the leader over gRPC
    UnpagedLists,
    /// Makes 256 logins with a password at once; etcd runs with mutual TLS
    Logins,
    /// Makes 1,000 renewals of one lease at once
    Renewals,
    /// Gets a value of 1 MB 1,000 times at once from the leader
    LargeGets,
    /// Lists 25 MB twelve times at once from the leader in transactions
    TransactionLists,
    /// Runs 300 writers of 16 kB, each on its own connection
    WriterConnections,
    /// Runs 50 writers of 100 kB that abandon each put after 20 ms
    AbandonedWrites,
    /// Resumes 400 watches on the leader at an old revision of a key of 1 MB, and does not read them
    WatchesBehind,
    /// Leaks watches and connections, and then runs the three kinds of lists and the writers of 16 kB together
    Combined,
}

impl Neighbour {
    /// Returns the name on the command line.
    pub(super) fn name(self) -> String {
        self.to_possible_value().expect("no variant is skipped").get_name().to_owned()
    }

    /// Returns what the neighbour's rate counts.
    pub(super) fn unit(self) -> &'static str {
        match self {
            Neighbour::Connections => "connections",
            Neighbour::Writers16k
            | Neighbour::Writers8m
            | Neighbour::SmallWrites
            | Neighbour::WriterConnections
            | Neighbour::AbandonedWrites => "puts",
            Neighbour::LargeDelete | Neighbour::StalledWatches => "deleted keys",
            Neighbour::WatchLeak | Neighbour::WatchesBehind => "watches",
            Neighbour::LeaseLeak => "leases",
            Neighbour::JsonLists | Neighbour::UnpagedLists | Neighbour::TransactionLists => "lists",
            Neighbour::Renewals => "renewals",
            Neighbour::LargeGets => "gets",
            Neighbour::Combined => "operations",
            Neighbour::HealthCalls => "calls",
            Neighbour::Logins => "logins",
        }
    }

    /// Changes the settings with which etcd could not serve this neighbour or its victim.
    pub(crate) fn adapt(self, settings: EtcdSettings) -> EtcdSettings {
        EtcdSettings {
            // Without a certificate, the victim would have to log in during the storm.
            tls: self == Neighbour::Logins,
            request_bytes_max: (self == Neighbour::Writers8m).then_some(large_writers::REQUEST_BYTES_MAX),
            ..settings
        }
    }
}

impl Serialize for Neighbour {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&self.name())
    }
}
