//! The options for the links, the disks and the memory that the test bed emulates.

use crate::target::Beside;
use protocol::formats::parse_duration;
use serde::Serialize;
use std::time::Duration;

/// The options that make the position of a client matter.
pub(crate) const SLOWING: [&str; 4] = ["rtt_us", "sync_delay_us", "loss_percent", "bits_per_second"];

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, clap::Args)]
#[command(next_help_heading = "Emulated machines (need root and `scripts/setup testbed`)")]
pub(crate) struct Conditions {
    /// Round-trip time between any two nodes, such as 30ms
    #[arg(long = "rtt", value_name = "TIME", value_parser = microseconds)]
    pub(crate) rtt_us: Option<u64>,
    /// Delay of each fsync and fdatasync, such as 3ms; the data is kept in memory, unless --dir or
    /// --raftkv-memory-mib is given
    #[arg(long = "sync-delay", value_name = "TIME", value_parser = microseconds)]
    pub(crate) sync_delay_us: Option<u64>,
    /// Share of the packets between nodes that are lost, such as 0.1%
    #[arg(long = "loss", value_name = "PERCENT", value_parser = percent)]
    pub(crate) loss_percent: Option<f64>,
    /// Rate at which each node can send to all other nodes together, such as 100Mbit
    #[arg(long = "bandwidth", value_name = "RATE", value_parser = bits_per_second)]
    pub(crate) bits_per_second: Option<u64>,
    /// Memory limit of each node of raftkv; the run fails if the kernel kills a node
    #[arg(long, value_name = "MIB", value_parser = clap::value_parser!(u64).range(1..=1 << 30))]
    pub(crate) raftkv_memory_mib: Option<u64>,
}

impl Conditions {
    pub(crate) fn need_machines(self) -> bool {
        self != Conditions::default()
    }

    /// Returns whether any of the options in [`SLOWING`] is given.
    pub(crate) fn are_slowing(self) -> bool {
        Conditions { raftkv_memory_mib: None, ..self }.need_machines()
    }

    /// Returns the positions from which the closed loop is measured.
    pub(crate) fn positions(self) -> &'static [Option<Beside>] {
        if self.are_slowing() { &[Some(Beside::Leader), Some(Beside::Follower)] } else { &[None] }
    }

    /// Returns the emulated time of one round trip and one sync.
    pub(crate) fn commit_delay(self) -> Duration {
        Duration::from_micros(self.rtt_us.unwrap_or(0) + self.sync_delay_us.unwrap_or(0))
    }

    /// Returns a sentence for the report, if anything is emulated.
    pub(crate) fn describe(self) -> Option<String> {
        let parts = [
            self.rtt_us.map(|us| format!("round trip {} ms", us as f64 / 1e3)),
            self.sync_delay_us.map(|us| format!("sync delay {} ms", us as f64 / 1e3)),
            self.loss_percent.map(|percent| format!("packet loss {percent}%")),
            self.bits_per_second.map(|bits| format!("{} Mbit/s per node", bits as f64 / 1e6)),
            self.raftkv_memory_mib.map(|mib| format!("{mib} MiB per raftkv node")),
        ];
        let parts: Vec<String> = parts.into_iter().flatten().collect();
        self.need_machines().then(|| format!("Emulated: {}.", parts.join(", ")))
    }
}

fn microseconds(text: &str) -> Result<u64, &'static str> {
    let us = parse_duration(text, None).ok().and_then(|time| time.as_micros().try_into().ok());
    us.filter(|us| (1..=1_000_000).contains(us)).ok_or("expected a time from 1us to 1s, such as 30ms")
}

/// The percent sign is required, because 0.1 could also mean a tenth.
fn percent(text: &str) -> Result<f64, &'static str> {
    let number = text.strip_suffix('%').and_then(|number| number.parse().ok());
    number.filter(|it| 0.0 < *it && *it < 100.0).ok_or("expected a percentage above 0% and below 100%, such as 0.1%")
}

fn bits_per_second(text: &str) -> Result<u64, &'static str> {
    let text = text.strip_suffix("/s").unwrap_or(text).to_ascii_lowercase();
    let in_unit = |(unit, bits): (&str, f64)| Some(text.strip_suffix(unit)?.trim_end().parse::<f64>().ok()? * bits);
    let rate = [("kbit", 1e3), ("mbit", 1e6), ("gbit", 1e9)].into_iter().find_map(in_unit);
    let rate = rate.filter(|rate| (1e3..=1e10).contains(rate));
    rate.map(|rate| rate.round() as u64).ok_or("expected a rate from 1kbit to 10Gbit, such as 100Mbit")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_needs_its_unit_and_must_be_able_to_have_an_effect() {
        assert_eq!(["30ms", "0.5ms"].map(microseconds), [Ok(30_000), Ok(500)]);
        assert_eq!(percent("0.1%"), Ok(0.1));
        assert_eq!(["20Mbit", "1.5 Gbit/s"].map(bits_per_second), [Ok(20_000_000), Ok(1_500_000_000)]);
        for text in ["", "30", "0ms", "30m", "0%", "100%", "NaN%", "0Mbit", "-1Mbit", "infMbit", "20MB"] {
            assert!(microseconds(text).is_err() && percent(text).is_err() && bits_per_second(text).is_err(), "{text}");
        }
    }
}
