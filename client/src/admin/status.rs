//! The status of nodes and members.

use crate::client::{Client, Deadline, Done, Work, unexpected_response};
use crate::error::Error;
use crate::routing::directory::Address;
use crate::routing::policy::{ONLY_ROUND, Purpose, Verdict, judge};
use protocol::proto::client as wire;
use protocol::{Request, Response};
use std::collections::{HashMap, HashSet};
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a node may take to report its status before it counts as unreachable. The client's
/// timeout applies if it is shorter.
pub(super) const PROBE_TIMEOUT: Duration = Duration::from_secs(2);

/// A member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Member {
    /// The member's ID.
    pub id: u64,
    /// Its name.
    pub name: String,
    /// Where the other nodes reach it.
    pub peer_address: String,
    /// Where clients reach it.
    pub client_address: String,
    /// "voter" or "learner".
    pub kind: String,
    /// Whether it is a voter that has lost data, and is a learner until it is repaired.
    pub under_repair: bool,
}

/// The status that a node reports about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Status {
    /// The cluster's name.
    pub cluster: String,
    /// The node's ID.
    pub node: u64,
    /// Its name.
    pub name: String,
    /// The node's software version.
    pub version: String,
    /// "follower", "pre-candidate", "candidate" or "leader".
    pub role: String,
    /// Its term.
    pub term: u64,
    /// The leader's ID, if the node knows a leader.
    pub leader: Option<u64>,
    /// The oldest index in its log.
    pub log_first: u64,
    /// The newest index in its log.
    pub log_last: u64,
    /// The newest index that it knows to be committed.
    pub commit: u64,
    /// The newest index that it has applied.
    pub applied: u64,
    /// The newest index whose effect is flushed to disk outside the log.
    pub flushed: u64,
    /// The store's revision.
    pub revision: u64,
    /// The hash of the state after `applied`.
    pub state_hash: Vec<u8>,
    /// The members it knows.
    pub members: Vec<Member>,
    /// How long it has been running.
    pub uptime: Duration,
    /// Size of the state on disk, in bytes.
    pub state_bytes: u64,
    /// The limit on the size of the state; `None` if only the disk limits it.
    pub quota_bytes: Option<u64>,
    /// Whether the state has reached the quota. A leader then rejects writes that add data with
    /// [`Error::NoSpace`].
    pub full: bool,
    /// How many RocksDB flushes and compactions have failed since the node started, because its
    /// disk is full or broken.
    pub background_errors: u64,
    /// Size of the log on disk, in bytes.
    pub log_bytes: u64,
    /// Whether it has lost data, and neither votes nor acknowledges until its peers have repaired
    /// it.
    pub under_repair: bool,
}

/// A member and its status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberStatus {
    /// The member; `None` for an endpoint that did not respond.
    pub member: Option<Member>,
    /// The address that was asked.
    pub address: String,
    /// Its status, or why there is none.
    pub status: Result<Status, Error>,
}

impl From<wire::Member> for Member {
    fn from(member: wire::Member) -> Member {
        let wire::Member { id, name, peer_address, client_address, kind, under_repair } = member;
        Member { id, name, peer_address, client_address, kind, under_repair }
    }
}

impl From<wire::StatusReply> for Status {
    fn from(reply: wire::StatusReply) -> Status {
        Status {
            cluster: reply.cluster,
            node: reply.node,
            name: reply.name,
            version: reply.version,
            role: reply.role,
            term: reply.term,
            leader: (reply.leader != 0).then_some(reply.leader),
            log_first: reply.log_first,
            log_last: reply.log_last,
            commit: reply.commit,
            applied: reply.applied,
            flushed: reply.flushed,
            revision: reply.revision,
            state_hash: reply.state_hash.to_vec(),
            members: reply.members.into_iter().map(Member::from).collect(),
            uptime: Duration::from_millis(reply.uptime_ms),
            state_bytes: reply.state_bytes,
            quota_bytes: (reply.quota_bytes > 0).then_some(reply.quota_bytes),
            full: reply.full,
            background_errors: reply.background_errors,
            log_bytes: reply.log_bytes,
            under_repair: reply.under_repair,
        }
    }
}

impl Client {
    /// Returns the status of the node that this client uses.
    ///
    /// # Errors
    /// Fails if no node responds in time.
    pub async fn status(&self) -> Result<Status, Error> {
        let request = Request::Status(wire::StatusRequest::default());
        let (address, response) = self.call(Purpose::Read, request).await?;
        let Response::Status(reply) = response else { return Err(unexpected_response(Purpose::Read, &address)) };
        let status = Status::from(reply);
        self.learn(status.members.iter().map(|member| member.client_address.as_str()));
        Ok(status)
    }

    /// Returns the status of the node at this address, without falling back to another node.
    ///
    /// # Errors
    /// Fails if the node does not respond within two seconds and a few round trips, or within the
    /// client's timeout if that is shorter.
    pub async fn status_at(&self, address: &str) -> Result<Status, Error> {
        let address: Address = address.into();
        let endpoint = self.endpoint(&address);
        self.wait_for_lookup(&endpoint).await;
        let deadline = Deadline::after((PROBE_TIMEOUT + self.time_for_relay()).min(self.timeout()));
        let work = Work::Call(Request::Status(wire::StatusRequest::default()));
        let attempt = self.attempt(&endpoint, Purpose::StaleRead, &work, ONLY_ROUND, deadline).await;
        match attempt {
            Ok(Done::Call(Response::Status(reply))) => Ok(reply.into()),
            Ok(_) => Err(unexpected_response(Purpose::StaleRead, &address)),
            Err(failure) => match judge(Purpose::StaleRead, &address, failure) {
                Verdict::Fail(error) | Verdict::Retry { error, .. } => Err(error),
            },
        }
    }

    /// Returns the members, as the node that this client uses knows them.
    ///
    /// ```no_run
    /// # async fn example(client: raftkv_client::Client) -> Result<(), raftkv_client::Error> {
    /// for member in client.member_list().await? {
    ///     println!("{} {} {}", member.id, member.name, member.client_address);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Fails if no node responds in time.
    pub async fn member_list(&self) -> Result<Vec<Member>, Error> {
        Ok(self.status().await?.members)
    }

    /// Returns the status of every node. Queries all endpoints concurrently, and then all other
    /// members that they name. The result is ordered by ID, with unresponsive endpoints last.
    ///
    /// # Errors
    /// Fails if every endpoint rejected this client because of certificates or permissions.
    /// Unreachable nodes are reported in the result.
    pub async fn cluster_status(&self) -> Result<Vec<MemberStatus>, Error> {
        let nodes = self.ask_all_nodes().await?;
        if self.has_moved_on(&nodes).await { self.ask_all_nodes().await } else { Ok(nodes) }
    }

    /// Whether a bootstrap, a join or an election has advanced since the nodes replied. Their replies can be seconds
    /// apart, and a mixture from before and after such a step looks like an outage.
    async fn has_moved_on(&self, nodes: &[MemberStatus]) -> bool {
        let stage = |status: &Status| (status.under_repair, status.leader);
        let waiting: HashMap<String, _> = nodes
            .iter()
            .filter_map(|node| Some((node.address.clone(), stage(node.status.as_ref().ok()?))))
            .filter(|(_, (under_repair, leader))| *under_repair || leader.is_none())
            .collect();
        let answers = self.probe(waiting.keys().cloned().collect()).await;
        answers.iter().any(|(address, status)| status.as_ref().is_ok_and(|status| stage(status) != waiting[address]))
    }

    async fn ask_all_nodes(&self) -> Result<Vec<MemberStatus>, Error> {
        let endpoints: Vec<String> = self.directory().configured().iter().map(ToString::to_string).collect();
        let mut answers = self.probe(endpoints).await;
        let all_refused = answers.iter().all(|(_, status)| status.as_ref().is_err_and(Error::is_permission));
        if all_refused && let Some((_, Err(error))) = answers.first() {
            return Err(error.clone());
        }
        let members = newest_members(answers.iter().filter_map(|(_, status)| status.as_ref().ok()));
        let reached: HashSet<u64> = answers.iter().filter_map(|(_, status)| Some(status.as_ref().ok()?.node)).collect();
        let asked: HashSet<String> = answers.iter().map(|(address, _)| address.clone()).collect();
        let others = members.iter().filter(|member| !reached.contains(&member.id));
        let addresses = others.map(|member| member.client_address.clone()).filter(|address| !asked.contains(address));
        let more = self.probe(addresses.collect()).await;
        answers.extend(more);
        self.learn(members.iter().map(|member| member.client_address.as_str()));
        Ok(arrange(answers, &members))
    }

    async fn probe(&self, addresses: Vec<String>) -> Vec<(String, Result<Status, Error>)> {
        let mut probes = JoinSet::new();
        for address in addresses.into_iter().filter(|address| !address.is_empty()) {
            let client = self.clone();
            probes.spawn(async move {
                let status = client.status_at(&address).await;
                (address, status)
            });
        }
        probes.join_all().await
    }
}

/// The members according to the node with the newest log.
fn newest_members<'a>(answers: impl Iterator<Item = &'a Status>) -> Vec<Member> {
    let newest = answers.max_by_key(|status| (status.commit, status.applied));
    newest.map(|status| status.members.clone()).unwrap_or_default()
}

/// Returns one entry for each member, however many endpoints lead to it, and one entry for each
/// endpoint that leads to no member.
fn arrange(answers: Vec<(String, Result<Status, Error>)>, members: &[Member]) -> Vec<MemberStatus> {
    let mut lines: Vec<MemberStatus> = Vec::new();
    for (address, status) in answers {
        let member = match &status {
            Ok(status) => members.iter().find(|member| member.id == status.node),
            Err(_) => members.iter().find(|member| member.client_address == address),
        };
        let same = lines.iter_mut().find(|line| match (&line.member, member) {
            (Some(known), Some(member)) => known.id == member.id,
            (None, _) | (_, None) => false,
        });
        match same {
            Some(line) if line.status.is_err() => *line = MemberStatus { member: member.cloned(), address, status },
            Some(_) => {}
            None => lines.push(MemberStatus { member: member.cloned(), address, status }),
        }
    }
    for member in members {
        if !lines.iter().any(|line| line.member.as_ref().is_some_and(|known| known.id == member.id)) {
            let endpoint = member.client_address.clone();
            let cause = "its client address is not known".to_owned();
            let status = Err(Error::Unavailable { endpoint: endpoint.clone(), cause, reason: None });
            lines.push(MemberStatus { member: Some(member.clone()), address: endpoint, status });
        }
    }
    lines.sort_by_key(|line| (line.member.as_ref().map_or(u64::MAX, |member| member.id), line.address.clone()));
    lines
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: u64, client_address: &str) -> Member {
        wire::Member { id, client_address: client_address.into(), ..wire::Member::default() }.into()
    }

    fn status(node: u64) -> Status {
        wire::StatusReply { node, ..wire::StatusReply::default() }.into()
    }

    fn down(endpoint: &str) -> Error {
        Error::Unavailable { endpoint: endpoint.into(), cause: "unreachable".into(), reason: None }
    }

    #[test]
    fn each_member_has_one_line_however_it_was_reached() {
        let members = [member(1, "a:1"), member(2, "b:1"), member(3, "")];
        let answers = vec![
            ("localhost:1".to_owned(), Ok(status(1))),
            ("a:1".to_owned(), Err(down("a:1"))),
            ("b:1".to_owned(), Err(down("b:1"))),
            ("elsewhere:1".to_owned(), Err(down("elsewhere:1"))),
        ];
        let lines = arrange(answers, &members);
        let shown: Vec<_> = lines
            .iter()
            .map(|line| (line.member.as_ref().map(|member| member.id), line.address.as_str(), line.status.is_ok()))
            .collect();
        assert_eq!(
            shown,
            [
                (Some(1), "localhost:1", true),
                (Some(2), "b:1", false),
                (Some(3), "", false),
                (None, "elsewhere:1", false)
            ]
        );
    }

    #[test]
    fn a_member_that_fails_under_one_name_and_answers_under_another_is_reachable() {
        let members = [member(1, "a:1")];
        let answers = vec![("a:1".to_owned(), Err(down("a:1"))), ("localhost:1".to_owned(), Ok(status(1)))];
        let lines = arrange(answers, &members);
        assert_eq!((lines.len(), lines[0].address.as_str()), (1, "localhost:1"));
    }

    #[test]
    fn the_node_furthest_in_the_log_knows_the_members_best() {
        let behind = Status { commit: 3, members: vec![member(1, "a:1")], ..status(1) };
        let ahead = Status { commit: 9, members: vec![member(1, "a:1"), member(2, "b:1")], ..status(2) };
        assert_eq!(newest_members([&behind, &ahead].into_iter()).len(), 2);
    }
}
