"""Causes the problems of the troubleshooting page, and fixes them as the page says."""

import tomllib
from pathlib import Path

from pages import code
from processes import eventually

from .cluster import (
    CONFIGURATION,
    DATA,
    Cluster,
    configure,
    for_machine,
    unit,
    wait_for_exit,
)
from .common import (
    BOOTSTRAP,
    LOG_DISK,
    MEMBERSHIP,
    TROUBLESHOOTING,
    UPGRADES,
    add_log_disk,
    deploy,
    install_package,
    join,
    read_copy,
    recover,
    secure,
    wipe,
)
from .faults import crc32c, flip_bit_in_log


def damage():
    with Cluster(3) as cluster:
        _, with_log_disk, with_one_disk = cluster.machines
        install_package(cluster, with_log_disk)
        add_log_disk(with_log_disk)
        deploy(cluster)
        secure(cluster)
        for procedure, node in [
            (wrong_configuration, with_one_disk),
            (no_leader, with_one_disk),
            (full_disk, with_one_disk),
            (damaged_log, with_one_disk),
            (missing_identity, with_one_disk),
            (one_state_differs, with_one_disk),
            (empty_directory, with_log_disk),
            (log_disk_not_mounted, with_log_disk),
        ]:
            procedure(cluster, node)
            cluster.wait_for_voters(*cluster.machines)
            assert read_copy(cluster, node, "secret") == "value", procedure.__name__
        cluster.wait_for_same_states()


def start(node):
    """Starts a node that may exit at once."""
    node.attempt("systemctl start raftkv")


def wrong_configuration(cluster, node):
    node.run(f"sed -i s/retained_mib/retained_mb/ {CONFIGURATION}")
    check = for_machine(UPGRADES.block("raftkv check"), 1, node)
    assert "log_retained_mb" in cluster.expect(2, check)
    node.run("systemctl stop raftkv")
    start(node)
    wait_for_exit(node, 2)
    assert "log_retained_mb" in node.run(TROUBLESHOOTING.code("journalctl"))
    node.run(f"sed -i s/retained_mb/retained_mib/ {CONFIGURATION}")
    node.run(TROUBLESHOOTING.code("systemctl start"))


def no_leader(cluster, _):
    status, _, doctor, _ = TROUBLESHOOTING.steps("Start the nodes that do not respond", 4)
    for machine in cluster.machines[1:]:
        machine.run("systemctl stop raftkv")
    quickly = " --timeout 3s"
    assert "no majority" in cluster.expect(5, code(status, "status") + quickly)
    assert "10.0.0.3:7421" in cluster.expect(5, code(doctor, "doctor") + quickly)
    for machine in cluster.machines[1:]:
        machine.run("systemctl start raftkv")


def full_disk(cluster, node):
    TROUBLESHOOTING.steps("Free space outside", 3)
    node.attempt("cat /dev/zero >/var/tmp/other-program")
    cluster.wait_for(5, "raftkv-cli health --strict --timeout 3s")
    node.attempt("systemctl restart --no-block raftkv")
    node.path("/var/tmp/other-program").unlink()
    cluster.wait_for(0, "raftkv-cli put after-full-disk value")


def damaged_log(cluster, node):
    _, inspect, _ = TROUBLESHOOTING.steps("Let the repair finish", 3)
    key = flip_bit_in_log(cluster, node, keep_checksums_valid=False)
    node.run("systemctl start raftkv")
    cluster.wait_for_voters(*cluster.machines)
    assert read_copy(cluster, node, key) == cluster.run(f"raftkv-cli get {key}")
    inspected = node.attempt(code(inspect, "inspect").replace("DATA", DATA))
    assert inspected.returncode == 9 and ".wal" in inspected.stdout + inspected.stderr, inspected
    node.run(f"rm -r {DATA}/damaged-*")


def missing_identity(cluster, node):
    from_copy, _, _ = TROUBLESHOOTING.steps("If you have a copy", 3)
    node.run(f"systemctl stop raftkv; mv {DATA}/IDENTITY /root")
    start(node)
    wait_for_exit(node, 9)
    node.run(f"""
        cp /root/IDENTITY {DATA}/
        {code(from_copy, "chown").replace("DATA", DATA)}
        systemctl start raftkv""")
    cluster.wait_for_voters(*cluster.machines)

    # The last option must result in the same file.
    settings = tomllib.loads(node.path(CONFIGURATION).read_text())
    text = "raftkv data directory\nformat = 1\n"
    text += f"cluster = {settings['cluster']['id']}\nnode = {settings['node']['id']}\n"
    assert f"{text}crc32c {crc32c(text.encode()):08x}\n" == node.path("/root/IDENTITY").read_text()


def empty_directory(cluster, node):
    status, _, _, _ = TROUBLESHOOTING.steps("Move everything except", 4)
    node.run("systemctl stop raftkv")
    cluster.wait_for(0, code(status, "status") + " --timeout 3s")
    node.run(f"""
        cd {DATA}
        for name in *; do
            kept=$(mktemp -d -p /root)
            if mountpoint -q $name; then mv $name/* $kept
            elif [ $name != certificates.json ]; then mv $name $kept; fi
        done""")
    start(node)


def log_disk_not_mounted(cluster, node):
    """The log's disk is not listed in /etc/fstab, so it is missing after a reboot."""
    TROUBLESHOOTING.steps("Empty the log disk", 4)

    def mount_log_disk():
        node.run(f"""
            find {LOG_DISK} -mindepth 1 -delete
            systemctl stop raftkv
            mount --bind {LOG_DISK} {DATA}/wal
            systemctl start raftkv""")
        cluster.wait_for_voters(*cluster.machines)
        assert list(node.path(LOG_DISK).glob("*.wal"))

    # The mount point belongs to root, so the node cannot begin a new log.
    node.reboot()
    eventually("the node to fail", lambda: unit(node, "ExecMainStatus") != "0")
    mount_log_disk()

    node.run(f"systemctl stop raftkv; umount {DATA}/wal; chown raftkv: {DATA}/wal")
    node.run("systemctl start raftkv")
    cluster.wait_for_voters(*cluster.machines)
    mount_log_disk()


def one_state_differs(cluster, node):
    key = flip_bit_in_log(cluster, node, keep_checksums_valid=True)
    start(node)
    wait_for_exit(node, 9)
    assert "differs" in node.journal()
    cluster.run(TROUBLESHOOTING.block("raftkv repair"))
    cluster.wait_for_voters(*cluster.machines)
    assert read_copy(cluster, node, key) == cluster.run(f"raftkv-cli get {key}")


def small_clusters():
    """A single node grows to three voters, and the cluster shrinks again through faults."""
    with Cluster(3) as cluster:
        first, second, third = cluster.machines
        install_single_node(cluster, first)
        cluster.run("raftkv-cli put secret value")
        only_voter_loses_files(cluster, first)
        for machine in [second, third]:
            install_package(cluster, machine)
            join(cluster, machine)
        cluster.use_endpoints(*cluster.machines)
        cluster.wait_for_voters(*cluster.machines)
        first_node_loses_disk(cluster, first)
        first_node_joins_again(cluster, first)

        cluster.run(for_machine(MEMBERSHIP.block("member remove"), 4, third))
        cluster.use_endpoints(first, second)
        cluster.wait_for_voters(first, second)
        two_states_differ(cluster, first, second)

        wipe(cluster, second)
        join(cluster, second)
        cluster.use_endpoints(first, second)
        cluster.wait_for_voters(first, second)
        one_of_two_is_damaged(cluster, first, second)


def install_single_node(cluster, node):
    cluster.run(BOOTSTRAP.block("raftkv init"))
    install = BOOTSTRAP.block("FIRST_START")
    cluster.run(install)
    cluster.wait_for_voters(node)
    cluster.expect(1, install)
    assert not list(Path("out").rglob("FIRST_START"))
    assert node.run(f"find /root {DATA} -name FIRST_START") == ""


def only_voter_loses_files(cluster, node):
    TROUBLESHOOTING.steps("moved away by mistake", 3)
    node.run(f"systemctl stop raftkv; mv {DATA}/wal /root")
    start(node)
    wait_for_exit(node, 9)
    node.run(f"mv -T /root/wal {DATA}/wal; systemctl start raftkv")
    assert cluster.run("raftkv-cli get secret") == "value"


def first_node_loses_disk(cluster, node):
    """The configuration of a first node from the package does not say that there are peers."""
    empty_directory(cluster, node)
    wait_for_exit(node, 9)
    joining, _ = TROUBLESHOOTING.steps("joining = true", 2)
    configure(node, f"[cluster]\n{code(joining, 'joining')}")
    node.run("systemctl start raftkv")
    cluster.wait_for_voters(*cluster.machines)
    assert read_copy(cluster, node, "secret") == "value"


def first_node_joins_again(cluster, node):
    """With its original configuration, the node is replaced without any edit."""
    cluster.run(f"scp out/{node.name}/raftkv.toml root@{node.address}:{CONFIGURATION}")
    empty_directory(cluster, node)
    wait_for_exit(node, 9)
    cluster.run(for_machine(MEMBERSHIP.block("member remove"), 4, node))
    wipe(cluster, node)
    join(cluster, node)
    cluster.wait_for_voters(*cluster.machines)
    assert read_copy(cluster, node, "secret") == "value"


def two_states_differ(cluster, intact, wrong):
    export, _, _ = TROUBLESHOOTING.steps("Compare the exports", 3)
    key = flip_bit_in_log(cluster, wrong, keep_checksums_valid=True)
    wrong.run("systemctl start raftkv")
    cluster.wait_for(9, "raftkv-cli status")
    exports = []
    for machine in [intact, wrong]:
        command = code(export, "export").replace("ADDRESS", f"{machine.address}:7420")
        cluster.run(command.replace("FILE", f"{machine.name}.ndjson"))
        exports.append(set(Path(f"{machine.name}.ndjson").read_text().splitlines()))
    [difference] = exports[0] - exports[1]
    assert key in difference
    cluster.run(for_machine(MEMBERSHIP.block("member remove"), 4, wrong))
    cluster.use_endpoints(intact)
    cluster.wait_for_voters(intact)


def one_of_two_is_damaged(cluster, intact, damaged):
    key = flip_bit_in_log(cluster, damaged, keep_checksums_valid=False)
    before = read_copy(cluster, intact, key)
    damaged.run("systemctl start raftkv")
    cluster.wait_for(5, "raftkv-cli health")
    recover(cluster, intact)
    assert cluster.run(f"raftkv-cli get {key}") == before
