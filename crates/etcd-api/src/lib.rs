//! The messages and services of etcd's v3 API.
//!
//! The server implements the services (`raftkv/src/api/etcd/`). Tests, benchmarks and the CLI call
//! these services, both on raftkv and on a real etcd. `proto/` explains the fields.

#![forbid(unsafe_code)]
#![allow(
    missing_docs,
    clippy::all,
    clippy::allow_attributes_without_reason,
    clippy::wildcard_enum_match_arm,
    reason = "nearly everything here is generated"
)]

/// Keys and events.
pub mod mvccpb {
    tonic::include_proto!("mvccpb");
}

/// Types used in the messages about users and roles.
pub mod authpb {
    tonic::include_proto!("authpb");
}

/// The main services: `KV`, `Watch`, `Lease`, `Cluster`, `Maintenance` and `Auth`.
pub mod etcdserverpb {
    tonic::include_proto!("etcdserverpb");
}

/// Locks.
pub mod v3lockpb {
    tonic::include_proto!("v3lockpb");
}

/// Elections.
pub mod v3electionpb {
    tonic::include_proto!("v3electionpb");
}

/// The descriptors of all messages and services: a `google.protobuf.FileDescriptorSet`.
pub const DESCRIPTORS: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/descriptors"));
