//! The cluster of the matrix, with its users and its data.
//!
//! | node | with a leader | after the majority is lost |
//! |---|---|---|
//! | n1 | the leader | dead |
//! | n2 | the follower | cut off |
//! | n3 | | restarting, with a state in which the user still has the role `root` |
//! | n4 | | wiped |
//! | n5 | not a member yet | joining |
//!
//! Four voters need three votes, and neither a wiped node nor a learner votes. So the four nodes
//! that remain find no leader, although nothing separates them.

use super::Operation;
use crate::common::shell::address_options;
use crate::common::{Cluster, DEADLINE, RAFTKV, TestNode, eventually, stderr};
use crate::security::access::{client_of, folder};
use client::AccessChange;
use pki::{Algorithm, Authority, PrivateKey};
use prost::Message;
use protocol::proto::client::access_change_request::Change;
use protocol::proto::{admin, client as wire, control};
use protocol::settings::Setting;
use protocol::{Request, Response};
use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;
use tokio::sync::Mutex;
use transport::{ClientConnection, after};

/// The user without a role, and that user's password.
pub(super) const USER: &str = "guest";
pub(super) const PASSWORD: &str = "secret";
/// A user and a role that requests may change.
pub(super) const SPARE: &str = "spare";
/// A key that exists.
pub(super) const KEY: &str = "key";
/// An election that has a leader.
pub(super) const ELECTION: &str = "election";
/// Two leases with keys. Requests may revoke the spare lease.
pub(super) const LEASE: u64 = 7;
pub(super) const SPARE_LEASE: u64 = 8;
pub(super) const LEASE_TTL_MS: u64 = 3_600_000;
pub(super) const LEADER_ID: u64 = 1;
/// The alarm `NOSPACE`.
pub(super) const ALARM: control::Alarm = control::Alarm { member: LEADER_ID, kind: 1 };

/// The election timeout in the configuration files.
const ELECTION_TIMEOUT_MS: u32 = 1000;
/// The election timeout while the leader must not change, however busy the machine is.
const STABLE_ELECTION_TIMEOUT_MS: u64 = 20_000;

/// The sender of a request, in the order of the letters in `expected.txt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Stranger,
    User,
    Metrics,
    Root,
}

impl Caller {
    pub(super) const ALL: [Caller; 4] = [Caller::Stranger, Caller::User, Caller::Metrics, Caller::Root];

    /// Returns the name in the caller's certificate.
    pub(super) fn name(self) -> Option<&'static str> {
        match self {
            Caller::Stranger | Caller::Metrics => None,
            Caller::User => Some(USER),
            Caller::Root => Some("root"),
        }
    }
}

/// The condition of a node, in the order of the columns in `expected.txt`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Condition {
    Leader,
    Follower,
    Restarting,
    Wiped,
    Joining,
    CutOff,
}

impl Condition {
    pub(super) const WITHOUT_LEADER: [Condition; 4] =
        [Condition::Restarting, Condition::Wiped, Condition::Joining, Condition::CutOff];

    fn position(self) -> usize {
        match self {
            Condition::Leader => 0,
            Condition::Follower | Condition::CutOff => 1,
            Condition::Restarting => 2,
            Condition::Wiped => 3,
            Condition::Joining => 4,
        }
    }
}

/// A running cluster with access control.
pub(super) struct Fixture {
    pub(super) cluster: Cluster,
    pub(super) authority: Authority,
    /// Held during an order of certificates, because each order replaces the node's nonce.
    pub(super) ordering: Mutex<()>,
    /// A login token can be used repeatedly with the same key.
    pub(super) enrolment_key: PrivateKey,
    tokens: [String; Caller::ALL.len()],
}

impl Fixture {
    pub(super) async fn start() -> Fixture {
        let mut cluster = Cluster::provision(4);
        for node in &mut cluster.nodes {
            node.set("cluster", "election_timeout_ms", i64::from(ELECTION_TIMEOUT_MS));
            start(node);
        }
        cluster.agreed_leader().await;
        for node in &cluster.nodes {
            let format = node.config.node.format_max;
            eventually("the newest format", async || node.status().await.filter(|it| it.format >= format)).await;
        }
        run(&cluster, "user add root --role root");
        run(&cluster, &format!("user add {USER}"));
        let tokens = Caller::ALL.map(|caller| create_token(&cluster, caller));
        pin_leader(&mut cluster).await;
        let read = |name: &str| fs::read_to_string(cluster.out().join("ca").join(name)).unwrap();
        let fixture = Fixture {
            authority: Authority::load(&read("ca.crt"), &read("ca.key")).unwrap(),
            ordering: Mutex::new(()),
            enrolment_key: PrivateKey::generate(Algorithm::default()).unwrap(),
            tokens,
            cluster,
        };
        fixture.populate().await;
        fixture
    }

    pub(super) fn node(&self, condition: Condition) -> &TestNode {
        &self.cluster.nodes[condition.position()]
    }

    /// Returns the directory with the caller's certificate.
    pub(super) fn certificate(&self, caller: Caller) -> Option<PathBuf> {
        caller.name().map(|name| folder(&self.cluster, name))
    }

    /// Returns the metrics token, or a login token for a user. The stranger's token is empty.
    pub(super) fn token(&self, caller: Caller) -> &str {
        &self.tokens[caller as usize]
    }

    /// Reverts the effect of a request that was served, if it would change the outcome of others.
    #[expect(clippy::wildcard_enum_match_arm, reason = "the requests of most operations are harmless")]
    pub(super) async fn undo(&self, operation: Operation) {
        match operation {
            Operation::RevokeLease => self.grant_lease(SPARE_LEASE, "leased").await,
            Operation::DisableAccess => self.change_access(Change::Enable(wire::AccessEnable::default())).await,
            Operation::EnableAudit => drop(run(&self.cluster, "audit disable")),
            Operation::RaiseAlarm => {
                let request =
                    control::Request { kind: Some(control::request::Kind::DisarmAlarm(ALARM)), ..Default::default() };
                self.leader().await.maintain(&request).await.unwrap();
            }
            _ => return,
        }
        self.await_follower().await;
    }

    /// Puts the nodes into the conditions of [`Condition::WITHOUT_LEADER`].
    pub(super) async fn lose_majority(&mut self) {
        let cluster = &mut self.cluster;
        assert_eq!(cluster.agreed_leader().await, Condition::Leader.position(), "the leader has changed");
        set_election_timeout(cluster, None).await;
        run(cluster, &format!("member add n5 {} --ca-dir out/ca --out out/n5", address_options()));
        let client = client_of(cluster, "admin");
        client.change_access(AccessChange::GrantRole { user: USER.into(), role: "root".into() }).await.unwrap();
        flush(&cluster.connection(Condition::Restarting.position()).await).await;
        client.change_access(AccessChange::RevokeRole { user: USER.into(), role: "root".into() }).await.unwrap();
        cluster.settled().await;
        cluster.nodes.push(TestNode::at("n5", cluster.out().join("n5")));
        for condition in [Condition::Restarting, Condition::Wiped, Condition::Leader] {
            cluster.nodes[condition.position()].kill();
        }
        let wiped = cluster.nodes[Condition::Wiped.position()].data();
        fs::remove_dir_all(&wiped).unwrap();
        fs::create_dir(&wiped).unwrap();
        await_no_leader(&cluster.nodes[Condition::CutOff.position()]).await;
        // A node counts as cut off after three election timeouts, and does not report that moment.
        let cut_off = tokio::time::sleep(Duration::from_millis(ELECTION_TIMEOUT_MS.into()) * 7 / 2);
        for condition in [Condition::Restarting, Condition::Wiped, Condition::Joining] {
            start(&mut cluster.nodes[condition.position()]);
            await_no_leader(&cluster.nodes[condition.position()]).await;
        }
        cut_off.await;
    }

    /// Revokes the certificate of root and the metrics token.
    pub(super) fn revoke(&self) {
        let leader = self.node(Condition::Leader).client_address();
        run(&self.cluster, &format!("--endpoints {leader} cert revoke --user root"));
        run(&self.cluster, &format!("--endpoints {leader} token revoke {}", self.token(Caller::Metrics)));
    }

    /// Replaces n4 with n5.
    pub(super) async fn replace_member(&mut self) {
        let cluster = &mut self.cluster;
        cluster.nodes[Condition::Wiped.position()].kill();
        run(cluster, "member remove n4");
        run(cluster, &format!("member add n5 {} --ca-dir out/ca --out out/n5", address_options()));
        cluster.nodes.push(TestNode::at("n5", cluster.out().join("n5")));
        let new = &mut cluster.nodes[Condition::Joining.position()];
        start(new);
        eventually("n5 to have a leader", async || new.status().await.filter(|it| it.leader.is_some())).await;
    }

    pub(super) async fn assert_no_leader(&mut self) {
        self.cluster.assert_running();
        for condition in Condition::WITHOUT_LEADER {
            let status = eventually("a status", || self.node(condition).status()).await;
            assert_eq!(status.leader, None, "{condition:?} has found a leader");
        }
    }

    async fn populate(&self) {
        for change in [
            Change::SetPassword(wire::Password { user: USER.into(), password: Some(PASSWORD.into()) }),
            Change::AddUser(wire::NewUser { name: SPARE.into(), ..Default::default() }),
            Change::AddRole(SPARE.into()),
        ] {
            self.change_access(change).await;
        }
        self.call(Request::Put(wire::PutRequest { key: KEY.into(), ..Default::default() })).await;
        self.grant_lease(LEASE, &format!("{ELECTION}/{LEASE:x}")).await;
        self.grant_lease(SPARE_LEASE, "leased").await;
        self.await_follower().await;
    }

    async fn grant_lease(&self, id: u64, key: &str) {
        self.call(Request::LeaseGrant(wire::LeaseGrantRequest { id, ttl_ms: LEASE_TTL_MS, session: None })).await;
        let lease = Some(wire::put_request::Lease::LeaseId(id));
        self.call(Request::Put(wire::PutRequest { key: key.to_owned().into(), lease, ..Default::default() })).await;
    }

    async fn change_access(&self, change: Change) {
        self.call(Request::AccessChange(wire::AccessChangeRequest { change: Some(change), session: None })).await;
    }

    async fn call(&self, request: Request) {
        let response = self.leader().await.call(request.clone(), None, after(DEADLINE)).await.unwrap();
        assert!(!matches!(response, Response::Error(_)), "{request:?}: {response:?}");
    }

    async fn leader(&self) -> ClientConnection {
        self.cluster.connection(Condition::Leader.position()).await
    }

    async fn await_follower(&self) {
        let commit = eventually("the leader's status", || self.node(Condition::Leader).status()).await.commit;
        let follower = self.node(Condition::Follower);
        eventually("the follower", async || follower.status().await.filter(|it| it.state_applied >= commit)).await;
    }
}

fn start(node: &mut TestNode) {
    node.start_with(Command::new(std::env::var_os("MATRIX_SERVER").unwrap_or_else(|| RAFTKV.into())));
}

/// Runs `raftkv-cli` in the cluster's directory, and returns its standard output.
fn run(cluster: &Cluster, arguments: &str) -> String {
    let mut command = cluster.cli_at(&cluster.endpoints());
    command.current_dir(cluster.folder.path()).env("RAFTKV_TIMEOUT", format!("{}s", DEADLINE.as_secs()));
    let output = command.args(arguments.split(' ')).output().unwrap();
    assert!(output.status.success(), "{arguments}: {}", stderr(&output));
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn create_token(cluster: &Cluster, caller: Caller) -> String {
    let output = match caller.name() {
        Some(name) => run(cluster, &format!("token create {name} --login")),
        None if caller == Caller::Metrics => run(cluster, "token create scraper --metrics"),
        None => return String::new(),
    };
    output.split([' ', '.']).find(|word| word.starts_with("raftkv_")).unwrap().to_owned()
}

/// Makes a node write its current state to disk, by opening a snapshot.
async fn flush(node: &ClientConnection) {
    let open = admin::Request { kind: Some(admin::request::Kind::OpenSnapshot(Default::default())) };
    let reply = eventually("a snapshot", async || node.maintain(&open).await.ok()).await;
    let close = admin::request::Kind::CloseSnapshot(admin::Snapshot::decode(reply).unwrap().id);
    node.maintain(&admin::Request { kind: Some(close) }).await.unwrap();
}

async fn pin_leader(cluster: &mut Cluster) {
    set_election_timeout(cluster, Some(STABLE_ELECTION_TIMEOUT_MS)).await;
    eventually("n1 to lead", async || cluster.cli(&["leader", "transfer", "n1"]).status.success().then_some(())).await;
    assert_eq!(cluster.agreed_leader().await, Condition::Leader.position());
}

async fn set_election_timeout(cluster: &Cluster, timeout_ms: Option<u64>) {
    let change = control::SettingChange { id: Setting::ElectionTimeout.id(), value: timeout_ms };
    let request = control::Request { kind: Some(control::request::Kind::ChangeSetting(change)), ..Default::default() };
    eventually("the leader to change the election timeout", async || {
        for node in 0..cluster.nodes.len() {
            if cluster.connection(node).await.maintain(&request).await.is_ok() {
                return Some(());
            }
        }
        None
    })
    .await;
}

async fn await_no_leader(node: &TestNode) {
    let what = format!("{} to run without a leader", node.name);
    eventually(&what, async || node.status().await.filter(|it| it.leader.is_none())).await;
}
