//! The async Rust client of raftkv.
//!
//! A [`Client`] needs the address of one node and a client certificate. It finds the leader, learns
//! the other members while it runs, and uses those members when nodes fail. A client is cheap to
//! clone, and all clones share its connections.
//!
//! Everything that is documented here is meant for programs. To run a node inside a program, see the
//! crate `raftkv`.
//!
//! ```no_run
//! use raftkv_client::{Client, CredentialPaths, Credentials};
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let credentials = Credentials::load(&CredentialPaths {
//!     authority: "admin/ca.crt".into(),
//!     certificate: "admin/client.crt".into(),
//!     key: "admin/client.key".into(),
//! })?;
//! let client = Client::builder().endpoints(["10.0.0.1:7420"]).credentials(credentials).build()?;
//! let put = client.put(("color", "green")).await?;
//! let found = client.get("color").await?.kv.expect("the key was just written");
//! assert_eq!((found.value.as_ref(), found.mod_revision), (b"green".as_slice(), put.revision));
//! # Ok(())
//! # }
//! ```
//!
//! # What happens to a write
//!
//! A write that returns `Ok` is durable on a majority of the nodes. If a write fails, [`Error`]
//! says whether it was certainly not applied ([`Error::is_certainly_not_applied`]) or whether its
//! outcome is unknown ([`Error::OutcomeUnknown`]).
//!
//! Until the deadline, the client retries a write that was certainly not applied. It also retries a
//! write whose response was lost, because each write has a sequence number in the client's
//! *session*: the cluster applies each sequence number once, and returns the same response every
//! time. The client does not retry if the write could take effect twice. A retried write could take
//! effect twice if the client has no session ([`Builder::without_session`], or a cluster without
//! sessions), or if the cluster no longer knows the session. Reads are always retried.
//!
//! In the last eighth of the timeout, and for at most 250 ms, a request that was rejected is not
//! sent again, because the deadline would cut the attempt short and leave its outcome unknown.
//!
//! If the cluster cannot open another session, or cannot open it in time, the client sends writes
//! without a session for 1 to 30 seconds and then tries again to open a session. If a response is
//! lost during that time, the outcome is unknown, but nothing is applied twice.
//!
//! # Overview
//!
//! | Task | API |
//! |---|---|
//! | one key | [`Client::put`], [`Client::get`], [`Client::delete`] |
//! | ranges of any size | [`Client::scan`] |
//! | several keys at once, and conditions | [`Client::transaction`] |
//! | keys that expire with their owner | [`Client::grant_lease`], [`Put::lease`], [`Put::ttl`] |
//! | mutual exclusion | [`Client::lock`], with fencing tokens |
//! | leader election | [`Client::campaign`], [`Client::observe`] |
//! | watching keys for changes | [`Client::watch`] |
//! | discarding old revisions | [`Client::compact`] |
//! | members | [`Client::member_list`], [`Client::change_members`] |
//! | users and roles | [`Client::change_access`], [`Client::access_status`] |
//!
//! Each topic has an example in `client/examples/`. Three more examples explain the client's
//! behaviour: `sessions` (a write is applied once although its response is lost), `deadlines` (what
//! each error means for a write, and how to recover) and `pipelining` (many concurrent requests
//! over few connections).
//!
//! # Where requests go
//!
//! Linearizable reads go to any node, which asks the leader for the read index. A client keeps
//! reading from the same node for as long as that node responds. Writes begin at that node too, which
//! forwards them. After a second, they go to the leader, unless it is much farther away. Stale reads
//! go only to the endpoints that the caller configured, in order, because a stale read returns the
//! state of a specific node.
//!
//! # Limits
//!
//! A client has at most [`CONNECTIONS_MAX`] connections to a node and knows at most
//! [`ENDPOINTS_MAX`] nodes. Each connection carries at most [`CALLS_MAX`] requests at once, and a
//! session has at most 1,024 writes in progress. A scan keeps only one of the node's replies in
//! memory at a time.
//!
//! A watch buffers two batches of events. A node accepts 1,024 watches per connection. For more
//! watches, use more connections ([`Builder::connections`]).

#[doc(hidden)]
pub mod admin;
pub mod audit;
mod builder;
mod client;
mod coordination;
mod error;
#[doc(hidden)]
pub mod hang_up;
#[doc(hidden)]
pub mod kv;
#[doc(hidden)]
pub mod routing;

pub use admin::access::{AccessChange, AccessError, AccessStatus, Permission, Role, User};
pub use admin::member::{MemberChange, MemberEdit, NewMember, Quorum};
pub use admin::status::{Member, MemberStatus, Status};
pub use builder::{BuildError, Builder, CONNECTIONS_MAX, ENDPOINTS_MAX, TIMEOUT_DEFAULT};
pub use client::Client;
pub use coordination::election::{Elected, Election, ElectionError, Leadership, Observer};
pub use coordination::lease::{GrantedLease, Lease, LeaseInfo, LeaseList, LeaseLoss, NewLease, RevokedLease};
pub use coordination::lock::{LOCK_TTL_DEFAULT, Lock, LockError, LockGuard};
pub use error::{Error, Part, Reason};
pub use kv::outcome::{DeleteOutcome, Found, PutOutcome};
pub use kv::scan::{ScanStream, ScanSummary};
pub use kv::watch::{WatchBatch, WatchStream};
pub use pki::CredentialsError;
pub use pki::{CertificateAuthority, NodeConfig, NodeDirectoryError, check_absent, clean_up, describe_holder};
/// Checks receipts, checkpoints and votes, without a cluster.
pub use proof;
pub use protocol::kv::{
    Compare, Condition, Delete, Get, KeyValue, LEASE_TTL_MAX, LEASE_TTL_MIN, Level, NumberCompare, Operation,
    OperationOutcome, PROGRESS_INTERVAL_DEFAULT, PROGRESS_INTERVAL_MIN, Put, Range, Scan, SortBy, Transaction,
    TransactionOutcome, ValueCompare, Watch, WatchEvent,
};
pub use transport::{CALLS_MAX, CredentialPaths, Credentials};
