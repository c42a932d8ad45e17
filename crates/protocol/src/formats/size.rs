//! Sizes as human-readable text.

use bytesize::ByteSize;

/// Formats a size with a binary unit, such as `1.5 MiB`.
#[must_use]
pub fn human_bytes(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// Formats a count with a noun whose plural ends with an s: `1 key`, `2 keys`.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
