//! CSV that a spreadsheet opens as text.
//!
//! Quotes do not stop a spreadsheet from running a formula, or from converting `007` to a number. A
//! leading apostrophe does. The column `escaped` marks the rows with such apostrophes, because `import`
//! must not remove an apostrophe from other files.

use crate::output::printable;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use client::KeyValue;

/// Without the byte order mark, Excel reads the file in a legacy code page.
pub(super) const HEADER: &str = "\u{feff}key,value,key_base64,value_base64,lease,escaped\n";

/// Excel cuts a longer cell.
const CELL_CHARACTERS_MAX: usize = 32_767;

const MONTHS: &str = "january february march april may june july august september october november december";

/// Keeps the first warning in `warning`.
pub(super) fn append(text: &mut Vec<u8>, kv: &KeyValue, warning: &mut Option<String>) {
    // `import` takes whitespace around a key for a mistake.
    let [key, key_base64] = text_or_base64(&kv.key, |key| key.trim() == key);
    let [value, value_base64] = text_or_base64(&kv.value, |_| true);
    let lease = kv.lease.map(|id| id.to_string()).unwrap_or_default();
    let mut is_escaped = false;
    for cell in [key, value, key_base64, value_base64, lease] {
        if !cell.is_empty() {
            let apostrophe = if stays_text(&cell) { "" } else { "'" };
            if warning.is_none() && apostrophe.len() + cell.encode_utf16().count() > CELL_CHARACTERS_MAX {
                *warning = Some(format!(
                    "values such as that of {} exceed the {CELL_CHARACTERS_MAX} characters of a spreadsheet's cell; do not import the file after a spreadsheet has saved it",
                    printable(&kv.key, 60)
                ));
            }
            is_escaped |= !apostrophe.is_empty();
            text.extend(format!("\"{apostrophe}{}\"", cell.replace('"', "\"\"")).bytes());
        }
        text.push(b',');
    }
    text.extend(if is_escaped { "yes\n" } else { "\n" }.bytes());
}

/// Returns the cell for text and the cell for base64, of which at least one is empty.
fn text_or_base64(bytes: &[u8], is_allowed: impl Fn(&str) -> bool) -> [String; 2] {
    match std::str::from_utf8(bytes) {
        Ok(text) if fits_a_cell(text) && is_allowed(text) => [text.to_owned(), String::new()],
        Ok(_) | Err(_) => [String::new(), STANDARD.encode(bytes)],
    }
}

/// Spreadsheets drop or convert most control characters. A spreadsheet that expects another delimiter
/// also begins a new cell inside the quotes, where an apostrophe cannot protect it. Some
/// spreadsheets remove the protecting apostrophe, after which `import` would remove the text's own.
fn fits_a_cell(text: &str) -> bool {
    let is_formula = |part: &str| part.trim_start_matches(['"', ' ']).starts_with(['=', '+', '-', '@']);
    let has_inner_formula = text.split([';', '\t', '\n']).skip(1).any(is_formula);
    !has_inner_formula
        && !text.starts_with('\'')
        && !text.contains(|it: char| it.is_control() && it != '\n' && it != '\t')
}

/// Returns whether a spreadsheet reads a cell as neither a formula, a number, a date nor a Boolean.
fn stays_text(cell: &str) -> bool {
    if cell.starts_with(['/', '_', '{', '[']) {
        return true;
    }
    let (word, rest) = cell.split_at(cell.find(|it: char| !it.is_alphabetic()).unwrap_or(cell.len()));
    let word = word.to_lowercase();
    let is_boolean = rest.trim().is_empty() && matches!(&*word, "true" | "false");
    let is_month = word.len() >= 3 && MONTHS.split(' ').any(|month| month.starts_with(&word));
    let is_date = is_month && rest.trim_start_matches([' ', '-', '/', '.', ',']).starts_with(char::is_numeric);
    !word.is_empty() && !is_boolean && !is_date
}
