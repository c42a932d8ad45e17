//! Reads and writes durations such as `1.5s`, `90m` and `2days 12h`.

use super::quoted;
use jiff::fmt::friendly::{Designator, SpanParser, SpanPrinter};
use std::time::Duration;

/// The seconds and the names of the units for which `jiff` would need a calendar. A year has 365.25 days, and a month
/// has 30.44 days.
const YEAR: (u32, &[&str]) = (31_557_600, &["year", "years", "yr", "yrs", "y"]);
const MONTH: (u32, &[&str]) = (2_630_016, &["month", "months", "M"]);
const WEEK: (u32, &[&str]) = (604_800, &["week", "weeks", "wk", "wks", "w"]);
const DAY: (u32, &[&str]) = (86_400, &["day", "days", "d"]);

/// Parses `0`, or a sum of numbers with units. Letter case matters: `m` means minutes, and `M` means months.
///
/// # Errors
/// Fails with a message that shows the expected form.
pub fn parse_exact_duration(text: &str) -> Result<Duration, String> {
    let sum = if text == "0" { Some(Duration::ZERO) } else { sum_of_terms(text.trim()) };
    sum.ok_or_else(|| format!("{} is not a duration with a unit, such as 500ms, 90m or 7d", quoted(text.as_bytes())))
}

/// Formats a duration like `1day 2h 500ms`, which [`parse_exact_duration`] reads back exactly.
#[must_use]
pub fn format_duration(mut duration: Duration) -> String {
    let mut terms = Vec::new();
    for (seconds, names) in [YEAR, MONTH, DAY] {
        let count = duration.as_secs() / u64::from(seconds);
        duration -= Duration::from_secs(count) * seconds;
        terms.extend((count > 0).then(|| format!("{count}{}", names[usize::from(count > 1)])));
    }
    if terms.is_empty() || !duration.is_zero() {
        terms.push(SpanPrinter::new().designator(Designator::HumanTime).unsigned_duration_to_string(&duration));
    }
    terms.join(" ")
}

fn sum_of_terms(mut text: &str) -> Option<Duration> {
    let mut sum = Duration::ZERO;
    loop {
        let (number, rest) = text.split_at(text.find(char::is_alphabetic)?);
        let (unit, rest) = rest.split_at(rest.find(|it: char| !it.is_alphabetic()).unwrap_or(rest.len()));
        // `jiff` would read `1,500s` with a decimal comma.
        let number = Some(number.trim()).filter(|it| it.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.'))?;
        let long = [YEAR, MONTH, WEEK, DAY].into_iter().find(|(_, names)| names.contains(&unit));
        let (factor, unit) = long.map_or((1, unit), |(seconds, _)| (seconds, "s"));
        let term = SpanParser::new().parse_unsigned_duration(format!("{number}{unit}")).ok()?;
        sum = sum.checked_add(term.checked_mul(factor)?)?;
        if rest.is_empty() {
            return Some(sum);
        }
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_fixed_lengths_and_are_printed_in_their_largest_units() {
        for (text, ms, printed) in [
            ("0", 0, "0s"),
            (" 1.5 s", 1500, "1s 500ms"),
            ("30min1h", 5_400_000, "1h 30m"),
            ("1.5d", 129_600_000, "1day 12h"),
            ("2 weeks", 1_209_600_000, "14days"),
            ("31d", 2_678_400_000, "1month 13h 26m 24s"),
            ("6M", 15_780_096_000, "6months"),
            ("10y 1ms", 315_576_000_001, "10years 1ms"),
        ] {
            let duration = Duration::from_millis(ms);
            assert_eq!([text, printed].map(parse_exact_duration), [Ok(duration), Ok(duration)], "{text}");
            assert_eq!(format_duration(duration), printed);
        }
        assert_eq!(parse_exact_duration(&format_duration(Duration::MAX)), Ok(Duration::MAX));
        for text in ["", "5", "s", "1h 5", "-5s", "5s ago", "1,500s", "1:30:00", "PT5S", "5S", "999999999999y"] {
            assert!(parse_exact_duration(text).is_err(), "{text}");
        }
    }
}
