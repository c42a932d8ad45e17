//! Compares the keys in etcd with the keys in this cluster, one by one.

use super::pairs::Pairs;
use super::{Etcd, format_count};
use crate::connection::globals::Format;
use crate::failure::{Code, Failure};
use crate::output::{Output, print_stderr, printable};
use client::{Client, Delete, Range, Scan};
use protocol::access::records::KEYS_OF_FORMAT_8;
use serde_json::{Value, json};
use std::cmp::Ordering;

/// The maximum number of keys that the report lists.
const LISTED_KEYS_MAX: usize = 10;
/// The maximum display width of a key.
const COLUMNS_MAX: usize = 100;

/// The number of keys with each kind of difference, and the first few of those keys.
#[derive(Debug, Default)]
pub(crate) struct Differences {
    only_in_etcd: u64,
    only_here: u64,
    different: u64,
    pruned: u64,
    named: Vec<String>,
}

/// Compares the keys of a range. With `prune`, deletes the keys that exist only in this cluster.
/// The error names the side that cannot be read.
pub(super) async fn compare(
    client: &Client,
    etcd: &Etcd,
    range: &Range,
    revision: Option<i64>,
    prune: bool,
) -> Result<Differences, Failure> {
    let reserves_own_keys = client.reserves_own_keys().await?;
    let read_failure = |status| etcd.failure(&status);
    let mut theirs = Pairs::open(etcd, range, revision).await.map_err(read_failure)?;
    let mut ours = client.scan(Scan::new(range.clone())).await?;
    let mut differences = Differences::default();
    let mut their = theirs.next().await.map_err(read_failure)?;
    let mut our = ours.next().await?;
    loop {
        let order = match (&their, &our) {
            (None, None) => return Ok(differences),
            (Some(_), None) => Ordering::Less,
            (None, Some(_)) => Ordering::Greater,
            (Some(their), Some(our)) => their.key.cmp(&our.key),
        };
        match (order, &their, &our) {
            (Ordering::Less, Some(their), _) => {
                differences.only_in_etcd += 1;
                differences.name("only in etcd", &their.key);
            }
            (Ordering::Greater, _, Some(our))
                if reserves_own_keys && our.key.starts_with(KEYS_OF_FORMAT_8.as_bytes()) => {}
            (Ordering::Greater, _, Some(our)) if prune => {
                client.delete(Delete::key(our.key.clone())).await?;
                differences.pruned += 1;
            }
            (Ordering::Greater, _, Some(our)) => {
                differences.only_here += 1;
                differences.name("only here", &our.key);
            }
            (_, Some(their), Some(our))
                if their.value != our.value || their.lease != our.lease.map_or(0, u64::cast_signed) =>
            {
                differences.different += 1;
                differences.name("different", &our.key);
            }
            _ => {}
        }
        if order != Ordering::Greater {
            their = theirs.next().await.map_err(read_failure)?;
        }
        if order != Ordering::Less {
            our = ours.next().await?;
        }
    }
}

impl Differences {
    fn name(&mut self, kind: &str, key: &[u8]) {
        if self.named.len() < LISTED_KEYS_MAX {
            self.named.push(format!("  {kind}: {}", printable(key, COLUMNS_MAX)));
        }
    }
}

/// The result of a copy.
pub(crate) struct Report {
    pub(super) keys: u64,
    pub(super) leases: u64,
    /// For an import, the etcd revision up to which changes were copied. For an export, the
    /// revision of this cluster that was copied.
    pub(super) revision: u64,
    pub(super) differences: Differences,
}

impl Report {
    /// Prints the report. `is_in_etcd` is true if etcd is the destination of the copy. Keys that
    /// exist only in the destination are not an error.
    pub(crate) fn print(self, format: Option<Format>, is_in_etcd: bool) -> Result<(), Failure> {
        let Report { keys, leases, revision, differences } = self;
        let Differences { only_in_etcd, only_here, different, pruned, named } = differences;
        let object: Value = json!({
            "keys": keys, "leases": leases, "revision": revision,
            "only_in_etcd": only_in_etcd, "only_here": only_here, "different": different, "pruned": pruned,
        });
        let mut output = Output::standard();
        output.write(|out| match format {
            Some(Format::Json) => writeln!(out, "{object}"),
            Some(Format::Plain) => writeln!(out, "{keys}"),
            Some(Format::Table) | None => {
                let (keys, leases) = (format_count(keys, "key"), format_count(leases, "lease"));
                writeln!(out, "{keys} and {leases} copied, up to revision {revision}")
            }
        })?;
        output.finish()?;
        if pruned > 0 {
            print_stderr(&format!("{} deleted from this cluster (not present in etcd)", format_count(pruned, "key")));
        }
        if only_in_etcd + only_here + different == 0 {
            print_stderr("etcd and this cluster hold the same data, apart from revisions and versions");
            return Ok(());
        }
        let missing = if is_in_etcd { only_here } else { only_in_etcd };
        print_stderr(&format!("keys only in etcd: {only_in_etcd}, only here: {only_here}, different: {different}"));
        named.iter().for_each(|line| print_stderr(line));
        if !is_in_etcd && only_here > 0 {
            print_stderr(
                "if the keys that exist only here were deleted from etcd after an earlier copy, rerun with --prune to delete them from this cluster",
            );
        }
        if missing + different == 0 {
            return Ok(());
        }
        let place = if is_in_etcd { "etcd" } else { "this cluster" };
        let keys = format_count(missing + different, "key");
        let cause = format!("the comparison found {keys} missing or different in {place}");
        Err(Failure::new(Code::Other, cause).with_next("stop the programs that write to either side, then retry"))
    }
}
