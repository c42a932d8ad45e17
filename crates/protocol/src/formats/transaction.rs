//! A transaction as JSON.
//!
//! ```text
//! {
//!   "if":   [{"value": {"key": "color", "op": "=", "value": "dark green"}},
//!            {"version": {"prefix": "jobs/", "op": "<", "number": 3}},
//!            {"mod": {"key": "color", "op": ">", "number": 12}},
//!            {"absent": {"key": "lock"}}],
//!   "then": [{"put": {"key": "color", "value": "blue", "previous": true}},
//!            {"put": {"key": "session/7", "value": "ann", "ttl": "60s"}},
//!            {"del": {"prefix": "old/"}},
//!            {"get": {"prefix": "jobs/", "limit": 10, "sort": "mod",
//!                     "min_mod_revision": 7, "revision": 12}},
//!            {"txn": {"if": [], "then": [], "else": []}}],
//!   "else": [{"get": {"key": "color"}}]
//! }
//! ```
//!
//! Keys are given as `key`, as `prefix`, or as `from` and `to`. Either `from` or `to` may be left
//! out. An empty prefix means every key. For bytes that are not UTF-8, add `_base64` to the field
//! name `key`, `prefix`, `from`, `to` or `value`. Unknown fields are errors, and so are fields that
//! have no meaning in the object that contains them.

use super::{
    DEPTH_MAX, KEY_IS_EMPTY, LEASE_ID_MAX, PARTS_MAX, Problem, QUOTED_MAX, Relation, SORTS, compare_number,
    compare_value, not_empty, printable, quoted, sort_by, too_many_parts, ttl,
};
use crate::kv::{Compare, Delete, NumberCompare, Operation, Put, Range, Scan, Transaction};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde::de::value::MapAccessDeserializer;
use serde::de::{Deserializer, MapAccess, Visitor};
use std::fmt;
use std::marker::PhantomData;

/// A method of [`Scan`] that sets an option to a revision.
type WithRevision = fn(Scan, u64) -> Scan;

/// The maximum width of a parser message that contains no quotation to shorten.
const MESSAGE_MAX: usize = 160;

/// Parses a transaction.
///
/// # Errors
/// Returns the first error and its position.
pub fn parse_transaction(input: &str) -> Result<Transaction, Problem> {
    let Object(body): Object<Body> = parse(input)?;
    body.into_transaction(1).map_err(|message| Problem { line: 1, column: 1, message })
}

/// Parses one operation, such as `{"put": {"key": "color", "value": "blue"}}`.
///
/// # Errors
/// As for a transaction.
pub fn parse_operation(input: &str) -> Result<Operation, Problem> {
    let row: OperationRow = parse(input)?;
    row.into_operation(0).map_err(|message| Problem { line: 1, column: 1, message })
}

/// Returns the number of compares and operations in a transaction, without parsing it and without
/// allocating. Each of them is an object within an object.
#[must_use]
pub fn count_json_parts(input: &str) -> usize {
    let (mut objects, mut is_quoted, mut bytes) = (0_usize, false, input.bytes());
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' if is_quoted => drop(bytes.next()),
            b'"' => is_quoted = !is_quoted,
            b'{' if !is_quoted => objects += 1,
            _ => {}
        }
    }
    objects.saturating_sub(1) / 2
}

fn parse<'i, T: Deserialize<'i>>(input: &'i str) -> Result<T, Problem> {
    if count_json_parts(input) > PARTS_MAX {
        return Err(Problem { line: 1, column: 1, message: too_many_parts() });
    }
    serde_json::from_str(input).map_err(|error| {
        let message = error.to_string();
        // The position is shown before the message, as in all errors.
        let message = message.rsplit_once(" at line ").map_or(message.as_str(), |(message, _)| message);
        let column = characters(input, error.line(), error.column());
        Problem { line: error.line(), column, message: shortened(message) }
    })
}

/// Returns the column in characters, because the parser counts bytes.
fn characters(input: &str, line: usize, bytes: usize) -> usize {
    let text = input.lines().nth(line.saturating_sub(1)).unwrap_or_default();
    text.char_indices().take_while(|(position, _)| *position < bytes).count().max(1)
}

/// Shortens the parser's message by truncating its quotation of the input, and escapes control
/// characters. The quotation may itself contain quotes, so its end is found by searching backwards
/// from the part that says what the parser expected.
fn shortened(message: &str) -> String {
    let cut = || {
        let start = message.find(['`', '"'])?;
        let sign = &message[start..=start];
        let end = message.rfind(&format!("{sign}, expected")).filter(|end| *end > start)?;
        let (before, inside, after) = (&message[..start], &message[start + 1..end], &message[end + 1..]);
        if sign == "\"" {
            // The parser has already escaped this text.
            let kept: String = inside.chars().take(QUOTED_MAX).collect();
            let cut = if kept.len() < inside.len() { "…" } else { "" };
            return Some(format!("{before}\"{kept}{cut}\"{after}"));
        }
        Some(format!("{before}{}{after}", quoted(inside.as_bytes())))
    };
    cut().unwrap_or_else(|| printable(message.as_bytes(), MESSAGE_MAX))
}

/// Reads `T` from an object only. A derived `Deserialize` also accepts an array with the fields in
/// order.
struct Object<T>(T);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Object<T>, D::Error> {
        struct Fields<T>(PhantomData<T>);
        impl<'de, T: Deserialize<'de>> Visitor<'de> for Fields<T> {
            type Value = Object<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<M: MapAccess<'de>>(self, map: M) -> Result<Object<T>, M::Error> {
                T::deserialize(MapAccessDeserializer::new(map)).map(Object)
            }
        }
        deserializer.deserialize_map(Fields(PhantomData))
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Body {
    #[serde(default, rename = "if")]
    compares: Vec<CompareRow>,
    #[serde(default)]
    then: Vec<OperationRow>,
    #[serde(default, rename = "else")]
    otherwise: Vec<OperationRow>,
}

impl Body {
    fn into_transaction(self, depth: usize) -> Result<Transaction, String> {
        let mut transaction = Transaction::new();
        for compare in self.compares {
            transaction = transaction.when(compare.0);
        }
        for operation in self.then {
            transaction = transaction.then(operation.into_operation(depth)?);
        }
        for operation in self.otherwise {
            transaction = transaction.otherwise(operation.into_operation(depth)?);
        }
        Ok(transaction)
    }
}

/// A compare in JSON.
#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum CompareForm {
    Value(Object<Fields>),
    Version(Object<Fields>),
    Create(Object<Fields>),
    Mod(Object<Fields>),
    Lease(Object<Fields>),
    Exists(Object<Fields>),
    Absent(Object<Fields>),
}

#[derive(Deserialize)]
#[serde(try_from = "CompareForm")]
struct CompareRow(Compare);

impl TryFrom<CompareForm> for CompareRow {
    type Error = String;

    fn try_from(form: CompareForm) -> Result<CompareRow, String> {
        let number = |Object(mut fields): Object<Fields>, of: fn(Range) -> NumberCompare| {
            let (range, relation) = (fields.range()?, fields.relation()?);
            let number = fields.number.take().ok_or("a numeric compare needs \"number\"")?;
            fields.nothing_else("a compare of a number")?;
            Ok::<_, String>(CompareRow(compare_number(of(range), relation, number)))
        };
        let key = |Object(mut fields): Object<Fields>, of: fn(Bytes) -> Compare| {
            let key = fields.key()?.ok_or("exists and absent need a \"key\"")?;
            fields.nothing_else("exists or absent")?;
            Ok::<_, String>(CompareRow(of(key)))
        };
        match form {
            CompareForm::Value(Object(mut fields)) => {
                let (range, relation) = (fields.range()?, fields.relation()?);
                let value = fields.value()?.ok_or("a compare of a value needs \"value\"")?;
                fields.nothing_else("a compare of a value")?;
                Ok(CompareRow(compare_value(Compare::value_in(range), relation, value)))
            }
            CompareForm::Version(fields) => number(fields, Compare::version_in),
            CompareForm::Create(fields) => number(fields, Compare::create_revision_in),
            CompareForm::Mod(fields) => number(fields, Compare::mod_revision_in),
            CompareForm::Lease(fields) => number(fields, Compare::lease_in),
            CompareForm::Exists(fields) => key(fields, Compare::exists),
            CompareForm::Absent(fields) => key(fields, Compare::absent),
        }
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OperationRow {
    Put(PutRow),
    Get(GetRow),
    Del(DelRow),
    Txn(Object<Body>),
}

impl OperationRow {
    fn into_operation(self, depth: usize) -> Result<Operation, String> {
        Ok(match self {
            OperationRow::Put(PutRow(operation))
            | OperationRow::Get(GetRow(operation))
            | OperationRow::Del(DelRow(operation)) => operation,
            OperationRow::Txn(_) if depth >= DEPTH_MAX => {
                return Err(format!("transactions can be nested at most {DEPTH_MAX} levels deep"));
            }
            OperationRow::Txn(Object(body)) => Operation::transaction(body.into_transaction(depth + 1)?),
        })
    }
}

#[derive(Deserialize)]
#[serde(try_from = "Object<Fields>")]
struct PutRow(Operation);

impl TryFrom<Object<Fields>> for PutRow {
    type Error = String;

    fn try_from(Object(mut fields): Object<Fields>) -> Result<PutRow, String> {
        let key = fields.key()?.ok_or("put needs a \"key\"")?;
        let mut put = match (fields.value()?, std::mem::take(&mut fields.keep_value)) {
            (Some(value), false) => Put::new(key, value),
            (None, true) => Put::new(key, Bytes::new()).keep_value(),
            (Some(_), true) | (None, false) => return Err("put takes a \"value\", or \"keep_value\": true".to_owned()),
        };
        let lease = (fields.lease.take(), fields.ttl.take(), std::mem::take(&mut fields.keep_lease));
        put = match lease {
            (None, None, false) => put,
            (Some(id), None, false) if (1..=LEASE_ID_MAX).contains(&id) => put.lease(id),
            (Some(_), None, false) => return Err(format!("\"lease\" must be a number from 1 to {LEASE_ID_MAX}")),
            (None, Some(time), false) => put.ttl(
                ttl(&time).map_err(|wanted| format!("\"ttl\" must be {wanted}, not {}", quoted(time.as_bytes())))?,
            ),
            (None, None, true) => put.keep_lease(),
            _ => return Err("put takes at most one of \"lease\", \"ttl\" and \"keep_lease\"".to_owned()),
        };
        if std::mem::take(&mut fields.previous) {
            put = put.with_previous();
        }
        fields.nothing_else("put")?;
        Ok(PutRow(Operation::put(put)))
    }
}

#[derive(Deserialize)]
#[serde(try_from = "Object<Fields>")]
struct GetRow(Operation);

impl TryFrom<Object<Fields>> for GetRow {
    type Error = String;

    fn try_from(Object(mut fields): Object<Fields>) -> Result<GetRow, String> {
        let mut scan = Scan::new(fields.range()?);
        scan = match fields.limit.take() {
            None => scan,
            Some(0) => return Err("\"limit\" must be 1 or more".to_owned()),
            Some(limit) => scan.limit(limit),
        };
        if let Some(by) = fields.sort.take() {
            let known = sort_by(&by);
            scan =
                scan.sort_by(known.ok_or_else(|| format!("\"sort\" must be {SORTS}, not {}", quoted(by.as_bytes())))?);
        }
        let bounds: [(&mut Option<u64>, WithRevision); 4] = [
            (&mut fields.min_mod_revision, Scan::min_mod_revision),
            (&mut fields.max_mod_revision, Scan::max_mod_revision),
            (&mut fields.min_create_revision, Scan::min_create_revision),
            (&mut fields.max_create_revision, Scan::max_create_revision),
        ];
        for (bound, of) in bounds {
            if let Some(revision) = bound.take() {
                scan = of(scan, revision);
            }
        }
        if std::mem::take(&mut fields.keys_only) {
            scan = scan.keys_only();
        }
        if std::mem::take(&mut fields.count_only) {
            scan = scan.count_only();
        }
        if std::mem::take(&mut fields.count_total) {
            scan = scan.count_total();
        }
        if std::mem::take(&mut fields.reverse) {
            scan = scan.reverse();
        }
        if let Some(revision) = fields.revision.take() {
            scan = scan.at_revision(revision);
        }
        fields.nothing_else("get")?;
        Ok(GetRow(Operation::range(scan)))
    }
}

#[derive(Deserialize)]
#[serde(try_from = "Object<Fields>")]
struct DelRow(Operation);

impl TryFrom<Object<Fields>> for DelRow {
    type Error = String;

    fn try_from(Object(mut fields): Object<Fields>) -> Result<DelRow, String> {
        let mut delete = Delete::range(fields.range()?);
        if std::mem::take(&mut fields.previous) {
            delete = delete.with_previous();
        }
        fields.nothing_else("del")?;
        Ok(DelRow(Operation::delete(delete)))
    }
}

/// All fields that any compare or operation has. Each compare or operation takes the fields that it
/// uses, and any remaining field is an error.
#[derive(Default, PartialEq, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Fields {
    #[serde(deserialize_with = "present")]
    key: Option<String>,
    #[serde(deserialize_with = "present")]
    key_base64: Option<String>,
    #[serde(deserialize_with = "present")]
    prefix: Option<String>,
    #[serde(deserialize_with = "present")]
    prefix_base64: Option<String>,
    #[serde(deserialize_with = "present")]
    from: Option<String>,
    #[serde(deserialize_with = "present")]
    from_base64: Option<String>,
    #[serde(deserialize_with = "present")]
    to: Option<String>,
    #[serde(deserialize_with = "present")]
    to_base64: Option<String>,
    #[serde(deserialize_with = "present")]
    value: Option<String>,
    #[serde(deserialize_with = "present")]
    value_base64: Option<String>,
    #[serde(deserialize_with = "present")]
    op: Option<String>,
    #[serde(deserialize_with = "present")]
    number: Option<u64>,
    #[serde(deserialize_with = "present")]
    lease: Option<u64>,
    #[serde(deserialize_with = "time")]
    ttl: Option<String>,
    keep_lease: bool,
    keep_value: bool,
    previous: bool,
    #[serde(deserialize_with = "present")]
    limit: Option<u64>,
    keys_only: bool,
    count_only: bool,
    count_total: bool,
    reverse: bool,
    #[serde(deserialize_with = "present")]
    revision: Option<u64>,
    #[serde(deserialize_with = "present")]
    sort: Option<String>,
    #[serde(deserialize_with = "present")]
    min_mod_revision: Option<u64>,
    #[serde(deserialize_with = "present")]
    max_mod_revision: Option<u64>,
    #[serde(deserialize_with = "present")]
    min_create_revision: Option<u64>,
    #[serde(deserialize_with = "present")]
    max_create_revision: Option<u64>,
}

/// Rejects `null` as the value of a field. A program that misspells a name often emits `null`, so
/// it must not count as a missing field.
fn present<'de, D, T>(deserializer: D) -> Result<Option<T>, D::Error>
where
    D: serde::Deserializer<'de>,
    T: Deserialize<'de>,
{
    T::deserialize(deserializer).map(Some)
}

/// A duration as text, or a number of seconds.
fn time<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    struct Time;
    impl Visitor<'_> for Time {
        type Value = String;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str("a duration like \"60s\"")
        }

        fn visit_str<E>(self, text: &str) -> Result<String, E> {
            Ok(text.to_owned())
        }

        fn visit_u64<E>(self, seconds: u64) -> Result<String, E> {
            Ok(seconds.to_string())
        }
    }
    deserializer.deserialize_any(Time).map(Some)
}

impl Fields {
    fn key(&mut self) -> Result<Option<Bytes>, String> {
        let key = either("key", self.key.take(), self.key_base64.take())?;
        if key.as_ref().is_some_and(Bytes::is_empty) { Err(KEY_IS_EMPTY.to_owned()) } else { Ok(key) }
    }

    fn value(&mut self) -> Result<Option<Bytes>, String> {
        either("value", self.value.take(), self.value_base64.take())
    }

    fn range(&mut self) -> Result<Range, String> {
        let key = self.key()?;
        let prefix = either("prefix", self.prefix.take(), self.prefix_base64.take())?;
        let from = either("from", self.from.take(), self.from_base64.take())?;
        let to = either("to", self.to.take(), self.to_base64.take())?;
        match (key, prefix, from, to) {
            (Some(key), None, None, None) => Ok(Range::key(key)),
            (None, Some(prefix), None, None) => Ok(Range::prefix(prefix)),
            (None, None, None, None) => {
                Err("no keys are specified: give \"key\", \"prefix\", or \"from\" and \"to\"; \"prefix\": \"\" means every key"
                    .to_owned())
            }
            (None, None, from, to) => not_empty(Range { start: from.unwrap_or_default(), end: to }),
            _ => Err("specify the keys in only one way: by \"key\", by \"prefix\", or by \"from\" and \"to\"".to_owned()),
        }
    }

    fn relation(&mut self) -> Result<Relation, String> {
        match self.op.take().as_deref() {
            Some("=") => Ok(Relation::Equal),
            Some("!=") => Ok(Relation::NotEqual),
            Some("<") => Ok(Relation::Less),
            Some(">") => Ok(Relation::Greater),
            Some(_) | None => Err("a compare needs \"op\": one of \"=\" \"!=\" \"<\" \">\"".to_owned()),
        }
    }

    fn nothing_else(&self, what: &str) -> Result<(), String> {
        if *self == Fields::default() { Ok(()) } else { Err(format!("one of the fields does not apply to {what}")) }
    }
}

fn either(name: &str, text: Option<String>, encoded: Option<String>) -> Result<Option<Bytes>, String> {
    match (text, encoded) {
        (None, None) => Ok(None),
        (Some(text), None) => Ok(Some(text.into())),
        (None, Some(encoded)) => {
            let bytes =
                STANDARD.decode(encoded).map_err(|cause| format!("{name}_base64 is not valid base64: {cause}"))?;
            Ok(Some(bytes.into()))
        }
        (Some(_), Some(_)) => Err(format!("{name} and {name}_base64 are both set; give only one")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_whole_transaction() {
        let input = r#"{
            "if": [{"value": {"key": "color", "op": "=", "value": "dark green"}},
                   {"version": {"prefix": "jobs/", "op": "<", "number": 3}},
                   {"lease": {"from": "a", "to": "b", "op": "!=", "number": 0}},
                   {"absent": {"key_base64": "/w=="}}],
            "then": [{"put": {"key": "color", "value": "blue", "previous": true}},
                     {"put": {"key": "session/7", "value": "ann", "ttl": "60s"}},
                     {"put": {"key": "k", "keep_value": true, "lease": 7}},
                     {"del": {"prefix": "old/", "previous": true}},
                     {"get": {"from": "jobs/", "limit": 10, "keys_only": true, "reverse": true, "revision": 4}},
                     {"get": {"prefix": "", "count_only": true}},
                     {"get": {"prefix": "a", "sort": "version", "min_mod_revision": 2, "max_mod_revision": 9,
                              "min_create_revision": 1, "max_create_revision": 8}},
                     {"txn": {"if": [{"exists": {"key": "next"}}], "then": [{"get": {"key": "next"}}]}}],
            "else": [{"get": {"key": "color"}}]
        }"#;
        let inner = Transaction::new().when(Compare::exists("next")).then(Operation::get("next"));
        let wanted = Transaction::new()
            .when(Compare::value("color").equals("dark green"))
            .when(Compare::version_in(Range::prefix("jobs/")).less_than(3))
            .when(Compare::lease_in(Range::between("a", "b")).differs_from(0))
            .when(Compare::absent(b"\xff".as_slice()))
            .then(Operation::put(Put::new("color", "blue").with_previous()))
            .then(Operation::put(Put::new("session/7", "ann").ttl(Duration::from_secs(60))))
            .then(Operation::put(Put::new("k", "").keep_value().lease(7)))
            .then(Operation::delete(Delete::range(Range::prefix("old/")).with_previous()))
            .then(Operation::range(Scan::new(Range::from("jobs/")).limit(10).keys_only().reverse().at_revision(4)))
            .then(Operation::range(Scan::new(Range::prefix("")).count_only()))
            .then(Operation::range(
                Scan::new(Range::prefix("a"))
                    .sort_by(crate::kv::SortBy::Version)
                    .min_mod_revision(2)
                    .max_mod_revision(9)
                    .min_create_revision(1)
                    .max_create_revision(8),
            ))
            .then(Operation::transaction(inner))
            .otherwise(Operation::get("color"));
        assert_eq!(parse_transaction(input).unwrap(), wanted);
    }

    #[test]
    fn what_is_wrong_is_told_with_its_line() {
        for (input, line, wanted) in [
            ("{\n\"when\": []}", 2, "unknown field \"when\""),
            ("{\"then\": [\n{\"put\": {\"key\": \"k\"}}\n]}", 2, "put takes a \"value\""),
            ("{\"then\": [{\"put\": {\"key\": \"k\", \"value\": \"v\",\n\"limit\": 3}}]}", 2, "does not apply to put"),
            ("{\"then\": [{\"get\": {\"key\": \"k\", \"prefix\": \"p\"}}]}", 1, "in only one way"),
            ("{\"if\": [{\"value\": {\"key\": \"k\", \"op\": \">=\", \"value\": \"v\"}}]}", 1, "one of \"=\""),
            ("{\"if\": [{\"mod\": {\"key\": \"k\", \"op\": \"=\"}}]}", 1, "needs \"number\""),
            ("{\"then\": [{\"put\": {\"key\": \"k\", \"value_base64\": \"?\"}}]}", 1, "not valid base64"),
            ("{\"then\": [\n\n{\"move\": {}}]}", 3, "unknown variant \"move\""),
            ("{\"then\": [", 1, "EOF"),
            (
                "{\"then\": [{\"put\": {\"key\": \"k\", \"value\": \"v\", \"lease\": 9223372036854775808}}]}",
                1,
                "from 1 to 9223372036854775807",
            ),
            ("{\"then\": [{\"put\": {\"key\": \"k\", \"value\": \"v\", \"lease\": 0}}]}", 1, "from 1 to"),
            (
                "{\"then\": [{\"put\": {\"key\": \"k\", \"value\": \"v\", \"ttl\": \"500ms\"}}]}",
                1,
                "\"ttl\" must be a time to live of 1s or more, not \"500ms\"",
            ),
            // A program that misspells a name often emits `null`.
            ("{\"then\": [{\"del\": {\"key\": null}}]}", 1, "null, expected a string"),
            ("{\"then\": [{\"del\": {\"key\": null, \"to\": \"b\"}}]}", 1, "null, expected a string"),
            ("{\"then\": [{\"del\": {}}]}", 1, "no keys are specified"),
            ("{\"then\": [{\"get\": {}}]}", 1, "no keys are specified"),
            ("{\"then\": [{\"del\": {\"from\": \"b\", \"to\": \"a\"}}]}", 1, "the range from \"b\""),
            ("{\"if\": [{\"mod\": {\"op\": \"=\", \"number\": 1}}]}", 1, "no keys are specified"),
            ("{\"if\": [{\"exists\": {\"key\": \"\"}}]}", 1, "the key is empty; a key has at least one byte"),
            ("{\"then\": [{\"del\": {\"key_base64\": \"\"}}]}", 1, "the key is empty; a key has at least one byte"),
            ("{\"then\": [{\"get\": {\"prefix\": \"a\", \"limit\": 0}}]}", 1, "\"limit\" must be 1 or more"),
            ("{\"then\": [{\"get\": {\"prefix\": \"a\", \"sort\": \"size\"}}]}", 1, "\"sort\" must be key, version,"),
            ("{\"then\": [{\"del\": {\"prefix\": \"a\", \"sort\": \"mod\"}}]}", 1, "does not apply to del"),
            ("{\"then\": [{\"del\": [\"k\"]}]}", 1, "expected an object"),
            ("{\"if\": [{\"exists\": [\"k\"]}]}", 1, "expected an object"),
            ("{\"then\": [{\"txn\": [[], []]}]}", 1, "expected an object"),
        ] {
            let problem = parse_transaction(input).unwrap_err();
            assert_eq!(problem.line, line, "{input}: {problem}");
            assert!(problem.message.contains(wanted), "{input}: {problem}");
            assert!(!problem.message.contains("at line"), "the position is reported twice: {problem}");
        }
    }

    #[test]
    fn a_time_to_live_may_be_a_number_of_seconds() {
        let of = |ttl: &str| {
            parse_transaction(&format!(
                "{{\"then\": [{{\"put\": {{\"key\": \"k\", \"value\": \"v\", \"ttl\": {ttl}}}}}]}}"
            ))
        };
        assert_eq!(of("60").unwrap(), of("\"60s\"").unwrap());
        assert!(of("null").is_err() && of("0").is_err());
    }

    #[test]
    fn places_count_characters() {
        let ends = |name: &str| parse_transaction(&format!("{{\n  \"{name}\": []}}")).unwrap_err();
        assert_eq!(ends("grün"), Problem { message: ends("grün").message, ..ends("grun") });
        assert_eq!((ends("grün").line, ends("grün").column), (2, 8));
    }

    #[test]
    fn depth_is_bounded() {
        let nested = |depth: usize| format!("{}{}", "{\"then\":[{\"txn\":".repeat(depth) + "{}", "}]}".repeat(depth));
        assert!(parse_transaction(&nested(DEPTH_MAX - 1)).is_ok());
        assert!(parse_transaction(&nested(DEPTH_MAX)).is_err_and(|problem| problem.message.contains("deep")));
    }
}
