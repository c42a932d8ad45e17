//! Counts of the work that a store's processes do. Rates and CPU times vary with the machine's speed,
//! but these counts hardly do, as long as the requests arrive at a fixed rate.

use crate::memory::status_number;
use anyhow::Context;
use elf::ElfStream;
use elf::endian::AnyEndian;
use perf_event::events::{Software, Tracepoint};
use perf_event::{Builder, Counter};
use std::collections::HashMap;
use std::ffi::{CStr, CString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The functions through which raftkv's Rust code and etcd allocate memory.
const ALLOCATORS: [&str; 7] = [
    "mi_wmalloc_small",
    "mi_wzalloc_small",
    "mi_malloc",
    "mi_zalloc",
    "mi_malloc_aligned",
    "mi_zalloc_aligned",
    "runtime.mallocgc",
];
const SYSTEM_CALL_ID: &str = "/sys/kernel/tracing/events/raw_syscalls/sys_enter/id";
const UPROBE_TYPE: &str = "/sys/bus/event_source/devices/uprobe/type";

/// The counters that the kernel always keeps, at one point in time.
pub(crate) struct Counts {
    /// By thread ID, because the kernel has no total for a running process.
    context_switches: HashMap<u32, u64>,
    written_bytes: u64,
}

impl Counts {
    pub(crate) fn read(processes: &[u32]) -> anyhow::Result<Counts> {
        let switches = |thread| {
            let count = |field| status_number(thread, field).ok();
            // The thread may have exited in the meantime.
            Some((thread, count("voluntary_ctxt_switches:")? + count("nonvoluntary_ctxt_switches:")?))
        };
        let context_switches = threads(processes)?.into_iter().filter_map(switches).collect();
        let written_bytes = processes.iter().map(|process| written_bytes(*process)).sum::<anyhow::Result<_>>()?;
        Ok(Counts { context_switches, written_bytes })
    }

    /// Omits the threads that have exited since `earlier`, which were idle.
    pub(crate) fn context_switches_since(&self, earlier: &Counts) -> u64 {
        let since =
            |(thread, now): (&u32, &u64)| now.saturating_sub(*earlier.context_switches.get(thread).unwrap_or(&0));
        self.context_switches.iter().map(since).sum()
    }

    /// The bytes that were written to disk. The kernel counts whole pages.
    pub(crate) fn written_bytes_since(&self, earlier: &Counts) -> u64 {
        self.written_bytes - earlier.written_bytes
    }
}

/// What a [`Tracer`] counts.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Traced {
    SystemCalls,
    /// Counting these slows a store down so much that it batches more, so nothing else is counted meanwhile.
    Allocations,
}

/// Counts events in the threads of a store. This needs root.
pub(crate) struct Tracer(Vec<Counter>);

impl Tracer {
    /// Starts to count in processes that run the same program.
    pub(crate) fn attach(processes: &[u32], traced: Traced) -> anyhow::Result<Tracer> {
        let program = fs::read_link(format!("/proc/{}/exe", processes[0]))?;
        let path = CString::new(program.as_os_str().as_bytes())?;
        let events = match traced {
            Traced::SystemCalls => vec![Builder::new(Tracepoint::with_id(read_id(SYSTEM_CALL_ID)?.into()))],
            Traced::Allocations => {
                let offsets =
                    allocator_offsets(&program).with_context(|| format!("cannot read {}", program.display()))?;
                let uprobe_type = read_id(UPROBE_TYPE)?;
                offsets.into_iter().map(|offset| uprobe(uprobe_type, &path, offset)).collect()
            }
        };
        let mut counters = Vec::new();
        for mut event in events {
            for thread in threads(processes)? {
                let counter = event.observe_pid(thread.try_into()?).include_kernel().enabled(true).build();
                counters.push(counter.context("cannot trace the store")?);
            }
        }
        Ok(Tracer(counters))
    }

    /// Returns the number of events so far.
    pub(crate) fn read(&mut self) -> anyhow::Result<u64> {
        Ok(self.0.iter_mut().map(Counter::read).sum::<Result<u64, _>>()?)
    }
}

fn read_id(path: &str) -> anyhow::Result<u32> {
    Ok(fs::read_to_string(path).with_context(|| format!("cannot read {path}"))?.trim().parse()?)
}

/// Describes an event for the execution of one instruction. The library has a type for this, but does
/// not accept it as an event.
fn uprobe(event_type: u32, program: &CStr, offset: u64) -> Builder<'_> {
    let mut builder = Builder::new(Software::DUMMY);
    let attributes = builder.attrs_mut();
    (attributes.type_, attributes.config) = (event_type, 0);
    attributes.uprobe_path = program.as_ptr().expose_provenance() as u64;
    attributes.probe_offset = offset;
    builder
}

fn threads(processes: &[u32]) -> anyhow::Result<Vec<u32>> {
    let mut threads = Vec::new();
    for process in processes {
        for entry in fs::read_dir(format!("/proc/{process}/task")).context("a node has exited")? {
            threads.push(entry?.file_name().to_string_lossy().parse()?);
        }
    }
    Ok(threads)
}

fn written_bytes(process: u32) -> anyhow::Result<u64> {
    let text = fs::read_to_string(format!("/proc/{process}/io")).context("a node has exited")?;
    let bytes = text.lines().find_map(|line| line.strip_prefix("write_bytes: ")?.parse().ok());
    bytes.context("the kernel does not report write_bytes")
}

/// Returns the positions of the allocator's functions in the program's file.
fn allocator_offsets(program: &Path) -> anyhow::Result<Vec<u64>> {
    let mut file = ElfStream::<AnyEndian, _>::open_stream(fs::File::open(program)?)?;
    let segments = file.segments().clone();
    let (symbols, names) = file.symbol_table()?.context("the program has no symbols")?;
    let is_allocator = |name: u32| names.get(name as usize).is_ok_and(|name| ALLOCATORS.contains(&name));
    let offset = |address: u64| {
        let segment = segments.iter().find(|it| (it.p_vaddr..it.p_vaddr + it.p_filesz).contains(&address))?;
        Some(address - segment.p_vaddr + segment.p_offset)
    };
    let offsets: Vec<u64> =
        symbols.iter().filter(|it| is_allocator(it.st_name)).filter_map(|it| offset(it.st_value)).collect();
    anyhow::ensure!(!offsets.is_empty(), "the program has none of the functions {ALLOCATORS:?}");
    Ok(offsets)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn each_sleep_is_a_context_switch() {
        let own = [std::process::id()];
        let before = Counts::read(&own).unwrap();
        (0..20).for_each(|_| std::thread::sleep(Duration::from_millis(1)));
        assert!(Counts::read(&own).unwrap().context_switches_since(&before) >= 20);
    }

    #[test]
    fn the_allocator_of_this_program_is_found() {
        assert_eq!(allocator_offsets(&std::env::current_exe().unwrap()).unwrap().len(), ALLOCATORS.len() - 1);
    }
}
