//! Combines and formats the reports that show who causes the load of a cluster, and where its data is.

use crate::formats::key_field;
use crate::proto::operations::{CallerLoad, Folder, Load, PrefixLoad};
use bytes::Bytes;
use serde_json::{Value, json};
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// The most callers that a report lists for each of its figures, and the most prefixes.
const LISTED_MAX: usize = 100;

impl Load {
    /// Adds up the reports of several nodes, and puts the busiest callers and prefixes first.
    #[must_use]
    pub fn combine(reports: impl IntoIterator<Item = Load>) -> Load {
        let mut callers: BTreeMap<(String, String), CallerLoad> = BTreeMap::new();
        let mut prefixes: BTreeMap<Bytes, PrefixLoad> = BTreeMap::new();
        for report in reports {
            for caller in report.callers {
                let sum = callers.entry((caller.name.clone(), caller.address.clone())).or_default();
                *sum = caller.plus(sum);
            }
            for prefix in report.prefixes {
                let sum = prefixes.entry(prefix.prefix.clone()).or_default();
                *sum = PrefixLoad {
                    reads: sum.reads + prefix.reads,
                    writes: sum.writes + prefix.writes,
                    bytes: sum.bytes + prefix.bytes,
                    ..prefix
                };
            }
        }
        let mut prefixes: Vec<PrefixLoad> = prefixes.into_values().collect();
        prefixes.sort_by_key(|it| Reverse((it.reads + it.writes, it.bytes)));
        prefixes.truncate(LISTED_MAX);
        Load { callers: most_notable(callers.into_values().collect()), prefixes }
    }

    /// Returns the report as the CLI and the HTTP API show it.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let caller = |it: &CallerLoad| {
            json!({
                "name": Some(&it.name).filter(|name| !name.is_empty()),
                "address": Some(&it.address).filter(|address| !address.is_empty()),
                "requests_per_second": it.requests,
                "bytes_in_per_second": it.bytes_in,
                "bytes_out_per_second": it.bytes_out,
                "refusals_per_second": it.refusals,
                "connections": it.connections,
                "watches": it.watches,
                "leases": it.leases,
            })
        };
        let prefix = |it: &PrefixLoad| {
            let (name, text) = prefix_field(&it.prefix);
            json!({ name: text, "reads_per_second": it.reads, "writes_per_second": it.writes, "bytes_per_second": it.bytes })
        };
        json!({
            "callers": self.callers.iter().map(caller).collect::<Value>(),
            "prefixes": self.prefixes.iter().map(prefix).collect::<Value>(),
        })
    }
}

impl CallerLoad {
    /// Returns the figures, in the order in which callers are sorted.
    #[must_use]
    pub fn figures(&self) -> [u64; 7] {
        [self.requests, self.bytes_in, self.bytes_out, self.refusals, self.connections, self.watches, self.leases]
    }

    fn plus(self, other: &CallerLoad) -> CallerLoad {
        CallerLoad {
            requests: self.requests + other.requests,
            bytes_in: self.bytes_in + other.bytes_in,
            bytes_out: self.bytes_out + other.bytes_out,
            refusals: self.refusals + other.refusals,
            connections: self.connections + other.connections,
            watches: self.watches + other.watches,
            // Every node knows all leases.
            leases: self.leases.max(other.leases),
            ..self
        }
    }
}

/// Keeps the callers that lead in any figure, because a program with a leak may send no requests.
fn most_notable(mut callers: Vec<CallerLoad>) -> Vec<CallerLoad> {
    let mut kept = Vec::new();
    for figure in 0..CallerLoad::default().figures().len() {
        callers.sort_by_key(|caller| Reverse(caller.figures()[figure]));
        let count = callers.iter().take(LISTED_MAX).take_while(|caller| caller.figures()[figure] > 0).count();
        kept.extend(callers.drain(..count));
    }
    kept.sort_by_key(|caller| Reverse(caller.figures()));
    kept
}

impl Folder {
    /// Adds up the parts of each folder, and puts the largest folders first.
    #[must_use]
    pub fn combine(parts: impl IntoIterator<Item = Folder>) -> Vec<Folder> {
        let mut sums: BTreeMap<Bytes, Folder> = BTreeMap::new();
        for part in parts {
            sums.entry(part.prefix.clone()).and_modify(|sum| sum.add(&part)).or_insert(part);
        }
        let mut folders: Vec<Folder> = sums.into_values().collect();
        folders.sort_by_key(|folder| Reverse(folder.bytes));
        folders
    }

    /// Adds the keys and the bytes of another folder.
    pub fn add(&mut self, other: &Folder) {
        self.keys += other.keys;
        self.bytes += other.bytes;
    }

    /// Returns the folder as the CLI and the HTTP API show it.
    #[must_use]
    pub fn to_json(&self) -> Value {
        let (name, text) = prefix_field(&self.prefix);
        json!({ name: text, "keys": self.keys, "bytes": self.bytes })
    }
}

/// Returns the name and the text of a JSON field for a prefix, which need not be UTF-8.
#[must_use]
pub fn prefix_field(prefix: &[u8]) -> (&'static str, String) {
    let (name, text) = key_field(prefix);
    (if name == "key" { "prefix" } else { "prefix_base64" }, text)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn caller(name: &str, requests: u64, leases: u64) -> CallerLoad {
        CallerLoad { name: name.to_owned(), requests, leases, ..CallerLoad::default() }
    }

    #[test]
    fn requests_add_up_across_nodes_and_leases_do_not() {
        let node = Load { callers: vec![caller("ann", 1, 5), caller("bob", 2, 0)], prefixes: Vec::new() };
        assert_eq!(Load::combine([node.clone(), node]).callers, [caller("bob", 4, 0), caller("ann", 2, 5)]);
    }

    #[test]
    fn an_idle_holder_stays_listed_among_many_busy_callers() {
        let busy = (1..1000).map(|number| caller(&number.to_string(), number, 0));
        let callers = busy.chain([caller("leak", 0, 9)]).collect();
        let listed = Load::combine([Load { callers, prefixes: Vec::new() }]).callers;
        assert_eq!((listed.len(), listed[0].requests, &*listed[LISTED_MAX].name), (LISTED_MAX + 1, 999, "leak"));
    }
}
