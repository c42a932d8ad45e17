//! Runs the cut-over of a migration against a model of etcd, with faults and competing commands.
//!
//! Programs use both stores after every step. The world then checks that no write is lost, that the
//! stores never accept writes at the same time, and that a lock never has a holder in each store.

mod stores;
mod world;

use protocol::migration::cut_over::{Action, Cause, Outcome};
use protocol::proto::control::CutOver;
use protocol::proto::control::cut_over::Kind;
use raftkv_sim::random::Random;
use world::{Command, Fault, Stop, World};

const STOPS_ALL: Stop = Stop::After { members: 3, succeeds: true };
const STOPS: [Stop; 5] = [
    Stop::None,
    STOPS_ALL,
    Stop::After { members: 0, succeeds: true },
    Stop::After { members: 1, succeeds: false },
    Stop::After { members: 2, succeeds: false },
];
const COMMANDS: [Command; 5] =
    [Command::CutOver(Stop::None), Command::CutOver(STOPS_ALL), Command::Finish, Command::Abort, Command::PlainFinish];
const FAULTS: [Fault; 6] =
    [Fault::None, Fault::LoseRequest, Fault::LoseResponse, Fault::DelayRequest, Fault::DelayResponse, Fault::Crash];

/// Returns a world whose first process has performed this many actions, unless it ends earlier.
fn after_steps(stop: Stop, steps: usize) -> Option<World> {
    let mut world = World::new();
    world.start(Command::CutOver(stop));
    for _ in 0..steps {
        world.step(0, Fault::None);
        world.is_running(0).then_some(())?;
    }
    Some(world)
}

#[test]
fn the_stop_command_decides_how_an_undisturbed_cut_over_ends() {
    let held = Outcome::Open { holds_leases: true };
    let failed = Outcome::Abandoned { cause: Cause::StopFailed, is_lifted: true };
    for (stop, expected) in STOPS.into_iter().zip([held, Outcome::Open { holds_leases: false }, held, failed, held]) {
        let mut world = after_steps(stop, 0).unwrap();
        world.run(0);
        assert_eq!(world.outcomes, [expected], "{stop:?}");
    }
}

/// The first process stalls after its fault while the second process runs. A delayed request arrives
/// before any one step of the second process, or after all of them.
#[test]
fn the_rules_hold_with_any_fault_at_any_step_and_any_second_command() {
    for (stop, fault, command) in
        STOPS.iter().flat_map(|stop| FAULTS.iter().flat_map(move |fault| COMMANDS.map(|it| (*stop, *fault, it))))
    {
        for steps in (0..).take_while(|steps| after_steps(stop, *steps).is_some()) {
            for overlap in 0.. {
                let mut world = after_steps(stop, steps).unwrap();
                world.step(0, fault);
                let second = world.start(command);
                for _ in 0..overlap {
                    world.step(second, Fault::None);
                }
                let is_last = !world.is_running(second);
                world.deliver(0);
                world.recover();
                if is_last {
                    break;
                }
            }
        }
    }
}

#[test]
fn the_rules_hold_with_many_faults_and_commands_at_once() {
    let mut outcomes = Vec::new();
    for seed in 0..3_000 {
        let mut random = Random::new(seed);
        let mut world = World::new();
        let mut running = vec![world.start(Command::CutOver(*random.pick(&STOPS)))];
        for _ in 0..60 {
            running.retain(|process| world.is_running(*process));
            if running.is_empty() || random.chance(80) {
                let cut_over = Command::CutOver(*random.pick(&STOPS));
                running.push(world.start(if random.chance(400) { cut_over } else { *random.pick(&COMMANDS) }));
            } else if random.chance(100) {
                world.deliver(random.index(8));
            } else {
                let fault = if random.chance(200) { *random.pick(&FAULTS) } else { Fault::None };
                world.step(*random.pick(&running), fault);
            }
        }
        world.recover();
        outcomes.append(&mut world.outcomes);
    }
    let abandoned = |cause, is_lifted| Outcome::Abandoned { cause, is_lifted };
    for outcome in [
        Outcome::NotBegun,
        Outcome::Undecided,
        Outcome::Unconfirmed,
        Outcome::OpenedByAnother,
        abandoned(Cause::Failed, true),
        abandoned(Cause::Failed, false),
        abandoned(Cause::Replaced, true),
    ] {
        assert!(outcomes.contains(&outcome), "no seed reaches {outcome:?}");
    }
}

#[test]
fn a_disarmed_fence_is_reported_even_if_the_cluster_cannot_record_it() {
    let mut world = after_steps(Stop::After { members: 0, succeeds: true }, 7).unwrap();
    assert!(matches!(world.action(0), Some(Action::Observe(_))));
    world.etcd.alarms.clear();
    world.step(0, Fault::None);
    world.step(0, Fault::LoseRequest);
    world.run(0);
    let finish = world.start(Command::Finish);
    world.run(finish);
    assert_eq!(
        world.outcomes,
        [Outcome::BreachUnrecorded, Outcome::Abandoned { cause: Cause::Breached, is_lifted: true }]
    );
}

#[test]
fn a_fence_that_is_disarmed_by_hand_is_noticed_at_any_step() {
    let mut outcomes = Vec::new();
    for stop in [Stop::None, Stop::After { members: 0, succeeds: true }] {
        for mut world in (0..).map_while(|steps| after_steps(stop, steps)) {
            if world.etcd.alarms.is_empty() || matches!(world.action(0), Some(Action::End(_))) {
                continue;
            }
            // Only the observation after these steps can notice it.
            let is_too_late = world.cluster.attempt().has_opened()
                || matches!(world.action(0), Some(Action::Record(CutOver { kind: Some(Kind::Open(_)), .. })))
                || (stop == Stop::None && matches!(world.action(0), Some(Action::Record(_))));
            world.etcd.alarms.clear();
            world.is_disarmed = true;
            world.run(0);
            let expected = match is_too_late {
                true => Outcome::OpenAndUnfenced { is_fenced_again: true },
                false => Outcome::Abandoned { cause: Cause::Breached, is_lifted: true },
            };
            assert_eq!(world.outcomes, [expected]);
            assert_ne!(world.opened_at.is_some(), world.etcd.accepts_writes());
            outcomes.push(is_too_late);
        }
    }
    assert!(outcomes.contains(&true) && outcomes.contains(&false));
}
