//! Java properties, as `java.util.Properties.load` reads them from text. Keys keep their dots.
//!
//! The crate `java-properties` is not used, because it rejects the two escapes with which Java writes an emoji.

use super::pair::Pair;
use super::{PairSink, Problem};
use std::borrow::Cow;

const BLANKS: [char; 3] = [' ', '\t', '\x0c'];

/// Passes the key-value pairs of a file to `take`.
pub(super) fn read(text: &str, take: PairSink<'_>, warnings: &mut Vec<String>) -> Result<(), Problem> {
    let mut doubts = Vec::new();
    let lines = text.split('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'));
    let mut lines = lines.map(|line| line.trim_start_matches(BLANKS)).zip(1..);
    while let Some((first, number)) = lines.next() {
        if first.starts_with(['#', '!']) {
            continue;
        }
        let mut line = Cow::Borrowed(first);
        let mut last = first;
        while (last.len() - last.trim_end_matches('\\').len()) % 2 == 1 {
            last = lines.next().map_or("", |(next, _)| next);
            line.to_mut().pop();
            line.to_mut().push_str(last);
        }
        if line.is_empty() {
            continue;
        }
        let (key, value) = split(&line);
        if let Some(doubt) = doubt_about(key, value).filter(|doubt| !doubts.contains(doubt)) {
            doubts.push(doubt);
            warnings.push(format!("line {number}: {doubt}"));
        }
        let pair = unescape(key).and_then(|key| Pair::new(key, unescape(value)?));
        if !take(number, pair.map_err(|cause| Problem::new(number, cause))?) {
            break;
        }
    }
    Ok(())
}

/// Returns a warning if Java's rules give a line a meaning that its author probably did not intend.
fn doubt_about(key: &str, value: &str) -> Option<&'static str> {
    let drops_backslash = |part: &str| part.split('\\').skip(1).any(|rest| rest.starts_with(is_never_escaped));
    if key.starts_with(['[', '`']) && value.is_empty() {
        Some("properties have no sections, so this line becomes a key")
    } else if value.split(r"\\").any(drops_backslash) {
        Some(r"a single backslash is dropped, as in Java; write `\\` to keep it")
    } else if value.len() > 1 && value.starts_with('"') && value.ends_with('"') {
        Some("quotes are part of the value, as in Java")
    } else {
        None
    }
}

fn is_never_escaped(character: char) -> bool {
    character.is_alphanumeric() && !"tnrfu".contains(character)
}

/// The key ends at the first `=`, `:` or blank that has no backslash before it.
fn split(line: &str) -> (&str, &str) {
    let mut is_escaped = false;
    let ends_key = |character: char| {
        let was_escaped = std::mem::replace(&mut is_escaped, false);
        is_escaped = !was_escaped && character == '\\';
        !was_escaped && (BLANKS.contains(&character) || character == '=' || character == ':')
    };
    let (key, rest) = line.split_at(line.find(ends_key).unwrap_or(line.len()));
    let rest = rest.trim_start_matches(BLANKS);
    (key, rest.strip_prefix(['=', ':']).unwrap_or(rest).trim_start_matches(BLANKS))
}

/// Works on UTF-16, because Java writes a character such as an emoji as two escapes.
fn unescape(text: &str) -> Result<String, String> {
    let mut units: Vec<u16> = Vec::new();
    let mut characters = text.chars();
    while let Some(character) = characters.next() {
        let plain = match if character == '\\' { characters.next() } else { None } {
            None => character,
            Some('t') => '\t',
            Some('n') => '\n',
            Some('r') => '\r',
            Some('f') => '\x0c',
            Some('u') => {
                let digits = characters.by_ref().take(4).filter_map(|digit| digit.to_digit(16)).collect::<Vec<_>>();
                if digits.len() < 4 {
                    return Err(
                        "`\\u` is not followed by four hexadecimal digits; write `\\\\` for a backslash".to_owned()
                    );
                }
                units.push(digits.into_iter().fold(0, |unit, digit| unit << 4 | digit as u16));
                continue;
            }
            Some(other) => other,
        };
        units.extend_from_slice(plain.encode_utf16(&mut [0; 2]));
    }
    String::from_utf16(&units).map_err(|_| "a `\\u` escape is only half of a character".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pairs(text: &str) -> Result<Vec<String>, Problem> {
        let mut found = Vec::new();
        let mut take = |_, pair: Pair| {
            found.push(String::from_utf8([&pair.key[..], b"|", &pair.value].concat()).unwrap());
            true
        };
        read(text, &mut take, &mut Vec::new()).map(|()| found)
    }

    #[test]
    fn what_was_probably_not_meant_gets_one_warning() {
        let mut warnings = Vec::new();
        let text = "a=D:\\\\data\\t\n[db]\nb=D:\\data\nc=\"x\"\nd=D:\\data\n";
        read(text, &mut |_, _| true, &mut warnings).unwrap();
        assert_eq!(warnings.iter().map(|it| &it[..6]).collect::<Vec<_>>(), ["line 2", "line 3", "line 4"]);
    }

    #[test]
    fn separators_escapes_and_continued_lines_follow_java() {
        let text = "# a \\\n! b\n db.host = db1 \nzip:007\nname value=#1\nflag\na\\ b\\=c=${x}\\\\\nlist=1,\\\n   2\nface=\\u00e9\\ud83d\\ude00\\n\\q\nend=\\";
        let expected =
            ["db.host|db1 ", "zip|007", "name|value=#1", "flag|", "a b=c|${x}\\", "list|1,2", "face|é😀\nq", "end|"];
        for line_break in ["\n", "\r\n", "\r"] {
            assert_eq!(pairs(&text.replace('\n', line_break)).unwrap(), expected, "{line_break:?}");
        }
    }

    #[test]
    fn a_broken_escape_or_an_empty_key_names_its_line() {
        for text in ["a=1\npath=C:\\users", "a=1\nb=\\ud83d", "a=1\n=2"] {
            assert_eq!(pairs(text).unwrap_err().line, 2, "{text}");
        }
    }
}
