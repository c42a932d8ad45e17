"""The installation runs several times, and a single node of `raftkv run` grows to three nodes."""

import tomllib
from pathlib import Path

from processes import eventually

from .cluster import Cluster, configure
from .common import (
    DEPLOY,
    MEMBERSHIP,
    deploy,
    install_nodes,
    read_copy,
    repeat_installation,
    wipe,
)


def creation():
    with Cluster(3) as cluster:
        install_repeatedly(cluster)
        for machine in cluster.machines:
            wipe(cluster, machine)
        grow(cluster)


def install_repeatedly(cluster):
    edited, _, reinstalled = cluster.machines
    deploy(cluster)
    assert not list(Path("out").rglob("FIRST_START"))
    cluster.run("raftkv-cli put greeting hello")
    configure(edited, "[resources]\nmemory_mib = 512")
    assert "not empty" in cluster.expect(2, DEPLOY.block("raftkv init"))
    repeat_installation(cluster)

    wipe(cluster, reinstalled)
    install_nodes(cluster)
    assert read_copy(cluster, reinstalled, "greeting") == "hello"
    cluster.wait_for_same_states()


def grow(cluster):
    first, *others = cluster.machines
    run_first = MEMBERSHIP.block("raftkv run")
    start(first, "raftkv-run", run_first)
    eventually("the first node", lambda: first.run(". kv/admin/env; raftkv-cli put grown yes"))
    joins = first.run(MEMBERSHIP.block("member add n2")).splitlines()
    for machine, join in zip(others, joins, strict=True):
        start(machine, "raftkv-join", join)
    cluster.run(f"scp -r root@{first.address}:kv/admin .")
    cluster.shell.env = Path("admin/env")
    cluster.use_endpoints(*cluster.machines)
    cluster.wait_for_voters(*cluster.machines)

    others[0].run("systemctl stop raftkv-join")
    start(others[0], "raftkv-start", MEMBERSHIP.code("raftkv start"))
    cluster.wait_for_voters(*cluster.machines)

    def has_recorded_growth():
        settings = tomllib.loads(first.path("/root/kv/n1/raftkv.toml").read_text())
        return settings["cluster"].get("joining")

    eventually("the first node to record its peers", has_recorded_growth)
    first.run("systemctl stop raftkv-run; find kv/n1/data -mindepth 1 -delete")
    start(first, "raftkv-run-again", run_first)
    cluster.wait_for_voters(*cluster.machines)
    assert read_copy(cluster, first, "grown") == "yes"


def start(machine, unit, command):
    """Runs a command that would occupy a terminal. The machine's journal has its output."""
    machine.run(f"systemd-run --unit={unit} --same-dir {command}")
