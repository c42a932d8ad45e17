//! Bytes as text that is safe for a terminal.

use unicode_width::UnicodeWidthChar;

/// Returns the width of a text in columns. Each character counts as at least one, so that a limit
/// on columns also limits the number of characters.
#[must_use]
pub fn columns_of(text: &str) -> usize {
    text.chars().map(|character| character.width().unwrap_or(1).max(1)).sum()
}

/// Breaks a line between words, and begins each further line with `indent`. The caller has already written
/// `used` columns of the first line. A word that is too long for a line is not split.
#[must_use]
pub fn wrapped(text: &str, width: usize, mut used: usize, indent: &str) -> String {
    let mut result = String::new();
    for (number, word) in text.split(' ').enumerate() {
        if number > 0 && used + 1 + columns_of(word) > width {
            result.extend(["\n", indent]);
            used = indent.len();
        } else if number > 0 {
            result.push(' ');
            used += 1;
        }
        used += columns_of(word);
        result.push_str(word);
    }
    result
}

/// Returns whether a character can change how a terminal shows the text around it. These are the
/// control characters, the line and paragraph separators, and the characters with the Unicode
/// property `Bidi_Control`, which reorder text.
#[must_use]
pub fn affects_terminal(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Returns bytes as text that is safe for a terminal. Control characters, bidirectional controls,
/// and bytes that are not UTF-8 are escaped. The text is cut at `columns_max`.
#[must_use]
pub fn printable(bytes: &[u8], columns_max: usize) -> String {
    let mut shown = String::new();
    let mut columns = 0;
    // Where to cut the text if it gets too long. This leaves one column for the `…`.
    let mut end_if_cut = 0;
    for chunk in bytes.utf8_chunks() {
        let text = chunk.valid().chars().map(|character| match character {
            '\\' => "\\\\".to_owned(),
            _ if affects_terminal(character) => character.escape_default().to_string(),
            _ => character.to_string(),
        });
        let other = chunk.invalid().iter().map(|byte| format!("\\x{byte:02x}"));
        for piece in text.chain(other) {
            columns += columns_of(&piece);
            if columns > columns_max {
                shown.truncate(end_if_cut);
                shown.push('…');
                return shown;
            }
            shown.push_str(&piece);
            if columns < columns_max {
                end_if_cut = shown.len();
            }
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_that_is_shown_can_steer_a_terminal() {
        assert_eq!(printable("grün".as_bytes(), 80), "grün");
        assert_eq!(printable(b"a\x1b[31m\n\\\xff", 80), "a\\u{1b}[31m\\n\\\\\\xff");
        assert_eq!(printable("a\u{202e}b\u{2066}".as_bytes(), 80), "a\\u{202e}b\\u{2066}");
        assert_eq!(printable(b"abcdef", 3), "ab…");
        assert_eq!(printable(b"abc", 3), "abc");
        assert_eq!(printable(b"ab\n", 3), "ab…");
        assert_eq!(printable("漢字漢字".as_bytes(), 6), "漢字…");
        assert_eq!(printable("漢字漢".as_bytes(), 6), "漢字漢");
    }
}
