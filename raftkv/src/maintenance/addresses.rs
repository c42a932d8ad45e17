//! Commits the addresses that `raftkv readdress` has recorded ([`replica::cluster::moves`]).

use crate::clock::Freshness;
use crate::node::blocking::blocking;
use crate::service::executor::Executor;
use protocol::Request;
use protocol::proto::client as wire;
use raft::NodeId;
use replica::cluster::members::Members;
use replica::cluster::moves::MovesNote;
use replica::serving::access::Permissions;
use std::sync::Arc;
use std::time::Duration;
use transport::PeerLinks;

const INTERVAL: Duration = Duration::from_millis(500);

/// Runs until no address change is pending.
pub(super) async fn commit_moves(
    executor: Arc<Executor>,
    freshness: Arc<Freshness>,
    note: MovesNote,
    links: Arc<PeerLinks>,
) {
    let members = executor.members();
    let mut noted = None;
    while noted.as_ref().is_none_or(|noted: &Vec<_>| !noted.is_empty()) {
        tokio::time::sleep(INTERVAL).await;
        if freshness.age().is_some_and(|age| age < INTERVAL) {
            members.forget_moves_of_strangers();
        }
        let moves = members.moves();
        if noted.as_ref() != Some(&moves.open) {
            let note = note.clone();
            noted = blocking(move || note.write(&moves.open).map(|()| moves.open).ok()).await;
        }
        // An established link proves that the address works, so a typo on one node does not spread.
        let reached = moves.overridden.into_iter().filter(|id| *id == members.own() || links.is_connected(*id));
        let edits: Vec<wire::MemberEdit> = reached.filter_map(|id| edit(members, id)).collect();
        if executor.leads() && !edits.is_empty() {
            let change = Request::MemberChange(wire::MemberChangeRequest { edits, dry_run: false });
            let outcome = executor.call_own(Permissions::of_node(), change).await;
            tracing::debug!(?outcome, "new addresses were proposed");
        }
    }
}

fn edit(members: &Members, id: NodeId) -> Option<wire::MemberEdit> {
    let wire::Member { id, peer_address, client_address, .. } = members.view().members.get(&id)?.clone();
    let update = wire::MemberAddresses { id, peer_address, client_address, reachable: true };
    Some(wire::MemberEdit { kind: Some(wire::member_edit::Kind::Update(update)) })
}
