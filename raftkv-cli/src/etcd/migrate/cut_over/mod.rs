//! Performs the actions of a [`Coordinator`], which makes all decisions of a cut-over.

mod fence;
mod members;
mod outcome;
mod stop_command;

pub(super) use members::Members;

use super::destination::send;
use super::passwords::PasswordCheck;
use super::transfer::Transfer;
use crate::etcd::Etcd;
use crate::etcd::access::Access;
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::process::interrupt;
use client::Client;
use protocol::migration::cut_over::{Action, Coordinator, Event, StopCommand};
use protocol::proto::control::{Attempt, cut_over, request};
use std::time::Duration;
use stop_command::Stopper;
use tokio::time::{Instant, timeout_at};

/// If the last changes take longer to copy, the attempt is abandoned. Programs typically give up their
/// leadership after ten seconds without a write.
const FENCED_TIME_MAX: Duration = Duration::from_secs(5);

/// What the actions need.
pub(super) struct CutOver<'a> {
    client: &'a Client,
    etcd: &'a Etcd,
    members: Members,
    stop_command: Option<&'a str>,
    /// The transfer with the users that were copied, for an attempt that this process begins.
    transfer: Option<(&'a mut Transfer, &'a Access, PasswordCheck)>,
    stopper: Option<Stopper>,
    fenced_at: Option<Instant>,
    pause: Option<Duration>,
    /// The failures of actions, in order.
    failures: Vec<Failure>,
    /// Whether etcd still had an alarm after the fences of this cluster were lifted.
    has_other_alarm: bool,
}

/// A cut-over that has ended as the operator wanted.
pub(super) struct Ended {
    pub(super) attempt: Attempt,
    /// The time from fencing etcd until this cluster was open.
    pub(super) pause: Option<Duration>,
}

impl<'a> CutOver<'a> {
    pub(super) fn new(
        client: &'a Client,
        etcd: &'a Etcd,
        members: Members,
        stop_command: Option<&'a str>,
    ) -> CutOver<'a> {
        CutOver {
            client,
            etcd,
            members,
            stop_command,
            transfer: None,
            stopper: None,
            fenced_at: None,
            pause: None,
            failures: Vec::new(),
            has_other_alarm: false,
        }
    }

    pub(super) fn copying(
        self,
        transfer: &'a mut Transfer,
        access: &'a Access,
        passwords: PasswordCheck,
    ) -> CutOver<'a> {
        CutOver { transfer: Some((transfer, access, passwords)), ..self }
    }

    pub(super) async fn run(mut self, mut coordinator: Coordinator) -> Result<Ended, Failure> {
        interrupt::listen()?;
        loop {
            let attempt = coordinator.attempt();
            if attempt.has_opened() && self.pause.is_none() {
                self.pause = self.fenced_at.map(|fenced_at| fenced_at.elapsed());
            }
            let result = match coordinator.action() {
                Action::End(outcome) => {
                    return self.explain(outcome, attempt).map(|()| Ended { attempt, pause: self.pause });
                }
                Action::Record(step) => {
                    if matches!(step.kind, Some(cut_over::Kind::Abandon(_))) {
                        self.stopper.iter().for_each(Stopper::cancel);
                        print_stderr("abandoning the attempt; the fence is lifted once this cluster has recorded that");
                    }
                    let reply = send(self.client, request::Kind::CutOver(step)).await;
                    reply.map(|reply| Event::Recorded(reply.migration.and_then(|it| it.attempt).unwrap_or_default()))
                }
                Action::RaiseFence(fence) => self.raise_fence(fence, attempt).await.map(|()| Event::Done),
                Action::CopyLastChanges => self.copy_last_changes().await.map(Event::Copied),
                Action::Observe(fence) => Ok(self.observe(fence, attempt).await),
                Action::StartStopCommand => self.start_stop_command().map(|()| Event::Done),
                Action::LiftFences(attempt) => self.lift_fences(attempt).await.map(|()| Event::Done),
            };
            coordinator.step(result.unwrap_or_else(|failure| {
                self.failures.push(failure);
                Event::Failed
            }));
        }
    }

    async fn raise_fence(&mut self, fence: u64, attempt: Attempt) -> Result<(), Failure> {
        if attempt.has_opened() {
            return fence::raise(self.etcd, fence).await;
        }
        print_stderr(
            "fencing etcd; if this command is killed, run it again, or undo the fence with `raftkv-cli migrate --abort`",
        );
        let fenced_at = *self.fenced_at.insert(Instant::now());
        in_time(fenced_at, fence::raise(self.etcd, fence)).await
    }

    async fn lift_fences(&mut self, attempt: Attempt) -> Result<(), Failure> {
        self.stopper.iter().for_each(Stopper::cancel);
        self.has_other_alarm = self.members.lift(attempt).await?;
        Ok(())
    }

    async fn copy_last_changes(&mut self) -> Result<u64, Failure> {
        let (transfer, access, passwords) =
            self.transfer.as_mut().expect("only a process with a transfer begins an attempt");
        let copy = async {
            transfer.catch_up().await?;
            transfer.synchronize_leases(true).await
        };
        // The alarm does not keep users and roles from being changed.
        let check_access = async {
            match access.is_outdated(self.etcd).await? || passwords.have_changed(self.etcd).await? {
                true => Err(Failure::new(
                    Code::PreconditionFailed,
                    "etcd's users, roles or passwords have changed during the cut-over",
                )
                .with_next("check that an administrator has made that change, and run the command again")),
                false => Ok(()),
            }
        };
        let all = async { tokio::try_join!(copy, check_access) };
        in_time(self.fenced_at.expect("the fence comes first"), all).await?;
        // The feed would report each failure to reconnect to the stopped etcd.
        transfer.feed = None;
        Ok(transfer.destination.revision())
    }

    fn start_stop_command(&mut self) -> Result<(), Failure> {
        if interrupt::is_interrupted() {
            return Err(interrupted());
        }
        self.stopper = Some(Stopper::start(self.stop_command.expect("the coordinator was told of the command"))?);
        Ok(())
    }

    async fn observe(&mut self, fence: u64, attempt: Attempt) -> Event {
        let command = match &mut self.stopper {
            Some(stopper) => stopper.poll(attempt.has_opened()).await,
            None => StopCommand::NotStarted,
        };
        Event::Observed(self.members.observe(fence, command, attempt.has_opened()).await)
    }
}

async fn in_time<T>(fenced_at: Instant, work: impl Future<Output = Result<T, Failure>>) -> Result<T, Failure> {
    let late = |_| Err(Failure::new(Code::Unavailable, "the last changes could not be copied in time"));
    tokio::select! {
        biased;
        Ok(()) = interrupt::interrupted() => Err(interrupted()),
        outcome = timeout_at(fenced_at + FENCED_TIME_MAX, work) => outcome.unwrap_or_else(late),
    }
}

fn interrupted() -> Failure {
    Failure::new(Code::Interrupted, "the cut-over was interrupted")
}
