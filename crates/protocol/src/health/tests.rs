use super::*;
use crate::proto::client::Member;
use crate::proto::operations::{ExpiringCertificate, LinkInUse, Peer, Report};

/// Returns a healthy cluster that node 1 leads.
fn cluster(size: u64) -> Vec<Observation> {
    let peers = |id| (2..=size).filter(move |_| id == 1).map(|id| Peer { id, matched: 8, ..Peer::default() });
    let observe = |id| Observation {
        member: Some(Member { id, name: format!("n{id}"), kind: "voter".into(), ..Member::default() }),
        address: format!("n{id}:7420"),
        status: Some(StatusReply {
            node: id,
            role: if id == 1 { "leader" } else { "follower" }.into(),
            term: 2,
            leader: 1,
            commit: 8,
            applied: 8,
            revision: 5,
            state_bytes: 2048,
            ..StatusReply::default()
        }),
        report: Some(Report { peers: peers(id).collect(), ..Report::default() }),
        ..Observation::default()
    };
    (1..=size).map(observe).collect()
}

fn status(all: &mut [Observation], id: usize) -> &mut StatusReply {
    all[id - 1].status.as_mut().unwrap()
}

fn report(all: &mut [Observation], id: usize) -> &mut Report {
    all[id - 1].report.as_mut().unwrap()
}

fn stop(all: &mut [Observation], id: usize) {
    (all[id - 1].status, all[id - 1].report) = (None, None);
}

fn after(size: u64, change: impl FnOnce(&mut [Observation])) -> Verdict {
    let mut all = cluster(size);
    change(&mut all);
    assess(&all, 1_000_000)
}

#[test]
fn the_nodes_that_may_still_fail_are_counted() {
    let healthy = after(5, |_| {});
    assert_eq!(
        (healthy.level, &*healthy.headline),
        (Level::Ok, "5 of 5 voters work: 2 more may fail before writes stop")
    );
    assert_eq!(after(1, |_| {}).headline, "1 of 1 voters work: writes stop if one fails");
    let degraded = after(4, |all| stop(all, 4));
    assert_eq!(degraded.headline, "3 of 4 voters work: writes stop if one more fails");
    assert!(degraded.problems[0].next.as_ref().unwrap().contains("member replace"));
    let failed = after(4, |all| (3..=4).for_each(|id| stop(all, id)));
    assert_eq!((failed.level, failed.spare, &failed.problems[1].next), (Level::Failed, None, &None));
}

#[test]
fn a_voter_that_cannot_acknowledge_a_write_does_not_work() {
    type Change = fn(&mut [Observation]);
    let faults: [(Kind, Change); 10] = [
        (Kind::Behind, |all| report(all, 1).peers[1].behind_ms = 6_000),
        (Kind::Behind, |all| report(all, 1).peers[1].needs_snapshot = true),
        (Kind::Behind, |all| report(all, 3).apply_wait_ms = 60_000),
        (Kind::SnapshotLoop, |all| {
            report(all, 1).peers[1].needs_snapshot = true;
            report(all, 3).snapshot_attempts = 3;
        }),
        (Kind::DiskHangs, |all| report(all, 3).disk_wait_ms = 6_000),
        (Kind::DiskFails, |all| report(all, 3).disk_error = Some("read-only file system".into())),
        (Kind::CannotForward, |all| report(all, 3).forwarding_error = Some("no connection".into())),
        (Kind::CutOff, |all| report(all, 1).peers[1].silent_ms = Some(4_000)),
        (Kind::LostLog, |all| report(all, 1).peers[1].has_lost_log = true),
        (Kind::UnderRepair, |all| status(all, 3).under_repair = true),
    ];
    for (kind, change) in faults {
        let verdict = after(3, change);
        assert_eq!((verdict.level, verdict.working), (Level::Degraded, 2), "{verdict:?}");
        assert_eq!((verdict.problems[0].kind, verdict.problems[0].node), (kind, Some(3)));
    }
}

#[test]
fn a_repair_without_progress_is_a_problem_with_a_cause() {
    type Change = fn(&mut [Observation]);
    let stalls: [(&str, Change); 5] = [
        ("does not hear from a leader", |all| status(all, 3).leader = 0),
        ("has not heard from it for 4 s", |all| report(all, 1).peers[1].silent_ms = Some(4_000)),
        ("cannot connect to the leader: no route", |all| {
            report(all, 1).peers[1].silent_ms = Some(4_000);
            report(all, 3).leader_link_error = Some("no route".into());
        }),
        ("cannot fetch a snapshot: disk full", |all| {
            report(all, 1).peers[1].needs_snapshot = true;
            report(all, 3).snapshot_error = Some("disk full".into());
        }),
        ("stored no entry for 11 s", |all| report(all, 1).peers[1].stalled_ms = 11_000),
    ];
    for (cause, change) in stalls {
        let problem_after = |uptime_ms| {
            let mut verdict = after(3, |all| {
                status(all, 3).under_repair = true;
                status(all, 3).uptime_ms = uptime_ms;
                change(all);
            });
            verdict.problems.remove(0)
        };
        assert_eq!(problem_after(1_000).kind, Kind::UnderRepair, "it has only just started");
        let problem = problem_after(60_000);
        assert!(
            problem.kind == Kind::Stalled && problem.message.contains(cause) && problem.next.is_some(),
            "{problem:?}"
        );
    }
}

#[test]
fn a_slow_snapshot_transfer_is_not_stalled_by_an_earlier_error() {
    let verdict = after(3, |all| {
        status(all, 3).uptime_ms = 60_000;
        report(all, 1).peers[1].needs_snapshot = true;
        report(all, 3).snapshot_error = Some("interrupted".into());
        report(all, 3).is_receiving_snapshot = true;
    });
    assert_eq!((verdict.problems[0].kind, &verdict.problems[0].next), (Kind::Behind, &None));
}

#[test]
fn a_cluster_that_cannot_commit_has_failed_and_says_why() {
    let forget_leader = |all: &mut [Observation]| all.iter_mut().for_each(|it| it.status.as_mut().unwrap().leader = 0);
    for (verdict, wanted) in [
        (after(3, |all| (2..=3).for_each(|id| stop(all, id))), "1 of 3 voters respond"),
        (after(3, forget_leader), "no leader"),
        (after(3, |all| *status(all, 2) = StatusReply { term: 3, ..StatusReply::default() }), "no leader"),
        (after(1, |all| stop(all, 1)), "no node responds"),
        (after(2, |all| status(all, 2).under_repair = true), "only 1 of them can vote"),
        (after(3, |all| (1..=2).for_each(|id| report(all, id).disk_wait_ms = 9_000)), "1 of 3 voters work"),
    ] {
        assert!(verdict.failure().is_some() && verdict.headline.contains(wanted), "{verdict:?}");
    }
}

#[test]
fn a_repair_needs_action_only_if_there_is_no_leader() {
    assert_eq!(after(3, |all| status(all, 3).under_repair = true).problems[0].next, None);
    let verdict = after(3, |all| {
        status(all, 1).role = "follower".into();
        (1..=3).for_each(|id| (status(all, id).leader, status(all, id).under_repair) = (0, id > 1));
    });
    let repair = verdict.problems.iter().find(|problem| problem.kind == Kind::UnderRepair).unwrap();
    assert!(repair.next.as_ref().unwrap().contains("disaster-recovery.md"), "{verdict:?}");
}

#[test]
fn empty_voters_that_all_respond_may_lack_their_marker() {
    let verdict = after(3, |all| {
        (1..=3).for_each(|id| *status(all, id) = StatusReply { under_repair: true, ..StatusReply::default() });
    });
    assert!(verdict.failure().unwrap().next.as_ref().unwrap().contains("FIRST_START"), "{verdict:?}");
}

/// Returns all text of a verdict.
fn words(verdict: &Verdict) -> String {
    let texts = verdict.problems.iter().flat_map(|it| [Some(it.message.as_str()), it.next.as_deref()]);
    texts.flatten().collect::<Vec<_>>().join("\n").to_lowercase()
}

#[test]
fn a_new_cluster_that_waits_for_a_member_is_starting() {
    for (is_unanimous, started) in [(true, 1), (true, 2), (true, 3), (false, 1), (false, 3)] {
        let verdict = after(3, |all| {
            (started + 1..=3).for_each(|id| stop(all, id));
            for id in 1..=started {
                *status(all, id) = StatusReply { under_repair: is_unanimous, ..StatusReply::default() };
                report(all, id).is_new = is_unanimous;
            }
        });
        assert!(verdict.is_starting() && verdict.level == Level::Failed, "scripts wait for it: {verdict:?}");
        assert!(!words(&verdict).contains("repair") && !words(&verdict).contains("recover"), "{verdict:?}");
    }
}

#[test]
fn a_leader_without_a_commit_is_starting_only_if_it_has_no_earlier_entries() {
    for (log_last, is_starting) in [(0, true), (1, true), (2, false)] {
        let verdict = after(3, |all| {
            (2..=3).for_each(|id| *status(all, id) = StatusReply::default());
            *status(all, 1) =
                StatusReply { role: "leader".into(), term: 1, leader: 1, log_last, ..StatusReply::default() };
        });
        assert_eq!(verdict.is_starting(), is_starting, "{verdict:?}");
    }
}

#[test]
fn a_cluster_with_a_trace_of_data_is_not_starting() {
    let beside_a_new_node = |other: StatusReply| {
        after(3, |all| {
            *status(all, 1) = StatusReply { under_repair: true, ..StatusReply::default() };
            report(all, 1).is_new = true;
            *status(all, 2) = other;
            stop(all, 3);
        })
    };
    let damaged = StatusReply { under_repair: true, ..StatusReply::default() };
    let crashed = StatusReply { log_last: 8, ..StatusReply::default() };
    for verdict in [damaged, crashed].map(beside_a_new_node) {
        assert!(!verdict.is_starting() && words(&verdict).contains("disaster recovery"), "{verdict:?}");
    }
}

#[test]
fn nodes_that_know_no_member_are_starting_only_if_none_has_found_a_loss() {
    for is_damaged in [false, true] {
        let verdict = after(2, |all| {
            for id in 1..=2 {
                all[id - 1].member = None;
                *status(all, id) = StatusReply { under_repair: true, ..StatusReply::default() };
                report(all, id).is_new = id == 1 || !is_damaged;
            }
        });
        assert_eq!((verdict.is_starting(), words(&verdict).contains("disaster")), (!is_damaged, is_damaged));
    }
}

#[test]
fn a_new_learner_is_joining_but_a_demoted_voter_is_under_repair() {
    let learner = |was_voter, stopped: &[usize]| {
        after(4, |all| {
            let member = all[3].member.as_mut().unwrap();
            (member.kind, member.under_repair) = ("learner".into(), was_voter);
            *status(all, 4) = StatusReply { under_repair: true, ..StatusReply::default() };
            stopped.iter().for_each(|id| stop(all, *id));
        })
    };
    let (joining, repaired) = (learner(false, &[]), learner(true, &[]));
    assert_eq!((joining.level, joining.problems[0].kind), (Level::Warning, Kind::Joining));
    assert_eq!((repaired.level, repaired.problems[0].kind), (Level::Degraded, Kind::UnderRepair));
    let alone = learner(false, &[1, 2, 3]);
    assert!(alone.headline.starts_with("0 of 3 voters respond") && !words(&alone).contains("disaster"), "{alone:?}");
}

#[test]
fn a_full_store_has_failed_and_names_the_limit() {
    assert_eq!(after(3, |all| status(all, 2).full = true).level, Level::Ok, "only the leader refuses writes");
    let quota =
        after(3, |all| *status(all, 1) = StatusReply { full: true, quota_bytes: 1024, ..status(all, 1).clone() });
    assert!(quota.headline.contains("2.0 KiB of 1.0 KiB"), "{quota:?}");
    assert!(quota.failure().unwrap().next.as_ref().unwrap().ends_with("raftkv-cli compact 5"));
    let disk = after(3, |all| {
        status(all, 1).full = true;
        report(all, 2).disk_room_bytes = Some(0);
    });
    assert!(disk.level == Level::Failed && disk.headline.ends_with("the disk of node 2 n2"), "{disk:?}");
    assert_eq!((disk.problems[1].kind, disk.problems[1].node), (Kind::DiskLow, Some(2)));
}

#[test]
fn warnings_leave_all_voters_working() {
    let verdict = after(3, |all| {
        status(all, 2).background_errors = 3;
        *report(all, 3) =
            Report { is_disk_low: true, disk_room_bytes: Some(9), last_backup: Some(7), ..Report::default() };
    });
    let kinds: Vec<Kind> = verdict.problems.iter().map(|problem| problem.kind).collect();
    assert_eq!(kinds, [Kind::BackgroundErrors, Kind::DiskLow, Kind::BackupOld]);
    assert_eq!((verdict.level, verdict.working, verdict.last_backup), (Level::Warning, 3, Some(7)));
}

#[test]
fn nodes_with_different_states_after_the_same_entries_have_diverged() {
    let with = |states: &[(u64, u8)]| {
        after(states.len() as u64, |all| {
            for (one, (applied, hash)) in all.iter_mut().zip(states) {
                let status = one.status.as_mut().unwrap();
                (status.applied, status.state_hash) = (*applied, vec![*hash; 2].into());
            }
        })
    };
    assert_eq!(with(&[(7, 1), (8, 2), (7, 1)]).level, Level::Ok);
    let unclear = "find out which state is correct";
    for (states, message, next) in [
        (
            &[(8, 2), (8, 2), (8, 3)][..],
            "node 1 n1, node 2 n2 (0202); node 3 n3 (0303)",
            "repair the node that differs",
        ),
        (&[(7, 1), (8, 2), (8, 3)], "up to 8", unclear),
        (&[(8, 2), (8, 3)], "node 1 n1 (0202); node 2 n2 (0303)", unclear),
        (&[(8, 2), (8, 2), (8, 2), (8, 3), (8, 4)], "up to 8", unclear),
    ] {
        let failure = with(states).failure().cloned().unwrap();
        assert_eq!(failure.kind, Kind::Diverged);
        assert!(failure.message.contains(message) && failure.next.as_ref().unwrap().contains(next), "{failure:?}");
    }
}

fn with_links(pairs: &[(usize, u64)], link: LinkInUse) -> Vec<(Kind, Option<u64>)> {
    let verdict = after(3, |all| {
        (1..=3).for_each(|id| status(all, id).uptime_ms = 60_000);
        pairs.iter().for_each(|(from, to)| report(all, *from).links.push(LinkInUse { to: *to, ..link }));
    });
    verdict.problems.iter().map(|problem| (problem.kind, problem.node)).collect()
}

#[test]
fn the_member_that_faulty_links_have_in_common_is_named() {
    let good = LinkInUse { round_trip_us: Some(300), unchanged_ms: 60_000, ..LinkInUse::default() };
    for (kind, link) in [
        (Kind::LinkDown, LinkInUse { round_trip_us: None, ..good }),
        (Kind::LinkLossy, LinkInUse { is_lossy: true, ..good }),
        (Kind::LinkCongested, LinkInUse { is_congested: true, ..good }),
        (Kind::LinkFallback, LinkInUse { is_tcp: true, ..good }),
    ] {
        assert_eq!(with_links(&[(2, 1), (3, 1)], link), [(kind, Some(1))]);
        assert_eq!(with_links(&[(1, 3), (3, 1)], link), [(kind, Some(3))]);
    }
    assert_eq!(with_links(&[(1, 2)], LinkInUse { is_tcp: true, prefers_tcp: true, ..good }), []);
    assert_eq!(with_links(&[(1, 2)], LinkInUse::default()), [], "the link has only just ended");
}

#[test]
fn unfit_voters_still_acknowledge_writes() {
    let verdict = after(3, |all| (2..=3).for_each(|id| report(all, id).is_unfit = true));
    assert_eq!((verdict.level, verdict.working, verdict.spare), (Level::Degraded, 1, Some(1)));
}

#[test]
fn only_root_learns_whose_certificate_expires() {
    let certificate = ExpiringCertificate { expires: 1_000_100, user: Some("billing".into()) };
    let mut verdict = after(1, |all| report(all, 1).expiring_certificate = Some(certificate));
    assert!(format!("{verdict:?}").contains("billing"));
    verdict.hide_callers();
    assert!(!format!("{verdict:?}").contains("billing"));
}
