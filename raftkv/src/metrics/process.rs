//! Operating system statistics about this process and its disk.

use procfs::process::Process;
use rustix::time::{ClockId, clock_gettime};
use std::fs;
use std::time::Duration;

/// The process's statistics at one moment. A field is `None` if the system does not report it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) struct ProcessFacts {
    /// The CPU time that the process's threads have used.
    pub(crate) cpu_time: Duration,
    /// Open file descriptors.
    pub(crate) open_files: Option<u64>,
    /// Resident memory, in bytes.
    pub(crate) resident_bytes: Option<u64>,
    /// Datagrams dropped because the buffers of the given UDP ports were full.
    pub(crate) dropped_datagrams: Option<u64>,
}

impl ProcessFacts {
    /// Reads the current statistics.
    pub(crate) fn read(udp_ports: &[u16]) -> ProcessFacts {
        let process = Process::myself().ok();
        // The systemd unit hides /proc/net.
        let sockets = ["/proc/self/net/udp", "/proc/self/net/udp6"].map(fs::read_to_string);
        let dropped = sockets.into_iter().filter_map(|table| Some(dropped_datagrams(&table.ok()?, udp_ports)));
        ProcessFacts {
            cpu_time: clock_gettime(ClockId::ProcessCPUTime).try_into().unwrap_or_default(),
            open_files: process.as_ref().and_then(|it| it.fd_count().ok()).map(|files| files as u64),
            resident_bytes: process.and_then(|it| it.statm().ok()).map(|pages| pages.resident * procfs::page_size()),
            dropped_datagrams: dropped.reduce(|a, b| a + b),
        }
    }
}

/// Sums the drops of `ports` in a UDP socket table. The second column is the local address, with
/// the port in hexadecimal, and the last column counts the drops. `procfs` omits that column.
fn dropped_datagrams(table: &str, ports: &[u16]) -> u64 {
    let drops = table.lines().skip(1).filter_map(|line| {
        let mut columns = line.split_whitespace();
        let (_, port) = columns.nth(1)?.rsplit_once(':')?;
        ports.contains(&u16::from_str_radix(port, 16).ok()?).then(|| columns.next_back()?.parse::<u64>().ok())?
    });
    drops.sum()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drops_of_these_ports_are_added_up() {
        let table = "  sl  local_address rem_address   st drops\n \
                     1: 0100007F:1CFC 00000000:0000 07 00000000:00000000 3\n \
                     2: 0100007F:1CFD 00000000:0000 07 00000000:00000000 4\n \
                     3: 0100007F:0035 00000000:0000 07 00000000:00000000 50\n";
        assert_eq!(dropped_datagrams(table, &[7420, 7421]), 7);
    }

    #[test]
    fn this_process_has_files_memory_and_time() {
        let facts = ProcessFacts::read(&[]);
        assert!(facts.open_files > Some(0) && facts.resident_bytes > Some(1 << 20), "{facts:?}");
        assert!(facts.cpu_time > Duration::ZERO, "{facts:?}");
        assert_eq!(facts.dropped_datagrams, Some(0));
    }
}
