//! Transactions in two formats: the JSON that the HTTP API and `raftkv-cli txn` read, and the CLI's
//! text form.

use protocol::formats::{parse_operation, parse_transaction};

/// Checks that the API and the CLI agree on JSON, and that an error names a position in the input
/// without repeating control characters from it.
pub fn check(input: &[u8]) {
    let parsed = raftkv_cli::fuzzing::transaction(input);
    if let Err(problem) = &parsed {
        let lines = input.split(|byte| *byte == b'\n').count();
        assert!((1..=lines).contains(&problem.line), "{problem:?}");
        assert!(!problem.message.contains(char::is_control), "{problem:?}");
    }
    let Ok(text) = std::str::from_utf8(input) else { return };
    if let Ok(transaction) = parse_transaction(text)
        && transaction != client::Transaction::new()
    {
        assert_eq!(parsed, Ok(transaction));
    }
    let _parsed_or_refused = parse_operation(text);
}

/// Returns a transaction in each form, and an operation.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let json = r#"{"if": [{"value": {"key": "color", "op": "=", "value_base64": "Z3JlZW4="}},
        {"version": {"prefix": "jobs/", "op": "<", "number": 3}}, {"absent": {"key": "lock"}}],
      "then": [{"put": {"key": "color", "value": "bl\u00fce", "previous": true, "ttl": "60s"}}, {"del": {"from": "a", "to": "b"}},
        {"get": {"prefix": "jobs/", "limit": 10, "sort": "mod", "min_mod_revision": 7, "revision": 12}},
        {"txn": {"if": [{"mod": {"key": "k", "op": ">", "number": 12}}], "then": [], "else": []}}],
      "else": [{"get": {"key": "color"}}]}"#;
    let text = r#"if { value(color) = "dark \x67reen"; version(--prefix jobs/) < 3; absent(lock) } # comment
        then {
            put "session/7" ann --ttl 60s --prev
            del --prefix old/
            get --prefix jobs/ --limit 10
            txn { if { exists(next) } then { get next } }
        } else { get color }"#;
    vec![json.into(), text.into(), r#"{"put": {"key": "color", "value": "blue", "lease": 7}}"#.into()]
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_samples_are_valid() {
        for sample in &super::samples()[..2] {
            assert_eq!(raftkv_cli::fuzzing::transaction(sample).err(), None);
        }
    }
}
