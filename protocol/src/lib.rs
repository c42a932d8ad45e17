//! The messages that raftkv's clients and nodes exchange.
//!
//! This crate has no sockets and no async runtime, so the deterministic code in `raftkv-replica`
//! can use it. `raftkv-transport` carries these messages over QUIC.

#![forbid(unsafe_code)]

mod access_limits;
pub mod audit;
mod error_reason;
mod formats;
mod health;
pub mod kv;
mod maintenance;
mod migration;
mod peer;
pub mod proto;
mod request;
mod session;
mod settings;
mod sharing;

pub use error_reason::ErrorReason;
pub use peer::reception::Reception;
pub use peer::{InboundPermit, PeerSet, Verdict};
pub use request::call_error::CallError;
pub use request::{Request, Response};

/// What the other crates of raftkv need, but users do not. It may change in any release.
#[doc(hidden)]
pub mod internal {
    pub use crate::kv::range::successor;
    pub use crate::kv::request::milliseconds;
    pub use crate::kv::value::{condition_failed, header};
    pub use crate::peer::reception::PeerResponse;
    pub use crate::proto::packages::control::v1 as control;
    pub use crate::proto::packages::operations::v1 as operations;
    pub use crate::proto::packages::replica;
    pub use crate::sharing::source::{CallerKey, Source};

    pub mod access_limits {
        pub use crate::access_limits::*;
    }

    pub mod maintenance {
        pub use crate::maintenance::*;
    }

    pub mod formats {
        pub use crate::formats::*;
    }

    pub mod health {
        pub use crate::health::*;
    }

    pub mod migration {
        pub use crate::migration::*;
    }

    pub mod session {
        pub use crate::session::*;
    }

    pub mod settings {
        pub use crate::settings::*;
    }

    pub mod sharing {
        pub use crate::sharing::*;
    }
}
