//! Commands that run until something happens, or until Ctrl-C.

use super::transcript::{Transcript, quoted};
use crate::common::DEADLINE;
use harness::Process;
use rustix::process::Signal;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::process::{ChildStderr, Command, Output, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};

/// A command that is running.
pub(crate) struct Running {
    line: String,
    child: Process,
    stderr: ChildStderr,
    /// Its output, line by line as it is printed.
    lines: Receiver<String>,
    stdout: String,
}

impl Running {
    pub(crate) fn start(mut command: Command, arguments: &[&str]) -> Running {
        command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.spawn().expect("the command line starts");
        let mut stdout = BufReader::new(child.stdout.take().expect("it is piped"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            let mut line = String::new();
            while stdout.read_line(&mut line).is_ok_and(|bytes| bytes > 0) {
                // This fails if the test has already failed and nobody reads the lines.
                let _sent = sender.send(std::mem::take(&mut line));
            }
        });
        let words: Vec<String> = arguments.iter().map(|argument| quoted(argument)).collect();
        let stderr = child.stderr.take().expect("it is piped");
        Running {
            line: format!("raftkv-cli {}", words.join(" ")),
            child: child.into(),
            stderr,
            lines,
            stdout: String::new(),
        }
    }

    /// Returns the next line that the command prints.
    #[track_caller]
    pub(crate) fn next_line(&mut self) -> String {
        let line = self.lines.recv_timeout(DEADLINE).unwrap_or_else(|cause| panic!("{}: no line: {cause}", self.line));
        self.stdout.push_str(&line);
        line.trim_end_matches('\n').to_owned()
    }

    /// Sends SIGINT, as Ctrl-C does.
    pub(crate) fn interrupt(&self) {
        self.child.signal(Signal::INT).expect("it is our child");
    }

    /// Whether the command handles SIGINT itself.
    pub(crate) fn listens_to_interrupts(&self) -> bool {
        let status = fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap_or_default();
        let caught = status.lines().find_map(|line| line.strip_prefix("SigCgt:"));
        let caught = caught.and_then(|digits| u64::from_str_radix(digits.trim(), 16).ok()).unwrap_or_default();
        caught & (1 << (Signal::INT.as_raw() - 1)) != 0
    }

    /// Waits until the command has exited, and records it in the transcript.
    #[track_caller]
    pub(crate) fn write_down(mut self, transcript: &mut Transcript) {
        let status = self.child.wait().unwrap();
        loop {
            match self.lines.recv_timeout(DEADLINE) {
                Ok(line) => self.stdout.push_str(&line),
                Err(RecvTimeoutError::Disconnected) => break,
                Err(RecvTimeoutError::Timeout) => panic!("{} has ended, and something holds its output", self.line),
            }
        }
        let mut stderr = Vec::new();
        self.stderr.read_to_end(&mut stderr).expect("it can be read");
        transcript.write(&self.line, "", &Output { status, stdout: self.stdout.clone().into_bytes(), stderr });
    }
}
