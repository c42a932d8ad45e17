//! Checks the responses about leases and users, which change without a new revision.

use crate::model::Model;
use bytes::Bytes;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::collections::BTreeMap;
use storage::payload::KeyRange;
use wire::access_change_request::Change;

/// The prefix of the bearer tokens.
pub(crate) const TOKENS: &str = ".raftkv/tokens/";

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
                let mut expected = leases.range(asked.after + 1..).map(summary);
                let page = expected.by_ref().take(usize::try_from(asked.limit).expect("the limit is small"));
                page.eq(reply.leases.iter().map(|it| (it.id, it.key_count))) && reply.more == expected.next().is_some()
            }
            (Request::AccessShow(_), Response::AccessShow(reply)) => reply.access_revision == access_revision,
            (_, _) => false,
        }
    })
}

/// Returns a token that has outlived its user, although it existed at revision `known`, before the request
/// to delete that user.
pub(super) fn surviving_token(model: &Model, known: u64, request: &Request, response: &Response) -> Option<Bytes> {
    let (Request::AccessChange(request), Response::AccessChange(reply)) = (request, response) else { return None };
    let Some(Change::DeleteUser(user)) = &request.change else { return None };
    let revision = reply.header.filter(|header| header.index > 0)?.revision;
    let tokens = model.range(KeyRange { start: TOKENS.as_bytes(), end: Some(b".raftkv/tokens0") }, revision);
    tokens.into_iter().find(|kv| kv.mod_revision <= known && kv.value == token_row(user)).map(|kv| kv.key)
}

/// The stored form of a bearer token for `user`.
pub(crate) fn token_row(user: &str) -> String {
    format!(r#"{{"name":"{user}","created_by":"simulator","expires":0,"sha256":""}}"#)
}
