"""Certificates are renewed, revoked and replaced, starting with the CA key in offline storage."""

import shutil
from pathlib import Path

from pages import code

from .cluster import DATA, Cluster, as_client, wait_for_exit
from .common import (
    CERTIFICATES,
    DEPLOY,
    ca_key,
    check_frontend,
    deploy,
    protect_ca_key,
    repeat_installation,
    restart_nodes,
    secure,
    unpack_ca_key,
)


def certificates():
    with Cluster(3) as cluster:
        deploy(cluster)
        secure(cluster)
        keep_key_that_has_no_copy(cluster)
        with cluster.without_failed_writes():
            renew(cluster)
            replace_ca(cluster)
            restart_nodes(cluster, cluster.machines)
        check_frontend(cluster)
        lose_renewed_certificates(cluster, cluster.machines[2])
        # The files in `out` are outdated, and the installation loop must not bring them back.
        repeat_installation(cluster)
        revoke(cluster)


def keep_key_that_has_no_copy(cluster):
    """A person's shell continues after a failed command, but the key must survive that."""
    with ca_key(cluster):
        # gpg refuses to overwrite this file.
        Path("raftkv-ca.tar.gz.gpg").write_text("another file")
        cluster.shell.attempt("set +e +o pipefail\n" + CERTIFICATES.block("gpg --symmetric"))
        assert Path("out/ca/ca.key").exists(), "the only copy of the key was deleted"
        Path("raftkv-ca.tar.gz.gpg").unlink()


def expiry_dates(cluster):
    rows = [it.split("\t") for it in cluster.run(CERTIFICATES.code("cert list")).splitlines()]
    dates = {(node, kind): date for node, kind, _, date, _ in rows if kind in ["node", "api"]}
    assert len(dates) == 6, rows
    return dates


def renew(cluster):
    before, own = expiry_dates(cluster), Path("out/admin/client.crt").read_text()
    with ca_key(cluster):
        cluster.run(CERTIFICATES.block("cert renew --ca out/ca\n"))
    assert all(date > before[name] for name, date in expiry_dates(cluster).items())
    assert Path("out/admin/client.crt").read_text() != own
    assert all(it.path(f"{DATA}/certificates.json").exists() for it in cluster.machines)


def replace_ca(cluster):
    CERTIFICATES.steps("Start the rotation", 3)
    shutil.copytree("frontend", "forgotten")
    unpack_ca_key(cluster)
    cluster.run(CERTIFICATES.block("--finish"))
    protect_ca_key(cluster)
    check_frontend(cluster)
    cluster.expect(7, as_client("forgotten", "get web/title"))


def lose_renewed_certificates(cluster, node):
    """After the loss of its disk, the node has only the files of the replaced CA."""
    node.run(f"systemctl stop raftkv; find {DATA} -mindepth 1 -delete")
    with ca_key(cluster):
        renew_stopped_node(cluster, node)
    node.run("systemctl start raftkv")
    cluster.wait_for_voters(*cluster.machines)


def revoke(cluster):
    with ca_key(cluster):
        cluster.run("raftkv-cli user certificate frontend --ca-dir out/ca --out second")
    clients, by_file, by_user = CERTIFICATES.block("cert revoke").splitlines()
    assert "frontend" in cluster.run(clients)
    cluster.run(by_file)
    cluster.wait_for(7, as_client("frontend", "get web/title"))
    cluster.run(as_client("second", "get web/title"))
    cluster.run(by_user)
    cluster.wait_for(7, as_client("second", "get web/title"))


def expiry():
    """The cluster was created eleven years ago, so its CA and all certificates have expired."""
    with Cluster(3) as cluster:
        client = "raftkv-cli user certificate frontend --ca-dir out/ca --out frontend"
        for command in [DEPLOY.block("raftkv init"), client]:
            cluster.run(f"faketime '-11 years' {command}")
        cluster.expect(1, "set +e\n" + DEPLOY.block("systemctl enable"))
        for machine in cluster.machines:
            wait_for_exit(machine, 7)
        renew, _, _ = CERTIFICATES.steps("Stop the nodes", 3)
        option = f" {code(renew, '--trust-clock')}"
        for machine in cluster.machines:
            renew_stopped_node(cluster, machine, option)
        renew_files(cluster, "frontend", option)
        for machine in cluster.machines:
            machine.run("systemctl start raftkv")
        cluster.run(CERTIFICATES.block("--finish"))
        cluster.wait_for_voters(*cluster.machines)
        cluster.run("raftkv-cli user add frontend --role root")
        cluster.run(as_client("frontend", "put greeting hello"))
        protect_ca_key(cluster)


def renew_stopped_node(cluster, machine, options=""):
    folder, node = f"{machine.name}-certificates", f"root@{machine.address}:/etc/raftkv"
    cluster.run(f"mkdir {folder} && scp '{node}/*.crt' {folder}")
    renew_files(cluster, folder, options)
    cluster.run(f"scp {folder}/*.crt {node}")


def renew_files(cluster, folder, options):
    _, _, command, _ = CERTIFICATES.steps("Copy the `.crt` files back", 4)
    cluster.run(code(command, "cert renew").replace("DIRECTORY", folder) + options)
