//! Parses sizes, durations, counts and switches as people type them, such as `8GiB`, `8 gb`, `90m`,
//! `100_000` and `TRUE`. Each error message describes the expected form.

use super::{parse_exact_duration, quoted};
use bytesize::ByteSize;
use std::time::Duration;

/// Parses a size, and returns it in bytes. `kB`, `MB` and `G` are powers of 1000, and `KiB`, `Mi`
/// and `GiB` are powers of 1024, in any letter case. A number without a unit counts in `unit`.
///
/// # Errors
/// Fails if the text is not a size, or if the size exceeds 64 bits.
pub fn parse_size(text: &str, unit: &str) -> Result<u64, String> {
    let lower = text.trim().to_ascii_lowercase().replace("bytes", "b").replace("byte", "b");
    let (whole, rest) = lower.split_at(lower.find(|it: char| it == '.' || it.is_alphabetic()).unwrap_or(lower.len()));
    let unit = if rest.contains(char::is_alphabetic) { "" } else { unit };
    let size = whole_number(whole.trim_end()).and_then(|whole| format!("{whole}{rest}{unit}").parse().ok());
    // The library saturates instead of failing.
    size.and_then(|ByteSize(bytes)| (bytes < u64::MAX).then_some(bytes))
        .ok_or_else(|| format!("{} is not a size such as 512KiB, 64MiB or 8GB", quoted(text.as_bytes())))
}

/// Parses a duration with a unit in any letter case, except for `M`. If `unit` is given, a number alone counts in
/// that unit.
///
/// # Errors
/// Fails if the text is not a duration.
pub fn parse_duration(text: &str, unit: Option<Duration>) -> Result<Duration, String> {
    // In a configuration file, `M` means months. Reading it as minutes could discard history for good.
    if text.split(|it: char| !it.is_ascii_alphabetic()).any(|unit| unit == "M") {
        return Err(format!("{} could mean minutes or months; write m or months", quoted(text.as_bytes())));
    }
    let lower = text.trim().to_ascii_lowercase();
    let duration = match unit.zip(whole_number(&lower)) {
        Some((unit, count)) => u32::try_from(count).ok().and_then(|count| unit.checked_mul(count)),
        None => parse_exact_duration(&lower).ok(),
    };
    duration.ok_or_else(|| format!("{} is not a duration such as 500ms, 90m or 7d", quoted(text.as_bytes())))
}

/// Parses a whole number, whose digits may be grouped in threes.
///
/// # Errors
/// Fails if the text is not such a number.
pub fn parse_count(text: &str) -> Result<u64, String> {
    whole_number(text.trim()).ok_or_else(|| format!("{} is not a whole number such as 10000", quoted(text.as_bytes())))
}

/// Parses `true`, `on`, `yes` or `1`, or one of their opposites, in any letter case.
///
/// # Errors
/// Fails for any other text.
pub fn parse_switch(text: &str) -> Result<bool, String> {
    match text.trim().to_ascii_lowercase().as_str() {
        "true" | "on" | "yes" | "1" => Ok(true),
        "false" | "off" | "no" | "0" => Ok(false),
        _ => Err(format!("{} is neither true nor false", quoted(text.as_bytes()))),
    }
}

/// Groups must have three digits, so that `1,5` with a decimal comma is not read as 15.
fn whole_number(text: &str) -> Option<u64> {
    let groups: Vec<&str> = text.split(['_', ',', ' ']).collect();
    let is_grouped = !groups[0].is_empty() && groups[1..].iter().all(|group| group.len() == 3);
    groups.concat().parse().ok().filter(|_| is_grouped && !text.starts_with('+'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_decimal_and_binary_units() {
        for (text, bytes) in [
            ("8GiB", 8 << 30),
            ("8 gb", 8_000_000_000),
            (" 1.5 Gi\n", 3 << 29),
            ("512K", 512_000),
            ("1,024 bytes", 1024),
            ("64", 64 << 20),
            ("0.5", 1 << 19),
        ] {
            assert_eq!(parse_size(text, "MiB"), Ok(bytes), "{text}");
        }
        for text in ["", "GiB", "-1", "+1", "1,5 GB", "1e5", "1.2.3", "8 gigs", "8 GiB 2", "99999 PiB", "８"] {
            assert!(parse_size(text, "B").is_err(), "{text}");
        }
    }

    #[test]
    fn a_duration_needs_a_unit_unless_the_setting_has_one() {
        let millisecond = Some(Duration::from_millis(1));
        for (text, ms) in [("90m", 5_400_000), ("90 MIN", 5_400_000), ("1.5s", 1500), ("2 S", 2000), ("1,500", 1500)] {
            assert_eq!(parse_duration(text, millisecond), Ok(Duration::from_millis(ms)), "{text}");
        }
        assert!(parse_duration("90", None).is_err());
        assert!(parse_duration("6M", None).unwrap_err().contains("minutes or months"));
        assert!(parse_duration("soon", millisecond).is_err());
    }

    #[test]
    fn counts_and_switches_have_several_spellings() {
        assert_eq!(["100000", "100_000", "100,000"].map(parse_count), [Ok(100_000), Ok(100_000), Ok(100_000)]);
        assert!(["1.5", "1,5", "1e5", ",100", ""].map(parse_count).iter().all(Result::is_err));
        assert_eq!(["TRUE", "on", "No", "0"].map(parse_switch), [Ok(true), Ok(true), Ok(false), Ok(false)]);
        assert!(parse_switch("maybe").is_err());
    }
}
