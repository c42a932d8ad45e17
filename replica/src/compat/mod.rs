//! The released modules (`docs/decisions/0028-compatibility.md`). They list the items that raftkv still
//! uses, and define those that it has replaced.

#![allow(deprecated, reason = "these items refer to each other")]

pub mod driver;
pub mod failure;
pub mod forwarding;
pub mod service;
mod workers;

pub use data_loss as amnesia;

/// Authenticates the sender of a request and checks its permissions.
pub mod access {
    pub use crate::serving::access::{Permissions, Requester, refused};
}

/// Checks the names and addresses of members.
pub mod address {
    pub use crate::cluster::address::{check_address, check_new_address, is_new_node_name, is_node_name};
}

/// Applies committed entries to the state machine.
pub mod apply_worker {
    pub use super::workers::ApplyWorker;
}

/// Records that a node has lost data.
pub mod data_loss {
    pub use crate::disk::marker::FIRST_START;
    pub use crate::startup::data_loss::{DamageNote, Loss, RepairMarker};
}

/// The names and addresses of the members.
pub mod directory {
    pub use crate::cluster::directory::{DirectoryMember, MemberDirectory};
}

/// Startup errors.
pub mod error {
    pub use crate::errors::error::{ConfigError, StartError};
}

/// The exit codes that the server shares with `raftkv-cli`.
pub mod exit {
    pub use crate::errors::exit::{CORRUPTION, ExitStatus, OTHER, SUCCESS, TLS, UNSAFE, USAGE};
}

/// Distinguishes a new member from a reinstalled member.
pub mod incarnation {
    use super::data_loss::RepairMarker;
    use super::driver::{Driver, Host};
    use raft::{NodeId, Term};
    use std::io;

    pub use crate::startup::incarnation::{Bootstrap, Confirmations, Incarnations};

    impl Confirmations {
        /// Records that a peer is new. After the last confirmation, ends the repair and returns true.
        ///
        /// # Errors
        /// When the marker cannot be removed.
        pub fn confirm(
            &mut self,
            peer: NodeId,
            driver: &mut Driver<impl Host>,
            repair: &RepairMarker,
        ) -> io::Result<bool> {
            let is_last = self.is_completed_by(peer) && driver.core().status().term == Term(0);
            if is_last {
                repair.finish()?;
                driver.0.cancel_repair();
            }
            Ok(is_last)
        }
    }
}

/// Writes batches to the log.
pub mod log_worker {
    pub use super::workers::LogWorker;
}

/// The tokens of users who have logged in with a password.
pub mod login {
    pub use crate::serving::login::{TOKEN_TTL, token, user_of};
}

/// Small files that record what the next start must know.
pub mod marker {
    pub use crate::disk::marker::{InstallIntent, Marker};
}

/// A node's view of the members.
pub mod members {
    pub use crate::cluster::members::{MemberView, Members, Moves, Standing};
}

/// Changes of addresses that were recorded while the node was stopped.
pub mod moves {
    pub use crate::cluster::moves::{Addresses, FILE_NAME, Move, MovesNote};
}

/// Records whether other members could repair this node.
pub mod peers {
    pub use crate::startup::peers::{Peers, PeersNote, others_can_repair};
}

/// Opens the log and the state machine, and makes them consistent.
pub mod recovery {
    use super::error::StartError;
    use super::incarnation::Bootstrap;
    use raft::RepairId;

    pub use crate::startup::recovery::{NodeStorage, Opened, Provisioned, reconcile, recover as recover_with};
    #[doc(hidden)]
    pub use NodeStorage as Premises;

    /// Like [`recover_with`], with [`Bootstrap::Marker`].
    ///
    /// # Errors
    /// See [`StartError`]. Acknowledged data stays where it was.
    pub fn recover<P: NodeStorage>(
        node_storage: &P,
        provisioned: &Provisioned,
        number: &mut dyn FnMut() -> RepairId,
    ) -> Result<Opened<P>, StartError> {
        recover_with(node_storage, provisioned, Bootstrap::Marker, number)
    }
}

/// Validates client requests, and converts their results to the wire format.
pub mod requests {
    use super::driver::{WriteOutcome, WriteRefusal};
    use crate::serving::requests as current;
    use protocol::Response;
    use protocol::proto::client::{ErrorCode, Member};
    use raft::NodeId;
    use std::collections::BTreeMap;
    use storage::state::CommandOutcome;

    pub use crate::serving::requests::{
        Asked, LEASE_TTL_MS_MAX, LEASE_TTL_MS_MIN, Query, QueryError, ReadLevel, Refused, RequestLimits,
        SESSION_TTL_MS_DEFAULT, SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN, ScanReplies, Write, change_refused,
        check_asked, check_state, error, first_answer, get_reply, is_filtered, is_sorted, key_value, read_failed,
        read_refused, removed,
    };
    #[doc(hidden)]
    pub use {Query as Question, QueryError as QuestionError};

    /// The reply to an applied write.
    ///
    /// # Panics
    /// When the result belongs to a command that only leaders propose.
    #[must_use]
    pub fn write_reply(done: WriteOutcome, asked: Asked) -> Response {
        if matches!(done.outcome, CommandOutcome::AccessOutdated { .. }) && asked != Asked::Access {
            let text = format!("an alarm or a migration did not permit the {}; try again", asked.name());
            return Response::error(ErrorCode::Unavailable, text);
        }
        current::write_reply(done.into_current(), asked)
    }

    /// Converts the rejection of a write to the wire format.
    #[must_use]
    pub fn write_refused(refusal: &WriteRefusal, members: &BTreeMap<NodeId, Member>) -> Refused {
        current::write_refused(&refusal.clone().into_current(), members)
    }
}

/// The readers' view of the state machine.
pub mod shared_state {
    pub use crate::consensus::shared_state::{Published, SharedState};
}

/// The order of a graceful shutdown.
pub mod shutdown {
    pub use crate::consensus::shutdown::{ShuttingDown, shut_down};
}

/// Records a graceful shutdown.
pub mod shutdown_note {
    pub use crate::disk::shutdown_note::ShutdownNote;
}

/// Distributes changes to watchers.
pub mod watch {
    pub use crate::serving::watch::{
        Gathered, Step, StreamProgress, WatchFilter, WatchTable, WatchedRange, WatcherId, first_revision, watch_event,
        watch_filter,
    };
}
