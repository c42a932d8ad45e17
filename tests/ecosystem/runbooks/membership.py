"""Members are added, removed, replaced and moved while a client writes."""

from pages import code
from processes import eventually

from .cluster import DATA, Cluster, unit
from .common import MEMBERSHIP, ca_key, deploy, install_package, join, secure, wipe


def membership():
    with Cluster(4) as cluster:
        n1, n2, n3, n4 = cluster.machines
        deploy(cluster)
        secure(cluster)
        with cluster.without_failed_writes():
            add_without_token(cluster, n4)
            remove(cluster, n4)
            move_leader(cluster, n2)
            join(cluster, n4)
            cluster.wait_for_voters(n1, n2, n3, n4)
            remove(cluster, n4)
        move_all(cluster, [n1, n2, n3])
        with cluster.without_failed_writes():
            cluster.run(MEMBERSHIP.block("member replace"))
            cluster.use_endpoints(n1, n2, n4)
            cluster.wait_for_voters(n1, n2, n4)
            wipe(cluster, n3)
        cluster.wait_for_same_states()


def add_without_token(cluster, machine):
    install_package(cluster, machine)
    _, _, promote = MEMBERSHIP.steps("member promote", 3)
    with ca_key(cluster):
        cluster.run(MEMBERSHIP.block("--ca-dir"))
    cluster.run(MEMBERSHIP.block("install -m"))
    assert cluster.members()["n4"]["kind"] == "learner"
    cluster.wait_for(0, code(promote, "promote"))
    cluster.wait_for_voters(*cluster.machines)


def remove(cluster, machine):
    MEMBERSHIP.steps("issuer.key", 2)
    cluster.run(MEMBERSHIP.block("member remove"))
    cluster.wait_for_voters(*cluster.machines[:3])
    eventually("the removed node to stop", lambda: unit(machine, "MainPID") == "0")
    wipe(cluster, machine)


def move_leader(cluster, machine):
    """The moved member leads afterwards, so that the next new member must find it."""
    machine.address = "10.0.0.12"
    machine.reboot()
    cluster.run(MEMBERSHIP.block("member update"))
    cluster.use_endpoints(*cluster.machines[:3])
    cluster.wait_for_voters(*cluster.machines[:3])
    check_https(cluster, machine)
    cluster.run(MEMBERSHIP.block("leader transfer"))
    eventually(f"{machine.name} to lead", lambda: cluster.leader() is machine)


def move_all(cluster, machines):
    for number, machine in enumerate(machines, start=1):
        machine.power_off()
        machine.address = f"10.0.0.2{number}"
    for machine in machines:
        machine.boot()
    for machine in machines:
        machine.wait_until_booted()
    cluster.run(MEMBERSHIP.block("raftkv readdress"))
    cluster.use_endpoints(*machines)
    cluster.wait_for_voters(*machines)
    for machine in machines:
        eventually(
            "the new addresses", lambda it=machine: not it.path(f"{DATA}/ADDRESSES").exists()
        )
        assert cluster.members()[machine.name]["peer_address"] == f"{machine.address}:7421"
        check_https(cluster, machine)


def check_https(cluster, machine):
    """The node adds its new host to its certificate by itself."""
    cluster.wait_for(
        0, f"curl -fsS --cacert out/admin/ca.crt https://{machine.address}:7420/readyz"
    )
