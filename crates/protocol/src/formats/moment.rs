//! Parses a point in time as people type it, and formats times in a time zone.

use jiff::civil::{Date, DateTime, Time};
use jiff::tz::{AmbiguousOffset, TimeZone};
use jiff::{Timestamp, ZonedDateTime};

/// Examples of the accepted forms, for messages.
const MOMENT_FORMS: &str = r#"10m, "2 hours ago", 14:05, "2026-12-29 14:05" or 2026-12-29T14:05:00Z"#;
/// The same forms for a reader that has no local time zone.
const ZONED_MOMENT_FORMS: &str = "10m, 2 hours ago, or 2026-12-29T14:05:00Z";

/// A time may be this far ahead, because it may come from another clock.
const FUTURE_TOLERANCE_MS: u64 = 1000;

/// The time zone in which a person reads and writes times.
#[derive(Debug, Clone)]
pub struct Zone(TimeZone);

impl Zone {
    /// Coordinated Universal Time.
    pub const UTC: Zone = Zone(TimeZone::UTC);

    /// Returns the zone that `TZ` names, or else the zone of the machine, or else UTC.
    ///
    /// # Errors
    /// Fails if `TZ` names an unknown zone.
    pub fn local() -> Result<Zone, String> {
        match (TimeZone::try_system(), std::env::var("TZ")) {
            (Ok(zone), _) => Ok(Zone(zone)),
            (Err(_), Ok(name)) => {
                Err(format!("TZ names the unknown time zone {name:?}; use a name such as Europe/Paris"))
            }
            (Err(_), Err(_)) => Ok(Zone(TimeZone::UTC)),
        }
    }

    /// Formats milliseconds since 1970 like `2026-12-29 14:05:00 CET`, which [`parse_moment`] accepts.
    #[must_use]
    pub fn show(&self, time_ms: u64) -> String {
        self.at(time_ms).strftime("%Y-%m-%d %H:%M:%S %Z").to_string()
    }

    /// Like [`show`](Zone::show), with the milliseconds and with an offset that is never ambiguous.
    #[must_use]
    pub fn show_exactly(&self, time_ms: u64) -> String {
        self.at(time_ms).strftime("%Y-%m-%dT%H:%M:%S%.3f%:z").to_string()
    }

    fn at(&self, time_ms: u64) -> ZonedDateTime {
        timestamp(time_ms).to_zoned_datetime(self.0.clone())
    }

    /// Converts a local time, which may end with the abbreviation of its zone.
    fn instant(&self, text: &str, now_ms: u64) -> Option<Result<Timestamp, String>> {
        let is_name = |word: &str| word.len() >= 3 && word.bytes().all(|byte| byte.is_ascii_alphabetic());
        let named = text.rsplit_once(' ').filter(|(_, word)| is_name(word));
        let (text, name) = named.map_or((text, None), |(text, name)| (text, Some(name)));
        let zone = if matches!(name, Some("utc" | "gmt")) { &TimeZone::UTC } else { &self.0 };
        let local = civil(text, timestamp(now_ms).to_zoned_datetime(zone.clone()).date())?;
        let offsets = match zone.to_ambiguous_timestamp(local).offset() {
            AmbiguousOffset::Unambiguous { offset } => vec![offset],
            AmbiguousOffset::Fold { before, after } => vec![before, after],
            AmbiguousOffset::Gap { .. } => {
                return Some(Err("does not exist, because the clocks were put forward".into()));
            }
        };
        let has_name = |instant: &Timestamp| {
            name.is_none_or(|name| {
                name == "gmt" || zone.to_offset_info(*instant).abbreviation().eq_ignore_ascii_case(name)
            })
        };
        let instants = offsets.into_iter().filter_map(|offset| offset.to_timestamp(local).ok());
        let exactly =
            |instant: Timestamp| instant.to_zoned_datetime(zone.clone()).strftime("%Y-%m-%dT%H:%M:%S%:z").to_string();
        Some(match instants.filter(has_name).collect::<Vec<_>>()[..] {
            [instant] => Ok(instant),
            [first, second] => Err(format!(
                "is ambiguous, because the clocks were put back; write {} or {}",
                exactly(first),
                exactly(second)
            )),
            _ => {
                Err("is ambiguous, because that is not the name of the local time zone; write an offset such as +01:00"
                    .into())
            }
        })
    }
}

/// Formats milliseconds since 1970 as an RFC 3339 timestamp in UTC.
#[must_use]
pub fn exact_date(time_ms: u64) -> String {
    format!("{:.3}", timestamp(time_ms))
}

/// Parses a time that is not in the future, and returns it in milliseconds since 1970. Without a zone, only
/// durations and times with an offset are accepted.
///
/// # Errors
/// Returns a sentence that names the text and the cause.
pub fn parse_moment(text: &str, now_ms: u64, zone: Option<&Zone>) -> Result<u64, String> {
    let words = text.split_whitespace().collect::<Vec<_>>().join(" ").to_lowercase();
    let parsed = if age_ms(&words).is_some() && text.split(|it: char| !it.is_alphabetic()).any(|unit| unit == "M") {
        Err("is ambiguous, because M may mean minutes or months; write m or months".to_owned())
    } else if let Some(age_ms) = age_ms(&words) {
        Ok(now_ms.saturating_sub(age_ms))
    } else {
        let instant = with_offset(&words).map(Ok).or_else(|| zone?.instant(&words, now_ms));
        let instant = instant.unwrap_or_else(|| Err(misreading(&words, zone)));
        instant.map(|instant| u64::try_from(instant.as_millisecond()).unwrap_or(0))
    };
    let checked = parsed.and_then(|time_ms| {
        let now = zone.map_or_else(|| exact_date(now_ms), |zone| zone.show(now_ms));
        let hint =
            if clock_time(&words).is_some() { format!("; did you mean \"yesterday {words}\"?") } else { String::new() };
        if time_ms > now_ms + FUTURE_TOLERANCE_MS {
            Err(format!("is in the future: it is now {now}{hint}"))
        } else {
            Ok(time_ms)
        }
    });
    checked.map_err(|cause| format!("the time {} {cause}", super::quoted(text.as_bytes())))
}

fn timestamp(time_ms: u64) -> Timestamp {
    i64::try_from(time_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::MAX)
}

fn age_ms(words: &str) -> Option<u64> {
    if words == "now" {
        return Some(0);
    }
    let duration = words.strip_suffix(" ago").or_else(|| words.strip_prefix('-')).unwrap_or(words);
    let one = duration.strip_prefix("an ").or_else(|| duration.strip_prefix("a ")).map(|unit| format!("1{unit}"));
    let duration = one.as_deref().unwrap_or(duration);
    let age = super::parse_exact_duration(duration).ok().filter(|_| duration != "0")?;
    Some(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
}

fn with_offset(words: &str) -> Option<Timestamp> {
    // `date` and Git write a space in front of the offset.
    words.replace(" +", "+").replace(" -", "-").parse().ok()
}

fn civil(words: &str, today: Date) -> Option<DateTime> {
    let (day, time) = match words.split_once(' ') {
        Some(("today", time)) => (today, time),
        Some(("yesterday", time)) => (today.yesterday().ok()?, time),
        _ if words.contains('-') => match words.split_once([' ', 't']) {
            Some((day, time)) => (day.parse().ok()?, time),
            None => (words.parse().ok()?, "0:00"),
        },
        _ => (today, words),
    };
    Some(day.to_datetime(clock_time(time)?))
}

fn clock_time(words: &str) -> Option<Time> {
    let text = words.replace(' ', "");
    ["%H:%M", "%H:%M:%S%.f", "%I:%M%P", "%I:%M:%S%P", "%I%P"].iter().find_map(|form| Time::strptime(form, &text).ok())
}

/// Explains why no form fits.
fn misreading(words: &str, zone: Option<&Zone>) -> String {
    let forms = if zone.is_some() { MOMENT_FORMS } else { ZONED_MOMENT_FORMS };
    let cause = if words.parse::<f64>().is_ok() {
        "is ambiguous, because it has no unit"
    } else if words.contains('/') || words.matches('.').count() > 1 {
        "is ambiguous, because the order of day and month differs between countries"
    } else if matches!(words, "yesterday" | "today") {
        "is ambiguous, because it has no time of day"
    } else if zone.is_none() && civil(words, Date::ZERO).is_some() {
        "is ambiguous, because it has no time zone"
    } else {
        "cannot be read"
    };
    format!("{cause}; write it like {forms}")
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: &str = "2026-12-29T14:30:00Z";

    fn parsed(text: &str, has_zone: bool) -> String {
        let now_ms = NOW.parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned();
        let zone = Zone(TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap());
        let result = parse_moment(text, now_ms, has_zone.then_some(&zone));
        if let Ok(time_ms) = result {
            assert_eq!(parse_moment(&zone.show(time_ms), now_ms, Some(&zone)), Ok(time_ms / 1000 * 1000));
            assert_eq!(parse_moment(&zone.show_exactly(time_ms), now_ms, None), Ok(time_ms));
        }
        result.map_or_else(|cause| cause, exact_date)
    }

    #[test]
    fn times_are_read_as_people_type_them() {
        for (text, expected) in [
            ("now", "2026-12-29T14:30:00.000Z"),
            ("10m", "2026-12-29T14:20:00.000Z"),
            ("-10MIN", "2026-12-29T14:20:00.000Z"),
            (" 2  Hours ago ", "2026-12-29T12:30:00.000Z"),
            ("an hour ago", "2026-12-29T13:30:00.000Z"),
            ("1h 30m", "2026-12-29T13:00:00.000Z"),
            ("14:05", "2026-12-29T13:05:00.000Z"),
            ("9:05:07.5", "2026-12-29T08:05:07.500Z"),
            ("2:05 PM", "2026-12-29T13:05:00.000Z"),
            ("14:05 UTC", "2026-12-29T14:05:00.000Z"),
            ("yesterday 23:50", "2026-12-28T22:50:00.000Z"),
            ("2026-12-29", "2026-12-28T23:00:00.000Z"),
            ("2026-07-01 14:05", "2026-07-01T12:05:00.000Z"),
            ("2026-12-29T14:05:09", "2026-12-29T13:05:09.000Z"),
            ("2026-10-25 02:30 CEST", "2026-10-25T00:30:00.000Z"),
            ("2026-12-29T14:05:00.123456789Z", "2026-12-29T14:05:00.123Z"),
            ("2026-12-29 09:05:00 -0500", "2026-12-29T14:05:00.000Z"),
            ("2026-12-29T14:05+01:00", "2026-12-29T13:05:00.000Z"),
        ] {
            assert_eq!(parsed(text, true), expected, "{text}");
        }
    }

    #[test]
    fn an_unclear_or_future_time_is_refused_with_its_cause() {
        for (text, cause) in [
            ("1200", "has no unit"),
            ("0", "has no unit"),
            ("1M", "minutes or months"),
            ("01/02/2026 14:05", "order of day and month"),
            ("yesterday", "no time of day"),
            ("2026-10-25 02:30", "write 2026-10-25T02:30:00+02:00 or 2026-10-25T02:30:00+01:00"),
            ("2026-03-29 02:30", "does not exist"),
            ("14:05 EST", "not the name of the local time zone"),
            ("23:50", "in the future: it is now 2026-12-29 15:30:00 CET; did you mean \"yesterday 23:50\"?"),
            ("2027-01-01T00:00:00Z", "in the future"),
            ("25:00", "cannot be read"),
            ("", "cannot be read"),
        ] {
            assert!(parsed(text, true).contains(cause), "{text}: {}", parsed(text, true));
        }
        assert!(parsed("2026-12-29 14:05", false).contains("has no time zone"));
    }
}
