//! Tells the operator how a cut-over has ended, and what each store does now.

use super::CutOver;
use crate::etcd::migrate::destination::replaced;
use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use protocol::migration::cut_over::{Cause, Outcome};
use protocol::proto::control::{Attempt, Stage};

const RUN_AGAIN: &str = "run the command again";
const ABORT: &str =
    "start etcd if it is stopped; then run the command again, or return to etcd with `raftkv-cli migrate --abort`";
const BREACH: &str = "somebody has disarmed the alarm that fenced etcd";

impl CutOver<'_> {
    pub(super) fn explain(&self, outcome: Outcome, attempt: Attempt) -> Result<(), Failure> {
        let stop_failure = self.stopper.as_ref().and_then(|stopper| stopper.result.clone()?.err());
        let first = |code, cause: &str| self.failures.first().cloned().unwrap_or_else(|| Failure::new(code, cause));
        Err(match outcome {
            Outcome::Open { holds_leases } => {
                if holds_leases {
                    print_stderr(
                        "etcd stays fenced. Stop all its members now, because they still serve reads of the old data. \
                         Until then, the leases from etcd do not expire here.",
                    );
                }
                let Some(failure) = stop_failure.or(self.failures.last().cloned().filter(|_| holds_leases)) else { return Ok(()) };
                and(failure, "this cluster is open, and has all of etcd's writes")
                    .with_next("stop all members of etcd, and then run `raftkv-cli migrate --finish`")
            }
            Outcome::OpenAndUnfenced { is_fenced_again } => {
                let fence = if is_fenced_again { "is fenced again" } else { "accepts writes" };
                let cause = format!(
                    "this cluster is open, but etcd's fence was lifted; etcd {fence}, and its revisions after {} are not copied",
                    attempt.revision
                );
                let next = format!("list those writes with `etcdctl watch --prefix '' --rev {}`, and stop one of the stores", attempt.revision + 1);
                Failure::new(Code::Unsafe, cause).with_next(next)
            }
            Outcome::OpenedByAnother => {
                Failure::new(Code::PreconditionFailed, "another `raftkv-cli migrate` has opened this cluster, so etcd stays fenced")
                    .with_next("stop all members of etcd, or see \"The way back\" in docs/migration.md")
            }
            Outcome::NotBegun => {
                let failure = self.failures.first().cloned().unwrap_or_else(replaced);
                and(failure, "this command has not fenced etcd")
            }
            Outcome::Abandoned { cause: Cause::Aborted, is_lifted: true } if !self.has_other_alarm => return Ok(()),
            Outcome::Abandoned { cause, is_lifted } => {
                let failure = match cause {
                    Cause::Aborted => Failure::new(Code::Unavailable, "the cut-over is abandoned"),
                    Cause::Failed => first(Code::Unavailable, "etcd has not confirmed the fence in time"),
                    Cause::Replaced => replaced(),
                    Cause::Breached => Failure::new(Code::Unsafe, BREACH),
                    Cause::StopFailed => stop_failure.expect("the coordinator was told that the command has failed"),
                };
                self.after_abandoning(failure, cause, is_lifted)
            }
            Outcome::Undecided => {
                let failure = first(Code::Unavailable, "this cluster has refused a step of the cut-over");
                let next = match attempt.stage() == Stage::Sealed {
                    true => "when this cluster responds again, run the command again, or `raftkv-cli migrate --finish` if etcd has stopped",
                    false => "when this cluster responds again, run the command again, or return to etcd with `raftkv-cli migrate --abort`",
                };
                and(failure, "etcd stays fenced, because this cluster has not recorded the end of the cut-over").with_next(next)
            }
            Outcome::BreachUnrecorded => {
                let cause = format!("{BREACH}, so etcd may have writes that were not copied, and this cluster could not record that");
                Failure::new(Code::Unsafe, cause)
                    .with_next("do not use --finish; keep etcd running or start it, and run `raftkv-cli migrate --abort` when this cluster responds again")
            }
            Outcome::EtcdInUse => Failure::new(Code::Unsafe, "etcd is running and is not fenced, so this cluster stays closed")
                .with_next("run `raftkv-cli migrate --cut-over`, which loses nothing, or stop etcd first"),
            Outcome::Unconfirmed => {
                Failure::new(Code::Unsafe, "etcd is running, but has not confirmed that it is still fenced; this cluster stays closed")
                    .with_next("give --from-etcd, its options and --etcd-user, or stop all members of etcd and run `raftkv-cli migrate --finish`")
            }
        })
    }

    fn after_abandoning(&self, failure: Failure, cause: Cause, is_lifted: bool) -> Failure {
        if cause == Cause::Replaced {
            failure
        } else if !is_lifted {
            let reason = self.failures.last().map_or("", |last| &last.cause);
            let state = if cause == Cause::Breached {
                "etcd may have writes that were not copied"
            } else {
                "etcd is still fenced"
            };
            and(failure, &format!("{state} ({reason}), and this cluster stays closed")).with_next(ABORT)
        } else if self.has_other_alarm {
            let state = "the fence of this attempt is lifted, but etcd has another alarm of the type CORRUPT";
            Failure { code: Code::Unsafe, ..and(failure, state) }.with_next(
                "if no raftkv cluster has opened with etcd's data, see \"The way back\" in docs/migration.md",
            )
        } else {
            let next = failure.next.clone().unwrap_or_else(|| RUN_AGAIN.to_owned());
            let next = if self.stopper.is_some() {
                format!("check that the stop command has not stopped etcd after all, and {next}")
            } else {
                next
            };
            and(failure, "etcd accepts writes again, and this cluster stays closed").with_next(next)
        }
    }
}

fn and(failure: Failure, state: &str) -> Failure {
    Failure { cause: format!("{}; {state}", failure.cause), ..failure }
}
