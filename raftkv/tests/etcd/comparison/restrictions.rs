//! Compares etcd with every member of a cluster while an alarm is active, and while the store is full.

use super::answer::{Answer, Kind};
use super::etcd::Etcd;
use super::operation::{Delete, Generator, Operation, Put, Range, Step};
use super::{Both, Ours};
use crate::common::{Cluster, eventually};
use bytes::Bytes;
use etcd_api::etcdserverpb::AlarmType;
use etcd_api::etcdserverpb::alarm_request::AlarmAction;

const OPERATIONS_PER_MEMBER: usize = 120;
const QUOTA_MIB: i64 = 16;

struct Comparison {
    cluster: Cluster,
    both: Both,
    generator: Generator,
    _folder: tempfile::TempDir,
}

impl Comparison {
    async fn start() -> Comparison {
        let folder = tempfile::tempdir().unwrap();
        let mut cluster = Cluster::provision(3);
        cluster.nodes.iter_mut().for_each(|node| node.set("cluster", "quota_mib", QUOTA_MIB));
        cluster.start_all().await;
        let ours = Ours::EtcdApi(Etcd::connect_to_raftkv(&cluster, &cluster.nodes[0]).await);
        let both = Both::new(Etcd::start(folder.path()).await, ours, 4);
        Comparison { cluster, both, generator: Generator::new(4), _folder: folder }
    }

    fn ours(&self) -> &Etcd {
        let Ours::EtcdApi(api) = &self.both.raftkv else { unreachable!("only etcd's API has alarms") };
        api
    }

    async fn set_alarm(&self, action: AlarmAction, alarm: AlarmType) {
        assert_eq!(self.ours().alarm(action, alarm).await, self.both.etcd.alarm(action, alarm).await);
    }

    /// Compares the alarms and random operations at the leader and at both followers. Checks that each
    /// member has produced the results with these names.
    async fn at_every_member(&mut self, needed: &[&str]) {
        for node in &self.cluster.nodes {
            let ours = Etcd::connect_to_raftkv(&self.cluster, node).await;
            let list = async |store: &Etcd| store.alarm(AlarmAction::Get, AlarmType::None).await;
            assert_eq!(list(&ours).await, list(&self.both.etcd).await, "the alarms at {}", node.name);
            self.both.raftkv = Ours::EtcdApi(ours);
            self.both.met.clear();
            let is_complete = |both: &Both| needed.iter().all(|name| both.met.contains_key(*name));
            let is_nested = |step: &Step| matches!(step, Step::Transaction(_));
            for count in 0.. {
                if count >= OPERATIONS_PER_MEMBER && is_complete(&self.both) {
                    break;
                }
                assert!(count < 20 * OPERATIONS_PER_MEMBER, "{needed:?} are not all in {:?}", self.both.met);
                self.both.number += 1;
                match self.generator.draw(self.both.newest) {
                    // A compaction would end the lack of space, and a watch would read the large values.
                    Operation::Compact(_) | Operation::Watch(_) | Operation::Open(_) | Operation::Close(_) => {}
                    // etcd's alarm overlooks the puts of a nested transaction, and raftkv's does not.
                    Operation::Transaction(outer) if outer.success.iter().chain(&outer.failure).any(is_nested) => {}
                    operation => drop(self.both.run(&operation).await),
                }
            }
        }
    }

    /// Fills the history of both stores until raftkv has reached its quota.
    async fn fill(&mut self) {
        let key = Bytes::from("large");
        loop {
            let mut value = vec![0; 512 << 10];
            rand::fill(&mut value[..]);
            let put =
                Operation::Put(Put { key: key.clone(), value: Some(value.into()), lease: Some(0), previous: false });
            if self.ours().run(&put, self.both.newest).await != Answer::Error(Kind::NoSpace) {
                self.both.etcd.run(&put, self.both.newest).await;
                self.both.newest += 1;
                continue;
            }
            // The first refusal rests on an estimate, which the next measurement may lower.
            let is_full = async || {
                let leader = self.cluster.nodes[0].status().await?.leader?;
                let status = self.cluster.nodes[usize::try_from(leader).unwrap() - 1].status().await?;
                (!status.full || status.state_bytes > (QUOTA_MIB as u64) << 20).then_some(status.full)
            };
            if eventually("a measurement", is_full).await {
                break;
            }
        }
        let range = Range { end: Some([&key[..], &[0]].concat().into()), start: key };
        self.both.run(&Operation::Delete(Delete { range, previous: false })).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs etcd: make test-all"]
async fn every_member_answers_as_etcd_does_under_alarms_and_when_the_store_is_full() {
    let without_space = ["put: NoSpace", "transaction: NoSpace", "grant: NoSpace", "delete", "transaction", "read"];
    let corrupt = ["put: Corrupt", "delete: Corrupt", "transaction: Corrupt", "read"];
    let mut comparison = Comparison::start().await;
    for (alarm, needed) in [(AlarmType::Nospace, &without_space[..]), (AlarmType::Corrupt, &corrupt[..])] {
        comparison.at_every_member(&["put", "grant"]).await;
        comparison.set_alarm(AlarmAction::Activate, alarm).await;
        comparison.at_every_member(needed).await;
        comparison.set_alarm(AlarmAction::Deactivate, alarm).await;
    }
    comparison.at_every_member(&["put", "grant"]).await;
    comparison.fill().await;
    // This is what etcd does when it reaches its own quota.
    comparison.both.etcd.alarm(AlarmAction::Activate, AlarmType::Nospace).await;
    comparison.at_every_member(&without_space).await;
}
