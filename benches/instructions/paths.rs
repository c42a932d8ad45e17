//! The hot paths whose instructions are counted.

use bytes::Bytes;
use protocol::convert::{decode_message, encode_message};
use raft::{
    Actions, AppendOutcome, Body, Config, Entry, EntryKind, Event, Instant, LogIndex, LogPosition, Membership, Message,
    Node, NodeId, Restored, Term,
};
use std::hint::black_box;
use std::path::Path;
use storage::payload::{BatchEncoder, Command, KeyRange, Put};
use storage::state::{Bootstrap, RocksEngine, RocksOptions, StateMachine};
use storage::wal::{LogConfig, LogStore, LogWrite, SegmentedLog};

/// Sets up in an empty directory, calls [`counted`], and returns the number of operations.
type HotPath = fn(&Path) -> u64;

pub(crate) const PATHS: [(&str, HotPath); 7] = [
    ("commit an entry", commit),
    ("encode and decode an append", encode),
    ("log a put", log),
    ("apply a put", apply),
    ("flush a put", flush),
    ("get a key", get),
    ("count a range", count),
];
const KEYS: u64 = 6400;
const PUTS_PER_ENTRY: u64 = 64;

/// Callgrind counts within this function, and only on its thread.
#[inline(never)]
fn counted(work: &mut dyn FnMut()) {
    black_box(work)();
    // This prevents a tail call.
    black_box(());
}

/// The leader of three nodes proposes an entry, persists it, and receives both acknowledgements.
fn commit(_: &Path) -> u64 {
    const ENTRIES: u64 = 1000;
    let (config, members) = (Config::new(NodeId(1)), Membership::new([1, 2, 3].map(NodeId)));
    let (now, mut actions) = (Instant::ORIGIN + 2 * config.election_timeout, Actions::default());
    let mut node = Node::new(config, Restored::new(members), Instant::ORIGIN, 1);
    let mut step = |event| {
        node.step(now, event, &mut actions);
        if let Some(it) = actions.persist {
            node.step(now, Event::Durable { mark: it.mark, hard_state_sequence: it.hard_state_sequence }, &mut actions);
        }
    };
    let from = |peer, body| Event::Receive { from: NodeId(peer), message: Message::new(Term(1), body) };
    step(Event::Wake);
    step(from(2, Body::PreVoteReply { granted: true }));
    step(from(2, Body::VoteReply { granted: true }));
    counted(&mut || {
        for index in (1..=ENTRIES).map(LogIndex) {
            for peer in [2, 3] {
                let outcome = AppendOutcome::Durable { match_index: index };
                step(from(peer, Body::AppendReply { outcome, read_round: 0, repair: None }));
            }
            step(Event::Applied { index });
            step(Event::Propose { payload: Bytes::from_static(&[0; 300]) });
        }
    });
    assert_eq!(node.status().commit, LogIndex(ENTRIES));
    ENTRIES
}

fn encode(_: &Path) -> u64 {
    let entries = puts(0);
    counted(&mut || {
        for entry in &entries {
            let entries = vec![Entry { payload: entry.payload.slice(..300), ..entry.clone() }];
            let previous = LogPosition { term: Term(entry.index.0.min(2) - 1), index: LogIndex(entry.index.0 - 1) };
            let append = Body::Append { previous, commit: previous.index, read_round: 1, entries };
            black_box(decode_message(encode_message(Message::new(Term(1), append))).unwrap());
        }
    });
    entries.len() as u64
}

fn log(folder: &Path) -> u64 {
    let (mut log, _) =
        SegmentedLog::open(folder, LogConfig { segment_bytes: 8 << 20, ..LogConfig::default() }).unwrap();
    let writes: Vec<_> =
        puts(0).into_iter().map(|entry| [LogWrite { hard_state: None, entries: vec![entry] }]).collect();
    counted(&mut || writes.iter().for_each(|write| log.write(write).unwrap()));
    KEYS
}

fn apply(folder: &Path) -> u64 {
    let (mut machine, entries) = (filled(folder), puts(1));
    counted(&mut || entries.chunks(1).for_each(|entry| machine.apply_all(entry, &mut Vec::new()).unwrap()));
    KEYS
}

fn flush(folder: &Path) -> u64 {
    let mut machine = filled(folder);
    machine.apply_all(&puts(1), &mut Vec::new()).unwrap();
    counted(&mut || machine.flush(true).unwrap());
    2 * KEYS
}

fn get(folder: &Path) -> u64 {
    let (reader, keys) = (filled(folder).reader(), (0..KEYS).map(key).collect::<Vec<_>>());
    counted(&mut || assert!(keys.iter().all(|key| reader.get_newest(key).unwrap().1.is_some())));
    KEYS
}

/// Counts the keys in a range that overlaps a range that was counted earlier.
fn count(folder: &Path) -> u64 {
    let reader = filled(folder).reader();
    let count_from = |start| reader.count(KeyRange { start, end: Some(b"key0") }, None).unwrap();
    assert_eq!(count_from(b"key/"), KEYS);
    counted(&mut || assert_eq!(count_from(b"key/00000100"), KEYS - 100));
    1
}

fn filled(folder: &Path) -> StateMachine {
    let engine = RocksEngine::create(&folder.join("db"), &RocksOptions::default()).unwrap();
    let bootstrap = Bootstrap { cluster: "bench".to_owned(), membership: Membership::new([NodeId(1)]) };
    let mut machine = StateMachine::open(engine, &bootstrap).unwrap();
    machine.apply_all(&puts(0), &mut Vec::new()).unwrap();
    machine
}

/// Each round writes every key once.
fn puts(round: u64) -> Vec<Entry> {
    let (mut encoder, entries) = (BatchEncoder::new(), KEYS / PUTS_PER_ENTRY);
    let entry = |number| {
        for put in number * PUTS_PER_ENTRY..(number + 1) * PUTS_PER_ENTRY {
            encoder.push(&Command::Put(Put::new(&key(put), &[b'v'; 256])));
        }
        Entry { term: Term(1), index: LogIndex(number + 1), kind: EntryKind::Command, payload: encoder.take(None) }
    };
    (round * entries..(round + 1) * entries).map(entry).collect()
}

/// Returns the key for a number. Consecutive numbers do not give consecutive keys.
fn key(number: u64) -> Bytes {
    format!("key/{:08}", number * 7919 % KEYS).into()
}
