//! The option `--at`, which names a revision by its time.

use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use client::{Client, Level};
use protocol::formats::{Zone, parse_moment, unix_milliseconds};
use protocol::proto::operations::{Times, TimesRequest};
use std::time::SystemTime;

/// A time such as `10m` is approximate anyway, so it tolerates this difference between the clocks.
const RELATIVE_SKEW_MAX_MS: u64 = 10_000;

/// Returns the newest revision at a time, and prints which time and which revision that is.
pub(crate) async fn revision_at(client: &Client, text: &str, level: Level) -> Result<u64, Failure> {
    let zone = Zone::local().map_err(Failure::usage)?;
    let now_ms = unix_milliseconds(SystemTime::now());
    let parsed = parse_moment(text, now_ms, Some(&zone));
    let is_stale = matches!(level, Level::Stale { .. });
    // The clock of this machine may be behind, and "now" must include the write that was just made.
    let asked_ms = if text.trim().eq_ignore_ascii_case("now") { Some(u64::MAX) } else { parsed.clone().ok() };
    let request = TimesRequest { at_ms: asked_ms, revisions: Vec::new(), is_stale, now_ms: Some(now_ms) };
    let mut found = client.times(request.clone()).await;
    // A request that was slow looks like a wrong clock to the node.
    let waited_ms = unix_milliseconds(SystemTime::now()).saturating_sub(now_ms);
    if found.as_ref().is_ok_and(|times| (1..=2 * waited_ms).contains(&times.skew_ms)) {
        found = client.times(TimesRequest { now_ms: None, ..request }).await;
    }
    // A whole second is easier to type, and must not be before the exact time.
    let oldest = |times: &Times| Some(zone.show(times.oldest_ms?.next_multiple_of(1000)));
    let with_oldest = |cause: String, oldest: Option<String>| match oldest {
        Some(oldest) => format!("{cause}; the oldest available time is {oldest}"),
        None => cause,
    };
    let at_ms = parsed.map_err(|cause| Failure::usage(with_oldest(cause, found.as_ref().ok().and_then(oldest))))?;
    let times = found?;
    if times.first_candidate.is_some() {
        let next = "name one of these revisions instead, which raftkv-cli history KEY helps to choose; raftkv-cli doctor compares the clocks";
        return Err(Failure::new(Code::Unsafe, times.absence(at_ms, |time_ms| zone.show(time_ms))).with_next(next));
    }
    let is_relative = parse_moment(text, now_ms + 1, Some(&zone)).is_ok_and(|shifted| shifted != at_ms);
    if is_relative && asked_ms == Some(at_ms) && times.skew_ms > RELATIVE_SKEW_MAX_MS {
        let cause = format!("the clocks of this machine and of the node differ by {} s", times.skew_ms / 1000);
        return Err(Failure::new(Code::Unsafe, cause).with_next("a time of day such as 14:05, or a revision"));
    }
    let Some(revision) = times.revision else {
        let cause = with_oldest(times.absence(at_ms, |time_ms| zone.show(time_ms)), oldest(&times));
        return Err(Failure::new(Code::Other, cause).with_next(if times.is_compacted {
            "use a later time, or restore a backup with raftkv restore"
        } else {
            "use a later time, or name a revision instead, which raftkv-cli history KEY helps to choose"
        }));
    };
    print_stderr(&format!("{} is revision {revision}", zone.show(at_ms)));
    if let Some(last) = times.last_candidate.filter(|last| *last > revision) {
        print_stderr(&format!(
            "warning: the writes up to revision {last} were within a moment of that time, and are left out; name that \
             revision to include them"
        ));
    }
    Ok(revision)
}
