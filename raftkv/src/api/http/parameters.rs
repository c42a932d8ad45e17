//! Parses the parts of a URI: a key in the path, and the query parameters.
//!
//! Keys are bytes, so both the path and the parameters are decoded to bytes. Any byte may be
//! percent-encoded as `%XX`.

use super::problem::Problem;
use axum::http::Uri;
use bytes::Bytes;
use protocol::formats::{KEY_IS_EMPTY, LEVELS, level, not_empty, quoted};
use protocol::kv::{Level, Range};

/// The query parameters of one request. A route removes the parameters that it knows, and any
/// remaining parameter is an error.
pub(super) struct Parameters<'u> {
    given: Vec<(&'u str, Bytes)>,
    known: Vec<&'static str>,
}

impl<'u> Parameters<'u> {
    pub(super) fn of(uri: &'u Uri) -> Result<Parameters<'u>, Problem> {
        let pairs = uri.query().unwrap_or_default().split('&').filter(|pair| !pair.is_empty());
        let given = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            // Form encoding writes a space as `+`, but only in the query.
            Ok((name, unescaped(&value.replace('+', "%20"))?))
        });
        Ok(Parameters { given: given.collect::<Result<_, Problem>>()?, known: Vec::new() })
    }

    pub(super) fn bytes(&mut self, name: &'static str) -> Option<Bytes> {
        self.known.push(name);
        let position = self.given.iter().position(|(given, _)| *given == name)?;
        Some(self.given.swap_remove(position).1)
    }

    /// Parses a parameter with `parse`, whose error describes the expected value.
    pub(super) fn parsed<T>(
        &mut self,
        name: &'static str,
        parse: impl FnOnce(&str) -> Result<T, String>,
    ) -> Result<Option<T>, Problem> {
        let Some(bytes) = self.bytes(name) else { return Ok(None) };
        let text = std::str::from_utf8(&bytes).unwrap_or("\u{fffd}");
        let wrong = |wanted| Problem::invalid(format!("`{name}` must be {wanted}, not {}", quoted(&bytes)));
        parse(text).map(Some).map_err(wrong)
    }

    pub(super) fn number(&mut self, name: &'static str) -> Result<Option<u64>, Problem> {
        self.parsed(name, |text| text.parse().map_err(|_| "a number".to_owned()))
    }

    /// `?name`, `?name=true` or `?name=false`.
    pub(super) fn flag(&mut self, name: &'static str) -> Result<bool, Problem> {
        let flag = self.parsed(name, |text| match text {
            "" | "true" => Ok(true),
            "false" => Ok(false),
            _ => Err("true or false".to_owned()),
        });
        flag.map(Option::unwrap_or_default)
    }

    pub(super) fn level(&mut self) -> Result<Level, Problem> {
        let level = self.parsed("level", |text| level(text).map_err(|_| format!("one of {LEVELS}")));
        level.map(Option::unwrap_or_default)
    }

    /// Returns the range selected by `key`, by `prefix`, or by `from` and `to`.
    pub(super) fn range(&mut self) -> Result<Range, Problem> {
        match (self.bytes("key"), self.bytes("prefix"), self.bytes("from"), self.bytes("to")) {
            (Some(key), None, None, None) if key.is_empty() => Err(Problem::invalid(KEY_IS_EMPTY)),
            (Some(key), None, None, None) => Ok(Range::key(key)),
            (None, Some(prefix), None, None) => Ok(Range::prefix(prefix)),
            (None, None, None, None) => Err(Problem::invalid(
                "specify the keys with `key`, with `prefix`, or with `from` and `to`; an empty `prefix` means every key",
            )),
            (None, None, from, to) => {
                let range = Range { start: from.unwrap_or_default(), end: to.filter(|end| !end.is_empty()) };
                not_empty(range).map_err(Problem::invalid)
            }
            _ => Err(Problem::invalid(
                "specify the keys in only one way: with `key`, with `prefix`, or with `from` and `to`",
            )),
        }
    }

    /// Rejects any parameter that the route has not used.
    pub(super) fn finish(self) -> Result<(), Problem> {
        let Some((name, _)) = self.given.first() else { return Ok(()) };
        let name = quoted(name.as_bytes());
        Err(Problem::invalid(match self.known[..] {
            _ if self.known.iter().any(|known| *known == self.given[0].0) => format!("{name} is given twice"),
            [] => format!("unknown parameter {name}: this route takes none"),
            _ => format!("unknown parameter {name}: this route takes {}", self.known.join(", ")),
        }))
    }
}

/// Decodes `%XX`.
pub(super) fn unescaped(escaped: &str) -> Result<Bytes, Problem> {
    // The library would keep a malformed escape sequence as text, which would name another key.
    let begins_with_byte = |text: &str| text.bytes().take(2).filter(u8::is_ascii_hexdigit).count() == 2;
    if !escaped.split('%').skip(1).all(begins_with_byte) {
        let rule = "% must be followed by two hexadecimal digits; write a literal % as %25";
        return Err(Problem::invalid(format!("{} has an invalid escape sequence: {rule}", quoted(escaped.as_bytes()))));
    }
    Ok(percent_encoding::percent_decode_str(escaped).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_byte_can_be_escaped() {
        let bytes: Vec<u8> = (0..=255).collect();
        let escaped: String = bytes.iter().map(|byte| format!("%{byte:02x}")).collect();
        assert_eq!(unescaped(&escaped).unwrap(), bytes);
        assert_eq!(unescaped("/app/a%20b+c").unwrap(), "/app/a b+c");
        for malformed in ["%", "%4", "a%zz", "%+1"] {
            assert!(unescaped(malformed).is_err(), "{malformed}");
        }
    }

    #[test]
    fn parameters_are_taken_once_and_others_are_errors() {
        let uri: Uri = "/v1/range?prefix=%FF+a%2B&limit=3&reverse&keys=1".parse().unwrap();
        let mut parameters = Parameters::of(&uri).unwrap();
        assert_eq!(parameters.range().unwrap(), Range::prefix(b"\xff a+".as_slice()));
        assert_eq!(parameters.number("limit").unwrap(), Some(3));
        assert!(parameters.flag("reverse").unwrap() && !parameters.flag("keys_only").unwrap());
        let Err(refused) = parameters.finish() else { panic!("keys was taken") };
        assert!(format!("{refused:?}").contains("keys"), "{refused:?}");
        let twice: Uri = "/v1/range?limit=3&limit=4".parse().unwrap();
        let mut parameters = Parameters::of(&twice).unwrap();
        parameters.number("limit").unwrap();
        assert!(parameters.finish().is_err());
    }
}
