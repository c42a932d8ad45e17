//! Reads `expected.txt`, which explains its own format.

use super::cases::Case;
use super::fixture::{Caller, Condition};
use super::outcome::Class;

const COLUMNS: usize = Condition::CutOff as usize + 1;

/// The expected outcomes of all requests.
pub(super) struct Expected(Vec<Row>);

struct Row {
    line: &'static str,
    operation: &'static str,
    /// The words that the label of a request must have.
    selectors: Vec<&'static str>,
    /// For each condition, a letter for each caller.
    columns: Vec<&'static str>,
}

impl Expected {
    pub(super) fn load() -> Expected {
        let lines = include_str!("expected.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
        Expected(lines.map(Row::parse).collect())
    }

    pub(super) fn class(&self, case: &Case, condition: Condition, caller: Caller) -> Class {
        let row = self.row(case);
        match row.columns[condition as usize].as_bytes()[caller as usize] {
            b'S' => Class::Served,
            b'P' => Class::Partial,
            b'F' => Class::Failed,
            b'd' => Class::Denied,
            b'u' => Class::Unauthenticated,
            b'r' => Class::Redirected,
            b'.' => Class::Unavailable,
            _ => panic!("{case} has no outcome for {caller:?} at {condition:?} in this line: {}", row.line),
        }
    }

    pub(super) fn unused_lines(&self, cases: &[Case]) -> Vec<&'static str> {
        let used: Vec<_> = cases.iter().map(|case| self.row(case).line).collect();
        self.0.iter().map(|row| row.line).filter(|line| !used.contains(line)).collect()
    }

    fn row(&self, case: &Case) -> &Row {
        let operation = format!("{:?}", case.operation);
        let has_word = |word: &str| case.label.split(' ').any(|it| it == word);
        let applies =
            |row: &&Row| row.operation == operation && row.selectors.iter().all(|it| it.split('|').any(has_word));
        self.0.iter().rfind(applies).unwrap_or_else(|| panic!("expected.txt has no line for {case}"))
    }
}

impl Row {
    fn parse(line: &'static str) -> Row {
        let mut words: Vec<_> = line.split_whitespace().collect();
        let columns = words.split_off(words.len().saturating_sub(COLUMNS));
        let is_complete = !words.is_empty() && columns.iter().all(|column| column.len() == Caller::ALL.len());
        assert!(is_complete, "this line of expected.txt is malformed: {line}");
        Row { line, operation: words.remove(0), selectors: words, columns }
    }
}
