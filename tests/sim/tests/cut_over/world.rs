//! Processes that run the real coordinator, and the network between them and the two stores.

use super::stores::{Cluster, Etcd, MEMBERS, claim};
use protocol::migration::cut_over::{Action, Coordinator, Event, Observation, Outcome, StopCommand};
use protocol::proto::control::{Empty, Stage, Step, request, step};

/// What an operator runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Command {
    CutOver(Stop),
    Finish,
    Abort,
    /// The last step of a migration without a cut-over, which older versions also send after a fence.
    PlainFinish,
}

/// The command of `--stop-etcd`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stop {
    None,
    /// It stops this many members, one at a time, and then exits.
    After {
        members: usize,
        succeeds: bool,
    },
}

/// What happens to one action of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    None,
    LoseRequest,
    LoseResponse,
    /// The process gives up, and the request arrives when [`World::deliver`] is called.
    DelayRequest,
    /// The response arrives at the next step of the process.
    DelayResponse,
    /// The process is killed after it has sent the request, which is delayed.
    Crash,
}

#[derive(Debug)]
enum Request {
    Control(request::Kind),
    Raise(u64),
    Disarm(Vec<u64>),
}

#[derive(Debug)]
struct Process {
    command: Command,
    owner: u64,
    /// `None` until the process has read the state or claimed the migration.
    coordinator: Option<Coordinator>,
    response: Option<Event>,
    stop: StopCommand,
    stopped_members: usize,
    highest_revision: u64,
    has_ended: bool,
}

pub(super) struct World {
    pub(super) etcd: Etcd,
    pub(super) cluster: Cluster,
    processes: Vec<Process>,
    delayed: Vec<Request>,
    pub(super) outcomes: Vec<Outcome>,
    /// etcd's revision that the cluster had when it first accepted a write.
    pub(super) opened_at: Option<u64>,
    /// Whether somebody has disarmed the fence by hand, after which the rules cannot be promised.
    pub(super) is_disarmed: bool,
    trace: Vec<String>,
}

impl World {
    pub(super) fn new() -> World {
        World {
            etcd: Etcd::new(),
            cluster: Cluster::new(),
            processes: Vec::new(),
            delayed: Vec::new(),
            outcomes: Vec::new(),
            opened_at: None,
            is_disarmed: false,
            trace: Vec::new(),
        }
    }

    /// Starts a process, and returns its number.
    pub(super) fn start(&mut self, command: Command) -> usize {
        self.trace.push(format!("{}: {command:?}", self.processes.len()));
        self.processes.push(Process {
            command,
            owner: 1_000 * (self.processes.len() as u64 + 1),
            coordinator: None,
            response: None,
            stop: StopCommand::NotStarted,
            stopped_members: 0,
            highest_revision: 0,
            has_ended: false,
        });
        self.processes.len() - 1
    }

    pub(super) fn is_running(&self, process: usize) -> bool {
        !self.processes[process].has_ended
    }

    pub(super) fn action(&self, process: usize) -> Option<Action> {
        self.processes[process].coordinator.as_ref().map(Coordinator::action)
    }

    pub(super) fn run(&mut self, process: usize) {
        for _ in 0..50 {
            if self.is_running(process) {
                self.step(process, Fault::None);
            }
        }
        assert!(!self.is_running(process), "process {process} does not end: {:#?}", self.trace);
    }

    /// Lets a process perform one action. Both stores then serve their programs.
    pub(super) fn step(&mut self, number: usize, fault: Fault) {
        self.trace.push(format!("{number}: {:?} with {fault:?}", self.action(number)));
        let event = match (self.processes[number].response.take(), self.action(number)) {
            (Some(event), _) => Some(event),
            (None, Some(action)) => self.perform(number, action, fault),
            (None, None) => {
                self.prepare(number, fault);
                None
            }
        };
        let process = &mut self.processes[number];
        match (fault, event, &mut process.coordinator) {
            (Fault::Crash, ..) => process.has_ended = true,
            (Fault::DelayResponse, ..) => process.response = event,
            (_, Some(event), Some(coordinator)) => coordinator.step(event),
            _ => {}
        }
        self.serve();
    }

    /// Does what `raftkv-cli migrate` does before it has a coordinator.
    fn prepare(&mut self, number: usize, fault: Fault) {
        let Process { command, owner, .. } = self.processes[number];
        let attempt = self.cluster.attempt();
        let coordinator = match (command, attempt.stage()) {
            (Command::CutOver(stop), Stage::Sealed | Stage::Opened) => {
                Some(Coordinator::resume(attempt, stop != Stop::None))
            }
            (Command::CutOver(stop), _) => {
                let is_claimed = self.send(Request::Control(claim(owner)), fault);
                let latest = self.cluster.attempt();
                let lift =
                    Request::Disarm(self.etcd.alarms.iter().copied().filter(|id| latest.may_lift(*id)).collect());
                (is_claimed && latest.owner == owner && self.send(lift, Fault::None))
                    .then(|| Coordinator::begin(latest, owner, stop != Stop::None))
            }
            (Command::Finish, _) => Coordinator::finish(attempt, false),
            (Command::Abort, Stage::NotBegun) => None,
            (Command::Abort, _) => Some(Coordinator::abort(attempt)),
            (Command::PlainFinish, Stage::NotBegun) => None,
            (Command::PlainFinish, _) => {
                self.send(Request::Control(claim(owner)), Fault::None);
                let kind = Some(step::Kind::Finish(Empty {}));
                let finish = Step { owner, number: self.cluster.migration().steps, leases: Vec::new(), kind };
                self.send(Request::Control(request::Kind::Step(finish)), fault);
                None
            }
        };
        self.processes[number].has_ended = coordinator.is_none();
        self.processes[number].coordinator = coordinator;
    }

    fn perform(&mut self, number: usize, action: Action, fault: Fault) -> Option<Event> {
        let done = |has_succeeded| if has_succeeded { Event::Done } else { Event::Failed };
        Some(match action {
            Action::Record(step) => match self.send(Request::Control(request::Kind::CutOver(step)), fault) {
                true => Event::Recorded(self.cluster.attempt()),
                false => Event::Failed,
            },
            Action::RaiseFence(id) => done(self.send(Request::Raise(id), fault)),
            Action::LiftFences(attempt) => {
                // The fence of the attempt is named even if it is not raised yet.
                let ids = self.etcd.alarms.iter().copied().chain([attempt.fence()]);
                done(self.send(Request::Disarm(ids.filter(|id| attempt.may_lift(*id)).collect()), fault))
            }
            Action::CopyLastChanges => {
                let owner = self.processes[number].owner;
                let replay = Request::Control(self.cluster.replay(owner, self.etcd.revision));
                let is_sent = self.etcd.has_quorum() && self.send(replay, fault);
                if is_sent && self.cluster.attempt().owner == owner {
                    Event::Copied(self.cluster.revision())
                } else {
                    Event::Failed
                }
            }
            Action::StartStopCommand => {
                self.processes[number].stop = StopCommand::Running;
                Event::Done
            }
            Action::Observe(fence) => Event::Observed(self.observe(number, fence, fault)),
            Action::End(outcome) => {
                let is_open = self.cluster.attempt().has_opened();
                let claims_open = matches!(outcome, Outcome::Open { .. } | Outcome::OpenedByAnother);
                assert!(is_open || !claims_open, "{outcome:?} is not true: {:#?}", self.trace);
                self.outcomes.push(outcome);
                self.processes[number].has_ended = true;
                return None;
            }
        })
    }

    fn observe(&mut self, number: usize, fence: u64, fault: Fault) -> Observation {
        let process = &mut self.processes[number];
        let is_answered = matches!(fault, Fault::None | Fault::DelayResponse);
        let has_view = is_answered && self.etcd.has_quorum();
        if has_view {
            process.highest_revision = self.etcd.revision;
        }
        Observation {
            is_fenced: has_view.then(|| self.etcd.alarms.contains(&fence)),
            revision: process.highest_revision,
            members: MEMBERS,
            running: if is_answered { self.etcd.running } else { MEMBERS },
            command: process.stop,
        }
    }

    /// Returns whether the sender learns that the request has arrived.
    fn send(&mut self, request: Request, fault: Fault) -> bool {
        match fault {
            Fault::None | Fault::DelayResponse => return self.execute(request),
            Fault::LoseResponse => drop(self.execute(request)),
            Fault::DelayRequest | Fault::Crash => self.delayed.push(request),
            Fault::LoseRequest => {}
        }
        false
    }

    fn execute(&mut self, request: Request) -> bool {
        match request {
            Request::Control(request) => self.cluster.control(&request),
            Request::Raise(_) | Request::Disarm(_) if !self.etcd.has_quorum() => return false,
            Request::Raise(id) => drop(self.etcd.alarms.insert(id)),
            Request::Disarm(ids) => self.etcd.alarms.retain(|id| !ids.contains(id)),
        }
        true
    }

    /// Delivers one of the delayed requests, if there are any.
    pub(super) fn deliver(&mut self, choice: usize) {
        if !self.delayed.is_empty() {
            let request = self.delayed.remove(choice % self.delayed.len());
            self.trace.push(format!("late: {request:?}"));
            self.execute(request);
            self.serve();
        }
    }

    /// Lets the stop commands advance and the programs use both stores, and checks the rules.
    fn serve(&mut self) {
        // A stop command outlives the process that has started it.
        for process in self.processes.iter_mut().filter(|process| process.stop == StopCommand::Running) {
            let Command::CutOver(Stop::After { members, succeeds }) = process.command else { unreachable!() };
            if process.stopped_members < members {
                process.stopped_members += 1;
                self.etcd.running = self.etcd.running.min(MEMBERS - process.stopped_members);
            } else {
                process.stop = if succeeds { StopCommand::Succeeded } else { StopCommand::Failed };
            }
        }
        let revision = self.cluster.revision();
        self.etcd.serve(self.cluster.now_ms);
        if self.cluster.serve() {
            self.opened_at.get_or_insert(revision);
        }
        let Some(opened_at) = self.opened_at.filter(|_| !self.is_disarmed) else { return };
        let trace = &self.trace;
        assert_eq!(opened_at, self.etcd.revision, "rule 1: a write was lost: {trace:#?}");
        assert!(!self.etcd.alarms.is_empty(), "rule 2: the cluster is open, and etcd is not fenced: {trace:#?}");
        let is_held_in_etcd = self.etcd.lock_until_ms > self.cluster.now_ms;
        assert!(!(is_held_in_etcd && self.cluster.is_lock_free()), "rule 3: the lock has two holders: {trace:#?}");
    }

    /// Ends all processes and messages, and checks that the manual's commands then restore service.
    pub(super) fn recover(&mut self) {
        (0..self.processes.len()).for_each(|process| self.run(process));
        for _ in 0..self.delayed.len().max(2 * MEMBERS) {
            self.deliver(0);
            self.serve();
        }
        if self.opened_at.is_none() {
            self.etcd.running = MEMBERS;
            self.complete(Command::Abort);
            assert!(self.etcd.accepts_writes(), "--abort leaves etcd fenced: {:#?}", self.trace);
            self.complete(Command::CutOver(Stop::None));
        }
        self.etcd.running = 0;
        self.complete(Command::Finish);
        (0..4).for_each(|_| self.serve());
        assert!(self.opened_at.is_some() && self.cluster.is_lock_free(), "the lease never expires: {:#?}", self.trace);
    }

    fn complete(&mut self, command: Command) {
        let process = self.start(command);
        self.run(process);
    }
}
