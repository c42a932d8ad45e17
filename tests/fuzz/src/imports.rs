//! The files that `raftkv-cli import` reads.

use bytes::Bytes;
use std::io::{self, Read};

/// The line, key and value of each key-value pair, or the line and the message of an error.
type Imported = Result<Vec<(u64, Bytes, Bytes)>, (u64, String)>;

/// Checks that a file gives the same result through a slow pipe, that no key is empty, and that an
/// error names a line of the file without repeating control characters from it.
pub fn check(input: &[u8]) {
    let imported = import(input);
    // If the input has several errors, the size of the reads decides which error is found first.
    assert_eq!(import(ByteByByte(input)).ok().as_ref(), imported.as_ref().ok());
    let lines = 1..=input.split(|byte| b"\r\n".contains(byte)).count() as u64;
    match imported {
        Ok(pairs) => assert!(pairs.iter().all(|(line, key, _)| lines.contains(line) && !key.is_empty()), "{pairs:?}"),
        Err((line, message)) => assert!(lines.contains(&line) && !message.contains(char::is_control), "{message:?}"),
    }
}

fn import(input: impl Read) -> Imported {
    let mut pairs = Vec::new();
    raftkv_cli::fuzzing::import(input, |line, key, value| pairs.push((line, key, value))).map(|()| pairs)
}

struct ByteByByte<'a>(&'a [u8]);

impl Read for ByteByByte<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.0.by_ref().take(1).read(buffer)
    }
}

/// Returns a file in each format, and a file in UTF-16.
#[must_use]
pub fn samples() -> Vec<Vec<u8>> {
    let texts = [
        "{\"key\":\"color\",\"value\":\"green\",\"ttl\":\"60s\"}\n{\"key_base64\":\"/w==\",\"value_base64\":\"\"}\n",
        "\u{feff}key,value\r\ncolor,\"dark, \"\"green\"\"\r\n\"\r\nsize,7\r\n",
        "sep=;\nKey;Value;note\ncolor;grün;\n",
        "# comment\nCOLOR=dark green # comment\nexport MOTD=\"Hello,\\nworld\"\nPATTERN='$5\n\"as is\"'\n",
        "{\"color\": \"green\", \"size\": 7.50, \"on\": true,\n\"name\": \"\\u00fc\"}",
        "[{\"key\": \"color\", \"value\": \"green\"}]",
        r#"{"header":{"revision":7},"kvs":[{"key":"Y29sb3I=","version":1,"value":"Z3JlZW4=","lease":3}],"count":1}"#,
        r#"[{"LockIndex": 0, "Key": "color", "Flags": 0, "Value": "Z3JlZW4=", "ModifyIndex": 4}]"#,
    ];
    let utf16 = texts[1].encode_utf16().flat_map(u16::to_le_bytes).collect();
    texts.into_iter().map(Vec::from).chain([utf16]).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_samples_are_valid() {
        for sample in super::samples() {
            let imported = super::import(&sample[..]);
            assert!(imported.as_ref().is_ok_and(|pairs| !pairs.is_empty()), "{imported:?}");
        }
    }
}
