//! The rules that the gate decides, tested on one node whose cluster is scripted.

mod accounting;
mod credentials;
mod currency;
mod node;

use protocol::Request;
use protocol::proto::client::{self as wire, ErrorCode};
use raftkv_replica::gate::{Api, Caller, Principal};
use raftkv_replica::serving::refusal::Refusal;

const APIS: [Api; 6] = [Api::Native, Api::Maintenance, Api::Forwarded, Api::Http, Api::Grpc, Api::EtcdJson];

fn caller(principal: Principal, api: Api) -> Caller {
    Caller::new(principal, api)
}

fn user(name: &str, api: Api) -> Caller {
    caller(Principal::User(name.into()), api)
}

fn put() -> Request {
    Request::Put(wire::PutRequest { key: "key".into(), ..Default::default() })
}

fn get() -> wire::GetRequest {
    wire::GetRequest { key: "key".into(), ..Default::default() }
}

fn code<T>(outcome: Result<T, Refusal>) -> Option<ErrorCode> {
    outcome.err().map(|refusal| refusal.code())
}
