//! Operators' requests: membership changes and leadership transfers.

use crate::cluster::members::Members;
use crate::cluster::moves::Addresses;
use crate::consensus::driver::{
    ChangeRefusal, ChangeReport, ChangeRequest, ChangeWaiter, Input, MemberEdit, NewMember, Quorum, TransferRefusal,
    TransferWaiter,
};
use crate::serving::refusal::Refusal;
use crate::serving::requests::{Refused, error, not_leader};
use crate::serving::service::Answer;
use protocol::Response;
use protocol::proto::client as wire;
use raft::NodeId;
use std::sync::Arc;
use wire::ErrorCode;
use wire::member_edit::Kind;

/// The driver's input for a membership change. Returns `None` if it has refused an invalid request.
pub(crate) fn change_input(
    request: wire::MemberChangeRequest,
    members: Arc<Members>,
    answer: impl Answer,
) -> Option<Input> {
    let changes = match request.edits.into_iter().map(edit).collect::<Result<_, _>>() {
        Ok(changes) => changes,
        Err(refused) => {
            answer.refuse(refused);
            return None;
        }
    };
    let waiter: ChangeWaiter = Box::new(move |result| {
        answer.send(match result {
            Ok(report) => Response::MemberChange(reply(report, None)),
            Err(ChangeRefusal::Unsafe { report, reason }) => Response::MemberChange(reply(*report, Some(reason))),
            Err(refusal) => Response::Error(*change_refused(&refusal, &members)),
        });
    });
    Some(Input::ChangeMembership(ChangeRequest { changes, dry_run: request.dry_run, waiter }))
}

/// The driver's input for a leadership transfer.
pub(crate) fn transfer_input(
    request: &wire::LeaderTransferRequest,
    members: Arc<Members>,
    answer: impl Answer,
) -> Input {
    let target = (request.target != 0).then_some(NodeId(request.target));
    let waiter: TransferWaiter = Box::new(move |result| {
        answer.send(match result {
            Ok(leader) => Response::LeaderTransfer(wire::LeaderTransferReply { leader: leader.0 }),
            Err(TransferRefusal::LeadsAlready) => {
                Response::LeaderTransfer(wire::LeaderTransferReply { leader: members.own().0 })
            }
            Err(refusal) => Response::Error(*transfer_refused(&refusal, &members)),
        });
    });
    Input::TransferLeadership { target, waiter }
}

fn edit(edit: wire::MemberEdit) -> Result<MemberEdit, Refused> {
    match edit.kind {
        Some(Kind::Add(add)) => Ok(MemberEdit::Add(NewMember {
            id: None,
            name: add.name,
            peer_address: add.peer_address,
            client_address: add.client_address,
            http_address: add.http_address,
        })),
        Some(Kind::Promote(id)) => Ok(MemberEdit::Promote(NodeId(id))),
        Some(Kind::Demote(id)) => Ok(MemberEdit::Demote(NodeId(id))),
        Some(Kind::Remove(id)) => Ok(MemberEdit::Remove(NodeId(id))),
        Some(Kind::Update(update)) => Ok(MemberEdit::Update {
            node: NodeId(update.id),
            to: Addresses { client: update.client_address, peer: update.peer_address },
            is_reachable: update.reachable,
        }),
        None => Err(error(ErrorCode::Invalid, "this node does not support a part of the change")),
    }
}

fn reply(report: ChangeReport, unsafe_reason: Option<String>) -> wire::MemberChangeReply {
    wire::MemberChangeReply {
        before: Some(quorum(report.before)),
        after: Some(quorum(report.after)),
        index: report.index.map_or(0, |index| index.0),
        added: raw_ids(&report.added),
        unsafe_reason,
    }
}

fn quorum(quorum: Quorum) -> wire::Quorum {
    wire::Quorum {
        voters: raw_ids(&quorum.voters),
        learners: raw_ids(&quorum.learners),
        needed: u32::try_from(quorum.needed).expect("a group has a handful of members"),
        reachable: raw_ids(&quorum.reachable),
    }
}

fn raw_ids(ids: &[NodeId]) -> Vec<u64> {
    ids.iter().map(|id| id.0).collect()
}

/// The error for a client whose change was not made.
#[must_use]
pub fn change_refused(refusal: &ChangeRefusal, members: &Members) -> Refused {
    match refusal {
        ChangeRefusal::NotLeader { leader } => not_leader(*leader, &members.view().members),
        // These may succeed a moment later, so the client retries until its deadline.
        ChangeRefusal::Busy(_) | ChangeRefusal::Lagging { .. } => error(ErrorCode::Unavailable, refusal.to_string()),
        ChangeRefusal::Stopping => Refusal::Stopping.into_wire(),
        ChangeRefusal::Invalid(_) | ChangeRefusal::Unsafe { .. } => error(ErrorCode::Invalid, refusal.to_string()),
        ChangeRefusal::OutcomeUnknown => error(ErrorCode::OutcomeUnknown, refusal.to_string()),
    }
}

fn transfer_refused(refusal: &TransferRefusal, members: &Members) -> Refused {
    match refusal {
        TransferRefusal::NotLeader { leader } => not_leader(*leader, &members.view().members),
        TransferRefusal::LeadsAlready
        | TransferRefusal::NotAVoter { .. }
        | TransferRefusal::UnderRepair { .. }
        | TransferRefusal::NobodyElse => error(ErrorCode::Invalid, refusal.to_string()),
        TransferRefusal::Silent { .. } | TransferRefusal::TimedOut { .. } | TransferRefusal::WentElsewhere { .. } => {
            error(ErrorCode::NotHandedOver, refusal.to_string())
        }
        TransferRefusal::Stopping => Refusal::Stopping.into_wire(),
        TransferRefusal::NoLeader => error(ErrorCode::Unavailable, refusal.to_string()),
    }
}
