//! Takes a cluster of three machines through an election, writes and reads, resets, and the repair
//! of a lost disk.

use crate::Result;
use crate::cluster::{Cluster, disk_file, field, initial_member_disk};
use crate::wait::{self, ensure};
use raftkv_boot::disk::{DISK_BYTES, SECTOR_BYTES};
use std::fs;
use std::path::Path;

const ALL: [u8; 3] = [1, 2, 3];
const FAILOVER_MS_MAX: u64 = 3000;

/// Runs the tour.
pub fn run(image: &Path) -> Result {
    let mut cluster = start(image)?;
    write_and_read(&mut cluster)?;
    check_screen_and_sleep(&mut cluster)?;
    reset_leader(&mut cluster)?;
    reset_all(&mut cluster)?;
    tear_and_lose_a_disk(&mut cluster)
}

/// Starts the three machines, and keeps them running until the user presses Enter.
pub fn hold(image: &Path) -> Result {
    let cluster = start(image)?;
    println!("\nConsoles and monitors are in {}", std::env::current_dir()?.display());
    for (node, machine) in &cluster.machines {
        println!("   node{node}: echo status | nc -N 127.0.0.1 {}", machine.port);
    }
    println!("Press Enter to stop the machines and delete their disks.");
    std::io::stdin().read_line(&mut String::new())?;
    Ok(())
}

fn start(image: &Path) -> Result<Cluster> {
    println!("\n== Three machines obtain addresses, find each other and elect a leader");
    let mut cluster = Cluster::new(image, 3)?;
    for node in ALL {
        fs::write(disk_file(node), initial_member_disk(node, 3)?)?;
        cluster.power_on(node)?;
    }
    cluster.qemu(1).show("found node 3 at 10.0.2.100")?;
    let leader = cluster.leader(&ALL)?;
    cluster.qemu(leader).show("role=leader")?;
    Ok(cluster)
}

fn write_and_read(cluster: &mut Cluster) -> Result {
    println!("\n== Put through one machine, read from another");
    let [one, other] = others(cluster.leader(&ALL)?);
    cluster.write(one, "put greeting hello from bare metal")?;
    cluster.expect(other, "greeting", "value hello from bare metal")?;
    cluster.write(one, "put scratch 1")?;
    cluster.write(one, "delete scratch")?;
    cluster.expect(other, "scratch", "absent")?;
    let answer = cluster.ask(one, &format!("put long {}", "x".repeat(10_000)))?;
    println!("   node{one}: put long (10,000 bytes) -> {answer}");
    ensure(answer.starts_with("refused bad value"), "a long value must be refused")
}

fn check_screen_and_sleep(cluster: &mut Cluster) -> Result {
    println!("\n== The screens show the status, and idle processors halt");
    for node in ALL {
        let row = wait::until("the status on the screen", || {
            let (row, status) = (cluster.qemu(node).top_row()?, cluster.ask(node, "status")?);
            ensure(field(&row, "commit")? > 0 && status.starts_with(&format!("status {row} ")), &row).map(|()| row)
        })?;
        let halted = wait::until("a halted processor", || {
            let mut halted = 0;
            for _ in 0..20 {
                halted += u32::from(cluster.qemu(node).monitor("info registers")?.contains("HLT=1"));
                // The samples must not all fall between the same two ticks.
                std::thread::sleep(std::time::Duration::from_millis(7));
            }
            ensure(halted >= 15, format!("halted in {halted} of 20 samples")).map(|()| halted)
        })?;
        println!("   node{node}: VGA `{row}`, halted in {halted} of 20 samples");
    }
    Ok(())
}

fn reset_leader(cluster: &mut Cluster) -> Result {
    println!("\n== Reset the leader");
    let old = cluster.leader(&ALL)?;
    let before = cluster.ask(old, "status")?;
    let survivors = others(old);
    // Each survivor's clock is read before the reset, so the measured time is an upper bound.
    let clocks = [cluster.ask(survivors[0], "status")?, cluster.ask(survivors[1], "status")?];
    // The machine is held in reset. Otherwise it could reboot in time to win the election itself.
    cluster.qemu(old).reset()?;
    let new = cluster.leader(&survivors)?;
    let term = field(&cluster.ask(new, "status")?, "term")?;
    let line = cluster.qemu(new).show(&format!("role=leader term={term} "))?;
    let led_at_ms: u64 = line.split(']').next().unwrap_or_default().replace(['[', ' ', '.'], "").parse()?;
    let failover_ms = led_at_ms.saturating_sub(field(&clocks[usize::from(new == survivors[1])], "time_ms")?);
    println!("   node{new} became leader after {failover_ms} ms on its own clock");
    ensure(term > field(&before, "term")?, "the new leader must have a later term")?;
    ensure(failover_ms <= FAILOVER_MS_MAX, "the failover took more than 3 s")?;
    cluster.write(new, "put missed while one was away")?;

    cluster.qemu(old).release()?;
    let restored = cluster.qemu(old).show("restored")?;
    let has_state = field(&restored, "term")? >= field(&before, "term")?
        && field(&restored, "entries")? >= field(&before, "commit")?;
    ensure(has_state, format!("before the reset it had `{before}`"))?;
    cluster.qemu(old).line("address ")?;
    cluster.expect(old, "missed", "value while one was away")
}

fn reset_all(cluster: &mut Cluster) -> Result {
    println!("\n== Reset all three");
    ALL.into_iter().try_for_each(|node| cluster.qemu(node).reset())?;
    ALL.into_iter().try_for_each(|node| cluster.qemu(node).release())?;
    for node in ALL {
        cluster.qemu(node).show("restored")?;
        cluster.qemu(node).line("address ")?;
    }
    ALL.into_iter().try_for_each(|node| cluster.expect(node, "greeting", "value hello from bare metal"))
}

fn tear_and_lose_a_disk(cluster: &mut Cluster) -> Result {
    println!("\n== A torn write is ignored");
    let [lost, other] = others(cluster.leader(&ALL)?);
    let restored = cluster.qemu(lost).line("restored")?;
    cluster.machines.remove(&lost);
    let mut disk = fs::read(disk_file(lost))?;
    let free = disk.chunks_mut(SECTOR_BYTES).find(|sector| sector.iter().all(|byte| *byte == 0));
    free.ok_or("the disk is full")?[..100].fill(0xab);
    fs::write(disk_file(lost), disk)?;
    cluster.power_on(lost)?;
    cluster.qemu(lost).show("torn tail")?;
    ensure(
        field(&cluster.qemu(lost).show("restored")?, "entries")? >= field(&restored, "entries")?,
        "entries are lost",
    )?;

    println!("\n== A member with a blank disk is repaired before it votes");
    cluster.machines.remove(&lost);
    fs::write(disk_file(lost), vec![0; DISK_BYTES])?;
    cluster.power_on(lost)?;
    for text in ["blank disk", "does not vote", "role=repairing", "role=follower"] {
        cluster.qemu(lost).show(text)?;
    }
    cluster.expect(lost, "missed", "value while one was away")?;
    // The two remaining members form a majority only if the repaired member counts again.
    cluster.write(other, "put repaired yes")?;
    cluster.machines.remove(&other);
    cluster.write(cluster.leader(&others(other))?, "put voters two")
}

fn others(node: u8) -> [u8; 2] {
    [node % 3 + 1, (node + 1) % 3 + 1]
}
