//! The status for a person at a terminal: the verdict, then the problems, then the table.

use super::certificates::Expiry;
use super::{nodes, verdict};
use crate::output::{Output, escaped, wrapped_advice};
use clap::builder::styling::{AnsiColor, Style};
use client::MemberStatus;
use protocol::formats::wrapped;
use protocol::health::{Level, Verdict};
use std::io::{self, Write};

/// What the terminal can show.
#[derive(Clone, Copy)]
pub(crate) struct Screen {
    width: Option<usize>,
    has_color: bool,
}

pub(super) fn print(
    out: &mut dyn Write,
    lines: &[MemberStatus],
    expiry: &Expiry,
    verdict: &Verdict,
    screen: Screen,
) -> io::Result<()> {
    let certificates = expiry.warnings(lines).into_iter().chain(expiry.rotation()).chain(expiry.insecure.clone());
    print_verdict(out, lines, verdict, certificates, screen)?;
    nodes::write(
        out,
        lines.iter().map(|line| nodes::row_with_leader_name(line, lines, verdict)).collect(),
        screen.width,
    )?;
    let recovery: Vec<String> = verdict::recovery(verdict).map(|line| screen.wrap(&line, "")).collect();
    if recovery.is_empty() { Ok(()) } else { writeln!(out, "\n{}", recovery.join("\n")) }
}

/// Prints the verdict, its problems and further warnings, followed by an empty line.
pub(crate) fn print_verdict(
    out: &mut dyn Write,
    lines: &[MemberStatus],
    verdict: &Verdict,
    warnings: impl Iterator<Item = String>,
    screen: Screen,
) -> io::Result<()> {
    let others = verdict.problems.iter().skip(usize::from(verdict.failure().is_some()));
    let problems: Vec<(Level, String)> = others
        .map(|problem| (problem.level, verdict::describe(problem)))
        .chain(warnings.map(|warning| (Level::Warning, warning)))
        .map(|(level, problem)| (level, by_name(problem, lines)))
        .collect();
    let level = problems.iter().map(|(level, _)| *level).fold(verdict.level, Level::max);

    let (title, level) = if verdict.is_starting() { ("Starting", Level::Warning) } else { (title(level), level) };
    let style = screen.style(level);
    let summary = screen.wrap(&format!("{title}: {}", by_name(summary(verdict, lines), lines)), "");
    let (headline, next) = summary.split_at(summary.find("\n  try: ").unwrap_or(summary.len()));
    writeln!(out, "{style}{headline}{style:#}{next}\n")?;
    for (level, problem) in &problems {
        let style = screen.style(*level);
        writeln!(out, "{style}!{style:#} {}", screen.wrap(problem, "  "))?;
    }
    if !problems.is_empty() {
        writeln!(out)?;
    }
    Ok(())
}

/// Calls each member by its name alone. The table has the IDs.
fn by_name(message: String, lines: &[MemberStatus]) -> String {
    let named = lines.iter().filter_map(|line| Some((super::title(line), &line.member.as_ref()?.name)));
    named.fold(message, |message, (title, name)| message.replace(&title, name))
}

fn title(level: Level) -> &'static str {
    if level >= Level::Failed {
        "Failed"
    } else if level >= Level::Degraded {
        "Degraded"
    } else if level >= Level::Warning {
        "Warning"
    } else {
        "Healthy"
    }
}

fn summary(verdict: &Verdict, lines: &[MemberStatus]) -> String {
    match (verdict.failure(), verdict.spare) {
        (Some(failure), _) => verdict::describe(failure),
        (None, Some(spare @ 1..)) if verdict.working == verdict.voters => {
            format!("all {} voters work, and writes continue if {spare} of them {}", verdict.voters, fail(spare))
        }
        (None, Some(0)) if verdict.working == lines.len() => {
            let state = if verdict.voters == 1 { "the only voter works" } else { "both voters work" };
            format!("{state}, but the cluster would not survive a failure\n  try: {}", verdict::ADD_VOTERS)
        }
        (None, _) => verdict::headline(verdict, lines),
    }
}

fn fail(count: usize) -> &'static str {
    if count == 1 { "fails" } else { "fail" }
}

impl Screen {
    pub(crate) fn of(output: &Output) -> Screen {
        Screen { width: output.width(), has_color: output.has_color() }
    }

    fn style(self, level: Level) -> Style {
        let color = if level >= Level::Failed {
            AnsiColor::Red
        } else if level >= Level::Warning {
            AnsiColor::Yellow
        } else {
            AnsiColor::Green
        };
        if self.has_color { color.on_default().bold() } else { Style::new() }
    }

    /// Escapes a message and breaks it between words. Its lines after the first are advice. The caller has
    /// already written as many columns as `indent` has.
    fn wrap(self, message: &str, indent: &str) -> String {
        let width = self.width.unwrap_or(usize::MAX);
        let fit = |(number, line): (usize, &str)| match number {
            0 => wrapped(line, width, indent.len(), indent),
            _ => wrapped_advice(line, width),
        };
        escaped(message).split('\n').enumerate().map(fit).collect::<Vec<_>>().join("\n")
    }
}
