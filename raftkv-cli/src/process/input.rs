//! Standard input, and the check that it is meant for this command.
//!
//! `put KEY` without a value reads standard input, so that `producer | raftkv-cli put KEY` works.
//! The command also reads standard input by accident if a variable is empty:
//!
//! ```text
//! while read -r key value; do raftkv-cli put "$key" $value; done < lines
//! ```
//!
//! On a line without a value, standard input is the file that the loop reads. Reading it would
//! store the remaining lines under one key and end the loop. So a command that was not told to read
//! standard input applies these rules:
//!
//! - A file is read only from its beginning. It is an error if another process has already read a
//!   part of the file.
//! - Empty input is an error: `/dev/null`, a closed descriptor (which Rust replaces by `/dev/null`)
//!   or a pipe that is closed without any data. Only an empty regular file is accepted as an empty
//!   value.
//! - There is no way to tell whether a pipe was partly read, so a pipe is always read. If the
//!   parent process has the same standard input, as a shell that runs such a loop does, a warning
//!   is printed to standard error.
//!
//! If the value is given as `-`, the command reads standard input without these checks.

use crate::failure::Failure;
use crate::output::print_stderr;
use rustix::fs::{SeekFrom, seek};
use std::fs::{self, File, Metadata};
use std::io::{self, IsTerminal};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::process::parent_id;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};

/// Whether `raftkv-cli shell` reads its commands from standard input.
static STDIN_IS_RESERVED: AtomicBool = AtomicBool::new(false);

/// An argument that a command reads from standard input if it is missing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct StdinArgument {
    /// The name of the argument, such as `value`.
    pub(crate) name: &'static str,
    /// An example command line that passes the argument directly.
    pub(crate) direct_example: &'static str,
    /// An example command line that explicitly requests standard input.
    pub(crate) stdin_example: &'static str,
}

/// Reserves standard input for the shell, for the rest of the process.
pub(crate) fn reserve_standard_input() {
    STDIN_IS_RESERVED.store(true, Ordering::Relaxed);
}

/// Returns the standard input for a child process. The child gets no input if the shell reads a
/// script from standard input, because the child would consume the remaining lines.
pub(crate) fn for_child() -> Stdio {
    let is_script = STDIN_IS_RESERVED.load(Ordering::Relaxed) && !io::stdin().is_terminal();
    if is_script { Stdio::null() } else { Stdio::inherit() }
}

/// Returns standard input for a command that was given the argument `-`.
///
/// # Errors
/// Returns a usage error if the shell reads its commands from standard input.
pub(crate) fn explicit() -> Result<File, Failure> {
    if STDIN_IS_RESERVED.load(Ordering::Relaxed) {
        return Err(Failure::usage("standard input is in use: the shell reads its commands from it")
            .with_next("give the value as an argument, or use a file: @FILE for a value, FILE for an import"));
    }
    // `Stdin` would treat a descriptor that cannot be read as an empty one.
    let owned = io::stdin().as_fd().try_clone_to_owned();
    owned.map(File::from).map_err(|cause| Failure::io("standard input", &cause))
}

/// Returns standard input for a command whose argument was omitted.
///
/// # Errors
/// Returns a usage error if the input is not meant for this command, or if the shell reads its
/// commands from standard input.
pub(crate) fn implied(argument: StdinArgument) -> Result<File, Failure> {
    let input = explicit()?;
    check(&input, argument)?;
    Ok(input)
}

/// Rejects a file that another process has partly read.
pub(crate) fn check_position(
    input: impl AsFd,
    StdinArgument { name, direct_example, stdin_example }: StdinArgument,
) -> Result<(), Failure> {
    // A pipe or a terminal has no position.
    let Ok(position @ 1..) = seek(input, SeekFrom::Current(0)) else { return Ok(()) };
    let cause = format!(
        "no {name} given, and something else, such as a `while read` loop, has already read {position} bytes of standard input"
    );
    Err(Failure::usage(cause)
        .with_next(format!("{direct_example}; or {stdin_example}, to use the rest of standard input")))
}

fn check(input: &File, argument: StdinArgument) -> Result<(), Failure> {
    check_position(input, argument)?;
    let metadata = input.metadata().map_err(|cause| Failure::io("standard input", &cause))?;
    if is_null(&metadata) { Err(empty_input(argument)) } else { Ok(()) }
}

/// Returns the error for empty input.
pub(crate) fn empty_input(StdinArgument { name, direct_example, stdin_example }: StdinArgument) -> Failure {
    Failure::usage(format!("no {name} given, and standard input is empty"))
        .with_next(format!("{direct_example}; or {stdin_example}, to use empty input"))
}

/// Returns whether the input is a regular file, which is allowed to be empty.
pub(crate) fn is_file(input: &File) -> bool {
    input.metadata().is_ok_and(|metadata| metadata.is_file())
}

fn is_null(metadata: &Metadata) -> bool {
    let is_same = |null: Metadata| null.rdev() == metadata.rdev();
    metadata.file_type().is_char_device() && fs::metadata("/dev/null").is_ok_and(is_same)
}

/// Warns the user if the parent process has the same pipe as its standard input, because the parent
/// will find no data left in it.
pub(crate) fn warn_if_shared(input: &File, argument: StdinArgument, bytes: u64) {
    let identity = |metadata: Metadata| (metadata.dev(), metadata.ino());
    let callers = fs::metadata(format!("/proc/{}/fd/0", parent_id())).map(identity);
    let is_shared = !is_file(input) && !input.is_terminal() && input.metadata().map(identity).ok() == callers.ok();
    if is_shared {
        let StdinArgument { name, direct_example, stdin_example } = argument;
        print_stderr(&format!(
            "the {name} is the rest of standard input ({bytes} bytes), so the calling program cannot read it any more; in a loop, use {direct_example}; if you meant to read standard input, use {stdin_example}"
        ));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::failure::Code;
    use std::io::{Read, Seek, Write};

    const STDIN_ARGUMENT: StdinArgument =
        StdinArgument { name: "value", direct_example: "put KEY VALUE", stdin_example: "put KEY -" };

    #[test]
    fn a_file_is_taken_from_its_beginning_only() {
        let mut file = tempfile::tempfile().unwrap();
        assert_eq!(
            check(&file, STDIN_ARGUMENT),
            Ok(()),
            "an empty file is accepted, because it was redirected explicitly"
        );
        file.write_all(b"a 1\nb\nc 3\n").unwrap();
        file.rewind().unwrap();
        assert_eq!(check(&file, STDIN_ARGUMENT), Ok(()));
        file.read_exact(&mut [0; 4]).unwrap();
        let failure = check(&file, STDIN_ARGUMENT).unwrap_err();
        assert_eq!(failure.code, Code::Usage);
        assert!(failure.cause.contains("already read 4 bytes"), "{failure}");
        assert_eq!(failure.next.as_deref(), Some("put KEY VALUE; or put KEY -, to use the rest of standard input"));
        assert_eq!(file.stream_position().unwrap(), 4, "the check does not read from the file");
    }

    #[test]
    fn nothing_at_all_is_no_value() {
        assert_eq!(check(&File::open("/dev/null").unwrap(), STDIN_ARGUMENT), Err(empty_input(STDIN_ARGUMENT)));
        assert_eq!(check(&File::open("/dev/zero").unwrap(), STDIN_ARGUMENT), Ok(()));
    }
}
