//! `compact --purge`: has every member remove the compacted values from its files.

use crate::connection::connect::all_members;
use crate::failure::{Code, Failure};
use crate::output::{print_stderr, printable};
use client::{Client, Error, Member};
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressFinish};
use protocol::formats::unix_milliseconds;
use protocol::proto::control;
use protocol::proto::operations::request::Kind;
use protocol::proto::operations::{Empty, Purge, Report};
use std::time::{Duration, Instant, SystemTime};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);
const BACKUP_WAIT_MAX: Duration = Duration::from_secs(15);

/// Returns the members whose files have no compacted value any more, if those are all members.
pub(super) async fn run(client: &Client) -> Result<Vec<String>, Failure> {
    wait_for_backup(client).await?;
    let index = client
        .control(control::request::Kind::ForgetResponses(control::Empty {}))
        .await
        .map_err(Failure::of_repeatable)?
        .index;
    let bar = ProgressBar::new_spinner().with_finish(ProgressFinish::AndClear);
    let mut members: Vec<Progress> = Vec::new();
    // All members must be done at the same time, because one that catches up from a snapshot starts again.
    while members.is_empty() || members.iter().any(Progress::is_pending) {
        let joined =
            client.member_list().await.or_else(|error| if members.is_empty() { Err(error) } else { Ok(Vec::new()) })?;
        for member in joined {
            if !members.iter().any(|known| known.member.id == member.id) {
                members.push(Progress {
                    member,
                    last: Ok(Purge::default()),
                    heard_at: Instant::now(),
                    is_given_up: false,
                });
            }
        }
        join_all(members.iter_mut().filter(|it| !it.is_given_up).map(|it| it.ask(client, index))).await;
        let pending: Vec<String> = members.iter().filter(|it| it.is_pending()).map(Progress::describe).collect();
        bar.set_message(pending.join("; "));
        if !pending.is_empty() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
    drop(bar);
    let (done, failed): (Vec<&Progress>, Vec<&Progress>) = members.iter().partition(|it| it.is_done());
    let names = |members: &[&Progress]| members.iter().map(|it| it.member.name.clone()).collect::<Vec<_>>();
    if !done.is_empty() {
        print_stderr(&format!("no file of {} contains a compacted value any more", names(&done).join(", ")));
    }
    print_stderr("backups, snapshots and exports are not affected, and still contain those values");
    if failed.is_empty() {
        return Ok(names(&done));
    }
    failed.iter().for_each(|it| print_stderr(&it.describe()));
    let code = if failed.iter().any(|it| it.last.is_err()) { Code::Unavailable } else { Code::Other };
    Err(Failure::new(
        code,
        format!("the files of {} may still contain the compacted values", names(&failed).join(", ")),
    )
    .with_next("fix that, and run raftkv-cli compact --purge again"))
}

/// Only the member that a continuous backup has last asked keeps its log for that backup. If that member is
/// down, the backup must reach another one before the purge discards their logs.
async fn wait_for_backup(client: &Client) -> Result<(), Failure> {
    let members = all_members(client).await?;
    let of_member = async |member: &Member| {
        let report = client.operate::<Report>(&member.client_address, Kind::Report(Empty {}));
        tokio::time::timeout(REPORT_TIMEOUT, report).await.ok()?.ok()?.backed_up_through
    };
    let backed_up_through = async || join_all(members.iter().map(of_member)).await.into_iter().max().flatten();
    let now = unix_milliseconds(SystemTime::now()) / 1000;
    let Some(before) = backed_up_through().await.filter(|through| through + 2 * BACKUP_WAIT_MAX.as_secs() >= now)
    else {
        return Ok(());
    };
    let deadline = Instant::now() + BACKUP_WAIT_MAX;
    while backed_up_through().await <= Some(before) {
        if Instant::now() >= deadline {
            print_stderr(
                "warning: the continuous backup makes no progress, and may need a new full backup after this purge",
            );
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// What is known of the purge on one member.
struct Progress {
    member: Member,
    last: Result<Purge, Error>,
    heard_at: Instant,
    is_given_up: bool,
}

impl Progress {
    async fn ask(&mut self, client: &Client, index: u64) {
        self.last = client.operate(&self.member.client_address, Kind::Purge(index)).await;
        match &self.last {
            Ok(purge) if purge.obstacle.is_none() => self.heard_at = Instant::now(),
            Err(Error::Unavailable { .. } | Error::TimedOut { .. }) if self.heard_at.elapsed() < client.timeout() => {}
            Ok(_) | Err(_) => self.is_given_up = true,
        }
    }

    fn is_done(&self) -> bool {
        self.last.as_ref().is_ok_and(|purge| purge.is_done)
    }

    fn is_pending(&self) -> bool {
        !self.is_done() && !self.is_given_up
    }

    fn describe(&self) -> String {
        let state = match &self.last {
            Ok(purge) => purge.obstacle.clone().unwrap_or(purge.activity.clone()),
            Err(error) => format!("cannot be reached at {}: {error}", self.member.client_address),
        };
        printable(format!("{}: {state}", self.member.name).as_bytes(), usize::MAX)
    }
}
