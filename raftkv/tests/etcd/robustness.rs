//! Runs a short version of the tests in `robustness/`, which use etcd's Go client.

use crate::common::cli_binary;
use std::path::Path;
use std::process::Command;

#[test]
#[ignore = "needs go, network: make test-all"]
fn guarantees_hold_for_the_go_client_under_faults_and_maintenance() {
    let programs = cli_binary().parent().unwrap();
    let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/test-robustness");
    let output = Command::new(script).arg(programs).output().unwrap();
    let printed = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&printed));
}
