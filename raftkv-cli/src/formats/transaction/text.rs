//! Parses the text form of a transaction.
//!
//! ```text
//! if {
//!     value(color) = "dark green"
//!     version(--prefix jobs/) < 3
//!     absent(lock)
//! }
//! then {
//!     put color blue --prev
//!     put "session/7" ann --ttl 60s
//!     del --prefix old/
//!     get --prefix jobs/ --limit 10
//!     txn { if { exists(next) } then { get next } }
//! }
//! else {
//!     get color
//! }
//! ```
//!
//! Each block may be left out, and may occur only once. A block has one comparison or operation per
//! line, or several with semicolons between them. Flags have the same names as on the command line.

use super::lexer::{Position, Token, tokens};
use bytes::Bytes;
use client::{Compare, Delete, Operation, Put, Range, Scan, SortBy, Transaction};
use protocol::formats::{
    DEPTH_MAX, KEY_IS_EMPTY, LEASE_ID_MAX, PARTS_MAX, Problem, Relation, SORTS, compare_number, compare_value,
    not_empty, quoted, sort_by, too_many_parts, ttl,
};

/// Parses a transaction.
pub(super) fn parse(input: &str) -> Result<Transaction, Problem> {
    let mut tokens = tokens(input)?;
    let current = tokens.next().expect("there is always an end token");
    let mut parser = Parser { rest: &mut tokens, current, parts: 0 };
    let transaction = parser.transaction(1)?;
    match parser.peek() {
        (Token::End, _) => Ok(transaction),
        (other, position) => {
            Err(position.problem(format!("expected if, then, else or the end, found {}", other.describe())))
        }
    }
}

struct Parser<'t> {
    current: (Token, Position),
    rest: &'t mut dyn Iterator<Item = (Token, Position)>,
    /// The number of comparisons and operations parsed so far.
    parts: usize,
}

/// The keys of an operation or a comparison.
enum Keys {
    /// A single key, which is not empty.
    One(Bytes),
    Range(Range),
}

impl Keys {
    fn into_range(self) -> Range {
        match self {
            Keys::One(key) => Range::key(key),
            Keys::Range(range) => range,
        }
    }
}

impl Parser<'_> {
    fn peek(&self) -> (&Token, Position) {
        let (token, position) = &self.current;
        (token, *position)
    }

    /// Returns the next token. At the end of the input, keeps returning the end token.
    fn next(&mut self) -> (Token, Position) {
        let following = self.rest.next().unwrap_or_else(|| self.current.clone());
        std::mem::replace(&mut self.current, following)
    }

    fn skip_separators(&mut self) {
        while *self.peek().0 == Token::Separator {
            self.next();
        }
    }

    fn expect(&mut self, wanted: &Token) -> Result<(), Problem> {
        let (found, position) = self.next();
        if found == *wanted {
            return Ok(());
        }
        Err(position.problem(format!("expected {}, found {}", wanted.describe(), found.describe())))
    }

    /// Parses blocks, up to the first token that is not a word.
    fn transaction(&mut self, depth: usize) -> Result<Transaction, Problem> {
        let mut transaction = Transaction::new();
        let mut seen: Vec<String> = Vec::new();
        loop {
            self.skip_separators();
            let (Token::Word(name), position) = self.peek() else { return Ok(transaction) };
            let name = name.clone();
            if !["if", "then", "else"].contains(&name.as_str()) {
                return Err(position.problem(format!("expected if, then or else, found {}", quoted(name.as_bytes()))));
            }
            if seen.contains(&name) {
                return Err(position.problem(format!("a transaction can have only one \"{name}\"")));
            }
            self.next();
            self.skip_separators();
            self.expect(&Token::Open)?;
            while self.has_next_entry()? {
                transaction = match name.as_str() {
                    "if" => transaction.when(self.compare()?),
                    "then" => transaction.then(self.operation(depth)?),
                    _ => transaction.otherwise(self.operation(depth)?),
                };
                self.end_of_line()?;
            }
            seen.push(name);
        }
    }

    /// Returns whether the block has another entry. If not, skips its closing brace.
    fn has_next_entry(&mut self) -> Result<bool, Problem> {
        self.skip_separators();
        match self.peek() {
            (Token::Close, _) => {
                self.next();
                Ok(false)
            }
            (Token::End, position) => Err(position.problem("a \"}\" is missing")),
            (_, position) if self.parts == PARTS_MAX => Err(position.problem(too_many_parts())),
            _ => {
                self.parts += 1;
                Ok(true)
            }
        }
    }

    fn end_of_line(&mut self) -> Result<(), Problem> {
        match self.peek() {
            (Token::Separator | Token::Close | Token::End, _) => Ok(()),
            (other, position) => {
                Err(position.problem(format!("expected the end of the line, found {}", other.describe())))
            }
        }
    }

    fn compare(&mut self) -> Result<Compare, Problem> {
        let (found, position) = self.next();
        let Token::Word(target) = &found else {
            return Err(position.problem(format!("expected a comparison, found {}", found.describe())));
        };
        let number = match target.as_str() {
            "value" => {
                let compare = Compare::value_in(self.parenthesized_keys()?.into_range());
                let relation = self.relation()?;
                return Ok(compare_value(compare, relation, self.text("a value")?));
            }
            "exists" | "absent" => {
                let Keys::One(key) = self.parenthesized_keys()? else {
                    return Err(position.problem(format!("{target} takes one key")));
                };
                return Ok(if target == "exists" { Compare::exists(key) } else { Compare::absent(key) });
            }
            "version" => Compare::version_in(self.parenthesized_keys()?.into_range()),
            "create" => Compare::create_revision_in(self.parenthesized_keys()?.into_range()),
            "mod" => Compare::mod_revision_in(self.parenthesized_keys()?.into_range()),
            "lease" => Compare::lease_in(self.parenthesized_keys()?.into_range()),
            _ => {
                let known = "value, version, create, mod, lease, exists or absent";
                return Err(position.problem(format!("expected {known}, found {}", found.describe())));
            }
        };
        let relation = self.relation()?;
        Ok(compare_number(number, relation, self.number("a number")?))
    }

    fn parenthesized_keys(&mut self) -> Result<Keys, Problem> {
        self.expect(&Token::OpenParen)?;
        let keys = self.keys()?;
        self.expect(&Token::CloseParen)?;
        Ok(keys)
    }

    fn relation(&mut self) -> Result<Relation, Problem> {
        match self.next() {
            (Token::Relation(relation), _) => Ok(relation),
            (other, position) => Err(position.problem(format!("expected = != < or >, found {}", other.describe()))),
        }
    }

    fn operation(&mut self, depth: usize) -> Result<Operation, Problem> {
        let (found, position) = self.next();
        let Token::Word(name) = &found else {
            return Err(position.problem(format!("expected an operation, found {}", found.describe())));
        };
        match name.as_str() {
            "put" => self.put(),
            "get" => self.get(),
            "del" => self.del(),
            "txn" if depth >= DEPTH_MAX => {
                Err(position.problem(format!("transactions can be nested at most {DEPTH_MAX} levels deep")))
            }
            "txn" => {
                self.expect(&Token::Open)?;
                let transaction = self.transaction(depth + 1)?;
                self.expect(&Token::Close)?;
                Ok(Operation::transaction(transaction))
            }
            _ => Err(position.problem(format!("expected put, get, del or txn, found {}", found.describe()))),
        }
    }

    fn put(&mut self) -> Result<Operation, Problem> {
        let key = self.key()?;
        let value = if self.is_text() { Some(self.text("a value")?) } else { None };
        let mut put = Put::new(key, value.clone().unwrap_or_default());
        let (mut keeps_value, mut flags) = (false, Flags::default());
        while let Some((flag, position)) = flags.next(self)? {
            if LEASE_FLAGS.contains(&flag.as_str()) && LEASE_FLAGS.iter().filter(|other| flags.has(other)).count() > 1 {
                return Err(position.problem("put takes at most one of --lease, --ttl and --keep-lease"));
            }
            put = match flag.as_str() {
                "prev" => put.with_previous(),
                "keep-lease" => put.keep_lease(),
                "lease" => put.lease(self.lease()?),
                "ttl" => put.ttl(self.ttl()?),
                "keep-value" => {
                    keeps_value = true;
                    put.keep_value()
                }
                _ => return Err(unknown(position, &flag, "--lease ID, --ttl D, --keep-lease, --keep-value or --prev")),
            };
        }
        if keeps_value == value.is_some() {
            let (_, position) = self.peek();
            return Err(position.problem("put takes either a value or --keep-value"));
        }
        Ok(Operation::put(put))
    }

    fn get(&mut self) -> Result<Operation, Problem> {
        let mut scan = Scan::new(self.keys()?.into_range());
        let mut flags = Flags::default();
        while let Some((flag, position)) = flags.next(self)? {
            scan = match flag.as_str() {
                "limit" => scan.limit(self.limit()?),
                "sort" => scan.sort_by(self.sort()?),
                "min-mod-rev" => scan.min_mod_revision(self.number("a revision")?),
                "max-mod-rev" => scan.max_mod_revision(self.number("a revision")?),
                "min-create-rev" => scan.min_create_revision(self.number("a revision")?),
                "max-create-rev" => scan.max_create_revision(self.number("a revision")?),
                "keys-only" => scan.keys_only(),
                "count" => scan.count_only(),
                "total" => scan.count_total(),
                "reverse" => scan.reverse(),
                "rev" => scan.at_revision(self.number("a revision")?),
                _ => {
                    return Err(unknown(
                        position,
                        &flag,
                        "--limit N, --sort BY, --reverse, --keys-only, --count, --total, --rev N, --min-mod-rev N, --max-mod-rev N, \
                         --min-create-rev N or --max-create-rev N",
                    ));
                }
            };
        }
        Ok(Operation::range(scan))
    }

    fn del(&mut self) -> Result<Operation, Problem> {
        let mut delete = Delete::range(self.keys()?.into_range());
        let mut flags = Flags::default();
        while let Some((flag, position)) = flags.next(self)? {
            delete = match flag.as_str() {
                "prev" => delete.with_previous(),
                _ => return Err(unknown(position, &flag, "--prev")),
            };
        }
        Ok(Operation::delete(delete))
    }

    /// Parses a key, or `--prefix P`, `--range A B`, `--from A`, `--from A --to B`, `--all`.
    fn keys(&mut self) -> Result<Keys, Problem> {
        let (Token::Flag(flag), position) = self.peek() else { return Ok(Keys::One(self.key()?)) };
        let flag = flag.clone();
        self.next();
        let range = match flag.as_str() {
            "prefix" => Range::prefix(self.text("a prefix")?),
            "range" => Range::between(self.text("the first key")?, self.text("the end of the range")?),
            "from" => {
                let first = self.text("the first key")?;
                if matches!(self.peek().0, Token::Flag(flag) if flag == "to") {
                    self.next();
                    Range::between(first, self.text("the end of the range")?)
                } else {
                    Range::from(first)
                }
            }
            "all" => Range::all(),
            _ => {
                return Err(unknown(
                    position,
                    &flag,
                    "a key, --prefix P, --range A B, --from A, --from A --to B or --all",
                ));
            }
        };
        not_empty(range).map(Keys::Range).map_err(|message| position.problem(message))
    }

    fn is_text(&self) -> bool {
        matches!(self.peek().0, Token::Word(_) | Token::Quoted(_))
    }

    fn key(&mut self) -> Result<Bytes, Problem> {
        let (_, position) = self.peek();
        let key = self.text("a key")?;
        if key.is_empty() {
            return Err(position.problem(KEY_IS_EMPTY));
        }
        Ok(key)
    }

    fn limit(&mut self) -> Result<u64, Problem> {
        let (_, position) = self.peek();
        let limit = self.number("a limit")?;
        if limit == 0 { Err(position.problem("the limit must be at least 1")) } else { Ok(limit) }
    }

    fn sort(&mut self) -> Result<SortBy, Problem> {
        let (found, position) = self.next();
        let by = if let Token::Word(word) = &found { sort_by(word) } else { None };
        by.ok_or_else(|| position.problem(format!("expected {SORTS}, found {}", found.describe())))
    }

    fn text(&mut self, what: &str) -> Result<Bytes, Problem> {
        match self.next() {
            (Token::Word(word), _) => Ok(word.into()),
            (Token::Quoted(bytes), _) => Ok(bytes),
            (other, position) => Err(position.problem(format!("expected {what}, found {}", other.describe()))),
        }
    }

    fn number(&mut self, what: &str) -> Result<u64, Problem> {
        let (found, position) = self.next();
        let number = if let Token::Word(word) = &found { word.parse().ok() } else { None };
        number.ok_or_else(|| position.problem(format!("expected {what}, found {}", found.describe())))
    }

    fn lease(&mut self) -> Result<u64, Problem> {
        let (found, position) = self.next();
        let id = if let Token::Word(word) = &found { crate::options::lease_id(word).ok() } else { None };
        let wanted = || format!("expected a lease ID from 1 to {LEASE_ID_MAX}, found {}", found.describe());
        id.ok_or_else(|| position.problem(wanted()))
    }

    fn ttl(&mut self) -> Result<std::time::Duration, Problem> {
        let (found, position) = self.next();
        let Token::Word(word) = &found else {
            return Err(position.problem(format!("expected a duration, found {}", found.describe())));
        };
        ttl(word).map_err(|wanted| position.problem(format!("expected {wanted}, found {}", found.describe())))
    }
}

/// Formats a key range in the syntax of an operation. `word` formats each key.
pub(super) fn format_range(range: &Range, word: impl Fn(&Bytes) -> String) -> String {
    let Range { start, end } = range;
    if *range == Range::key(start.clone()) {
        return word(start);
    }
    match end {
        None if start.is_empty() => "--all".to_owned(),
        None => format!("--from {}", word(start)),
        Some(_) if *range == Range::prefix(start.clone()) => format!("--prefix {}", word(start)),
        Some(end) => format!("--range {} {}", word(start), word(end)),
    }
}

/// The flags of one operation. Each may occur once.
#[derive(Default)]
struct Flags {
    seen: Vec<String>,
}

/// A put takes at most one of these flags.
const LEASE_FLAGS: [&str; 3] = ["lease", "ttl", "keep-lease"];

impl Flags {
    /// Returns the next flag, if a flag comes next.
    fn next(&mut self, parser: &mut Parser) -> Result<Option<(String, Position)>, Problem> {
        let (Token::Flag(flag), position) = parser.peek() else { return Ok(None) };
        let flag = flag.clone();
        parser.next();
        if self.has(&flag) {
            return Err(position.problem(format!("--{flag} is given twice")));
        }
        self.seen.push(flag.clone());
        Ok(Some((flag, position)))
    }

    fn has(&self, flag: &str) -> bool {
        self.seen.iter().any(|seen| seen == flag)
    }
}

fn unknown(position: Position, flag: &str, wanted: &str) -> Problem {
    position.problem(format!("expected {wanted}, found {}", Token::Flag(flag.to_owned()).describe()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_whole_transaction() {
        let input = r#"
            # paint it
            if {
                value(color) = "dark green"; mod(color) > 12
                version(--prefix jobs/) < 3
                lease(--range a b) != 0
                exists(x)
                absent("y")
            }
            then {
                put color blue --prev
                put "session/7" ann --ttl 60s
                put k --keep-value --lease 7
                put k2 v --keep-lease
                del --prefix old/ --prev
                get --from jobs/ --limit 10 --keys-only --reverse --rev 4
                get --all --count
                txn {
                    if { exists(next) }
                    then { get next }
                }
            }
            else
            { get color }
        "#;
        let inner = Transaction::new().when(Compare::exists("next")).then(Operation::get("next"));
        let wanted = Transaction::new()
            .when(Compare::value("color").equals("dark green"))
            .when(Compare::mod_revision("color").greater_than(12))
            .when(Compare::version_in(Range::prefix("jobs/")).less_than(3))
            .when(Compare::lease_in(Range::between("a", "b")).differs_from(0))
            .when(Compare::exists("x"))
            .when(Compare::absent("y"))
            .then(Operation::put(Put::new("color", "blue").with_previous()))
            .then(Operation::put(Put::new("session/7", "ann").ttl(Duration::from_secs(60))))
            .then(Operation::put(Put::new("k", "").keep_value().lease(7)))
            .then(Operation::put(Put::new("k2", "v").keep_lease()))
            .then(Operation::delete(Delete::range(Range::prefix("old/")).with_previous()))
            .then(Operation::range(Scan::new(Range::from("jobs/")).limit(10).keys_only().reverse().at_revision(4)))
            .then(Operation::range(Scan::new(Range::all()).count_only()))
            .then(Operation::transaction(inner))
            .otherwise(Operation::get("color"));
        assert_eq!(parse(input).unwrap(), wanted);
    }

    #[test]
    fn ranges_are_sorted_and_filtered_as_scans_are() {
        let input = "then { get --from a --to m --sort mod --reverse --min-mod-rev 2 --max-mod-rev 9 --min-create-rev 1 --max-create-rev 8 }";
        let scan = Scan::new(Range::between("a", "m")).sort_by(SortBy::ModRevision).reverse();
        let scan = scan.min_mod_revision(2).max_mod_revision(9).min_create_revision(1).max_create_revision(8);
        assert_eq!(parse(input).unwrap(), Transaction::new().then(Operation::range(scan)));
    }

    #[test]
    fn what_would_be_taken_for_something_else_is_refused() {
        for (input, wanted) in [
            (
                "then {\n put url http://x#y\n}",
                "line 2, column 18: \"#\" in a word must be in double quotes; a comment needs a space before it",
            ),
            (
                "if { value(url) = http://x#y }",
                "line 1, column 27: \"#\" in a word must be in double quotes; a comment needs a space before it",
            ),
            (
                "then { put a b --ttl 5s --keep-lease }",
                "line 1, column 25: put takes at most one of --lease, --ttl and --keep-lease",
            ),
            (
                "then { put a b --lease 4 --ttl 5s }",
                "line 1, column 26: put takes at most one of --lease, --ttl and --keep-lease",
            ),
            ("then { put a b --ttl 5s --ttl 6s }", "line 1, column 25: --ttl is given twice"),
            ("then { get a --limit 1 --limit 2 }", "line 1, column 24: --limit is given twice"),
            ("then { get a --limit 0 }", "line 1, column 22: the limit must be at least 1"),
            (
                "then { get a --sort size }",
                "line 1, column 21: expected key, version, create, mod or value, found \"size\"",
            ),
            ("then { get \"\" }", "line 1, column 12: the key is empty; a key has at least one byte"),
            ("then { put \"\" v }", "line 1, column 12: the key is empty; a key has at least one byte"),
            ("if { exists(\"\") }", "line 1, column 13: the key is empty; a key has at least one byte"),
        ] {
            assert_eq!(parse(input).unwrap_err().to_string(), wanted, "{input}");
        }
    }

    #[test]
    fn keys_are_written_as_they_are_read() {
        for (range, wanted) in [
            (Range::key("a b"), "\"a b\""),
            (Range::prefix("jobs/"), "--prefix jobs/"),
            (Range::between("a", "c"), "--range a c"),
            (Range::from("a"), "--from a"),
            (Range::all(), "--all"),
            (Range::between("", "b"), "--range \"\" b"),
        ] {
            let shown = format_range(&range, |key| super::super::lexer::format_word(key));
            assert_eq!(shown, wanted);
            let get = Transaction::new().then(Operation::range(Scan::new(range)));
            assert_eq!(parse(&format!("then {{ get {shown} }}")), Ok(get));
        }
    }

    #[test]
    fn blocks_may_be_left_out() {
        assert_eq!(parse(""), Ok(Transaction::new()));
        assert_eq!(parse("then { get k }"), Ok(Transaction::new().then(Operation::get("k"))));
        assert_eq!(parse("if { } else { }"), Ok(Transaction::new()));
    }

    #[test]
    fn what_is_wrong_is_told_with_line_and_column() {
        for (input, line, column, wanted) in [
            ("when { }", 1, 1, "expected if, then or else"),
            ("then { get a }\nthen { get b }", 2, 1, "only one \"then\""),
            ("if {\n  value(k) = \n}", 2, 14, "expected a value, found the end of the line"),
            ("if {\n  value k = v\n}", 2, 9, "expected \"(\""),
            ("if { size(k) = 3 }", 1, 6, "expected value, version"),
            ("if { version(k) = many }", 1, 19, "expected a number, found \"many\""),
            ("if { exists(--prefix a) }", 1, 6, "takes one key"),
            ("then {\n put k v w\n}", 2, 10, "expected the end of the line, found \"w\""),
            ("then {\n put k\n}", 2, 7, "put takes either a value or --keep-value"),
            ("then { put k v --keep-value }", 1, 29, "put takes either a value or --keep-value"),
            ("then { put k v --ttl soon }", 1, 22, "expected a duration like 5s, 1m or 1h, found \"soon\""),
            ("then { put k v --ttl 500ms }", 1, 22, "expected a time to live of 1s or more, found \"500ms\""),
            ("then { put k v --lease 0 }", 1, 24, "a lease ID from 1 to 9223372036854775807, found \"0\""),
            ("then { put k v --lease 9223372036854775808 }", 1, 24, "from 1 to 9223372036854775807"),
            ("then { put k v --limit 3 }", 1, 16, "found \"--limit\""),
            ("then { get k --prev }", 1, 14, "found \"--prev\""),
            ("then { del --range b a }", 1, 12, "the range from \"b\" (inclusive) to \"a\" (exclusive)"),
            ("if { version(--range a a) = 0 }", 1, 14, "the range from"),
            ("then { move a b }", 1, 8, "expected put, get, del or txn"),
            ("then { get k", 1, 13, "a \"}\" is missing"),
            ("then { get k } }", 1, 16, "expected if, then, else or the end"),
            ("then { txn { then { txn { then { txn { then { txn { } } } } } } } }", 1, 47, "4 levels deep"),
        ] {
            let problem = parse(input).unwrap_err();
            assert_eq!((problem.line, problem.column), (line, column), "{input}: {problem}");
            assert!(problem.message.contains(wanted), "{input}: {problem}");
        }
    }
}
