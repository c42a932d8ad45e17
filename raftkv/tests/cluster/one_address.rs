//! Tests clients that reach a cluster through one address: a TCP tunnel, or a load balancer.

use crate::common::bed::{Bed, CLIENT, CLIENT_PORT, Fault, Machine};
use crate::common::{Cluster, DEADLINE, stderr};
use client::{Client, Range, Watch};
use serde_json::json;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::timeout;
use transport::{ClientConnection, ConnectOptions};

/// Passes each TCP connection to the next of several nodes.
struct Balancer {
    address: String,
    task: JoinHandle<()>,
}

impl Balancer {
    async fn start(targets: Vec<SocketAddr>) -> Balancer {
        Balancer::start_at(Ipv4Addr::LOCALHOST, targets).await
    }

    async fn start_at(host: Ipv4Addr, targets: Vec<SocketAddr>) -> Balancer {
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let task = tokio::spawn(async move {
            let mut connections = JoinSet::new();
            for target in targets.into_iter().cycle() {
                let (mut client, _) = listener.accept().await.unwrap();
                connections.spawn(async move {
                    let mut node = TcpStream::connect(target).await?;
                    client.set_nodelay(true).and(node.set_nodelay(true))?;
                    tokio::io::copy_bidirectional(&mut client, &mut node).await
                });
            }
        });
        Balancer { address, task }
    }
}

impl Drop for Balancer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

fn api_addresses(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes.iter().map(|node| node.config.node.listen_api.unwrap()).collect()
}

#[track_caller]
fn run_at(cluster: &Cluster, endpoint: &str, line: &str) -> String {
    let mut command = cluster.cli_at(endpoint);
    let output = command.current_dir(cluster.folder.path()).args(["--timeout", "30s"]).args(line.split(' ')).output();
    let output = output.unwrap();
    assert!(output.status.success(), "{line}: {}", stderr(&output));
    String::from_utf8_lossy(&output.stdout).into_owned() + &stderr(&output)
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_streams_and_enrolment_work_through_a_tcp_tunnel() {
    let cluster = Cluster::start(1).await;
    let tunnel = Balancer::start(api_addresses(&cluster)).await;
    let client = Client::builder().endpoints([&tunnel.address]).credentials(cluster.credentials());
    let client = client.timeout(DEADLINE).build().unwrap();
    let mut watch = client.watch(Watch::range(Range::prefix("large"))).await.unwrap();
    let value: Vec<u8> = (0..4 << 20).map(|number: u32| number.to_le_bytes()[1]).collect();
    client.put(("large", value.clone())).await.unwrap();
    assert!(client.get("large").await.unwrap().kv.unwrap().value == value);
    assert_eq!(timeout(DEADLINE, watch.next()).await.unwrap().unwrap().events.len(), 1);
    for line in ["snapshot save backup", "lock name -- true", "scan --keys-only", "health"] {
        run_at(&cluster, &tunnel.address, line);
    }
    let enrolled = transport::enrol(&tunnel.address, &[], &Default::default()).await;
    assert!(matches!(enrolled, Err(transport::EnrolError::OtherCluster)), "{enrolled:?}");

    let connect =
        async |address: &str, owner: &Cluster| ClientConnection::connect(address, &owner.credentials(), DEADLINE).await;
    assert!(connect(&tunnel.address, &cluster).await.unwrap().0.is_tunnelled());
    assert!(connect(&tunnel.address, &Cluster::provision(1)).await.is_err_and(|error| error.is_permission()));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_tunnel_without_an_admitted_connection_is_closed() {
    let cluster = Cluster::start(1).await;
    for sent in [&b"\0raftkv-quic/1\n\0\x01x"[..], b"\0raftkv-quic/1\n\xff\xff", b"\0something else entirely", b"\0"] {
        let mut stream = TcpStream::connect(api_addresses(&cluster)[0]).await.unwrap();
        stream.write_all(sent).await.unwrap();
        assert_eq!(timeout(DEADLINE, stream.read(&mut [0])).await.unwrap().unwrap_or(0), 0);
    }
    cluster.run("put key value");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_relays_only_to_the_client_addresses_of_members() {
    let cluster = Cluster::start(3).await;
    let (connection, credentials) = (cluster.connection(0).await, cluster.credentials());
    for node in &cluster.nodes {
        let (relayed, hello) = ClientConnection::connect(
            node.client_address(),
            &credentials,
            ConnectOptions { relay: Some(&connection), ..DEADLINE.into() },
        )
        .await
        .unwrap();
        assert!(hello.name == node.name && relayed.is_tunnelled());
        let refused = ClientConnection::connect(
            &node.config.own_member().peer,
            &credentials,
            ConnectOptions { relay: Some(&connection), ..DEADLINE.into() },
        )
        .await;
        assert!(refused.is_err_and(|error| error.to_string().contains("not the client address of a member")));
    }
}

/// `kubectl port-forward` does not pass on that the client has closed its side, and prints an error
/// if the node sends anything after that.
#[tokio::test(flavor = "multi_thread")]
async fn a_command_keeps_its_tunnel_open_until_the_node_has_closed_it() {
    let cluster = Cluster::start(1).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let mut command = cluster.cli_at(&listener.local_addr().unwrap().to_string());
    let command = tokio::task::spawn_blocking(move || command.args(["--timeout", "30s", "status"]).output());
    let (mut client, _) = timeout(DEADLINE, listener.accept()).await.unwrap().unwrap();
    let mut node = TcpStream::connect(api_addresses(&cluster)[0]).await.unwrap();
    let ((mut from_client, mut to_client), (mut from_node, mut to_node)) = (client.split(), node.split());
    let mut sent = Vec::new();
    let upstream = async {
        while let start = sent.len()
            && from_client.read_buf(&mut sent).await.unwrap_or(0) > 0
        {
            to_node.write_all(&sent[start..]).await.unwrap();
        }
    };
    let downstream = async {
        let _copied = tokio::io::copy(&mut from_node, &mut to_client).await;
        to_client.shutdown().await
    };
    timeout(DEADLINE, async { tokio::join!(upstream, downstream).0 }).await.unwrap();
    assert!(sent.ends_with(&[0, 0]), "the tunnel has no end marker");
    assert!(command.await.unwrap().unwrap().status.success());
}

const OUTSIDER: Machine = Machine(4);

/// Leaves the outsider only the balancers, which run on the test's own machine.
fn hide_nodes() -> Fault {
    Fault::link(&json!({"from": [OUTSIDER], "loss": 1}))
}

fn as_outsider(cluster: &Cluster, endpoint: &str, line: &str) -> std::process::Output {
    let mut command = cluster.cli_on(OUTSIDER, endpoint);
    command.current_dir(cluster.folder.path()).args(["--timeout", "30s"]).args(line.split(' '));
    command.env("RAFTKV_CONTEXTS", cluster.folder.path().join("contexts.toml")).output().unwrap()
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn login_and_doctor_work_through_a_tunnel_to_a_follower() {
    let Some(bed) = Bed::enter_with(&["-machines=4"]) else { return };
    let mut cluster = bed.start(3).await;
    let _hidden = hide_nodes();
    let follower = api_addresses(&cluster)[(cluster.agreed_leader().await + 1) % 3];
    let first = Balancer::start_at(CLIENT.address(), vec![follower]).await;
    let second = Balancer::start_at(CLIENT.address(), vec![follower]).await;
    let run = |endpoint: &str, line: &str| {
        let output = as_outsider(&cluster, endpoint, line);
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    };
    let [ann, bob] = ["ann", "bob"].map(|user| {
        run(&first.address, &format!("user add {user} --role root"));
        run(&first.address, &format!("token create {user} --login")).split_whitespace().last().unwrap().to_owned()
    });
    run("", &format!("login {ann}"));
    run("", &format!("put key ann --context ann.{}", cluster.nodes[0].config.cluster.id));
    drop(first);
    run("", &format!("login {bob} --endpoints {}", second.address));
    run("", &format!("put key bob --context bob.{}", cluster.nodes[0].config.cluster.id));

    let report = run(&second.address, "doctor");
    assert_eq!(report.matches("indirect").count(), 3, "{report}");
    let report = as_outsider(&cluster, &format!("{},127.0.0.1:1", second.address), "doctor");
    assert!(!report.status.success() && stderr(&report).contains("127.0.0.1:1"), "{}", stderr(&report));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn every_command_works_behind_a_balancer_for_tcp_or_udp() {
    let Some(bed) = Bed::enter_with(&["-machines=4"]) else { return };
    let mut cluster = bed.start(3).await;
    let _hidden = hide_nodes();
    let tcp = Balancer::start_at(CLIENT.address(), api_addresses(&cluster)).await;
    // The kernel balances UDP.
    CLIENT.run(
        "echo 1 >/proc/sys/net/ipv4/ip_forward
        nft 'table ip balancer {
            chain in {
                type nat hook prerouting priority -100
                udp dport 7000 dnat to numgen inc mod 3 map { 0 : 10.0.0.1, 1 : 10.0.0.2, 2 : 10.0.0.3 } : 7420
            }
            chain out { type nat hook postrouting priority 100; ct status dnat masquerade; }
        }'",
    );
    let run = |cluster: &Cluster, endpoint: &str, line: &str| {
        let output = as_outsider(cluster, endpoint, line);
        assert!(output.status.success(), "{endpoint} {line}: {}", stderr(&output));
        stderr(&output)
    };
    for (endpoint, key) in [(tcp.address.as_str(), "tcp"), ("10.0.0.254:7000", "udp")] {
        let logs: String = (0..6).map(|_| run(&cluster, endpoint, &format!("put {key} value -v"))).collect();
        assert!(logs.contains(&format!("path=\"{key}\"")), "{logs}");
        assert_eq!(cluster.client().get(key).await.unwrap().kv.unwrap().version, 6);
        // A follower forwards a put, but only each node itself can report its status.
        let logs = run(&cluster, endpoint, "status -o table -v");
        assert!(logs.contains("3 of 3 voters work") && logs.contains("path=\"relay\""), "{logs}");
        for line in [&format!("snapshot save {key}"), "lock name -- true", "cert renew --ca out/ca", "leader transfer"]
        {
            run(&cluster, endpoint, line);
        }
    }
    let leader = cluster.agreed_leader().await;
    cluster.nodes[leader].kill();
    for _ in 0..3 {
        run(&cluster, &tcp.address, "put after value");
    }
    assert_eq!(cluster.client().get("after").await.unwrap().kv.unwrap().version, 3);
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs testbed: make test-all"]
async fn writes_over_tcp_are_applied_exactly_once_while_nodes_fail() {
    let Some(bed) = Bed::enter() else { return };
    let mut cluster = bed.start(3).await;
    let balancer = Balancer::start(api_addresses(&cluster)).await;
    let _blocked = Fault::link(&json!({"from": [CLIENT], "protocol": "udp", "port": CLIENT_PORT, "loss": 1}));
    // The client below dials no member itself as long as the balancer happens to choose the leader.
    assert!(cluster.connection(0).await.is_tunnelled());
    let client = Client::builder().endpoints([&balancer.address]).credentials(cluster.credentials());
    let client = client.timeout(DEADLINE).build().unwrap();
    for round in 0..4 {
        let writing = client.clone();
        let writes = tokio::spawn(async move {
            for _ in 0..200 {
                writing.put(("counter", "")).await.unwrap();
            }
        });
        let has_begun = async || client.get("counter").await.ok()?.kv.filter(|kv| kv.version > 200 * round + 10);
        crate::common::eventually("the first writes", has_begun).await;
        let leader = cluster.agreed_leader().await;
        if round % 2 == 0 {
            cluster.nodes[leader].kill();
        } else {
            assert!(cluster.nodes[leader].stop().success());
        }
        cluster.nodes[leader].start();
        writes.await.unwrap();
    }
    assert_eq!(client.get("counter").await.unwrap().kv.unwrap().version, 800);
}
