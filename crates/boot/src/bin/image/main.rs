//! The image: one member of a cluster on an x86_64 machine, without an operating system.
//!
//! One processor runs one loop, and sleeps when there is nothing to do. Interrupts do nothing but
//! wake the processor. Virtual and physical addresses are the same. When the machine stops, it
//! prints the reason and what the user should do next, both on the serial console and on the
//! screen.

#![no_std]
#![no_main]

extern crate alloc;

#[macro_use]
mod console;
mod block;
mod clients;
mod clock;
mod dma;
mod entry;
mod interrupts;
mod links;
mod machine;
mod network;
mod nic;
mod pci;
mod pvh;
mod runtime;

use block::Block;
use machine::Machine;
use network::Network;
use nic::Nic;
use raft::RepairId;
use raftkv_boot::log::{Found, Log};
use raftkv_boot::replica::Replica;
use raftkv_boot::settings::Settings;
use x86_64::instructions::random::RdRand;

/// Called once by `entry.rs`, in long mode, with interrupts off.
extern "C" fn start(start_info: u32) -> ! {
    console::init();
    clock::init();
    print_line!("raftkv-boot: a demonstration for a trusted network, without TLS");
    // SAFETY: the loader has passed this address, and nothing has used memory outside the image.
    let command_line = unsafe { pvh::take_over(start_info) };
    interrupts::init();
    let Settings { identity, address } = Settings::parse(&command_line).unwrap_or_else(|error| {
        stop!("bad command line: {error}. Start with a command line such as: {}", Settings::EXAMPLE)
    });

    let nic = Nic::find();
    let (log, found) = Log::open(Block::find(), &identity, RepairId(random())).unwrap_or_else(|error| stop!("{error}"));
    report_disk(&log, found);
    let network = Network::new(nic, address, random());
    let replica = Replica::new(identity.id(), log, clock::now(), random());
    Machine::new(identity, network, replica).run()
}

fn report_disk(log: &Log<Block>, found: Found) {
    let restored = log.restored();
    match found {
        Found::Blank => print_line!("blank disk: this member may have lost a vote and entries"),
        Found::TornTail => print_line!("torn tail: ignoring an unfinished or replaced write after the end of the log"),
        Found::Intact => {}
    }
    print_line!("restored term={} entries={}", restored.hard_state.term, restored.log_last);
    if restored.repair.is_some() {
        print_line!(
            "this member does not vote until the others have repaired it. Start them. To start a new cluster, \
             create the disks with raftkv-boot-format."
        );
    }
}

/// The ID of a loss must never repeat, so the clock is not a good enough source of randomness.
fn random() -> u64 {
    let number = RdRand::new().and_then(|source| (0..10).find_map(|_| source.get_u64()));
    number.unwrap_or_else(|| stop!("no random numbers: the processor lacks RDRAND. Start QEMU with -cpu max."))
}
