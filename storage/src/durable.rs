//! Small files that are replaced atomically and carry a checksum.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

/// Appends `separator`, the text's checksum and a line break. The separator belongs to a file's format.
#[must_use]
pub fn seal_with(text: &str, separator: &str) -> String {
    format!("{text}{separator}{:08x}\n", crc32c::crc32c(text.as_bytes()))
}

/// Returns the text that [`seal_with`] has sealed, or `None` if the checksum is wrong.
#[must_use]
pub fn unseal_with<'a>(sealed: &'a str, separator: &str) -> Option<&'a str> {
    let text = sealed.get(..sealed.len().checked_sub(seal_with("", separator).len())?)?;
    (seal_with(text, separator) == sealed).then_some(text)
}

/// Appends a line with the text's checksum.
pub(crate) fn seal(text: &str) -> String {
    seal_with(text, "crc32c ")
}

fn unseal(sealed: &str) -> Option<&str> {
    unseal_with(sealed, "crc32c ")
}

/// Reads a sealed file. Returns `Ok(None)` if it is damaged.
pub(crate) fn read_sealed(path: &Path) -> io::Result<Option<String>> {
    let bytes = fs::read(path)?;
    Ok(std::str::from_utf8(&bytes).ok().and_then(unseal).map(str::to_owned))
}

/// Replaces a file atomically: after a crash it has either the old content or the new.
pub(crate) fn write_durably(directory: &Path, name: &str, content: &[u8]) -> io::Result<()> {
    let temporary = directory.join(format!("{name}.tmp"));
    let mut file = File::create(&temporary)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temporary, directory.join(name))?;
    sync_directory(directory)
}

/// Makes the entries of a directory durable.
pub(crate) fn sync_directory(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

/// Makes a directory and everything in it durable.
pub(crate) fn sync_tree(directory: &Path) -> io::Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            sync_tree(&entry.path())?;
        } else {
            File::open(entry.path())?.sync_all()?;
        }
    }
    sync_directory(directory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_seal_fits_only_its_text() {
        let sealed = seal("one\ntwo\n");
        assert_eq!(unseal(&sealed), Some("one\ntwo\n"));
        for bit in 0..sealed.len() * 8 {
            let mut flipped = sealed.clone().into_bytes();
            flipped[bit / 8] ^= 1 << (bit % 8);
            if let Ok(text) = std::str::from_utf8(&flipped) {
                assert_eq!(unseal(text), None, "bit {bit}");
            }
        }
        for length in 0..sealed.len() {
            assert_eq!(unseal(&sealed[..length]), None, "cut at {length}");
        }
    }
}
