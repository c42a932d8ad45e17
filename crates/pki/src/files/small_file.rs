//! Reads input that is small if it is what it should be: certificates, keys, tokens, passwords and
//! configurations. A wrong path, such as that of a backup or a device, must not fill the memory.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, Read};
use std::path::Path;

/// The maximum size of a file. It leaves room for a revocation list of 4 MiB that a new member inherits in PEM.
pub(crate) const FILE_BYTES_MAX: u64 = 6 << 20;
/// The maximum size of a line that a person would type.
const LINE_BYTES_MAX: u64 = 64 << 10;

/// Reads a whole file.
///
/// # Errors
/// Fails with [`ErrorKind::FileTooLarge`] if the file is larger than 6 MiB, or if it cannot be read.
pub fn read(path: impl AsRef<Path>) -> io::Result<Vec<u8>> {
    read_all(File::open(path)?)
}

/// Reads a whole file of UTF-8.
///
/// # Errors
/// Fails as [`read`] does, or if the file is not UTF-8.
pub fn read_to_string(path: impl AsRef<Path>) -> io::Result<String> {
    read_text(File::open(path)?)
}

/// Reads UTF-8 up to the end of the input.
///
/// # Errors
/// Fails as [`read_to_string`] does.
pub fn read_text(input: impl Read) -> io::Result<String> {
    text(read_all(input)?)
}

/// Reads one line of UTF-8, with its line break.
///
/// # Errors
/// Fails with [`ErrorKind::FileTooLarge`] if the line is longer than 64 KiB, or if it cannot be read.
pub fn read_line(input: impl BufRead) -> io::Result<String> {
    let mut bytes = Vec::new();
    if input.take(LINE_BYTES_MAX + 1).read_until(b'\n', &mut bytes)? as u64 > LINE_BYTES_MAX {
        return Err(too_large(format!("the line is longer than the limit of {} KiB", LINE_BYTES_MAX >> 10)));
    }
    text(bytes)
}

/// Returns whether input has exceeded a limit. The system's error of the same kind is about output.
#[must_use]
pub fn is_too_large(error: &io::Error) -> bool {
    error.kind() == ErrorKind::FileTooLarge && error.raw_os_error().is_none()
}

fn read_all(input: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)? as u64 > FILE_BYTES_MAX {
        return Err(too_large(format!("it is larger than the limit of {} MiB", FILE_BYTES_MAX >> 20)));
    }
    Ok(bytes)
}

fn text(bytes: Vec<u8>) -> io::Result<String> {
    String::from_utf8(bytes).map_err(|_| io::Error::new(ErrorKind::InvalidData, "it is not valid UTF-8"))
}

fn too_large(cause: String) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("{cause}, so it is probably the wrong input"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_is_accepted_up_to_its_limit() {
        let letters = |count| io::BufReader::new(io::repeat(b'a').take(count));
        assert_eq!(read_text(letters(FILE_BYTES_MAX)).unwrap().len() as u64, FILE_BYTES_MAX);
        assert_eq!(read_text(letters(FILE_BYTES_MAX + 1)).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_line(letters(LINE_BYTES_MAX)).unwrap().len() as u64, LINE_BYTES_MAX);
        assert_eq!(read_line(letters(LINE_BYTES_MAX + 1)).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read_line(&b"one\ntwo\n"[..]).unwrap(), "one\n");
    }
}
