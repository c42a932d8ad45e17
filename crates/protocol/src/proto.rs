//! The bodies of frames, generated from `crates/protocol/proto/*.proto`. The fields are documented there.

/// The client protocol: `proto/client.proto`.
pub mod client {
    #![allow(missing_docs, reason = "generated: the .proto file documents what a field means")]
    include!(concat!(env!("OUT_DIR"), "/raftkv.client.v1.rs"));
}

/// The peer protocol: `proto/peer.proto`.
pub mod peer {
    #![allow(missing_docs, reason = "generated: the .proto file documents what a field means")]
    include!(concat!(env!("OUT_DIR"), "/raftkv.peer.v1.rs"));
}

/// Maintenance requests and enrolment.
pub mod admin {
    #![allow(missing_docs, reason = "generated: the .proto file documents what a field means")]
    include!(concat!(env!("OUT_DIR"), "/raftkv.admin.v1.rs"));
}

pub use packages::{control::v1 as control, operations::v1 as operations, replica};

/// The generated code finds the messages of another package through the path of that package.
mod packages {
    mod client {
        pub(super) use crate::proto::client as v1;
    }

    pub(crate) mod control {
        /// The messages of `proto/control.proto`.
        pub mod v1 {
            #![allow(missing_docs, reason = "generated: the .proto file documents what a field means")]
            include!(concat!(env!("OUT_DIR"), "/raftkv.control.v1.rs"));
        }
    }

    pub(crate) mod operations {
        /// The messages of `proto/operations.proto`.
        pub mod v1 {
            #![allow(missing_docs, reason = "generated: the .proto file documents what a field means")]
            include!(concat!(env!("OUT_DIR"), "/raftkv.operations.v1.rs"));
        }
    }

    /// The messages of `proto/replica.proto`.
    pub mod replica {
        #![allow(missing_docs, reason = "generated: the .proto file documents what a field means")]
        include!(concat!(env!("OUT_DIR"), "/raftkv.replica.v1.rs"));
    }
}
