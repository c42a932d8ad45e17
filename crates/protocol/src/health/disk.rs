//! The problems of a node's disk and files, apart from a lack of space.

use super::Kind;
use super::member::{Finding, WAIT_MS_MAX, finding};
use crate::proto::operations::Report;

/// A disk is slow if each of its latest writes, or each of its latest reads, has taken this long.
const ACCESS_US_SLOW: u64 = 250_000;
/// A step of a flush writes some megabytes.
const FLUSH_MS_SLOW: u64 = 10_000;
const CHECK_DISK: &str =
    "check its disk and the kernel's log; if the disk has failed, stop the node and replace the disk";

/// Finds the reason why a node cannot acknowledge a write.
pub(super) fn write_fault(report: &Report) -> Option<Finding> {
    if report.disk_wait_ms > WAIT_MS_MAX {
        let message = format!("a write to its disk has not finished for {} s", report.disk_wait_ms / 1000);
        return Some(finding(Kind::DiskHangs, message, CHECK_DISK));
    }
    Some(finding(Kind::DiskFails, format!("it cannot write to its disk: {}", report.disk_error.as_ref()?), CHECK_DISK))
}

/// Finds the reason why a node does not serve its clients, although it may still acknowledge writes.
pub(super) fn read_fault(report: &Report) -> Option<Finding> {
    if report.read_wait_ms > WAIT_MS_MAX {
        let message = format!("a read from its disk has not finished for {} s", report.read_wait_ms / 1000);
        return Some(finding(Kind::Unfit, message, CHECK_DISK));
    }
    let cause = if report.damage.is_some() || report.read_error.is_some() {
        "cannot read all of its data"
    } else {
        "has stopped applying entries or serving reads"
    };
    report
        .is_unfit
        .then(|| finding(Kind::Unfit, format!("it {cause}, so it sends its clients to other nodes"), CHECK_DISK))
}

pub(super) fn warnings(report: &Report) -> Vec<Finding> {
    let mut found = Vec::new();
    if let Some(damage) = &report.damage {
        let next = "do not stop it: it stops for a repair once the other voters can spare it; if there are none, save the keys with raftkv-cli export; see \"A running node finds damage\" in docs/operations/troubleshooting.md";
        found.push(finding(Kind::Damaged, format!("its state is damaged: {damage}"), next));
    } else if let Some(error) = &report.read_error {
        found.push(finding(Kind::Damaged, format!("it cannot read from its disk: {error}"), CHECK_DISK));
    }
    if let Some(file) = &report.unusable_file {
        found.push(finding(
            Kind::FileUnusable,
            format!("its next start may fail: {file}"),
            "put the file back before the node restarts",
        ));
    }
    if let Some(free) = report.free_inodes {
        found.push(finding(
            Kind::InodesLow,
            format!("its file system can hold only {free} more files"),
            "delete the files of other programs; df -i shows the free inodes",
        ));
    }
    let next = "check its disk and the programs that share it; see \"Writes are slow or elections are frequent\" in docs/operations/troubleshooting.md";
    if report.disk_wait_ms > WAIT_MS_MAX {
        return found;
    }
    let mut accesses = [("writes", report.sync_us), ("reads", report.read_us)].into_iter();
    if let Some((kind, time_us)) = accesses.find(|(_, time_us)| *time_us >= ACCESS_US_SLOW) {
        let message = format!(
            "its disk is slow: each of its latest {kind} took at least {} ms, and its clients wait for them",
            time_us / 1000
        );
        found.push(finding(Kind::DiskSlow, message, next));
    } else if report.flush_wait_ms >= FLUSH_MS_SLOW {
        let message = format!("its disk is slow: a flush has not finished for {} s", report.flush_wait_ms / 1000);
        found.push(finding(Kind::DiskSlow, message, next));
    }
    found
}
