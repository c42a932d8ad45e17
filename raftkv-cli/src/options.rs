//! Options and value parsers that several commands share.

use crate::failure::{Code, Failure};
use crate::output::print_stderr;
use crate::quoting::quoted;
use bytes::Bytes;
use clap::builder::{OsStringValueParser, PossibleValue, TypedValueParser};
use clap::{Arg, ArgAction, Args};
use client::{LEASE_TTL_MAX, LEASE_TTL_MIN, Level, Range};
use protocol::formats::{LEASE_ID_MAX, format_duration, level, parse_exact_duration};
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::time::Duration;

/// Parses a duration with a unit, or a plain number of seconds.
pub(crate) fn duration_or_seconds(text: &str) -> Result<Duration, String> {
    text.parse().map_or_else(|_| parse_exact_duration(text), |seconds| Ok(Duration::from_secs(seconds)))
}

/// Parses a time to live and checks it against the limits that every node enforces. A number
/// without a unit means seconds, as in other stores.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    match duration_or_seconds(text)? {
        short if short < LEASE_TTL_MIN => {
            Err(format!("the shortest time to live is {}", format_duration(LEASE_TTL_MIN)))
        }
        long if long > LEASE_TTL_MAX => Err(format!("the longest time to live is {}s", LEASE_TTL_MAX.as_secs())),
        ttl => Ok(ttl),
    }
}

/// Returns a parser that accepts any non-empty key, in any encoding. An empty key usually comes
/// from an unset variable.
pub(crate) fn key() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(|key| if key.is_empty() { Err("a key must not be empty") } else { Ok(key) })
}

/// The keys that a command operates on: a single key, a prefix or a range.
#[derive(Debug, Args)]
#[group(id = "what", required = true, multiple = false)]
pub(crate) struct KeysArguments {
    /// The key, which may contain any bytes
    #[arg(value_name = "KEY", value_parser = key())]
    pub(crate) key: Option<OsString>,
    /// All keys with this prefix; "" means all keys
    #[arg(long, value_name = "PREFIX")]
    pub(crate) prefix: Option<OsString>,
    /// All keys from FROM (inclusive) to TO (exclusive)
    #[arg(long, num_args = 2, action = ArgAction::Set, value_names = ["FROM", "TO"])]
    pub(crate) range: Option<Vec<OsString>>,
}

impl KeysArguments {
    /// Warns if the key or the prefix looks like a pattern. The command would succeed, but it would
    /// not cover the keys that the user means.
    pub(crate) fn warn_if_pattern(&self) {
        if let Some(text) = self.key.as_ref().or(self.prefix.as_ref()) {
            warn_if_pattern(text);
        }
    }

    /// Returns the words that select the same keys in a shell command.
    pub(crate) fn as_options(&self) -> String {
        let word = |text: &OsString| quoted(text).trim_start_matches("-- ").to_owned();
        match (&self.key, &self.prefix, self.range.as_deref()) {
            (Some(key), _, _) => quoted(key),
            (None, Some(prefix), _) if prefix.as_bytes().starts_with(b"-") => format!("--prefix={}", word(prefix)),
            (None, Some(prefix), _) => format!("--prefix {}", word(prefix)),
            (None, None, ends) => {
                ends.into_iter().flatten().fold("--range".to_owned(), |words, end| words + " " + &word(end))
            }
        }
    }

    pub(crate) fn range(&self) -> Result<Range, Failure> {
        let bytes = |argument: &OsString| bytes_of(argument.clone());
        match (&self.key, &self.prefix, self.range.as_deref()) {
            (Some(key), _, _) => Ok(Range::key(bytes(key))),
            (None, Some(prefix), _) => Ok(Range::prefix(bytes(prefix))),
            (None, None, Some(ends)) => range(ends),
            (None, None, None) => unreachable!("clap requires exactly one of key, prefix and range"),
        }
    }
}

/// Warns if a key or a prefix ends with `*`, or has `*` as a part of its path.
pub(crate) fn warn_if_pattern(text: &OsStr) {
    let bytes = text.as_bytes();
    if bytes.ends_with(b"*") || bytes.windows(2).any(|pair| pair == b"*/") {
        let prefix = bytes.split(|byte| *byte == b'*').next().unwrap_or_default();
        print_stderr(&format!(
            "warning: the * in {} is an ordinary character, not a wildcard; for all keys with a prefix, use --prefix {}",
            quoted(text),
            quoted(OsStr::from_bytes(prefix))
        ));
    }
}

/// Returns the range for `--range FROM TO`. An empty range is rejected, because it is a mistake
/// that would look like "no keys found".
fn range(ends: &[OsString]) -> Result<Range, Failure> {
    let [from, to] = ends else { unreachable!("clap requires two values for a range, not {}", ends.len()) };
    let range = Range::between(bytes_of(from.clone()), bytes_of(to.clone()));
    if !range.is_empty() {
        return Ok(range);
    }
    let (from, to) = (quoted(from), quoted(to));
    let failure = Failure::usage(format!("the range from {from} (inclusive) to {to} (exclusive) is empty"));
    Err(failure.with_next(if from == to {
        "give an end that sorts after the start, or use KEY alone for one key, or --prefix for a prefix".to_owned()
    } else {
        format!("--range {to} {from}, if the start and the end are swapped")
    }))
}

/// Returns a parser for the name of a lock or an election. The name is the prefix of its keys.
pub(crate) fn name() -> impl TypedValueParser<Value = OsString> {
    OsStringValueParser::new().try_map(|name| if name.is_empty() { Err("a name must not be empty") } else { Ok(name) })
}

/// Parses a lease ID.
pub(crate) fn lease_id(text: &str) -> Result<u64, String> {
    let in_range = text.parse().ok().filter(|id| (1..=LEASE_ID_MAX).contains(id));
    in_range.ok_or_else(|| format!("a lease ID must be a number from 1 to {LEASE_ID_MAX}"))
}

/// A parser that wraps [`level`] and adds shell completions.
#[derive(Debug, Clone)]
pub(crate) struct LevelParser;

impl TypedValueParser for LevelParser {
    type Value = Level;

    fn parse_ref(&self, command: &clap::Command, argument: Option<&Arg>, value: &OsStr) -> Result<Level, clap::Error> {
        TypedValueParser::parse_ref(&level, command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(["linearizable", "lease", "stale", "local"].into_iter().map(PossibleValue::new)))
    }
}

/// The consistency options of a read.
#[derive(Debug, Default, Args)]
pub(crate) struct LevelArguments {
    /// Consistency level: linearizable (the default), lease, stale=AGE, or stale (also called
    /// local)
    #[arg(long, value_name = "LEVEL", value_parser = LevelParser, hide_possible_values = true)]
    pub(crate) level: Option<Level>,
    /// Read from a node whose state is at this revision or later; implies a stale read
    #[arg(long, value_name = "REVISION")]
    pub(crate) at_least_rev: Option<u64>,
}

impl LevelArguments {
    /// Returns the consistency level. A minimum revision implies a stale read, so it cannot be
    /// combined with another level.
    pub(crate) fn level(&self) -> Result<Level, Failure> {
        match (self.level, self.at_least_rev) {
            (None, None) => Ok(Level::Linearizable),
            (None, Some(_)) => Ok(Level::Stale { age_max: None }),
            (Some(level), None) | (Some(level @ Level::Stale { .. }), Some(_)) => Ok(level),
            (Some(Level::Linearizable | Level::Lease), Some(_)) => {
                let message =
                    "--at-least-rev is for stale reads; reads at the other levels already see every acknowledged write";
                Err(Failure::new(Code::Usage, message).with_next("omit either --level or --at-least-rev"))
            }
        }
    }
}

/// Returns the bytes of an argument.
pub(crate) fn bytes_of(argument: OsString) -> Bytes {
    argument.into_vec().into()
}
#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels() {
        assert_eq!(level("linearizable"), Ok(Level::Linearizable));
        assert_eq!(level("stale"), Ok(Level::Stale { age_max: None }));
        assert_eq!(level("stale=1500ms"), Ok(Level::Stale { age_max: Some(Duration::from_millis(1500)) }));
        assert_eq!(level("lease"), Ok(Level::Lease));
        for bad in ["", "lease=1s", "stale=", "stale=5", "linearizable=1s"] {
            assert!(level(bad).is_err(), "{bad:?} was accepted as a level");
        }
    }

    #[test]
    fn a_range_that_can_hold_nothing_is_refused_with_both_its_ends() {
        let of = |from: &str, to: &str| range(&[from.into(), to.into()]);
        assert_eq!(of("a", "b").unwrap(), Range::between("a", "b"));
        let inverted = of("b c", "a").unwrap_err();
        assert_eq!(inverted.code, Code::Usage);
        assert_eq!(inverted.cause, "the range from 'b c' (inclusive) to a (exclusive) is empty");
        assert_eq!(inverted.next.as_deref(), Some("--range a 'b c', if the start and the end are swapped"));
        assert!(of("a", "a").unwrap_err().next.is_some_and(|next| next.contains("KEY alone")));
        assert_eq!(of("a", "").unwrap_err().code, Code::Usage);
    }

    #[test]
    fn keys_are_named_in_three_ways() {
        let of = |key: Option<&str>, prefix: Option<&str>, ends: Option<[&str; 2]>| {
            let range = ends.map(|ends| ends.map(Into::into).to_vec());
            KeysArguments { key: key.map(Into::into), prefix: prefix.map(Into::into), range }.range().unwrap()
        };
        assert_eq!(of(Some("k"), None, None), Range::key("k"));
        assert_eq!(of(None, Some("k/"), None), Range::prefix("k/"));
        assert_eq!(of(None, None, Some(["a", "m"])), Range::between("a", "m"));
    }

    #[test]
    fn a_least_revision_makes_a_read_stale() {
        let stale = Level::Stale { age_max: None };
        let level_at_least = |level, at_least_rev| LevelArguments { level, at_least_rev }.level();
        assert_eq!(level_at_least(None, None).unwrap(), Level::Linearizable);
        assert_eq!(level_at_least(Some(Level::Linearizable), None).unwrap(), Level::Linearizable);
        assert_eq!(level_at_least(None, Some(3)).unwrap(), stale);
        let aged = Level::Stale { age_max: Some(Duration::from_secs(1)) };
        assert_eq!(level_at_least(Some(aged), Some(3)).unwrap(), aged);
        for other in [Level::Lease, Level::Linearizable] {
            assert_eq!(level_at_least(Some(other), Some(3)).unwrap_err().code, Code::Usage);
        }
    }

    #[test]
    fn a_time_to_live_is_one_that_nodes_take() {
        for (text, lasts) in
            [("1s", Some(LEASE_TTL_MIN)), ("9000000000s", Some(LEASE_TTL_MAX)), ("999ms", None), ("9000000001s", None)]
        {
            assert_eq!(ttl(text).ok(), lasts, "{text}");
        }
        assert_eq!(ttl("500ms"), Err("the shortest time to live is 1s".to_owned()));
        assert_eq!(ttl("60"), Ok(Duration::from_secs(60)));
        assert_eq!(
            ttl("soon"),
            parse_exact_duration("soon"),
            "an invalid TTL gives the same error as any invalid duration"
        );
    }

    #[test]
    fn leases_have_numbers_that_etcd_has_too() {
        assert_eq!(lease_id("9223372036854775807"), Ok(LEASE_ID_MAX));
        for bad in ["0", "-1", "9223372036854775808", "99999999999999999999", "seven"] {
            let problem = lease_id(bad).unwrap_err();
            assert_eq!(problem, "a lease ID must be a number from 1 to 9223372036854775807", "{bad}");
        }
    }
}
