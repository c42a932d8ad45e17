//! Three members in memory, with the real disk format and the real datagrams.

use super::*;
use crate::disk::{DISK_BYTES, SECTOR_BYTES};
use crate::settings::tests::member;
use crate::wire;
use raft::RepairId;
use std::cell::RefCell;
use std::rc::Rc;

/// A disk that outlives its machine.
#[derive(Clone)]
struct Shared(Rc<RefCell<Vec<u8>>>);

impl Disk for Shared {
    fn sectors(&self) -> u64 {
        (self.0.borrow().len() / SECTOR_BYTES) as u64
    }

    fn read(&mut self, sector: usize, buffer: &mut [u8]) -> Result<(), DiskError> {
        (&mut self.0.borrow_mut()[..]).read(sector, buffer)
    }

    fn write(&mut self, sector: usize, bytes: &[u8]) -> Result<(), DiskError> {
        (&mut self.0.borrow_mut()[..]).write(sector, bytes)
    }

    fn flush(&mut self) -> Result<(), DiskError> {
        Ok(())
    }
}

struct Cluster {
    disks: [Shared; 3],
    replicas: Vec<Replica<Shared>>,
    is_cut_off: [bool; 3],
    now: Instant,
}

impl Cluster {
    fn new() -> Cluster {
        let disks = [1, 2, 3].map(|node| {
            let disk = Shared(Rc::new(RefCell::new(vec![0; DISK_BYTES])));
            Log::found(disk.clone(), &member(node, 3)).expect("found");
            disk
        });
        let mut cluster = Cluster { disks, replicas: Vec::new(), is_cut_off: [false; 3], now: Instant::ORIGIN };
        cluster.replicas = (0..3).map(|at| cluster.start(at)).collect();
        cluster
    }

    fn start(&self, at: usize) -> Replica<Shared> {
        let (identity, random) = (member(at as u8 + 1, 3), self.now.as_nanos() + at as u64);
        let (log, _) = Log::open(self.disks[at].clone(), &identity, RepairId(random)).expect("open");
        Replica::new(identity.id(), log, self.now, random)
    }

    fn pass(&mut self, millis: u64) {
        for _ in 0..millis / 10 {
            self.now = self.now + Duration::from_millis(10);
            (0..3).for_each(|at| self.turn(at));
        }
    }

    fn turn(&mut self, at: usize) {
        let (now, identity) = (self.now, member(at as u8 + 1, 3));
        self.replicas[at].tick(now);
        self.replicas[at].sync(|| now).expect("sync");
        for (to, message) in self.replicas[at].take_messages() {
            let to = to.0 as usize - 1;
            if !self.is_cut_off[at] && !self.is_cut_off[to] {
                for datagram in wire::encode(&identity, &message) {
                    let message = wire::decode(&datagram).and_then(|it| it.1).expect("a message");
                    self.replicas[to].receive(now, identity.id(), message);
                }
            }
        }
    }

    fn leader(&mut self) -> Option<usize> {
        self.pass(5000);
        self.replicas.iter().position(|replica| replica.node.status().role == Role::Leader)
    }

    fn ask(&mut self, at: usize, request: Request) -> Answer {
        self.replicas[at].request(self.now, 0, request);
        for _ in 0..600 {
            if let Some((_, answer)) = self.replicas[at].take_answers().pop() {
                return answer;
            }
            self.pass(10);
        }
        panic!("no answer");
    }
}

fn put(value: &str) -> Request {
    Request::Write { key: b"k".into(), value: Some(value.into()) }
}

fn get() -> Request {
    Request::Get(b"k".into())
}

fn value(text: &'static str) -> Answer {
    Answer::Value(Some(text.into()))
}

#[test]
fn write_is_read_from_a_follower_and_survives_a_reset_of_all() {
    let mut cluster = Cluster::new();
    assert_eq!(cluster.ask(0, put("early")), NO_LEADER);
    let leader = cluster.leader().expect("a leader");
    let follower = (leader + 1) % 3;
    assert_eq!(cluster.ask(follower, put("x")), Answer::Redirect(NodeId(leader as u64 + 1)));
    assert_eq!(cluster.ask(leader, put("1")), Answer::Written(LogIndex(2)));
    assert_eq!(cluster.ask(follower, get()), value("1"));
    cluster.replicas = (0..3).map(|at| cluster.start(at)).collect();
    cluster.leader().expect("a leader");
    assert_eq!(cluster.ask(follower, get()), value("1"));
}

#[test]
fn follower_that_is_behind_reads_no_old_value() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().expect("a leader");
    let follower = (leader + 1) % 3;
    cluster.is_cut_off[follower] = true;
    cluster.ask(leader, put("new"));
    cluster.is_cut_off[follower] = false;
    assert_eq!(cluster.ask(follower, get()), value("new"));
}

#[test]
fn leader_that_is_cut_off_confirms_nothing() {
    let mut cluster = Cluster::new();
    let old = cluster.leader().expect("a leader");
    cluster.ask(old, put("kept"));
    cluster.is_cut_off[old] = true;
    assert_eq!(cluster.ask(old, put("lost")), Answer::Unknown);
    assert_eq!(cluster.ask(old, get()), NO_LEADER);
    cluster.is_cut_off[old] = false;
    cluster.pass(1000);
    cluster.replicas[old] = cluster.start(old);
    cluster.pass(1000);
    assert_eq!(cluster.ask(old, get()), value("kept"));
}

#[test]
fn write_that_another_leader_replaced_is_refused() {
    let mut cluster = Cluster::new();
    let old = cluster.leader().expect("a leader");
    cluster.is_cut_off[old] = true;
    cluster.replicas[old].request(cluster.now, 7, put("lost"));
    cluster.pass(3000);
    cluster.is_cut_off[old] = false;
    cluster.pass(1000);
    assert_eq!(cluster.replicas[old].take_answers(), [(7, Answer::Refused("the leader changed: try again"))]);
}

#[test]
fn member_with_a_blank_disk_votes_only_after_its_repair() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().expect("a leader");
    let (blank, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.is_cut_off[behind] = true;
    assert_eq!(cluster.ask(leader, put("1")), Answer::Written(LogIndex(2)));
    cluster.disks[blank].0.borrow_mut().fill(0);
    cluster.replicas[blank] = cluster.start(blank);
    // If these two elected a leader, the write would be lost.
    cluster.is_cut_off = [0, 1, 2].map(|at| at == leader);
    assert_eq!(cluster.leader(), None);
    assert!(cluster.replicas[blank].status().contains("role=repairing"));
    cluster.is_cut_off = [false; 3];
    let leader = cluster.leader().expect("a leader");
    cluster.replicas[blank] = cluster.start(blank);
    cluster.is_cut_off[leader] = true;
    cluster.leader().expect("the repaired member votes");
    assert_eq!(cluster.ask(blank, get()), value("1"));
}

#[test]
fn full_log_refuses_writes_and_still_elects_and_reads() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().expect("a leader");
    for index in 2..=WRITES_MAX {
        assert_eq!(cluster.ask(leader, put("1")), Answer::Written(LogIndex(index)));
    }
    cluster.is_cut_off[leader] = true;
    let next = cluster.leader().expect("a leader");
    assert!(matches!(cluster.ask(next, put("2")), Answer::Refused(reason) if reason.starts_with("log full")));
    assert_eq!(cluster.ask(next, get()), value("1"));
}
