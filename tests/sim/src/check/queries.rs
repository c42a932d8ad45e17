//! Checks the responses about leases and users, which change without a new revision.

use crate::model::Model;
use bytes::Bytes;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use raft::LogIndex;
use std::collections::BTreeMap;
use wire::access_change_request::Change;

/// Whether the request reads leases or users.
pub(super) fn is_query(request: &Request) -> bool {
    matches!(request, Request::LeaseShow(_) | Request::LeaseList(_) | Request::AccessShow(_))
}

/// Whether the response describes the state after at least `commands` commands.
pub(super) fn is_current(model: &Model, commands: usize, request: &Request, response: &Response) -> bool {
    let no_leases = BTreeMap::new();
    let states = model.done.iter().map(|done| (&*done.leases, done.access_revision));
    std::iter::once((&no_leases, 0)).chain(states).skip(commands).any(|(leases, access_revision)| {
        let summary = |(id, keys): (&u64, &Vec<Bytes>)| (*id, keys.len() as u64);
        match (request, response) {
            (Request::LeaseShow(asked), Response::LeaseShow(reply)) => {
                let found = reply.lease.map(|lease| (lease.id, lease.key_count));
                found == leases.get_key_value(&asked.id).map(summary)
                    && (!asked.keys || leases[&asked.id] == reply.keys)
            }
            (Request::LeaseList(asked), Response::LeaseList(reply)) => {
                // With access control, a user does not see the leases of keys that it may not read.
                let shown: Vec<_> = reply.leases.iter().map(|it| (it.id, it.key_count)).collect();
                let may_be_hidden = |lease: &(u64, u64)| access_revision > 0 && lease.1 > 0 && !shown.contains(lease);
                let all = || leases.range(asked.after + 1..).map(summary);
                let mut visible = all().filter(|lease| !may_be_hidden(lease));
                let page = visible.by_ref().take(usize::try_from(asked.limit).expect("the limit is small"));
                let has_more = all().any(|lease| Some(&lease) > shown.last());
                page.eq(shown.iter().copied()) && if reply.more { has_more } else { visible.next().is_none() }
            }
            (Request::AccessShow(_), Response::AccessShow(reply)) => reply.access_revision == access_revision,
            (_, _) => false,
        }
    })
}

/// Returns a token that has outlived its user, although it existed after `commands` commands, before the request
/// to delete that user.
pub(super) fn surviving_token(
    model: &Model,
    commands: usize,
    request: &Request,
    response: &Response,
) -> Option<String> {
    let (Request::AccessChange(request), Response::AccessChange(reply)) = (request, response) else { return None };
    let Some(Change::DeleteUser(user)) = &request.change else { return None };
    let before = &model.done[..commands].last()?.records;
    let after = &model.done_at(LogIndex(reply.header?.index)).last()?.records;
    let survives = |(name, value): &(&String, &Bytes)| **value == token_row(user) && after.contains_key(*name);
    before.iter().find(survives).map(|(name, _)| name.clone())
}

/// The stored form of a bearer token for `user`.
pub(crate) fn token_row(user: &str) -> String {
    format!(r#"{{"name":"{user}","created_by":"simulator","expires":0,"sha256":""}}"#)
}
