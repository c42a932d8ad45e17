//! The results of a benchmark.

use super::BenchArguments;
use crate::connection::globals::Format;
use crate::output::{table, write_table};
use load::{Timings, Window};
use serde_json::json;
use std::io::{self, Write};
use std::time::Duration;

/// The result of one kind of operation.
#[derive(Debug)]
pub(super) struct Report {
    pub(super) operation: String,
    pub(super) clients: u32,
    pub(super) connections: u32,
    pub(super) value_bytes: u32,
    pub(super) elapsed: Duration,
    pub(super) operations: u64,
    pub(super) errors: u64,
    pub(super) unknown: u64,
    pub(super) timings: Timings,
}

impl Report {
    /// Creates a report without errors.
    pub(super) fn new(operation: String, load: &BenchArguments, window: &Window, timings: Timings) -> Report {
        Report {
            operation,
            clients: load.clients,
            connections: load.conns,
            value_bytes: load.value,
            elapsed: window.length(),
            operations: timings.completed(),
            errors: 0,
            unknown: 0,
            timings,
        }
    }

    fn per_second(&self) -> f64 {
        self.operations as f64 / self.elapsed.as_secs_f64()
    }

    /// Returns a quantile of the latency in microseconds.
    fn quantile(&self, quantile: f64) -> f64 {
        self.timings.latency(quantile).as_nanos() as f64 / 1000.0
    }

    /// Prints the result.
    pub(super) fn print(&self, out: &mut dyn Write, format: Format) -> io::Result<()> {
        if format == Format::Json {
            let object = json!({
                "operation": self.operation,
                "clients": self.clients,
                "connections": self.connections,
                "value_bytes": self.value_bytes,
                "seconds": self.elapsed.as_secs_f64(),
                "operations": self.operations,
                "operations_per_second": self.per_second(),
                "errors": self.errors,
                "outcome_unknown": self.unknown,
                "mean_us": self.timings.mean_latency().as_nanos() as f64 / 1000.0,
                "p50_us": self.quantile(0.5),
                "p99_us": self.quantile(0.99),
                "p999_us": self.quantile(0.999),
                "max_us": self.quantile(1.0),
            });
            return writeln!(out, "{object}");
        }
        let milliseconds = |microseconds: f64| format!("{:.3} ms", microseconds / 1000.0);
        let lines = [
            ("operation", self.operation.clone()),
            ("clients", self.clients.to_string()),
            ("connections", self.connections.to_string()),
            ("value bytes", self.value_bytes.to_string()),
            ("seconds", format!("{:.2}", self.elapsed.as_secs_f64())),
            ("operations", self.operations.to_string()),
            ("operations/s", format!("{:.0}", self.per_second())),
            ("errors", format!("{} ({} of unknown outcome)", self.errors, self.unknown)),
            ("p50", milliseconds(self.quantile(0.5))),
            ("p99", milliseconds(self.quantile(0.99))),
            ("p99.9", milliseconds(self.quantile(0.999))),
            ("max", milliseconds(self.quantile(1.0))),
        ];
        if format == Format::Plain {
            return lines.iter().try_for_each(|(name, value)| writeln!(out, "{name}\t{value}"));
        }
        let mut rows = table(&[]);
        rows.add_rows(lines.map(|(name, value)| [name.to_owned(), value]));
        write_table(out, &rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_report_counts_and_ranks() {
        let window = Window::after(Duration::ZERO, Duration::from_secs(2));
        let meter = load::Meter::default();
        for microseconds in 1..=1000 {
            meter.recorder(&window).record(window.from(), window.from() + Duration::from_micros(microseconds));
        }
        let report = Report {
            operation: "put".to_owned(),
            clients: 1,
            connections: 1,
            value_bytes: 100,
            elapsed: Duration::from_secs(2),
            operations: 1000,
            errors: 3,
            unknown: 1,
            timings: meter.timings(),
        };
        let mut out = Vec::new();
        report.print(&mut out, Format::Json).unwrap();
        let object: serde_json::Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(
            (object["operations"].as_u64(), object["operations_per_second"].as_f64()),
            (Some(1000), Some(500.0))
        );
        assert_eq!((object["errors"].as_u64(), object["outcome_unknown"].as_u64()), (Some(3), Some(1)));
        let near = |name: &str, wanted: f64| {
            let found = object[name].as_f64().unwrap();
            assert!((found - wanted).abs() <= wanted / 100.0, "{name} is {found}, not about {wanted}");
        };
        near("p50_us", 500.0);
        near("p99_us", 990.0);
        near("p999_us", 999.0);
        let mut out = Vec::new();
        report.print(&mut out, Format::Table).unwrap();
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains("operations/s") && text.contains("p99.9"), "{text}");
    }
}
