//! Raises the format in effect (`storage/src/format.rs`) once every member supports
//! the next format.
//!
//! Members announce the formats that they support when they connect. The leader proposes to raise
//! the format once every member of both the effective and the committed membership, learners
//! included, has announced support. This proposal is called the *raise*. If the raise is lost, the
//! next leader repeats it. A leader writes the new format only after it has *applied* the raise.
//! The raise is then committed, so every node that can win an election has the raise in its log,
//! ahead of any entry in the new format. Until the leader has applied the raise, a request that
//! needs the new format is rejected before it enters the log. The error names the members that
//! block the raise.
//!
//! Caveat: a member may be restarted with an older version after it has announced support and
//! before the raise is committed. That member then stops when it reaches the raise in its log,
//! without changing anything, and continues once it runs the newer version.

use super::{Driver, Host};
use raft::{Instant, NodeId, Role, Term};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use storage::format::{FORMAT_WITH_TIME, FORMAT_WITH_TRANSACTIONS, STATE_FORMAT_OLDEST};
use storage::payload::Command;

/// The formats that this node and its peers support.
#[derive(Debug, Clone)]
pub(super) struct Formats {
    /// The newest format that this node supports.
    own: u32,
    /// The format in effect, as applied.
    pub(super) in_effect: u32,
    /// The newest format that each peer has announced.
    peers: BTreeMap<NodeId, u32>,
    /// The last raise that this node proposed, and its term.
    last_proposed: Option<(u32, Term)>,
}

impl Formats {
    pub(super) fn new(own: u32, in_effect: u32) -> Formats {
        Formats { own, in_effect, peers: BTreeMap::new(), last_proposed: None }
    }

    /// A peer has announced its newest format. A peer that announces none supports the oldest.
    pub(super) fn record_peer_format(&mut self, peer: NodeId, format_max: u32) {
        self.peers.insert(peer, format_max.max(STATE_FORMAT_OLDEST));
    }

    fn is_supported_by(&self, id: NodeId, format: u32) -> bool {
        self.peers.get(&id).is_some_and(|known| *known >= format)
    }
}

/// A command needs a format that is not in effect yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FormatPending {
    /// The format that the command needs.
    pub needed: u32,
    /// The format in effect.
    pub in_effect: u32,
    /// The members that block the raise, ordered by ID. Empty while the format is being raised.
    pub holders: Vec<FormatHolder>,
}

/// A member that is not known to support a format.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FormatHolder {
    /// The member.
    pub node: NodeId,
    /// The newest format that it has announced. `None` if it has not connected yet.
    pub knows: Option<u32>,
}

impl fmt::Display for FormatPending {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let FormatPending { needed, in_effect, holders } = self;
        write!(
            f,
            "this request needs format {needed} of the log and the state, but the cluster is at format {in_effect}"
        )?;
        if holders.is_empty() {
            return write!(f, "; every member supports the new format, so it will take effect shortly; try again");
        }
        write!(f, ", because not every member is known to support the new format: ")?;
        for (position, holder) in holders.iter().enumerate() {
            let separator = if position == 0 { "" } else { ", " };
            match holder.knows {
                Some(knows) => write!(f, "{separator}node {} supports format {knows}", holder.node)?,
                None => write!(f, "{separator}node {} has not responded", holder.node)?,
            }
        }
        write!(f, "; make sure that these nodes are running the new version without `node.format_max`, and try again")
    }
}

impl<H: Host> Driver<H> {
    /// The time for the next batch, if the format in effect has one and this node knows it.
    pub(super) fn batch_time(&mut self, now: Instant) -> Option<u64> {
        self.clock.advance(now);
        // A leader that does not know the time yet does not know the format in effect either.
        let time_ms = self.clock.time_ms()?;
        if self.formats.in_effect < FORMAT_WITH_TIME {
            return None;
        }
        Some(if self.formats.in_effect < FORMAT_WITH_TRANSACTIONS { self.host.wall_clock_ms() } else { time_ms })
    }

    /// Whether a command that needs this format may be written.
    pub(super) fn check_format(&self, needed: u32) -> Result<(), FormatPending> {
        let in_effect = self.formats.in_effect;
        if needed <= in_effect {
            return Ok(());
        }
        let status = self.node.status();
        let members: BTreeSet<NodeId> =
            status.membership.members().chain(status.membership_committed.members()).collect();
        let knows =
            |node| if node == status.id { Some(self.formats.own) } else { self.formats.peers.get(&node).copied() };
        let holders = members.into_iter().map(|node| FormatHolder { node, knows: knows(node) });
        let holders = holders.filter(|holder| holder.knows.is_none_or(|knows| knows < needed)).collect();
        Err(FormatPending { needed, in_effect, holders })
    }

    /// Proposes the next format if every member supports it.
    pub(super) fn raise_format(&mut self, now: Instant) {
        let status = self.node.status();
        let next = self.formats.in_effect + 1;
        if status.role != Role::Leader
            || next > self.formats.own
            || self.formats.last_proposed == Some((next, status.term))
        {
            return;
        }
        let knows = |id: NodeId| id == status.id || self.formats.is_supported_by(id, next);
        let all_know = [status.membership, status.membership_committed].iter().all(|it| it.members().all(knows));
        if !all_know {
            return;
        }
        let term = status.term;
        if self.propose_internal(now, &Command::RaiseFormat { to: next }).is_some() {
            self.formats.last_proposed = Some((next, term));
        }
    }
}
