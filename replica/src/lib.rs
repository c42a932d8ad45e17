//! One node of raftkv, deterministic: what it decides and what clients' requests mean, without
//! threads, sockets or clocks of its own.
//!
//! Time and randomness come in as arguments, and all I/O goes through traits: the server (`raftkv`)
//! implements them with threads and sockets, the simulator with queues in virtual time. Both run
//! this same code, as `quinn` and its tests both run `quinn-proto`.
//!
//! | module | what it does |
//! |---|---|
//! | [`service`] | handles client requests of all protocols |
//! | [`forwarding`] | sends requests on to the leader, and repeats them when that is safe |
//! | [`access`], [`login`] | who sends a request, and whether they may |
//! | [`requests`] | what each request means, and how its outcome reads on the wire |
//! | [`driver`] | owns the protocol state: feeds the Raft core, and has done what it asks for |
//! | [`log_worker`], [`apply_worker`] | one write to the log, one run of entries applied |
//! | [`recovery`], [`amnesia`], [`marker`], [`peers`] | preparing the disk at the start |
//! | [`incarnation`] | recognizes a member that was installed again |
//! | [`shutdown`], [`shutdown_note`] | the order of a graceful shutdown, and its record on disk |
//! | [`members`], [`directory`], [`address`] | who the members are, and where they are reached |
//! | [`shared_state`], [`watch`] | what readers and watchers see of the state |
//! | [`error`], [`failure`], [`exit`] | why a node does not start, or stops |

#![forbid(unsafe_code)]

pub mod access;
pub mod address;
pub mod amnesia;
pub mod apply_worker;
pub mod directory;
pub mod driver;
pub mod error;
pub mod exit;
pub mod failure;
pub mod forwarding;
pub mod incarnation;
pub mod log_worker;
pub mod login;
pub mod marker;
pub mod members;
pub mod moves;
pub mod peers;
pub mod recovery;
pub mod requests;
pub mod service;
pub mod shared_state;
pub mod shutdown;
pub mod shutdown_note;
pub mod watch;
