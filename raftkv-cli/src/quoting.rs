//! Quotes arguments for a shell, so that commands in messages can be copied.

use protocol::formats::affects_terminal;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// Quotes an argument so that a shell parses it back unchanged. Text that is not UTF-8 or contains
/// control characters is written as `$'a\033'`, which bash, ksh and zsh understand.
pub(crate) fn quoted(argument: &OsStr) -> String {
    let bytes = argument.as_bytes();
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"/._-:=@%+,".contains(byte);
    if !argument.is_empty() && bytes.iter().all(is_plain) && !bytes.starts_with(b"-") {
        return argument.to_string_lossy().into_owned();
    }
    let dashes = if bytes.starts_with(b"-") { "-- " } else { "" };
    match std::str::from_utf8(bytes) {
        Ok(text) if !text.contains(affects_terminal) => format!("{dashes}'{}'", text.replace('\'', r"'\''")),
        Ok(_) | Err(_) => format!("{dashes}$'{}'", escaped(bytes)),
    }
}

fn escaped(bytes: &[u8]) -> String {
    let mut escaped = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\'' | '\\' => escaped.extend(['\\', character]),
                '\n' => escaped.push_str("\\n"),
                '\t' => escaped.push_str("\\t"),
                _ if affects_terminal(character) => {
                    let mut utf8 = [0; 4];
                    // An escape has at most three octal digits, so a digit after it is not taken as
                    // part of it.
                    escaped.extend(character.encode_utf8(&mut utf8).bytes().map(|byte| format!("\\{byte:03o}")));
                }
                _ => escaped.push(character),
            }
        }
        escaped.extend(chunk.invalid().iter().map(|byte| format!("\\{byte:03o}")));
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_quoted_comes_back_from_a_shell_as_it_was() {
        let of = |bytes: &[u8]| quoted(OsStr::from_bytes(bytes));
        assert_eq!(of(b"a/b"), "a/b");
        assert_eq!(of("grün".as_bytes()), "'grün'");
        assert_eq!(of(b"a\x1b[2J"), "$'a\\033[2J'");
        assert_eq!(of(b"it's\n\xff7"), "$'it\\'s\\n\\3777'");
        assert_eq!(of("\u{202e}".as_bytes()), "$'\\342\\200\\256'");
        assert_eq!(of(b"-\x01"), "-- $'-\\001'");
        let _children = crate::process::supervise::CHILDREN.blocking_lock();
        for bytes in [&b"a\x1b[2J"[..], b"it's\n\xff7\\", "a\u{9b}b 'c'".as_bytes(), b"\xfe\t'"] {
            let script = format!("printf %s {}", of(bytes));
            let printed = std::process::Command::new("bash").args(["-c", &script]).output().expect("bash is installed");
            assert_eq!(printed.stdout, bytes, "{script}");
        }
    }
}
