//! Tests a node on a kernel of its own, which the test bed boots in QEMU.

mod memory_limit;
mod power_loss;

use crate::common::bed::TESTBED;
use crate::common::{RAFTKV, TestNode};
use std::process::Command;
use std::time::{Duration, Instant};

/// An emulated processor is many times slower than the host's, which may also be busy.
const GUEST_DEADLINE: Duration = Duration::from_secs(300);

/// Starts the node with these options for `testbed guest`. Killing the node cuts the guest's power.
async fn boot(node: &mut TestNode, options: &[&str]) {
    std::fs::write(node.folder.join("log"), "").unwrap();
    let mut guest = Command::new(TESTBED);
    guest.args(["guest", &node.machine().0.to_string(), "-dir"]).arg(&node.folder).args(options).arg(RAFTKV);
    node.start_with(guest);
    let deadline = Instant::now() + GUEST_DEADLINE;
    while !node.log().contains("serving") {
        let is_running = node.child.as_mut().unwrap().status().is_none();
        assert!(is_running && Instant::now() < deadline, "the node does not start:\n{}", node.log());
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
