//! The decisions of a cut-over, as a state machine without I/O.
//!
//! A [`Coordinator`] asks for one [`Action`] at a time, and its caller responds with an [`Event`].
//! The coordinator remembers nothing that matters after a crash. It acts on what the cluster has
//! recorded, and the cluster checks each step again (`storage/src/state/apply/cut_over.rs`):
//!
//! - It fences etcd only after the cluster has recorded that the attempt has begun.
//! - It seals the attempt only after it has seen etcd fenced at the revision that was copied.
//! - It lifts a fence only after the cluster has recorded that the attempt is abandoned.
//! - It releases the leases only after it has seen etcd stopped.
//!
//! `tests/sim/tests/cut_over/` runs it against a model of etcd.

use crate::proto::control::cut_over::Kind;
use crate::proto::control::{Attempt, CutOver, Empty, Stage};

/// What the caller must do next.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Action {
    /// Send this request to the cluster, and respond with [`Event::Recorded`].
    Record(CutOver),
    /// Raise etcd's alarm for this ID, and respond with [`Event::Done`].
    RaiseFence(u64),
    /// Copy etcd's latest revision and its leases, and respond with [`Event::Copied`].
    CopyLastChanges,
    /// Look for the fence with this ID at all members of etcd, and respond with [`Event::Observed`].
    Observe(u64),
    /// Start the command that stops etcd, and respond with [`Event::Done`].
    StartStopCommand,
    /// Disarm each alarm that [`Attempt::may_lift`] allows, and respond with [`Event::Done`].
    LiftFences(Attempt),
    /// Exit.
    End(Outcome),
}

/// The result of an action.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Event {
    /// The cluster's record at some time after the request, whether or not the request has succeeded.
    Recorded(Attempt),
    /// The cluster has this revision of etcd.
    Copied(u64),
    /// The members of etcd were asked.
    Observed(Observation),
    /// The action has succeeded.
    Done,
    /// The action has failed or was interrupted. It may still take effect, even later.
    Failed,
}

/// What the members of etcd have reported.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Observation {
    /// Whether the fence is in place, or `None` if no member could tell.
    pub is_fenced: Option<bool>,
    /// The highest revision that any member has reported so far.
    pub revision: u64,
    /// The number of members that were asked.
    pub members: usize,
    /// The number of those members that are not known to have stopped.
    pub running: usize,
    /// The state of the stop command before the members were asked.
    pub command: StopCommand,
}

/// The state of the command that stops etcd.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StopCommand {
    /// It has not been started, or there is none.
    NotStarted,
    /// It has not exited yet.
    Running,
    /// It has exited with code 0.
    Succeeded,
    /// It has exited with another code.
    Failed,
}

/// How a coordinator has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    /// The cluster is open.
    Open {
        /// Whether the leases from etcd still cannot expire.
        holds_leases: bool,
    },
    /// The cluster is open, but somebody else has lifted the fence.
    OpenAndUnfenced {
        /// Whether the fence was raised again.
        is_fenced_again: bool,
    },
    /// Another process has opened the cluster, so the attempt cannot be abandoned.
    OpenedByAnother,
    /// The attempt has not begun, so this process has not fenced etcd.
    NotBegun,
    /// The attempt is abandoned.
    Abandoned {
        /// The reason.
        cause: Cause,
        /// Whether its fence was lifted.
        is_lifted: bool,
    },
    /// The cluster has not responded, so the fence stays.
    Undecided,
    /// Somebody else has lifted the fence, and the cluster has not recorded that the attempt is abandoned.
    BreachUnrecorded,
    /// The cluster was not opened with a loss, because etcd accepts writes.
    EtcdInUse,
    /// The attempt stays sealed, because etcd is running but could not confirm the fence.
    Unconfirmed,
}

/// Why an attempt was abandoned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The operator has asked for it.
    Aborted,
    /// An action has failed.
    Failed,
    /// Another process has abandoned it.
    Replaced,
    /// Somebody else has lifted the fence, or etcd has accepted a write behind it.
    Breached,
    /// The stop command has failed, and etcd can continue.
    StopFailed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Beginning {
        owner: u64,
    },
    Fencing,
    Copying,
    Confirming {
        revision: u64,
    },
    Sealing {
        revision: u64,
    },
    /// Checks the fence of an attempt that was sealed or opened some time ago.
    Resuming,
    /// Checks that etcd is not in use, before the cluster is opened with a loss.
    Forcing,
    StartingToStop,
    Stopping,
    Opening {
        accepts_loss: bool,
    },
    /// Waits for the stop command after the cluster has opened.
    Finishing,
    FencingAgain,
    Releasing,
    Abandoning {
        cause: Cause,
        even_if_sealed: bool,
    },
    Lifting(Cause),
    Ended(Outcome),
}

/// Leads one attempt to cut over to its end.
#[derive(Debug, Clone)]
pub struct Coordinator {
    state: State,
    /// The latest record of the attempt.
    attempt: Attempt,
    has_stop_command: bool,
    /// Whether the operator has said that etcd is stopped, unless it responds.
    trusts_silence: bool,
    /// Whether this process has opened a sealed attempt. Only then may it raise a missing fence again,
    /// because the operator may otherwise have returned to etcd.
    has_opened: bool,
}

impl Coordinator {
    /// Begins the attempt after `latest`, for the owner of the migration.
    #[must_use]
    pub fn begin(latest: Attempt, owner: u64, has_stop_command: bool) -> Coordinator {
        let attempt = Attempt { number: latest.number + 1, ..latest };
        Coordinator { has_stop_command, ..Coordinator::new(State::Beginning { owner }, attempt) }
    }

    /// Continues an attempt that is sealed or has opened.
    #[must_use]
    pub fn resume(attempt: Attempt, has_stop_command: bool) -> Coordinator {
        Coordinator { has_stop_command, ..Coordinator::new(State::Resuming, attempt) }
    }

    /// Like [`resume`](Coordinator::resume), after the operator has stopped etcd. Returns `None` if that
    /// could lose writes, unless the operator accepts the loss.
    #[must_use]
    pub fn finish(attempt: Attempt, accepts_loss: bool) -> Option<Coordinator> {
        let state = match attempt.stage() {
            Stage::Begun | Stage::Sealed | Stage::Abandoned if accepts_loss => State::Forcing,
            Stage::Sealed | Stage::Opened | Stage::Complete => State::Resuming,
            Stage::NotBegun | Stage::Begun | Stage::Abandoned => return None,
        };
        Some(Coordinator { trusts_silence: true, ..Coordinator::new(state, attempt) })
    }

    /// Abandons an attempt that has begun, and lifts the fences of all abandoned attempts.
    #[must_use]
    pub fn abort(attempt: Attempt) -> Coordinator {
        Coordinator::new(abandon(Cause::Aborted), attempt)
    }

    fn new(state: State, attempt: Attempt) -> Coordinator {
        Coordinator { state, attempt, has_stop_command: false, trusts_silence: false, has_opened: false }
    }

    /// The latest record of the attempt.
    #[must_use]
    pub fn attempt(&self) -> Attempt {
        self.attempt
    }

    /// Returns what to do next.
    #[must_use]
    pub fn action(&self) -> Action {
        let record = |kind| Action::Record(CutOver { attempt: self.attempt.number, kind: Some(kind) });
        match self.state {
            State::Beginning { owner } => record(Kind::Begin(owner)),
            State::Fencing | State::FencingAgain => Action::RaiseFence(self.attempt.fence()),
            State::Copying => Action::CopyLastChanges,
            State::Confirming { .. } | State::Resuming | State::Forcing | State::Stopping | State::Finishing => {
                Action::Observe(self.attempt.fence())
            }
            State::Sealing { revision } => record(Kind::Seal(revision)),
            State::StartingToStop => Action::StartStopCommand,
            State::Opening { accepts_loss } => record(Kind::Open(accepts_loss)),
            State::Releasing => record(Kind::ReleaseLeases(Empty {})),
            State::Abandoning { even_if_sealed, .. } => record(Kind::Abandon(even_if_sealed)),
            State::Lifting(_) => Action::LiftFences(self.attempt),
            State::Ended(outcome) => Action::End(outcome),
        }
    }

    /// Accepts the result of the action.
    ///
    /// # Panics
    /// If the event is not a response to the action.
    pub fn step(&mut self, event: Event) {
        self.state = match (self.state, event) {
            (_, Event::Failed) => self.on_failure(),
            (State::Beginning { owner }, Event::Recorded(record)) => self.on_begun(record, owner),
            (_, Event::Recorded(record)) => self.on_record(record),
            (_, Event::Observed(seen)) => self.on_observation(seen),
            (State::Fencing, Event::Done) => State::Copying,
            (State::Copying, Event::Copied(revision)) => State::Confirming { revision },
            (State::StartingToStop, Event::Done) if self.attempt.has_opened() => State::Finishing,
            (State::StartingToStop, Event::Done) => State::Stopping,
            (State::FencingAgain, Event::Done) => State::Ended(Outcome::OpenAndUnfenced { is_fenced_again: true }),
            (State::Lifting(cause), Event::Done) => State::Ended(Outcome::Abandoned { cause, is_lifted: true }),
            (state, Event::Done | Event::Copied(_)) => panic!("{event:?} is not a response in the state {state:?}"),
        };
    }

    fn on_failure(&self) -> State {
        match self.state {
            State::Beginning { .. } => State::Ended(Outcome::NotBegun),
            // Once the attempt is sealed, another process may be stopping etcd.
            State::Fencing | State::Copying | State::Confirming { .. } | State::Sealing { .. } => {
                State::Abandoning { cause: Cause::Failed, even_if_sealed: false }
            }
            State::Resuming | State::StartingToStop | State::Finishing | State::Releasing
                if self.attempt.has_opened() =>
            {
                self.ended_open()
            }
            State::StartingToStop | State::Stopping => abandon(Cause::Failed),
            State::Resuming | State::Forcing => State::Ended(Outcome::Unconfirmed),
            State::Abandoning { cause: Cause::Breached, .. } => State::Ended(Outcome::BreachUnrecorded),
            State::Opening { .. } | State::Abandoning { .. } | State::Finishing | State::Releasing => {
                State::Ended(Outcome::Undecided)
            }
            State::FencingAgain => State::Ended(Outcome::OpenAndUnfenced { is_fenced_again: false }),
            State::Lifting(cause) => State::Ended(Outcome::Abandoned { cause, is_lifted: false }),
            State::Ended(_) => self.state,
        }
    }

    fn on_begun(&mut self, record: Attempt, owner: u64) -> State {
        if (record.owner, record.number, record.stage()) != (owner, self.attempt.number, Stage::Begun) {
            return State::Ended(Outcome::NotBegun);
        }
        self.attempt = record;
        State::Fencing
    }

    fn on_record(&mut self, record: Attempt) -> State {
        if record.seed != self.attempt.seed {
            return State::Ended(Outcome::OpenedByAnother);
        }
        if record.may_lift(self.attempt.fence()) {
            self.attempt.set_stage(Stage::Abandoned);
            let is_latest = record.number == self.attempt.number;
            let own_cause = if let State::Abandoning { cause, .. } = self.state { Some(cause) } else { None };
            return State::Lifting(own_cause.filter(|_| is_latest).unwrap_or(Cause::Replaced));
        }
        self.attempt = record;
        match (self.state, record.stage()) {
            (State::Sealing { .. }, Stage::Sealed) if self.has_stop_command => State::StartingToStop,
            (State::Sealing { .. }, Stage::Sealed) => State::Opening { accepts_loss: false },
            (State::Sealing { .. }, Stage::Begun) => State::Abandoning { cause: Cause::Failed, even_if_sealed: false },
            // Only the response to the seal was lost, or another process has continued the attempt.
            (State::Abandoning { even_if_sealed: false, .. }, Stage::Sealed)
            | (State::Sealing { .. }, Stage::Opened | Stage::Complete) => State::Resuming,
            (State::Abandoning { cause: Cause::Breached, .. }, Stage::Opened | Stage::Complete) => State::FencingAgain,
            (State::Abandoning { .. }, Stage::Opened | Stage::Complete) => State::Ended(Outcome::OpenedByAnother),
            (State::Opening { accepts_loss }, Stage::Opened | Stage::Complete) => {
                self.has_opened = !accepts_loss;
                State::Finishing
            }
            (State::Releasing, _) => self.ended_open(),
            _ => State::Ended(Outcome::Undecided),
        }
    }

    fn on_observation(&self, seen: Observation) -> State {
        let last = if let State::Confirming { revision } = self.state { revision } else { self.attempt.revision };
        if self.state == State::Forcing {
            let is_in_use = seen.is_fenced == Some(false);
            return if is_in_use { State::Ended(Outcome::EtcdInUse) } else { State::Opening { accepts_loss: true } };
        }
        // A cluster that another process has opened may lack revisions because the operator has accepted that.
        let must_be_complete = self.has_opened || !self.attempt.has_opened();
        if seen.is_fenced == Some(false) || (must_be_complete && seen.revision > last) {
            return match (self.attempt.has_opened(), self.has_opened) {
                (false, _) => abandon(Cause::Breached),
                (true, true) => State::FencingAgain,
                (true, false) => State::Ended(Outcome::OpenAndUnfenced { is_fenced_again: false }),
            };
        }
        let may_have_quorum = seen.running * 2 > seen.members;
        let open = State::Opening { accepts_loss: false };
        match (self.state, seen.command) {
            (State::Confirming { revision }, _) if seen.is_fenced.is_some() && seen.revision == revision => {
                State::Sealing { revision }
            }
            (State::Confirming { .. }, _) => State::Abandoning { cause: Cause::Failed, even_if_sealed: false },
            (State::Resuming, _) if !self.attempt.has_opened() && seen.is_fenced.is_none() && may_have_quorum => {
                State::Ended(Outcome::Unconfirmed)
            }
            (State::Resuming, _) if self.has_stop_command => State::StartingToStop,
            (State::Resuming, _) if !self.attempt.has_opened() => open,
            // A graceful shutdown closes the ports long before the process exits.
            (State::Stopping, StopCommand::Running) if seen.running > 0 => State::Stopping,
            (State::Stopping, StopCommand::Failed) if may_have_quorum => abandon(Cause::StopFailed),
            (State::Stopping, _) => open,
            (_, StopCommand::Running) => State::Finishing,
            (_, command) if seen.running == 0 && (command == StopCommand::Succeeded || self.trusts_silence) => {
                State::Releasing
            }
            _ => self.ended_open(),
        }
    }

    fn ended_open(&self) -> State {
        State::Ended(Outcome::Open { holds_leases: self.attempt.stage() == Stage::Opened })
    }
}

fn abandon(cause: Cause) -> State {
    State::Abandoning { cause, even_if_sealed: true }
}
