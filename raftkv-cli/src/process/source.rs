//! Where a value comes from: the command line, a file, or standard input.
//!
//! Values are bytes, and need not be UTF-8. [`input`] has the rules for standard input.

use crate::failure::Failure;
use crate::output::print_stderr;
use crate::process::input::{self, StdinArgument};
use bytes::Bytes;
use std::ffi::OsStr;
use std::fs::File;
use std::io::{IsTerminal, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The maximum number of bytes read from a file or standard input. It exceeds the largest request
/// size that a node can be configured to accept.
pub(crate) const INPUT_BYTES_MAX: u64 = 64 << 20;

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Source {
    /// The argument itself.
    Literal(Bytes),
    /// `@FILE`.
    File(PathBuf),
    /// Standard input: `-`.
    Input,
    /// Standard input, because the argument is missing.
    Implied(StdinArgument),
}

impl Source {
    /// Parses the argument: `-` is standard input, `@FILE` a file, `@@x` the literal `@x`. If the
    /// argument is missing, the value comes from standard input too.
    pub(crate) fn of_value(argument: Option<&OsStr>, wanted: StdinArgument) -> Source {
        match argument {
            None => Source::Implied(wanted),
            Some(argument) if argument == "-" => Source::Input,
            Some(argument) => Source::of_argument(argument),
        }
    }

    /// Parses an argument that cannot refer to standard input, so `-` is a literal dash.
    pub(crate) fn of_argument(argument: &OsStr) -> Source {
        match argument.as_bytes() {
            [b'@', rest @ ..] if rest.first() == Some(&b'@') => Source::Literal(Bytes::copy_from_slice(rest)),
            [b'@', rest @ ..] => Source::File(PathBuf::from(OsStr::from_bytes(rest))),
            bytes => Source::Literal(Bytes::copy_from_slice(bytes)),
        }
    }

    /// Reads the bytes on a separate thread, so that the runtime is not blocked.
    pub(crate) async fn read(self) -> Result<Bytes, Failure> {
        match self {
            Source::Literal(bytes) => Ok(bytes),
            Source::File(_) | Source::Input | Source::Implied(_) => {
                tokio::task::spawn_blocking(|| self.read_blocking())
                    .await
                    .unwrap_or_else(|cause| Err(Failure::other(format!("the value could not be read: {cause}"))))
            }
        }
    }

    fn read_blocking(self) -> Result<Bytes, Failure> {
        match self {
            Source::Literal(bytes) => Ok(bytes),
            Source::File(path) if path.as_os_str().is_empty() => Err(Failure::usage("expected a file name after @")
                .with_next("@FILE for the contents of a file, @@ for the value @")),
            Source::File(path) => {
                let file = open(&path)?;
                read_at_most(file, &path.display().to_string(), INPUT_BYTES_MAX)
            }
            Source::Input => read_input(&input::explicit()?),
            Source::Implied(wanted) => {
                let input = input::implied(wanted)?;
                if input.is_terminal() {
                    print_stderr(&format!(
                        "no {} given; to pass it as an argument: {}",
                        wanted.name, wanted.direct_example
                    ));
                }
                let bytes = read_input(&input)?;
                if bytes.is_empty() && !input::is_file(&input) {
                    return Err(input::empty_input(wanted));
                }
                input::warn_if_shared(&input, wanted, bytes.len() as u64);
                Ok(bytes)
            }
        }
    }
}

fn read_input(input: &File) -> Result<Bytes, Failure> {
    if input.is_terminal() {
        print_stderr("reading from the terminal; press Ctrl-D to finish");
    }
    read_at_most(input, "standard input", INPUT_BYTES_MAX)
}

/// Opens a file for reading.
pub(crate) fn open(path: &Path) -> Result<File, Failure> {
    let opened = File::open(path).and_then(|file| {
        // A directory can be opened; only reading it fails.
        let is_directory = file.metadata()?.is_dir();
        if is_directory { Err(rustix::io::Errno::ISDIR.into()) } else { Ok(file) }
    });
    opened.map_err(|cause| Failure::named_file(path, &cause))
}

/// Removes the byte order mark that some editors put at the beginning of a file.
pub(crate) fn without_byte_order_mark(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

fn read_at_most(input: impl Read, what: &str, bytes_max: u64) -> Result<Bytes, Failure> {
    let mut bytes = Vec::new();
    input.take(bytes_max + 1).read_to_end(&mut bytes).map_err(|cause| Failure::io(what, &cause))?;
    if bytes.len() as u64 > bytes_max {
        return Err(Failure::usage(format!("{what} is too large: the limit is {bytes_max} bytes"))
            .with_next("use a smaller value, or split it across several keys"));
    }
    Ok(bytes.into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Code;
    use crate::options::bytes_of;
    use std::ffi::OsString;
    use std::os::unix::ffi::OsStringExt;

    const STDIN_ARGUMENT: StdinArgument =
        StdinArgument { name: "value", direct_example: "put KEY VALUE", stdin_example: "put KEY -" };

    fn literal(bytes: &'static [u8]) -> Source {
        Source::Literal(Bytes::from_static(bytes))
    }

    #[test]
    fn an_argument_says_where_the_value_is() {
        let of = |argument: &str| Source::of_value(Some(OsStr::new(argument)), STDIN_ARGUMENT);
        assert_eq!(Source::of_value(None, STDIN_ARGUMENT), Source::Implied(STDIN_ARGUMENT));
        assert_eq!(of("-"), Source::Input);
        assert_eq!(of("--"), literal(b"--"));
        assert_eq!(of("@photo.jpg"), Source::File("photo.jpg".into()));
        assert_eq!(of("@@home"), literal(b"@home"));
        assert_eq!(of("@@@home"), literal(b"@@home"));
        assert_eq!(of("a@b"), literal(b"a@b"));
        assert_eq!(of(""), literal(b""));
        assert_eq!(Source::of_argument(OsStr::new("-")), literal(b"-"));
    }

    #[test]
    fn bytes_that_are_no_text_pass() {
        assert_eq!(Source::of_value(Some(OsStr::from_bytes(b"\xff\x01")), STDIN_ARGUMENT), literal(b"\xff\x01"));
        assert_eq!(bytes_of(OsString::from_vec(vec![0xfe, 0xff])), Bytes::from_static(b"\xfe\xff"));
    }

    #[test]
    fn files_are_read_byte_by_byte_and_missing_ones_are_named() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("value");
        std::fs::write(&path, b"a\0\xff\n").unwrap();
        assert_eq!(Source::File(path).read_blocking().unwrap(), Bytes::from_static(b"a\0\xff\n"));
        let missing = directory.path().join("missing");
        let failure = Source::File(missing.clone()).read_blocking().unwrap_err();
        assert!(failure.cause.contains(&missing.display().to_string()), "{failure}");
        assert!(failure.to_string().contains("\n  try: check the path"), "{failure}");
        assert_eq!(failure.code, Code::Usage);
        assert_eq!(Source::File(directory.path().to_owned()).read_blocking().unwrap_err().code, Code::Usage);
        let nameless = Source::of_value(Some(OsStr::new("@")), STDIN_ARGUMENT).read_blocking().unwrap_err();
        assert_eq!((nameless.code, nameless.cause.as_str()), (Code::Usage, "expected a file name after @"));
        assert!(nameless.to_string().contains("\n  try: @FILE"), "{nameless}");
    }

    #[test]
    fn input_has_a_limit() {
        assert_eq!(read_at_most([0_u8; 8].as_slice(), "it", 8).unwrap().len(), 8);
        let failure = read_at_most([0_u8; 9].as_slice(), "it", 8).unwrap_err();
        assert_eq!((failure.code, failure.cause.as_str()), (Code::Usage, "it is too large: the limit is 8 bytes"));
    }
}
