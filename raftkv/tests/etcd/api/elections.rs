use crate::common::https::grpc;
use crate::common::{Cluster, DEADLINE, eventually};
use etcd_api::v3electionpb::election_client::ElectionClient;
use etcd_api::v3electionpb::{CampaignRequest, LeaderRequest};

#[tokio::test(flavor = "multi_thread")]
async fn a_candidate_that_loses_its_key_while_it_waits_is_not_elected() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client();
    client.put(("vote/first", "the leader")).await.unwrap();
    let lease = client.create_lease(client::NewLease::new(10 * DEADLINE)).await.unwrap().id;
    let mut election = ElectionClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let request = CampaignRequest { name: "vote".into(), lease: lease.try_into().unwrap(), value: "next".into() };
    let campaign = tokio::spawn(async move { election.campaign(request).await });
    eventually("the candidate's key", async || client.get(format!("vote/{lease:x}")).await.ok()?.kv).await;
    cluster.sh(&format!("raftkv-cli delete vote/{lease:x} && raftkv-cli delete vote/first"));
    assert_eq!(campaign.await.unwrap().unwrap_err().message(), "election: not leader");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_observer_that_requires_a_leader_learns_that_its_member_is_cut_off() {
    let mut cluster = Cluster::start(3).await;
    cluster.client().put(("vote/first", "the leader")).await.unwrap();
    let mut request = tonic::Request::new(LeaderRequest { name: "vote".into() });
    request.metadata_mut().insert("hasleader", "true".parse().unwrap());
    let mut election = ElectionClient::new(grpc(&cluster, &cluster.nodes[0], true).await);
    let mut leaders = election.observe(request).await.unwrap().into_inner();
    assert_eq!(leaders.message().await.unwrap().unwrap().kv.unwrap().value, "the leader");
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let error = tokio::time::timeout(DEADLINE, leaders.message()).await.unwrap().unwrap_err();
    assert_eq!(error.message(), "etcdserver: no leader");
}
