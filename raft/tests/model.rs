//! Explores the real core exhaustively in small configurations: see `docs/model.md`.
//!
//! These tests take seconds. Those that take minutes are ignored, and run by `make model`.

#![expect(clippy::print_stdout, reason = "`make model` prints what was covered")]

use crate::model_support::explorer::{Explored, explore};
use crate::model_support::world::{Bounds, Change, DiskBehaviour};

const SMALL: Bounds = Bounds {
    voters: 3,
    has_learner: false,
    shortcuts: 0,
    lease_reads: false,
    timeouts: 2,
    heartbeats: 0,
    proposals: 1,
    crashes: 0,
    reads: 0,
    transfers: 0,
    losses: 0,
    link: 1,
    duplicates: 0,
    change: None,
    disk: DiskBehaviour::Honest { at_once: true },
};

const SHORTCUTS: Bounds = Bounds { shortcuts: 3, timeouts: 1, reads: 1, ..SMALL };
const EARLY: &str = "a follower commits first";

/// Whether the two largest of the small configurations have their full bounds.
fn is_full() -> bool {
    std::env::var_os("FULL_TESTS").is_some()
}

fn covers(name: &str, bounds: Bounds) -> Explored {
    let began = std::time::Instant::now();
    let explored = explore(bounds).unwrap_or_else(|counterexample| panic!("{name}: {counterexample}"));
    println!(
        "{name}: {} states, {} transitions, depth {}, {} node states, {:.0} s; seen: {:?}",
        explored.states,
        explored.transitions,
        explored.depth,
        explored.machines,
        began.elapsed().as_secs_f64(),
        explored.seen
    );
    explored
}

#[test]
fn two_candidates_and_an_entry() {
    let explored = covers("two candidates, one entry", SMALL);
    explored.requires(&["elected", "committed", "two leaders, of different terms"]);
}

#[test]
fn a_crash_with_writes_under_way() {
    let (timeouts, candidates) = if is_full() { (2, "two candidates") } else { (1, "one candidate") };
    let bounds = Bounds { timeouts, proposals: 0, crashes: 1, disk: DiskBehaviour::Honest { at_once: false }, ..SMALL };
    let explored = covers(&format!("{candidates}, a crash, writes under way"), bounds);
    explored.requires(&["elected", "committed", "crashed after a vote", "crashed with a write under way"]);
}

#[test]
fn a_voter_is_added() {
    let bounds = Bounds {
        voters: 2,
        timeouts: 1,
        proposals: 0,
        // With any number of messages under way, a heartbeat adds too many orders of arrival.
        heartbeats: 0,
        link: usize::MAX,
        change: Some(Change::Add),
        ..SMALL
    };
    covers("a third voter, by way of a joint membership", bounds).requires(&["elected", "membership changed"]);
}

#[test]
fn a_voter_is_removed() {
    let bounds = Bounds { timeouts: 1, proposals: 0, heartbeats: 1, change: Some(Change::RemoveLast), ..SMALL };
    covers("a voter removed", bounds).requires(&["elected", "membership changed"]);
}

/// The exploration must find the rule that a lying disk breaks.
#[test]
fn a_disk_that_forgets_votes_is_found_out() {
    let bounds = Bounds { timeouts: 2, proposals: 0, crashes: 1, disk: DiskBehaviour::ForgetsVotes, ..SMALL };
    let counterexample = explore(bounds).unwrap_err();
    assert!(counterexample.rule.contains("two leaders") || counterexample.rule.contains("voted"), "{counterexample}");
    println!("{counterexample}");
}

/// A disk that reports writes as durable too early: acknowledged entries are gone after a crash.
#[test]
fn a_disk_that_lies_about_flushes_is_found_out() {
    let bounds = Bounds { timeouts: 2, proposals: 1, crashes: 1, disk: DiskBehaviour::Lies, ..SMALL };
    let counterexample = explore(bounds).unwrap_err();
    println!("{counterexample}");
    assert!(counterexample.steps.len() < 40, "the shortest way there: {counterexample}");
}

/// Everything at once, within the time for a normal test.
#[test]
fn a_change_and_a_crash_of_one_leader() {
    let heartbeats = is_full().into();
    let bounds =
        Bounds { timeouts: 1, proposals: 1, heartbeats, crashes: 1, change: Some(Change::RemoveLast), ..SMALL };
    let explored = covers("one candidate, an entry, a crash, a voter removed", bounds);
    explored.requires(&["elected", "committed", "crashed after a vote", "membership changed"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_a_change_a_crash_two_candidates_and_an_entry() {
    let bounds = Bounds { timeouts: 2, proposals: 1, crashes: 1, change: Some(Change::RemoveLast), ..SMALL };
    let explored = covers("two candidates, an entry, a crash, a voter removed", bounds);
    explored.requires(&["elected", "committed", "crashed after a vote", "membership changed", "an entry replaced"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_a_voter_is_added_in_a_crash() {
    let bounds = Bounds { voters: 2, timeouts: 2, proposals: 1, crashes: 1, change: Some(Change::Add), ..SMALL };
    let explored = covers("two candidates, an entry, a crash, a third voter", bounds);
    explored.requires(&["elected", "committed", "crashed after a vote", "membership changed"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_three_candidates_and_an_entry() {
    let bounds = Bounds { timeouts: 3, proposals: 1, ..SMALL };
    let explored = covers("three candidates, one entry", bounds);
    explored.requires(&["elected", "committed", "an entry replaced", "two leaders, of different terms"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_messages_overtake_each_other() {
    let bounds = Bounds { timeouts: 2, proposals: 0, link: 2, ..SMALL };
    covers("two candidates, two messages on a link", bounds).requires(&["elected", "committed"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_a_message_arrives_twice() {
    let bounds = Bounds { timeouts: 2, proposals: 1, duplicates: 1, ..SMALL };
    covers("two candidates, an entry, a message twice", bounds).requires(&["elected", "committed"]);
}

#[test]
fn shortcuts_with_a_read() {
    covers("shortcuts: one candidate, an entry, a read", SHORTCUTS).requires(&[
        EARLY,
        "a leader reads",
        "a follower reads",
    ]);
}

#[test]
fn shortcuts_on_some_nodes() {
    for shortcuts in [1, 2] {
        let explored = covers(&format!("shortcuts on {shortcuts} of the nodes"), Bounds { shortcuts, ..SHORTCUTS });
        explored.requires(&[EARLY, "a leader reads", "a follower reads"]);
    }
}

/// A lease read uses the leader's commit index, so no follower may be ahead of it.
#[test]
fn shortcuts_with_lease_reads() {
    let explored = covers("shortcuts: lease reads", Bounds { lease_reads: true, ..SHORTCUTS });
    explored.requires(&["committed", "a follower reads"]);
    assert!(!explored.seen.contains_key(EARLY), "{explored:?}");
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_shortcuts_with_overlapping_reads() {
    let explored = covers("shortcuts: an entry, two reads", Bounds { reads: 2, ..SHORTCUTS });
    explored.requires(&[EARLY, "a leader reads", "a follower reads"]);
}

#[test]
fn shortcuts_with_a_learner() {
    let bounds = Bounds { voters: 2, has_learner: true, ..SHORTCUTS };
    covers("shortcuts: two voters and a learner", bounds).requires(&[EARLY, "a follower reads"]);
}

#[test]
fn shortcuts_with_writes_under_way() {
    let bounds = Bounds { reads: 0, crashes: 1, disk: DiskBehaviour::Honest { at_once: false }, ..SHORTCUTS };
    covers("shortcuts: a crash, writes under way", bounds).requires(&[EARLY, "crashed with a write under way"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_shortcuts_with_two_candidates() {
    let explored = covers("shortcuts: two candidates, an entry, a read", Bounds { timeouts: 2, ..SHORTCUTS });
    explored.requires(&[EARLY, "a follower reads", "two leaders, of different terms"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_shortcuts_with_a_lost_disk() {
    let bounds = Bounds { timeouts: 2, reads: 0, losses: 1, ..SHORTCUTS };
    covers("shortcuts: two candidates, an entry, a lost disk", bounds)
        .requires(&[EARLY, "a node under repair follows"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_shortcuts_with_a_read_at_a_lost_disk() {
    let bounds = Bounds { timeouts: 2, proposals: 0, losses: 1, ..SHORTCUTS };
    let explored = covers("shortcuts: two candidates, a read, a lost disk", bounds);
    explored.requires(&["a follower reads", "a node under repair follows"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_shortcuts_with_a_transfer() {
    let explored = covers("shortcuts: an entry, a read, a transfer", Bounds { transfers: 1, ..SHORTCUTS });
    explored.requires(&[EARLY, "a follower reads", "two leaders, of different terms"]);
}

#[test]
#[ignore = "takes minutes: make model"]
fn large_shortcuts_with_joint_memberships() {
    for (voters, change) in [(2, Change::Add), (3, Change::RemoveLast)] {
        let bounds = Bounds { voters, change: Some(change), ..SHORTCUTS };
        let explored = covers(&format!("shortcuts: an entry, a read, {change:?}"), bounds);
        explored.requires(&[EARLY, "a follower reads", "membership changed"]);
    }
}
