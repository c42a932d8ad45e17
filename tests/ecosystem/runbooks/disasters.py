"""A cluster loses its majority, and then all of its nodes."""

from pathlib import Path

from .cluster import DATA, Cluster, as_client
from .common import (
    BACKUP,
    RECOVERY,
    add_log_disk,
    ca_key,
    check_frontend,
    deploy,
    join,
    protect_ca_key,
    recover,
    secure,
    wipe,
)


def disasters():
    with Cluster(3) as cluster:
        deploy(cluster)
        cluster.run("raftkv-cli put greeting hello")
        secure(cluster)
        export_and_import(cluster)
        BACKUP.steps("snapshot inspect", 3)
        cluster.run(BACKUP.block("snapshot verify"))
        saved = cluster.run("raftkv-cli export")
        lose_majority(cluster)
        restore_with_old_ca(cluster, saved)
        restore(cluster, saved)


def export_and_import(cluster):
    cluster.run(BACKUP.block("raftkv-cli export"))
    cluster.run("raftkv-cli del greeting")
    cluster.run(BACKUP.code("FILE --dry-run").replace("FILE", "backup.ndjson"))
    cluster.expect(3, "raftkv-cli get greeting")
    cluster.run(BACKUP.block("raftkv-cli import"))
    assert cluster.run("raftkv-cli get greeting") == "hello"


def lose_majority(cluster):
    survivor, *others = cluster.machines
    cluster.run("raftkv-cli put after-backup value")
    cluster.wait_for_same_states()
    before = cluster.run("raftkv-cli export")
    for machine in others:
        machine.power_off()
    cluster.wait_for(5, "raftkv-cli status --timeout 2s")
    cluster.run(RECOVERY.block("rescued.ndjson"))
    assert Path("rescued.ndjson").read_text() == before
    cluster.run("raftkv-cli snapshot verify rescued.snapshot")
    recover(cluster, survivor)
    assert cluster.run("raftkv-cli export") == before
    check_frontend(cluster)

    for machine in others:
        machine.boot()
        machine.wait_until_booted()
    wipe(cluster, others[0])
    # This machine keeps the configuration and the keys of its former member.
    others[1].run(f"systemctl stop raftkv; find {DATA} -mindepth 1 -delete")
    for machine in others:
        join(cluster, machine)
    assert others[1].path("/etc/raftkv/former-node-3/node.key").exists()
    cluster.use_endpoints(*cluster.machines)
    cluster.wait_for_voters(*cluster.machines)
    cluster.wait_for_same_states()


def lose_all_nodes(cluster):
    """Returns the last revision of the cluster."""
    revision = cluster.objects("put lost value")[0]["revision"]
    for machine in cluster.machines:
        wipe(cluster, machine)
    return revision


def create_restored_cluster(cluster, saved, revision, options):
    commands = BACKUP.block("raftkv restore").replace("--dir new", f"--dir new {options}")
    assert cluster.run(commands).endswith("hello")
    cluster.shell.env = Path("new/admin/env")
    cluster.wait_for_voters(*cluster.machines)
    assert cluster.run("raftkv-cli export") == saved
    assert cluster.objects("put greeting hello")[0]["revision"] > revision
    # A second run must not put the old state in place of the data of the running nodes.
    identities = [machine.path(f"{DATA}/IDENTITY") for machine in cluster.machines]
    installed = [identity.stat().st_ctime_ns for identity in identities]
    assert cluster.run(commands[commands.index("for i") :]).endswith("hello")
    assert [identity.stat().st_ctime_ns for identity in identities] == installed


def restore_with_old_ca(cluster, saved):
    revision = lose_all_nodes(cluster)
    # The cluster was recovered after the backup.
    options = f"{BACKUP.code('--ca-dir out/ca')} {BACKUP.code('--bump-revision 2')}"
    with ca_key(cluster):
        create_restored_cluster(cluster, saved, revision, options)
    check_frontend(cluster)
    Path("new").rename("first")
    cluster.shell.env = Path("out/admin/env")


def restore(cluster, saved):
    revision = lose_all_nodes(cluster)
    add_log_disk(cluster.machines[2])
    create_restored_cluster(cluster, saved, revision, "--bump-revision 3000000000")
    cluster.expect(7, as_client("frontend", "get web/title"))
    cluster.run(
        "rm -r frontend; raftkv-cli user certificate frontend --ca-dir new/ca --out frontend"
    )
    check_frontend(cluster)
    cluster.run(BACKUP.block("raftkv-backup.timer"))
    protect_ca_key(cluster, "new")
