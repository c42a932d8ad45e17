//! Starts single machines with a faulty setup. Each machine must report the cause of the problem
//! and what the user should do next.

use crate::Result;
use crate::cluster::{Cluster, disk_file, identity, initial_member_disk};
use crate::qemu::{Qemu, drive};
use crate::wait::ensure;
use raft::{Entry, EntryKind, HardState, LogIndex, Term};
use raftkv_boot::disk::{DISK_BYTES, SECTOR_BYTES};
use raftkv_boot::log::{ENTRIES_MAX, Log};
use raftkv_boot::store::{self, KEY_BYTES_MAX, VALUE_BYTES_MAX};
use std::fs;
use std::path::Path;

const LINE: &str = "cluster=demo node=1 members=1";
/// A network card that is not connected to any network.
const CARD: &str = "-device virtio-net-pci,romfile=";

/// Starts one machine for each kind of fault.
pub fn run(image: &Path) -> Result {
    println!("\n== Bad input is reported, and the disk is left unchanged");
    let good = initial_member_disk(1, 1)?;
    let mut damaged = disk_with_entries(2)?;
    damaged[2 * SECTOR_BYTES + 20] ^= 1;
    let both = format!("{CARD} {}", drive("bad.disk"));
    for (line, devices, disk, cause, next_step) in [
        ("cluster=demo node=4 members=3", &*both, &good, "bad command line: `node`", "Start with"),
        (LINE, &drive("bad.disk"), &good, "no network card", "-device virtio-net-pci"),
        (LINE, CARD, &good, "no disk", "-drive"),
        (LINE, &format!("{both},readonly=on"), &good, "read-only disk", "without readonly"),
        (LINE, &both, &vec![0; 1 << 20], "small disk", "at least 8 MiB"),
        (LINE, &both, &vec![0; DISK_BYTES], "blank disk", "raftkv-boot-format"),
        (LINE, &both, &vec![b'x'; DISK_BYTES], "foreign disk: it holds other data", "Attach"),
        (LINE, &both, &initial_member_disk(2, 3)?, "foreign disk: it belongs to cluster=demo node=2", "Attach"),
        (LINE, &both, &damaged, "damaged disk: sector 2", "attach a blank one"),
        (LINE, &format!("{both} -m 16"), &good, "too little memory", "-m 32"),
        (LINE, &format!("{both} -cpu qemu64"), &good, "no random numbers", "-cpu max"),
        (LINE, &format!("{both} -machine hpet=off"), &good, "no clock", "hpet=on"),
    ] {
        fs::write("bad.disk", disk)?;
        let qemu = Qemu::boot("bad", image, line, devices)?;
        let stop_line = qemu.show("stopped: ")?;
        ensure(
            stop_line.contains(cause) && stop_line.contains(next_step),
            format!("expected `{cause}` and `{next_step}`"),
        )?;
        ensure(qemu.top_row()? == "stopped", "the screen must show that the machine has stopped")?;
        ensure(fs::read("bad.disk")? == *disk, "the disk was changed")?;
    }
    Qemu::boot("bad", image, LINE, &both)?.show("no DHCP server")?;
    full_log(image)
}

/// The longest entries with different keys need the most memory.
fn full_log(image: &Path) -> Result {
    println!("\n== A full log fits in memory, refuses writes and still serves reads");
    let entries = ENTRIES_MAX - 10;
    fs::write(disk_file(1), disk_with_entries(entries)?)?;
    let mut cluster = Cluster::new(image, 1)?;
    cluster.power_on(1)?;
    cluster.qemu(1).show(&format!("keys={entries}"))?;
    cluster.expect(1, &long_key(entries), &format!("value {}", "v".repeat(VALUE_BYTES_MAX)))?;
    let answer = cluster.ask(1, "put one more")?;
    println!("   node1: put one more -> {answer}");
    ensure(answer.starts_with("refused log full"), "the write must be refused")
}

fn disk_with_entries(count: u64) -> Result<Vec<u8>> {
    let mut disk = vec![0; DISK_BYTES];
    let mut log = Log::found(&mut disk[..], &identity(1, 1))?;
    log.set_hard_state(HardState { term: Term(1), vote: None });
    for index in 1..=count {
        let payload = store::command(long_key(index).as_bytes(), Some(&[b'v'; VALUE_BYTES_MAX]));
        log.append(Entry { term: Term(1), index: LogIndex(index), kind: EntryKind::Command, payload });
    }
    log.sync(LogIndex(count))?;
    Ok(disk)
}

fn long_key(index: u64) -> String {
    format!("{index:k<KEY_BYTES_MAX$}")
}
