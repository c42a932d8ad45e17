//! A store with etcd's API, used over gRPC: a real etcd with one member, or raftkv.

use super::DEADLINE;
use super::answer::{Answer, Coming, Done, Event, Found, Kind, Pair};
use super::operation::{Compare, Delete, Operation, Put, Range, Read, Relation, Step, Target, Transaction, Watch};
use crate::common::https;
use crate::common::{Cluster, TestNode, tool};
use bytes::Bytes;
use etcd_api::etcdserverpb as wire;
use etcd_api::mvccpb;
use etcd_api::mvccpb::event::EventType;
use harness::Process;
use std::path::Path;
use std::process::Command;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio_stream::StreamExt;
use tonic::Code;
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic_prost::ProstCodec;
use wire::watch_request::RequestUnion;

pub struct Etcd {
    /// `None` if another part of the test started the process.
    _process: Option<Process>,
    pub channel: Channel,
    /// The endpoint, for use by other clients.
    pub endpoint: String,
    /// The code and message of the last error.
    pub refusal: Mutex<Option<(Code, String)>>,
}

impl Etcd {
    pub async fn start(folder: &Path) -> Etcd {
        let members = harness::node::free_addresses(1).unwrap();
        let process = harness::etcd::start(Command::new(tool("etcd", "etcd")), folder, &members, 0).unwrap();
        let endpoint = format!("http://{}", members[0]);
        let channel = Endpoint::from_shared(endpoint.clone()).unwrap().connect_lazy();
        let etcd = Etcd { _process: Some(process), channel, endpoint, refusal: Mutex::default() };
        etcd.wait_for_leader(Instant::now() + DEADLINE).await;
        etcd
    }

    /// Connects to the etcd API of a raftkv node.
    pub async fn connect_to_raftkv(cluster: &Cluster, node: &TestNode) -> Etcd {
        let channel = https::grpc(cluster, node, true).await;
        let endpoint = format!("https://{}", node.config.node.listen_api.unwrap());
        Etcd { _process: None, channel, endpoint, refusal: Mutex::default() }
    }

    async fn wait_for_leader(&self, deadline: Instant) {
        loop {
            let status: Result<wire::StatusResponse, _> =
                self.call("/etcdserverpb.Maintenance/Status", wire::StatusRequest {}).await;
            match status {
                Ok(status) if status.leader != 0 => return,
                Ok(_) | Err(_) => assert!(Instant::now() < deadline, "etcd has no leader"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    pub async fn version(&self) -> String {
        let status: Result<wire::StatusResponse, _> =
            self.call("/etcdserverpb.Maintenance/Status", wire::StatusRequest {}).await;
        status.unwrap().version
    }

    /// Sends a request about alarms, and returns the kinds of the alarms in the response.
    pub async fn alarm(&self, action: wire::alarm_request::AlarmAction, alarm: wire::AlarmType) -> Vec<i32> {
        let request = wire::AlarmRequest { action: action.into(), member_id: 1, alarm: alarm.into() };
        let response: wire::AlarmResponse = self.call("/etcdserverpb.Maintenance/Alarm", request).await.unwrap();
        response.alarms.iter().map(|member| member.alarm).collect()
    }

    /// Runs an operation. `newest` is the store's newest revision.
    pub async fn run(&self, operation: &Operation, newest: u64) -> Answer {
        match self.attempt(operation, newest).await {
            Ok(answer) => answer,
            Err(status) => {
                *self.refusal.lock().unwrap() = Some((status.code(), status.message().to_owned()));
                Answer::Error(kind(&status))
            }
        }
    }

    async fn attempt(&self, operation: &Operation, newest: u64) -> Result<Answer, tonic::Status> {
        Ok(match operation {
            Operation::Put(request) => {
                let answer: wire::PutResponse = self.call("/etcdserverpb.KV/Put", put(request)).await?;
                done(answer.header, put_done(answer))
            }
            Operation::Delete(request) => {
                let answer: wire::DeleteRangeResponse =
                    self.call("/etcdserverpb.KV/DeleteRange", delete(request)).await?;
                done(answer.header, delete_done(answer))
            }
            Operation::Read(request) => {
                let answer: wire::RangeResponse = self.call("/etcdserverpb.KV/Range", read(request)).await?;
                done(answer.header, Done::Read(found(answer)))
            }
            Operation::Transaction(request) => {
                let answer: wire::TxnResponse = self.call("/etcdserverpb.KV/Txn", transaction(request)).await?;
                done(answer.header, transaction_done(answer))
            }
            Operation::Compact(revision) => {
                let request = wire::CompactionRequest { revision: signed(*revision), physical: false };
                let _: wire::CompactionResponse = self.call("/etcdserverpb.KV/Compact", request).await?;
                Answer::Compacted
            }
            Operation::Grant { id, seconds } => {
                let request = wire::LeaseGrantRequest { ttl: signed(*seconds), id: signed(*id) };
                let answer: wire::LeaseGrantResponse = self.call("/etcdserverpb.Lease/LeaseGrant", request).await?;
                Answer::Granted(unsigned(answer.ttl))
            }
            Operation::KeepAlive(id) => self.keep_alive(*id).await?,
            Operation::Revoke(id) => {
                let request = wire::LeaseRevokeRequest { id: signed(*id) };
                let answer: wire::LeaseRevokeResponse = self.call("/etcdserverpb.Lease/LeaseRevoke", request).await?;
                Answer::Revoked { revision: revision(answer.header) }
            }
            Operation::Show(id) => {
                let request = wire::LeaseTimeToLiveRequest { id: signed(*id), keys: true };
                let answer: wire::LeaseTimeToLiveResponse =
                    self.call("/etcdserverpb.Lease/LeaseTimeToLive", request).await?;
                if answer.ttl < 0 {
                    return Ok(Answer::Error(Kind::LeaseUnknown));
                }
                let mut keys = answer.keys;
                keys.sort();
                let (granted, remaining) = (unsigned(answer.granted_ttl), unsigned(answer.ttl));
                Answer::Lease { granted_seconds: granted, remaining_seconds: remaining, keys }
            }
            Operation::Leases => {
                let answer: wire::LeaseLeasesResponse =
                    self.call("/etcdserverpb.Lease/LeaseLeases", wire::LeaseLeasesRequest {}).await?;
                let mut leases: Vec<u64> = answer.leases.iter().map(|lease| unsigned(lease.id)).collect();
                leases.sort_unstable();
                Answer::Leases(leases)
            }
            Operation::Watch(request) => self.watch(request, newest).await?,
            Operation::Open(_) | Operation::Close(_) => unreachable!("no single request"),
        })
    }

    /// etcd renews leases over a stream. Each renewal here uses its own stream.
    async fn keep_alive(&self, id: u64) -> Result<Answer, tonic::Status> {
        let request = tokio_stream::iter([wire::LeaseKeepAliveRequest { id: signed(id) }]);
        let mut answers = self.stream("/etcdserverpb.Lease/LeaseKeepAlive", request).await?;
        let answer: wire::LeaseKeepAliveResponse = answers.next().await.expect("there is an answer")?;
        assert_eq!(unsigned(answer.id), id);
        Ok(if answer.ttl == 0 { Answer::Error(Kind::LeaseUnknown) } else { Answer::KeptAlive(unsigned(answer.ttl)) })
    }

    /// Watches all events and filters them here. Every revision has an event then, so it is clear
    /// when the latest revision has arrived.
    async fn watch(&self, watch: &Watch, newest: u64) -> Result<Answer, tonic::Status> {
        let all = wire::WatchCreateRequest {
            key: Bytes::from_static(b"\0"),
            range_end: Bytes::from_static(b"\0"),
            start_revision: signed(watch.from),
            prev_kv: true,
            ..wire::WatchCreateRequest::default()
        };
        // The stream stays open as long as its sending half exists.
        let (_requests, mut answers) = self.begin_watch(all).await?;
        let mut events = Vec::new();
        while events.last().is_none_or(|last: &Event| last.pair.mod_revision < newest) {
            match watched(answers.next().await)? {
                Ok(more) => events.extend(more),
                Err(kind) => return Ok(Answer::Error(kind)),
            }
        }
        events.retain(|event| {
            let range = &watch.range;
            let key = &event.pair.key;
            let inside = *key >= range.start && range.end.as_ref().is_none_or(|end| key < end);
            inside && !(if event.deleted { watch.no_deletes } else { watch.no_puts })
        });
        for event in &mut events {
            event.previous = event.previous.take().filter(|_| watch.previous);
        }
        Ok(Answer::Events(events))
    }

    /// Adds the previous values that etcd has left out of the first events of a watch.
    ///
    /// etcd starts a watch before it records the option `prev_kv` (`recvLoop` in `v3rpc/watch.go`),
    /// so the events that it finds in between have no previous values. This function makes the
    /// lookup that etcd has skipped. It must not be used on raftkv, whose events are under test.
    pub async fn add_missing_previous(&self, watch: &Watch, events: &mut [Event]) {
        let is_missing = |event: &&mut Event| watch.previous && event.previous.is_none() && event.pair.version != 1;
        for event in events.iter_mut().filter(is_missing) {
            let (key, revision) = (event.pair.key.clone(), signed(event.pair.mod_revision - 1));
            let request = wire::RangeRequest { key, revision, ..wire::RangeRequest::default() };
            match self.call::<_, wire::RangeResponse>("/etcdserverpb.KV/Range", request).await {
                Ok(answer) => event.previous = answer.kvs.into_iter().next().map(pair),
                Err(status) => assert_eq!(kind(&status), Kind::Compacted),
            }
        }
    }

    /// Opens a watch that stays open. Here etcd itself filters the events.
    pub async fn open(&self, watch: &Watch) -> Coming {
        let (key, range_end) = bounds(&watch.range);
        // 0 filters out puts, 1 filters out deletes.
        let filters = [watch.no_puts.then_some(0), watch.no_deletes.then_some(1)];
        let (requests, mut answers) = self
            .begin_watch(wire::WatchCreateRequest {
                key,
                range_end,
                start_revision: signed(watch.from),
                filters: filters.into_iter().flatten().collect(),
                prev_kv: watch.previous,
                ..wire::WatchCreateRequest::default()
            })
            .await
            .unwrap();
        let (events, coming) = tokio::sync::mpsc::unbounded_channel();
        tokio::spawn(async move {
            // The stream stays open as long as its sending half exists.
            let _requests = requests;
            loop {
                let answer = tokio::select! {
                    () = events.closed() => return,
                    answer = answers.next() => watched(answer).unwrap(),
                };
                let has_ended = answer.is_err();
                // This fails if nobody waits for the events any more.
                let _ = events.send(answer);
                if has_ended {
                    return;
                }
            }
        });
        coming
    }

    /// Creates a watch and waits until etcd confirms it.
    async fn begin_watch(&self, create: wire::WatchCreateRequest) -> Result<(Requests, Watched), tonic::Status> {
        let (requests, outgoing) = tokio::sync::mpsc::channel(1);
        requests
            .send(wire::WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) })
            .await
            .expect("the receiver is here");
        let outgoing = tokio_stream::wrappers::ReceiverStream::new(outgoing);
        let mut answers: Watched = self.stream("/etcdserverpb.Watch/Watch", outgoing).await?;
        let first = tokio::time::timeout(DEADLINE, answers.next()).await;
        let first = first.expect("etcd answers").expect("the stream goes on")?;
        assert!(first.created && first.events.is_empty(), "no watch was created: {first:?}");
        Ok((requests, answers))
    }

    async fn stream<Q, A>(
        &self,
        name: &'static str,
        requests: impl tokio_stream::Stream<Item = Q> + Send + 'static,
    ) -> Result<tonic::Streaming<A>, tonic::Status>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        let mut grpc = self.grpc().await?;
        let path = Uri::from_static(name).into_parts().path_and_query.expect("a method's name is a path");
        let answers = grpc.streaming(tonic::Request::new(requests), path, ProstCodec::<Q, A>::default()).await;
        Ok(answers?.into_inner())
    }

    async fn grpc(&self) -> Result<Grpc<Channel>, tonic::Status> {
        let mut grpc = Grpc::new(self.channel.clone());
        grpc.ready().await.map_err(|error| tonic::Status::unavailable(error.to_string()))?;
        Ok(grpc)
    }

    async fn call<Q, A>(&self, name: &'static str, request: Q) -> Result<A, tonic::Status>
    where
        Q: prost::Message + Send + Sync + 'static,
        A: prost::Message + Default + Send + Sync + 'static,
    {
        let mut grpc = self.grpc().await?;
        let path = Uri::from_static(name).into_parts().path_and_query.expect("a method's name is a path");
        let answer = grpc.unary(tonic::Request::new(request), path, ProstCodec::<Q, A>::default()).await;
        Ok(answer?.into_inner())
    }
}

type Requests = tokio::sync::mpsc::Sender<wire::WatchRequest>;
type Watched = tonic::Streaming<wire::WatchResponse>;

/// Returns the events of a response, or the reason why the watch was canceled.
fn watched(
    answer: Option<Result<wire::WatchResponse, tonic::Status>>,
) -> Result<Result<Vec<Event>, Kind>, tonic::Status> {
    let answer = answer.expect("the stream goes on")?;
    if answer.canceled {
        assert!(answer.compact_revision > 0, "etcd ended the watch: {answer:?}");
        return Ok(Err(Kind::Compacted));
    }
    Ok(Ok(answer.events.into_iter().map(event).collect()))
}

fn signed(number: u64) -> i64 {
    i64::try_from(number).expect("small numbers")
}

fn unsigned(number: i64) -> u64 {
    u64::try_from(number).expect("numbers of etcd are not negative")
}

fn revision(header: Option<wire::ResponseHeader>) -> u64 {
    unsigned(header.expect("etcd answers with a header").revision)
}

fn done(header: Option<wire::ResponseHeader>, done: Done) -> Answer {
    Answer::Done { revision: revision(header), done }
}

fn kind(status: &tonic::Status) -> Kind {
    let message = status.message();
    let known = [
        ("required revision has been compacted", Kind::Compacted),
        ("required revision is a future revision", Kind::FutureRevision),
        ("requested lease not found", Kind::LeaseUnknown),
        ("lease already exists", Kind::LeaseExists),
        ("database space exceeded", Kind::NoSpace),
        ("corrupt cluster", Kind::Corrupt),
        ("key not found", Kind::KeyUnknown),
        ("duplicate key given in txn request", Kind::DuplicateKey),
        ("too large lease TTL", Kind::Invalid),
        ("value is provided", Kind::Invalid),
        ("lease is provided", Kind::Invalid),
    ];
    known.iter().find(|(words, _)| message.contains(words)).unwrap_or_else(|| panic!("etcd says: {status:?}")).1
}

fn pair(kv: mvccpb::KeyValue) -> Pair {
    Pair {
        key: kv.key,
        value: kv.value,
        create_revision: unsigned(kv.create_revision),
        mod_revision: unsigned(kv.mod_revision),
        version: unsigned(kv.version),
        lease: unsigned(kv.lease),
    }
}

fn put_done(answer: wire::PutResponse) -> Done {
    Done::Put { previous: answer.prev_kv.map(pair) }
}

fn delete_done(answer: wire::DeleteRangeResponse) -> Done {
    Done::Deleted { count: unsigned(answer.deleted), previous: answer.prev_kvs.into_iter().map(pair).collect() }
}

fn found(answer: wire::RangeResponse) -> Found {
    Found { pairs: answer.kvs.into_iter().map(pair).collect(), count: unsigned(answer.count), more: answer.more }
}

fn transaction_done(answer: wire::TxnResponse) -> Done {
    use wire::response_op::Response;
    let steps = answer.responses.into_iter().map(|step| match step.response.expect("each step has an answer") {
        Response::ResponseRange(answer) => Done::Read(found(answer)),
        Response::ResponsePut(answer) => put_done(answer),
        Response::ResponseDeleteRange(answer) => delete_done(answer),
        Response::ResponseTxn(answer) => transaction_done(answer),
    });
    Done::Transaction { succeeded: answer.succeeded, steps: steps.collect() }
}

fn event(event: mvccpb::Event) -> Event {
    let deleted = event.r#type() == EventType::Delete;
    let pair = pair(event.kv.expect("an event has a pair"));
    Event { deleted, pair, previous: event.prev_kv.map(self::pair) }
}

/// Returns the start and end of a range in etcd's form. An empty end means a single key, and a zero
/// byte means "to the last key".
fn bounds(range: &Range) -> (Bytes, Bytes) {
    let is_single = range
        .end
        .as_ref()
        .is_some_and(|end| end.split_last().is_some_and(|(last, before)| *last == 0 && before == &range.start[..]));
    let end = match &range.end {
        None => Bytes::from_static(b"\0"),
        Some(_) if is_single => Bytes::new(),
        Some(end) => end.clone(),
    };
    (range.start.clone(), end)
}

fn put(put: &Put) -> wire::PutRequest {
    wire::PutRequest {
        key: put.key.clone(),
        value: put.value.clone().unwrap_or_default(),
        lease: signed(put.lease.unwrap_or(0)),
        prev_kv: put.previous,
        ignore_value: put.value.is_none(),
        ignore_lease: put.lease.is_none(),
    }
}

fn delete(delete: &Delete) -> wire::DeleteRangeRequest {
    let (key, range_end) = bounds(&delete.range);
    wire::DeleteRangeRequest { key, range_end, prev_kv: delete.previous }
}

fn read(read: &Read) -> wire::RangeRequest {
    let (key, range_end) = bounds(&read.range);
    let number = |number: Option<u64>| signed(number.unwrap_or(0));
    wire::RangeRequest {
        key,
        range_end,
        limit: signed(read.limit),
        revision: number(read.revision),
        sort_order: if read.descending { 2 } else { 1 },
        sort_target: read.sort_by,
        serializable: false,
        keys_only: read.keys_only,
        count_only: read.count_only,
        min_mod_revision: number(read.mod_min),
        max_mod_revision: number(read.mod_max),
        min_create_revision: number(read.create_min),
        max_create_revision: number(read.create_max),
    }
}

fn compare(compare: &Compare) -> wire::Compare {
    use wire::compare::TargetUnion;
    let (key, range_end) = bounds(&compare.range);
    let (target, union) = match &compare.target {
        Target::Version(number) => (0, TargetUnion::Version(signed(*number))),
        Target::CreateRevision(number) => (1, TargetUnion::CreateRevision(signed(*number))),
        Target::ModRevision(number) => (2, TargetUnion::ModRevision(signed(*number))),
        Target::Value(value) => (3, TargetUnion::Value(value.clone())),
        Target::Lease(number) => (4, TargetUnion::Lease(signed(*number))),
    };
    let result = match compare.relation {
        Relation::Equal => 0,
        Relation::Greater => 1,
        Relation::Less => 2,
        Relation::NotEqual => 3,
    };
    wire::Compare { result, target, key, range_end, target_union: Some(union) }
}

fn transaction(transaction: &Transaction) -> wire::TxnRequest {
    wire::TxnRequest {
        compare: transaction.compares.iter().map(compare).collect(),
        success: transaction.success.iter().map(step).collect(),
        failure: transaction.failure.iter().map(step).collect(),
    }
}

fn step(step: &Step) -> wire::RequestOp {
    use wire::request_op::Request;
    let request = match step {
        Step::Put(request) => Request::RequestPut(put(request)),
        Step::Delete(request) => Request::RequestDeleteRange(delete(request)),
        Step::Read(request) => Request::RequestRange(read(request)),
        Step::Transaction(request) => Request::RequestTxn(transaction(request)),
    };
    wire::RequestOp { request: Some(request) }
}
