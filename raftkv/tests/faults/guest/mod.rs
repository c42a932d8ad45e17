//! Tests a node on a kernel of its own, which the test bed boots in QEMU.

mod memory_limit;
mod power_loss;

use crate::common::bed::TESTBED;
use crate::common::{RAFTKV, TestNode};
use std::process::Command;

/// Starts the node with these options for `testbed guest`. Killing the node cuts the guest's power.
async fn boot(node: &mut TestNode, options: &[&str]) {
    std::fs::write(node.folder.join("log"), "").unwrap();
    let mut guest = Command::new(TESTBED);
    guest.args(["guest", &node.machine().0.to_string(), "-dir"]).arg(&node.folder).args(options).arg(RAFTKV);
    node.start_with(guest);
    // The time of a boot varies so much with the host's load that it gets a deadline of its own.
    node.logs("the guest has booted").await;
}
