//! Formats the trials as Markdown.

use super::trial::{Disturbed, Harm, Trial, VictimReport};
use crate::report::{grouped, table};
use crate::statistics::median;
use std::collections::BTreeMap;

const COLUMNS: [&str; 9] =
    ["neighbour", "store", "quiet p99 ms", "p99 ms", "ratio", "p50 ms", "failures", "peak MiB", "neighbour's rate"];

/// Returns a table with one row for each neighbour and store, or nothing if there are no trials.
pub(crate) fn markdown(trials: &[Trial]) -> String {
    if trials.is_empty() {
        return String::new();
    }
    let mut remaining: Vec<&Trial> = trials.iter().collect();
    let rows = std::iter::from_fn(|| {
        let first = *remaining.first()?;
        let same_row = |trial: &mut &Trial| trial.neighbour == first.neighbour && trial.store == first.store;
        Some(row(&remaining.extract_if(.., same_row).collect::<Vec<_>>()))
    });
    let table = table(&COLUMNS.map(str::to_owned), rows);
    format!("\nA well-behaved client next to each neighbour. Failures are summed over all rounds.\n\n{table}")
}

/// Returns the row of one trial, followed by the first error of each kind.
pub(crate) fn progress(trial: &Trial) -> String {
    let mut lines = vec![format!("  | {} |\n", row(&[trial]).join(" | "))];
    if let Some(Disturbed { victim, neighbour }) = &trial.disturbed {
        let of_victim = victim.failures.iter().map(|(harm, failures)| (noun(*harm), failures));
        let firsts = of_victim.chain([("error of the neighbour", &neighbour.errors)]);
        lines.extend(firsts.filter_map(|(noun, it)| Some(format!("    first {noun}: {}\n", it.first.as_ref()?))));
    }
    lines.concat()
}

/// Returns the fields for the rounds of one neighbour on one store.
fn row(rounds: &[&Trial]) -> Vec<String> {
    let Trial { neighbour, store, .. } = rounds[0];
    let disturbed = |figure: fn(&VictimReport, &Disturbed) -> f64| {
        median(rounds.iter().filter_map(|trial| Some(figure(&trial.quiet, trial.disturbed.as_ref()?))))
    };
    let rate = disturbed(|_, it| it.neighbour.operations as f64 / it.neighbour.seconds);
    let total = disturbed(|_, it| it.neighbour.operations as f64);
    let errors = disturbed(|_, it| it.neighbour.errors.count as f64);
    vec![
        neighbour.name(),
        store.name().to_owned(),
        figure(median(rounds.iter().map(|trial| trial.quiet.p99_ms))),
        figure(disturbed(|_, it| it.victim.p99_ms)),
        figure(disturbed(|quiet, it| it.victim.p99_ms / quiet.p99_ms)),
        figure(disturbed(|_, it| it.victim.p50_ms)),
        failures(rounds),
        whole(median(rounds.iter().filter_map(|trial| trial.peak_mib))),
        format!("{} {}/s ({} in all; errors: {})", figure(rate), neighbour.unit(), whole(total), whole(errors)),
    ]
}

/// Describes the failures of all rounds, because a median would hide a failure in a single round.
fn failures(rounds: &[&Trial]) -> String {
    let mut words = Vec::new();
    words.extend(counted(rounds.iter().map(|trial| trial.dead_nodes as u64).sum(), "dead node"));
    words.extend(harms(rounds.iter().filter_map(|trial| Some(&trial.disturbed.as_ref()?.victim))));
    words.extend(harms(rounds.iter().map(|trial| &trial.quiet)).into_iter().map(|harm| harm + " on the quiet cluster"));
    let errors = rounds.iter().filter_map(|trial| trial.error.as_ref());
    words.extend(errors.map(|error| format!("not measured: {}", error.replace(['|', '\n'], " "))));
    if words.is_empty() { "none".to_owned() } else { words.join(", ") }
}

fn harms<'a>(reports: impl Iterator<Item = &'a VictimReport>) -> Vec<String> {
    let mut sums = BTreeMap::<Harm, u64>::new();
    for (harm, failures) in reports.flat_map(|report| &report.failures) {
        *sums.entry(*harm).or_default() += failures.count;
    }
    sums.into_iter().filter_map(|(harm, count)| counted(count, noun(harm))).collect()
}

fn noun(harm: Harm) -> &'static str {
    match harm {
        Harm::Request => "failed request",
        Harm::LostLock => "lost lock",
        Harm::LostEvent => "lost event",
        Harm::Probe => "failed probe",
        Harm::NewConnection => "failed new connection",
        Harm::NewWatch => "failed new watch",
        Harm::NewLock => "failed new lock",
    }
}

fn counted(count: u64, noun: &str) -> Option<String> {
    let ending = match count {
        0 => return None,
        1 => "",
        _ if noun.ends_with("ch") => "es",
        _ => "s",
    };
    Some(format!("{} {noun}{ending}", grouped(count as f64)))
}

fn figure(value: Option<f64>) -> String {
    value.filter(|value| *value < 100.0).map_or_else(|| whole(value), |value| format!("{value:.1}"))
}

fn whole(value: Option<f64>) -> String {
    value.map_or_else(|| "–".to_owned(), grouped)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::measurement::Failures;
    use crate::neighbours::Neighbour;
    use crate::neighbours::trial::NeighbourReport;
    use crate::results::Store;

    fn trial(p99_ms: f64, failed_watches: u64) -> Trial {
        let report = |p99_ms, count| VictimReport {
            p50_ms: 1.0,
            p99_ms,
            failures: [(Harm::NewWatch, Failures { count, first: None })].into(),
        };
        let neighbour = NeighbourReport { operations: 3000, seconds: 2.0, errors: Failures::default() };
        Trial {
            neighbour: Neighbour::WatchLeak,
            store: Store::Raftkv,
            quiet: report(2.0, 0),
            disturbed: Some(Disturbed { victim: report(p99_ms, failed_watches), neighbour }),
            error: None,
            dead_nodes: 0,
            peak_mib: Some(90.0),
        }
    }

    #[test]
    fn figures_are_medians_and_failures_are_sums() {
        let text = markdown(&[trial(4.0, 0), trial(900.0, 2), trial(6.0, 0)]);
        let row = "| watch-leak | raftkv | 2.0 | 6.0 | 3.0 | 1.0 | 2 failed new watches | 90 | 1,500 watches/s (3,000 in all; errors: 0) |\n";
        assert!(text.ends_with(row), "{text}");
    }

    #[test]
    fn a_trial_without_a_measurement_has_a_row() {
        let text =
            markdown(&[Trial { disturbed: None, error: Some("no leader".to_owned()), dead_nodes: 2, ..trial(4.0, 0) }]);
        assert!(text.contains("| 2.0 | – | – | – | 2 dead nodes, not measured: no leader | 90 |"), "{text}");
    }
}
