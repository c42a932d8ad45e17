//! Parses the transaction of a `txn`, which is text ([`text`]) or JSON ([`parse_transaction`]).
//!
//! JSON begins with a brace and the text form never does, so the first character identifies the
//! format. Errors name the line and the column, both counted from 1.

mod lexer;
mod text;

use crate::process::source::without_byte_order_mark;
use client::{Range, Transaction};
use protocol::formats::{NOTHING_TO_DO, Problem, parse_transaction, printable};

/// Parses a transaction in either form. Ignores the byte order mark that some editors put at the
/// beginning of a file.
pub(crate) fn parse(input: &[u8]) -> Result<Transaction, Problem> {
    let text = std::str::from_utf8(input).map_err(|error| invalid_utf8(&input[..error.valid_up_to()]))?;
    let input = without_byte_order_mark(text);
    let transaction = if is_json(input) { parse_transaction(input) } else { text::parse(input) }?;
    if transaction == Transaction::new() {
        return Err(Problem { line: 1, column: 1, message: NOTHING_TO_DO.to_owned() });
    }
    Ok(transaction)
}

/// Formats a key range on one line, in the syntax of the text form.
pub(crate) fn format_range(range: &Range) -> String {
    text::format_range(range, |key| lexer::format_word(key))
}

/// Formats a key range for a terminal. Long keys are truncated, and control characters are escaped.
pub(crate) fn display_range(range: &Range, columns_max: usize) -> String {
    text::format_range(range, |key| printable(key, columns_max))
}

fn is_json(input: &str) -> bool {
    input.trim_start().starts_with('{')
}

/// Returns whether a brace or a quote is still open, in either form, so that more input must
/// follow.
pub(crate) fn is_open(input: &str) -> bool {
    let has_comments = !is_json(input);
    let (mut depth, mut is_quoted, mut is_comment) = (0_i64, false, false);
    let (mut characters, mut before) = (input.chars(), ' ');
    while let Some(character) = characters.next() {
        // Right after a word, `#` does not begin a comment but is an error.
        let is_in_word = !lexer::is_special(std::mem::replace(&mut before, character));
        match character {
            '\n' => is_comment = false,
            _ if is_comment => {}
            // An escaped quote does not end the quoted string.
            '\\' if is_quoted => drop(characters.next()),
            '"' => is_quoted = !is_quoted,
            _ if is_quoted => {}
            '#' if has_comments && !is_in_word => is_comment = true,
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
    }
    is_quoted || depth > 0
}

/// Returns the error for a byte that is not valid UTF-8 and follows the text `before`.
fn invalid_utf8(before: &[u8]) -> Problem {
    let before = String::from_utf8_lossy(before);
    let before = without_byte_order_mark(&before);
    let line = before.matches('\n').count() + 1;
    let column = before.chars().rev().take_while(|character| *character != '\n').count() + 1;
    Problem {
        line,
        column,
        message: "the input is not valid UTF-8; write such bytes as \\xNN in quotes, or as base64 in JSON".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use client::{Compare, Operation};

    #[test]
    fn both_forms_say_the_same() {
        let wanted = Transaction::new().when(Compare::value("k").equals("v")).then(Operation::put(("k", "w")));
        let text = b"if { value(k) = v }\nthen { put k w }";
        let json = br#" {"if": [{"value": {"key": "k", "op": "=", "value": "v"}}], "then": [{"put": {"key": "k", "value": "w"}}]}"#;
        assert_eq!(parse(text), Ok(wanted.clone()));
        assert_eq!(parse(json), Ok(wanted));
    }

    #[test]
    fn braces_and_quotes_are_open_until_they_are_closed() {
        for open in ["then {", "then { put a \"}", "then { # }\n", "then { put a \"\\\"}", "{\"then\": [{\"get\": {"] {
            assert!(is_open(open), "{open}");
        }
        for closed in [
            "",
            "then { }",
            "then",
            "} then {",
            "then { put a \"{\" }",
            "# {",
            "{\"then\": [{\"get\": {\"key\": \"#\"}}]}",
            "then { put url http://x#y }",
        ] {
            assert!(!is_open(closed), "{closed}");
        }
    }

    #[test]
    fn nothing_is_no_transaction() {
        for nothing in ["", "# only a remark\n", "then { }", "{}", r#"{"if": [], "then": []}"#] {
            let problem = parse(nothing.as_bytes()).unwrap_err();
            assert_eq!(problem.to_string(), "line 1, column 1: the transaction has no compares and no operations");
        }
    }

    #[test]
    fn a_message_quotes_a_piece_of_the_input_and_nothing_that_steers_a_terminal() {
        let long = "ü".repeat(5000);
        for input in [
            format!("{long} {{ }}"),
            format!("if {{ {long}(k) = 1 }}"),
            format!("if {{ value(k) {long} }}"),
            format!("if {{ version(k) = {long} }}"),
            format!("if {{ version(k) = \"{long}\" }}"),
            format!("then {{ {long} k }}"),
            format!("then {{ put k v {long} }}"),
            format!("then {{ put k v --{long} }}"),
            format!("then {{ put k v --ttl {long} }}"),
            format!("then {{ get --{long} k }}"),
            format!("then {{ get k --limit {long} }}"),
            format!("{{\"{long}\": []}}"),
            format!("{{\"then\": [{{\"{long}\": 1}}]}}"),
            format!("{{\"then\": \"{long}\"}}"),
            format!("{{\"then\": [{{\"put\": {{\"key\": \"k\", \"value\": \"v\", \"{long}\": 1}}}}]}}"),
            format!("{{\"then\": [{{\"put\": {{\"key\": \"k\", \"value\": \"v\", \"lease\": \"{long}\"}}}}]}}"),
            format!("{{\"then\": [{{\"put\": {{\"key\": \"k\", \"value\": \"v\", \"ttl\": \"1{long}\"}}}}]}}"),
        ] {
            let message = parse(input.as_bytes()).unwrap_err().to_string();
            assert!(message.contains("üüü") && message.contains('…') && message.chars().count() < 500, "{message}");
        }
        for input in [
            "if { version(k) = \"\x1b[2J\" }",
            "then { put k v \x1b[2J }",
            "{\"\\u001b[2J\": []}",
            "{\"then\": [{\"\\u001b[2J\": 1}]}",
            "{\"then\": \"\\u001b[2J\"}",
            "{\"then\": [{\"get\": {\"\\u009b2J\": 1}}]}",
        ] {
            let message = parse(input.as_bytes()).unwrap_err().to_string();
            assert!(!message.contains(char::is_control), "{message:?}");
            assert!(message.contains("\\u{"), "{message:?}");
        }
    }

    #[test]
    fn bytes_that_are_no_text_are_found() {
        let place = |input: &[u8]| parse(input).map_err(|problem| (problem.line, problem.column));
        assert_eq!(place(b"then {\n put k \xff }"), Err((2, 8)));
        assert_eq!(place(b"\xef\xbb\xbf\xff"), Err((1, 1)), "a byte order mark has no width");
    }
}
