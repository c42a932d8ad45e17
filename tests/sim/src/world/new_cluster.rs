//! A new cluster has all features as soon as it has a majority (`docs/decisions/0047-formats.md`).

use super::node::Presence;
use super::round_trips::quiet;
use protocol::proto::client as wire;
use protocol::{Request, Response};
use replica::gate::Api;
use std::time::Duration;
use storage::format::{STATE_FORMAT, STATE_FORMAT_SERVED};

#[test]
fn a_bare_majority_of_a_new_cluster_grants_a_lease_with_its_first_leader() {
    for (founders, newest) in
        [(1, STATE_FORMAT_SERVED), (3, STATE_FORMAT_SERVED), (1, STATE_FORMAT), (3, STATE_FORMAT), (5, STATE_FORMAT)]
    {
        let mut world = quiet(founders);
        world.nodes.iter_mut().for_each(|node| node.format_max = newest);
        world.nodes[founders / 2 + 1..].iter_mut().for_each(|node| node.presence = Presence::Spare);
        world.begin();
        world.run_until(|world| world.leader().is_some());
        let leader = world.leader().expect("it has just been elected");
        assert!(world.checks.model().format < STATE_FORMAT_SERVED, "the request must arrive before the raise");
        let grant = wire::LeaseGrantRequest { ttl_ms: 60_000, ..wire::LeaseGrantRequest::default() };
        let Response::LeaseGrant(lease) = world.call(leader, Api::Grpc, Request::LeaseGrant(grant)) else { panic!() };
        assert_eq!(world.checks.model().format, newest);
        // A lease that was granted before the cluster had a time would have expired by now.
        world.pass(Duration::from_secs(10));
        world.call(leader, Api::Grpc, Request::LeaseKeepAlive(wire::LeaseKeepAliveRequest { id: lease.id }));
    }
}
