//! Raises the format in effect (`storage/src/format.rs`, `docs/decisions/0047-formats.md`).
//!
//! Members announce their newest format when they connect, and a peer that does not support
//! [`STATE_FORMAT_SERVED`] is refused. Once a leader has applied an entry of its own term, it knows
//! the format in effect. It then proposes all missing steps as one entry, which is called the
//! *raise*. If the raise is lost, the next leader repeats it.
//!
//! Invariants:
//! - A leader whose state is below [`STATE_FORMAT_SERVED`] proposes nothing but the raise. Writes
//!   wait in its queue, so the rest of the node can assume that format.
//! - The raise carries the cluster time. Otherwise the next leader of a new cluster could grant a
//!   lease at the time zero, which would expire with the first batch that has a time.
//! - The raise of a new cluster also enables access control, so no request is ever served without it
//!   (`docs/decisions/0049-secure-by-default.md`).
//!
//! Caveat: a raise can pass a member that the leader of a new cluster has not heard from, or that
//! was downgraded after its announcement. That member stops when it reaches the raise, without
//! changing anything, and continues once it runs the newer version.

use super::{Driver, Host};
use raft::{Instant, NodeId, Term};
use std::collections::BTreeMap;
use storage::format::STATE_FORMAT_SERVED;
use storage::payload::{AccessChange, AccessRow, Command, User};
use storage::state::ROOT;

/// The formats that this node and its peers support.
#[derive(Debug, Clone)]
pub(super) struct Formats {
    /// The newest format that this node supports.
    own: u32,
    /// The newest format that each peer has announced.
    peers: BTreeMap<NodeId, u32>,
    /// The term and the format in effect when this node last proposed a raise.
    last_proposed: Option<(Term, u32)>,
}

impl Formats {
    pub(super) fn new(own: u32) -> Formats {
        Formats { own, peers: BTreeMap::new(), last_proposed: None }
    }

    /// A peer has announced its newest format.
    pub(super) fn record_peer_format(&mut self, peer: NodeId, format_max: u32) {
        self.peers.insert(peer, format_max);
    }

    /// Returns the newest format that this node and these other members allow. A new cluster has no data for which a
    /// downgrade must stay possible, so it does not wait for the members that have announced nothing.
    fn target(&self, others: impl Iterator<Item = NodeId>, is_new: bool) -> u32 {
        let assumed = if is_new { self.own } else { STATE_FORMAT_SERVED };
        others.map(|id| self.peers.get(&id).copied().unwrap_or(assumed)).fold(self.own, u32::min)
    }
}

/// Enables access control, with the user of the first client certificate as `root`.
fn first_access() -> Command<'static> {
    let root = User { password: None, roles: [ROOT.to_owned()].into() };
    let rows = vec![AccessRow::User(pki::FIRST_USER.to_owned(), Some(root))];
    Command::ChangeAccess(AccessChange { seen: 0, is_on: true, rows })
}

impl<H: Host> Driver<H> {
    /// Whether this node, if it is the leader, must apply a raise before it proposes anything else.
    pub(super) fn awaits_raise(&self) -> bool {
        self.facts.format < STATE_FORMAT_SERVED
    }

    /// Proposes the raise, if this node is the leader and the members allow a newer format.
    pub(super) fn raise_format(&mut self, now: Instant) {
        let status = self.node.status();
        let (term, in_effect) = (status.term, self.facts.format);
        // Only a leader that has applied an entry of its own term knows the time.
        if self.clock.time_ms().is_none() || self.formats.last_proposed == Some((term, in_effect)) {
            return;
        }
        let members = status.membership.members().chain(status.membership_committed.members());
        let target = self.formats.target(members.filter(|id| *id != status.id), self.facts.is_new);
        if target <= in_effect {
            return;
        }
        let is_guarded = self.facts.is_new && !self.settings.all_admit_anonymous();
        let position = self.propose_entry(now, |driver| {
            for to in in_effect + 1..=target {
                driver.proposals.collect_internal(&Command::RaiseFormat { to }, false, Box::new(|_| {}));
            }
            if is_guarded {
                driver.proposals.collect_internal(&first_access(), false, Box::new(|_| {}));
            }
            driver.propose_batch(now);
        });
        if position.is_some() {
            if self.facts.is_new && !is_guarded {
                tracing::warn!(
                    "the new cluster has no access control, because its nodes admit clients without credentials; \
                     every client may do everything until you run `raftkv-cli auth enable --become-root`"
                );
            }
            self.formats.last_proposed = Some((term, in_effect));
        }
    }
}
