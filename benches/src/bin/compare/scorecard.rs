//! The ratios between raftkv's results and their baselines, as a table and as a plot.

use crate::conditions::Conditions;
use crate::report::{grouped, table};
use crate::results::{Cell, Results, Store};
use crate::statistics::{Ratio, median};
use crate::target::Beside;
use crate::workload::Operation::{Get, Put};
use serde::Serialize;
use std::fmt::Write;

const ETCD: &str = "etcd";

/// The `goal` field of a score in the JSON results. The table and the plot use only its direction:
/// whether a higher or a lower ratio is better.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Goal {
    AtLeast(f64),
    AtMost(f64),
}

/// A result of raftkv and its baseline, from one round of a scenario.
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Score {
    pub(crate) name: String,
    pub(crate) against: &'static str,
    pub(crate) goal: Goal,
    pub(crate) ours: f64,
    pub(crate) theirs: f64,
}

impl Score {
    pub(crate) fn new(name: &str, goal: Goal, ours: f64, theirs: f64) -> Score {
        Score { name: name.to_owned(), against: ETCD, goal, ours, theirs }
    }

    /// Names a baseline other than etcd.
    pub(crate) fn against(self, against: &'static str) -> Score {
        Score { against, ..self }
    }
}

/// Whether a higher or a lower value is better.
#[derive(Debug, Clone, Copy)]
enum Better {
    Higher,
    Lower,
}

/// A result of raftkv and its baseline, from a scenario or from the closed loop.
#[derive(Debug, Clone)]
struct Comparison {
    name: String,
    against: &'static str,
    better: Better,
    ours: f64,
    theirs: f64,
}

impl Comparison {
    fn of(score: &Score) -> Comparison {
        let better = match score.goal {
            Goal::AtLeast(_) => Better::Higher,
            Goal::AtMost(_) => Better::Lower,
        };
        Comparison { name: score.name.clone(), against: score.against, better, ours: score.ours, theirs: score.theirs }
    }

    /// Returns how many times better raftkv is at this ratio.
    fn lead(&self, ratio: f64) -> f64 {
        match self.better {
            Better::Higher => ratio,
            Better::Lower => 1.0 / ratio,
        }
    }
}

/// The medians of all rounds, with their ratios.
pub(crate) struct Scorecard(Vec<(Comparison, Ratio)>);

impl Scorecard {
    pub(crate) fn of(results: &Results) -> Scorecard {
        let positions = results.settings.conditions.positions().iter();
        let closed_loop = positions.flat_map(|beside| Scorecard::closed_loop(results, *beside));
        Scorecard::over_rounds(closed_loop.chain(results.scores.iter().map(Comparison::of)).collect())
    }

    fn closed_loop(results: &Results, beside: Option<Beside>) -> Vec<Comparison> {
        let mut scores = Vec::new();
        let mut add = |name: String, store: Store, (operation, clients), better: Better, figure: fn(&Cell) -> f64| {
            let row = (operation, clients, beside);
            let [ours, theirs] = [store, Store::Etcd].map(|store| results.over_rounds(store, row, figure));
            for (ours, theirs) in ours.into_iter().zip(theirs) {
                scores.push(Comparison { name: name.clone(), against: ETCD, better, ours, theirs });
            }
        };
        let who = |clients| {
            let noun = if clients == 1 { "client" } else { "clients" };
            format!("{} {noun}{}", grouped(clients as f64), Beside::suffix(beside))
        };
        let rate = |cell: &Cell| cell.operations_per_second;
        for row @ (operation, clients) in [(Put, 1), (Put, 64), (Put, 1000), (Get, 64), (Get, 1000)] {
            add(format!("{operation}s/s, {}", who(clients)), Store::Raftkv, row, Better::Higher, rate);
        }
        for clients in [64, 1000] {
            let name = format!("p99 of puts, {}, ms", who(clients));
            add(name, Store::Raftkv, (Put, clients), Better::Lower, |cell| cell.p99_us as f64 / 1e3);
        }
        for operation in [Put, Get] {
            for clients in [1, 1000] {
                let name = format!("gRPC {operation}s/s, {}", who(clients));
                add(name, Store::RaftkvEtcd, (operation, clients), Better::Higher, rate);
            }
            let name = format!("CPU per gRPC {operation}, {}, µs", who(1000));
            add(name, Store::RaftkvEtcd, (operation, 1000), Better::Lower, |cell| cell.store_cpu_us_per_operation);
        }
        scores
    }

    fn over_rounds(mut scores: Vec<Comparison>) -> Scorecard {
        let next = || {
            let first = scores.first()?.clone();
            let (ours, theirs): (Vec<_>, Vec<_>) =
                scores.extract_if(.., |it| it.name == first.name).map(|it| (it.ours, it.theirs)).unzip();
            let ratio = Ratio::pair_by_pair(&ours, &theirs)?;
            Some((Comparison { ours: median(ours)?, theirs: median(theirs)?, ..first }, ratio))
        };
        Scorecard(std::iter::from_fn(next).collect())
    }

    pub(crate) fn markdown(&self) -> String {
        if self.0.is_empty() {
            return String::new();
        }
        let figure = |value: f64| if value < 100.0 { format!("{value:.1}") } else { grouped(value) };
        let rows = self.0.iter().map(|(score, Ratio { median, lowest, highest })| {
            let (theirs, ratio) = (
                format!("{}: {}", score.against, figure(score.theirs)),
                format!("{median:.2} ({lowest:.2}–{highest:.2})"),
            );
            vec![score.name.clone(), figure(score.ours), theirs, ratio]
        });
        let table = table(&["", "raftkv", "compared with", "ratio (lowest–highest)"].map(str::to_owned), rows);
        let lost = self.against_etcd().filter(|(score, ratio)| score.lead(ratio.median) < 1.0);
        let lost: Vec<&str> = lost.map(|(score, _)| &*score.name).collect();
        match (self.against_etcd().count(), lost.len()) {
            (0, _) => format!("\n{table}"),
            (_, 0) => format!("\n{table}\netcd wins none of these.\n"),
            _ => format!("\n{table}\netcd wins: {}.\n", lost.join("; ")),
        }
    }

    /// Returns a bar chart with a logarithmic axis. Each bar starts at etcd's result.
    pub(crate) fn svg(&self, conditions: Conditions) -> String {
        const ROW: usize = 26;
        const TOP: usize = 44;
        /// A ratio has no unit, so the labels omit these.
        const UNITS: [&str; 3] = [", ms", ", µs", ", MiB"];
        let x = |lead: f64| (440.0 + 70.0 * lead.log2().clamp(-2.0, 4.0)).round();
        let (even, bottom) = (x(1.0), TOP + ROW * self.against_etcd().count());
        let mut svg = format!(
            "<svg xmlns='http://www.w3.org/2000/svg' width='800' height='{0}' viewBox='0 0 800 {0}' font-family='sans-serif' font-size='13'>\n\
             <rect width='100%' height='100%' fill='white'/>\n\
             <text x='12' y='24' font-weight='bold'>How many times better than etcd (line: range of the rounds)</text>\n",
            bottom + 32
        );
        if let Some(sentence) = conditions.describe() {
            let _ = writeln!(svg, "<text x='12' y='39' font-size='11'>{sentence}</text>");
        }
        for lead in [0.25, 0.5, 1.0, 2.0, 4.0, 8.0, 16.0] {
            let (x, y) = (x(lead), bottom + 18);
            let _ = writeln!(
                svg,
                "<path d='M{x} {TOP}V{bottom}' stroke='#ddd'/><text x='{x}' y='{y}' text-anchor='middle'>{lead}×</text>"
            );
        }
        for ((score, ratio), y) in self.against_etcd().zip((TOP + ROW / 2..).step_by(ROW)) {
            let name = UNITS.iter().find_map(|unit| score.name.strip_suffix(unit)).unwrap_or(&score.name);
            let lead = score.lead(ratio.median);
            let [end, from, to] = [lead, score.lead(ratio.lowest), score.lead(ratio.highest)].map(x);
            let color = if lead < 1.0 { "#e69f00" } else { "#56b4e9" };
            let _ = writeln!(
                svg,
                "<text x='12' y='{y}' dy='4'>{name}</text><path d='M{even} {y}H{end}' stroke='{color}' stroke-width='16'/>\
                 <path d='M{from} {y}H{to}' stroke='black'/>\
                 <text x='788' y='{y}' dy='4' text-anchor='end'>{lead:.1}×</text>"
            );
        }
        svg + "</svg>\n"
    }

    fn against_etcd(&self) -> impl Iterator<Item = &(Comparison, Ratio)> {
        self.0.iter().filter(|(score, _)| score.against == ETCD)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_high_ratio_wins_for_a_rate_and_loses_for_a_time() {
        let round = |ours| {
            [Score::new("rate", Goal::AtLeast(2.0), ours, 1.0), Score::new("time", Goal::AtMost(0.5), ours, 1.0)]
        };
        let card = Scorecard::over_rounds([9.0, 1.0, 2.0].map(round).concat().iter().map(Comparison::of).collect());
        let text = card.markdown();
        assert!(text.contains("| rate | 2.0 | etcd: 1.0 | 2.00 (1.00–9.00) |\n"), "{text}");
        assert!(text.ends_with("| time | 2.0 | etcd: 1.0 | 2.00 (1.00–9.00) |\n\netcd wins: time.\n"), "{text}");
        let svg = card.svg(Conditions { rtt_us: Some(2500), ..Conditions::default() });
        assert!(svg.contains(">Emulated: round trip 2.5 ms.<"), "{svg}");
        assert!(svg.contains("'end'>2.0×") && svg.contains("'end'>0.5×"));
    }
}
