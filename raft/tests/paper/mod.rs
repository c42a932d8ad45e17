//! The rules of Raft, with one test for each, named after the rule and citing its source: the paper
//! (Ongaro and Ousterhout, "In Search of an Understandable Consensus Algorithm", extended version)
//! and the thesis (Ongaro, "Consensus: Bridging Theory and Practice"). There is one module for
//! each section.

#![allow(clippy::wildcard_enum_match_arm, reason = "tests look for one kind of message among many")]

mod elections;
mod leadership;
mod limits;
mod membership;
mod reads;
mod replication;
mod shortcuts;
mod snapshots;

use crate::common::rig::{HEARTBEAT, Rig, TIMEOUT, entries, position};
use raftkv_raft::{
    AppendOutcome, Body, DropReason, EntryKind, Event, HardState, Instant, LogIndex, LogRange, Membership, Message,
    NodeId, Persist, ProposeError, ReadReady, Role, Term,
};
use std::panic::{AssertUnwindSafe, catch_unwind};

fn hard_state(term: u64, vote: Option<u64>) -> HardState {
    HardState { term: Term(term), vote: vote.map(NodeId) }
}

fn range(first: u64, last: u64) -> LogRange {
    LogRange { first: LogIndex(first), last: LogIndex(last) }
}

fn vote(last: (u64, u64)) -> Body {
    Body::Vote { last: position(last.0, last.1), transfer: false }
}
