//! Collects the findings of `raftkv check`, and turns them into its output and its exit code.

use crate::commands::{Failure, with_causes};
use anyhow::anyhow;
use replica::errors::exit::ExitStatus;
use std::io::{self, Write};

/// All findings, in the order of the checks.
#[derive(Default)]
pub(super) struct Report {
    lines: Vec<String>,
    errors: Vec<ExitStatus>,
    needs_repair: bool,
}

/// Adds the findings about one subject to a report.
pub(super) struct Section<'r> {
    report: &'r mut Report,
    subject: &'static str,
    has_errors: bool,
}

impl Report {
    pub(super) fn section(&mut self, subject: &'static str) -> Section<'_> {
        Section { report: self, subject, has_errors: false }
    }

    /// Prints the findings. `action` is what the node is about to do.
    pub(super) fn finish(mut self, node: &str, action: &str) -> Result<(), Failure> {
        if self.errors.is_empty() {
            let caveat = if self.needs_repair { ", but it needs a repair before it can vote" } else { "" };
            self.lines.push(format!("{node} is ready to {action}{caveat}."));
        }
        // The exit code reports the result even if nobody reads the output.
        let _written = writeln!(io::stdout(), "{}", self.lines.join("\n"));
        let Some(first) = self.errors.first() else { return Ok(()) };
        let count =
            if self.errors.len() == 1 { "the error".to_owned() } else { format!("the {} errors", self.errors.len()) };
        Err(Failure::new(*first, anyhow!("{node} is not ready to {action}; fix {count} and run the check again")))
    }
}

impl Section<'_> {
    pub(super) fn ok(&mut self, text: String) {
        self.add("ok", &text);
    }

    /// Reports a problem that does not keep the node from starting.
    pub(super) fn warning(&mut self, text: String) {
        self.add("warning", &text);
    }

    /// Reports lost data that the other members can restore once the node has started.
    pub(super) fn needs_repair(&mut self, text: String) {
        self.warning(text);
        self.report.needs_repair = true;
    }

    pub(super) fn error(&mut self, failure: impl Into<Failure>) {
        let Failure { status, error } = failure.into();
        self.add("error", &with_causes(&error));
        self.report.errors.push(status);
        self.has_errors = true;
    }

    pub(super) fn has_errors(&self) -> bool {
        self.has_errors
    }

    fn add(&mut self, verdict: &str, text: &str) {
        self.report.lines.push(format!("{verdict:<7}  {:<13}  {text}", self.subject));
    }
}
