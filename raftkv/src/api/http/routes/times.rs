//! `/v1/times`, and the parameter `at`, which names a revision by its time.

use crate::api::http::parameters::Parameters;
use crate::api::http::problem::Problem;
use crate::clock::wall_clock_ms;
use crate::service::gate::Ticket;
use axum::Json;
use axum::http::{HeaderMap, HeaderName, StatusCode, Uri};
use protocol::formats::{exact_date, parse_moment};
use protocol::kv::Level;
use protocol::proto::operations::{Times, TimesRequest};
use replica::serving::requests::ReadLevel;
use serde_json::{Value, json};

/// The revision that the parameter `at` has selected.
const AT_REVISION: HeaderName = HeaderName::from_static("raftkv-at-revision");

/// A revision, as a request names it.
pub(super) enum Point {
    Unspecified,
    Revision(u64),
    Time(String),
}

impl Point {
    /// Takes the parameters `rev` and `at`.
    pub(super) fn of(parameters: &mut Parameters<'_>) -> Result<Point, Problem> {
        match (parameters.number("rev")?, time(parameters)) {
            (None, None) => Ok(Point::Unspecified),
            (Some(revision), None) => Ok(Point::Revision(revision)),
            (None, Some(time)) => Ok(Point::Time(time)),
            (Some(_), Some(_)) => Err(Problem::invalid("`rev` and `at` both select a revision; omit one of them")),
        }
    }

    /// Returns the revision, and the header that names it if a time was given.
    pub(super) async fn resolve(&self, ticket: &Ticket, level: Level) -> Result<(Option<u64>, HeaderMap), Problem> {
        Ok(match self {
            Point::Unspecified => (None, HeaderMap::new()),
            Point::Revision(revision) => (Some(*revision), HeaderMap::new()),
            Point::Time(text) => {
                let revision = look_up(ticket, Some(text), Vec::new(), level).await?.revision;
                (revision, revision.into_iter().map(|revision| (AT_REVISION, revision.into())).collect())
            }
        })
    }
}

/// Returns the revision at a time, and the times of revisions.
pub(crate) async fn times(ticket: Ticket, uri: Uri) -> Result<Json<Value>, Problem> {
    let mut parameters = Parameters::of(&uri)?;
    let numbers = |text: &str| text.split(',').map(str::parse).collect::<Result<Vec<u64>, _>>();
    let revisions =
        parameters.parsed("revisions", |text| numbers(text).map_err(|_| "numbers and commas".to_owned()))?;
    let (at, level) = (time(&mut parameters), parameters.level()?);
    parameters.finish()?;
    let found = look_up(&ticket, at.as_deref(), revisions.unwrap_or_default(), level).await?;
    let times: Value = found.times_ms.iter().map(|time_ms| (*time_ms > 0).then(|| exact_date(*time_ms))).collect();
    Ok(Json(
        json!({ "revision": found.revision, "last_candidate": found.last_candidate, "times": times, "oldest_time": found.oldest_ms.map(exact_date) }),
    ))
}

fn time(parameters: &mut Parameters<'_>) -> Option<String> {
    let text = String::from_utf8_lossy(&parameters.bytes("at")?).into_owned();
    // The `+` of an offset has become a space unless it was escaped.
    Some(match text.rsplit_once(' ') {
        Some((time, offset)) if time.contains('T') && offset.starts_with(|first: char| first.is_ascii_digit()) => {
            format!("{time}+{offset}")
        }
        Some(_) | None => text,
    })
}

/// Fails if a time is given and has no revision.
async fn look_up(ticket: &Ticket, at: Option<&str>, revisions: Vec<u64>, level: Level) -> Result<Times, Problem> {
    let parsed = at.map(|text| parse_moment(text, wall_clock_ms(), None));
    // Rounding must not leave out the write that was just made.
    let is_now = at.is_some_and(|text| text.trim().eq_ignore_ascii_case("now"));
    let at_ms = if is_now { Some(u64::MAX) } else { parsed.clone().and_then(Result::ok) };
    if let Level::Stale { age_max: age_max @ Some(_) } = level {
        ticket.readable(ReadLevel::Stale { age_max }).await?;
    }
    let request = TimesRequest { at_ms, now_ms: None, revisions, is_stale: matches!(level, Level::Stale { .. }) };
    let found = ticket.times(request).await?;
    let oldest =
        found.oldest_ms.map(|it| format!("; the oldest available time is {}", exact_date(it))).unwrap_or_default();
    match parsed {
        Some(Err(cause)) => Err(Problem::invalid(cause + &oldest)),
        Some(Ok(at_ms)) if found.first_candidate.is_some() => {
            Err(Problem::invalid(found.absence(at_ms, exact_date) + "; use `rev`"))
        }
        Some(Ok(at_ms)) if found.revision.is_none() => {
            Err(Problem::new(StatusCode::GONE, "compacted", found.absence(at_ms, exact_date) + &oldest))
        }
        Some(Ok(_)) | None => Ok(found),
    }
}
