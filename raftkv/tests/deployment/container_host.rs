//! Tests the address that `raftkv run` advertises in a container, whose host name is its ID.

use crate::common::bed::{Bed, Machine};
use crate::common::{RAFTKV, cli_binary, eventually, stderr};
use harness::Process;
use pki::{Certificate, Holder};
use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, Output};

const MACHINE: Machine = Machine(1);
const ADDRESS: &str = "10.0.0.1";
/// Sets up what a container runtime provides. Its arguments are the host name, the address, the volume and a command.
const RUNTIME: &str = r#"echo "$0" >/proc/sys/kernel/hostname
    printf '127.0.0.1 localhost\n%s %s name\n' "$1" "$0" >"$2/hosts"
    mount --bind "$2/hosts" /etc/hosts
    shift 2
    exec "$@""#;

/// `raftkv run` with a host name of its own. Dropping it kills the node.
struct Container<'v> {
    volume: &'v Path,
    child: Process,
}

impl<'v> Container<'v> {
    async fn start(volume: &'v Path, host_name: &str, options: &[&str]) -> Container<'v> {
        let mut command = MACHINE.command("unshare");
        command.args(["--uts", "--mount", "sh", "-ec", RUNTIME, host_name, ADDRESS]).arg(volume);
        command.args([RAFTKV, "run", "--dir"]).arg(volume.join("data")).args(options);
        command.env("container", "oci").env("RAFTKV_STORAGE_LOG_SEGMENT_MIB", "4");
        let log = volume.join("log");
        File::create(&log).unwrap();
        let mut container = Container { volume, child: Process::start(command, &log).unwrap() };
        // Until the node logs, the process may still be in the test's own namespaces.
        let has_settled = || {
            let text = fs::read_to_string(&log).unwrap();
            assert!(container.child.status().is_none(), "{text}");
            std::future::ready(text.contains("serving").then_some(()))
        };
        eventually("the node", has_settled).await;
        eventually("a leader", async || container.execute("health --strict").status.success().then_some(())).await;
        container
    }

    fn execute(&self, line: &str) -> Output {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--mount", "--target", &self.child.id().to_string(), "bash", "-c"]);
        command.arg(format!(r#". "$0/data/admin/env" && exec "$1" {line}"#)).args([self.volume, cli_binary()]);
        command.output().unwrap()
    }

    #[track_caller]
    fn cli(&self, line: &str) -> String {
        let output = self.execute(line);
        assert!(output.status.success(), "{line}: {}", stderr(&output));
        String::from_utf8(output.stdout).unwrap()
    }

    #[track_caller]
    fn assert_advertises(&self, host: &str) {
        let members = self.cli("member list");
        assert!(members.contains(&format!("{host}:7420")) && members.contains(&format!("{host}:7421")), "{members}");
    }
}

#[tokio::test]
#[ignore = "needs testbed: make test-all"]
async fn a_container_whose_id_is_not_a_dns_name_advertises_its_address() {
    let Some(_bed) = Bed::enter() else { return };
    for id in ["123456789012", "000000001234"] {
        let volume = tempfile::tempdir().unwrap();
        Container::start(volume.path(), id, &[]).await.assert_advertises(ADDRESS);
    }
}

#[tokio::test]
#[ignore = "needs testbed: make test-all"]
async fn a_container_that_is_created_again_advertises_its_new_host() {
    let Some(_bed) = Bed::enter() else { return };
    let volume = tempfile::tempdir().unwrap();
    let volume = volume.path();
    Container::start(volume, "00000000000a", &[]).await.cli("put kept value");
    // The volume of an older version has no record of its host.
    let _removed = fs::remove_file(volume.join("data/n1/DEFAULT_HOST"));

    let second = Container::start(volume, "00000000000b", &[]).await;
    second.assert_advertises("00000000000b");
    // After a change of the members, the addresses are in the log, and no longer in the configuration.
    second.cli("member update n1 --client 127.0.0.1:7420 --peer 127.0.0.1:7421");
    second.cli("member update n1 --client 00000000000b:7420 --peer 00000000000b:7421");
    drop(second);

    for (id, host) in [("123456789012", ADDRESS), ("named", "named"), ("00000000000c", "00000000000c")] {
        let container = Container::start(volume, id, &[]).await;
        container.assert_advertises(host);
        assert_eq!(container.cli("get kept").trim(), "value");
    }
    let certificate = Certificate::first(&fs::read_to_string(volume.join("data/n1/api.crt")).unwrap()).unwrap();
    assert_eq!(certificate.holder(), Some(Holder::https("00000000000c")));
}

#[tokio::test]
#[ignore = "needs testbed: make test-all"]
async fn an_address_that_the_operator_has_chosen_stays() {
    let Some(_bed) = Bed::enter() else { return };
    let volume = tempfile::tempdir().unwrap();
    drop(Container::start(volume.path(), "00000000000a", &["--node", &format!("n1={ADDRESS}")]).await);
    Container::start(volume.path(), "00000000000b", &[]).await.assert_advertises(ADDRESS);

    let volume = tempfile::tempdir().unwrap();
    let update = format!("member update n1 --client {ADDRESS}:7420 --peer {ADDRESS}:7421");
    Container::start(volume.path(), "00000000000a", &[]).await.cli(&update);
    for id in ["00000000000b", "00000000000c"] {
        Container::start(volume.path(), id, &[]).await.assert_advertises(ADDRESS);
    }
}
