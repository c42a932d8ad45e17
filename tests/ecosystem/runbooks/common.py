"""The pages, and the procedures that several scenarios perform."""

import contextlib
import shutil
from pathlib import Path

from pages import Page, code
from processes import eventually

from .cluster import DATA, as_client, for_machine, unit

BACKUP = Page("docs/operations/backup-and-restore.md")
BOOTSTRAP = Page("docs/bootstrap.md")
CERTIFICATES = Page("docs/operations/certificates.md")
DEPLOY = Page("docs/operations/deploy.md")
MEMBERSHIP = Page("docs/operations/membership.md")
MONITORING = Page("docs/operations/monitoring.md")
RECOVERY = Page("docs/operations/disaster-recovery.md")
SECURITY = Page("docs/operations/security.md")
SETTINGS = Page("docs/operations/settings.md")
SIZING = Page("docs/operations/sizing.md")
STORAGE = Page("docs/operations/storage.md")
TROUBLESHOOTING = Page("docs/operations/troubleshooting.md")
UPGRADES = Page("docs/operations/upgrades.md")

LOG_DISK = "/mnt/log-disk"


def deploy(cluster):
    cluster.run(DEPLOY.block("raftkv init"))
    install_nodes(cluster)


def install_nodes(cluster):
    cluster.run(DEPLOY.block("systemctl enable"))
    cluster.wait_for_voters(*cluster.machines[:3])


def repeat_installation(cluster):
    """A second run of the installation loop changes no key, file or process."""

    def observe(machine):
        # The data directory is left out, because a repaired node may be renewing its certificates there.
        contents = {it.name: it.read_bytes() for it in machine.path("/etc/raftkv").iterdir()}
        return contents, unit(machine, "MainPID")

    keys = cluster.run("raftkv-cli export")
    assert keys, "an empty cluster cannot show a loss"
    before = [observe(it) for it in cluster.machines]
    install_nodes(cluster)
    for machine, observed in zip(cluster.machines, before):
        assert observe(machine) == observed, f"the loop has changed or restarted {machine.name}"
    assert cluster.run("raftkv-cli export") == keys


def read_copy(cluster, node, key):
    command = f"raftkv-cli get {key} --level stale --endpoints {node.address}:7420"
    return eventually(f"{node.name} to have the key", lambda: cluster.run(command))


def secure(cluster):
    """Performs the steps of the production checklist that affect other procedures."""
    enable_access_control(cluster)
    protect_ca_key(cluster)


def enable_access_control(cluster):
    cluster.run("raftkv-cli put web/title Home && raftkv-cli put secret value")
    cluster.run(SECURITY.block("user add frontend"))
    check_frontend(cluster)
    cluster.run(SECURITY.code("raftkv-cli auth disable"))
    cluster.run(SECURITY.block("auth enable"))
    check_frontend(cluster)


def check_frontend(cluster):
    assert cluster.run(as_client("frontend", "get web/title")).strip() == "Home"
    cluster.expect(7, as_client("frontend", "get secret"))
    cluster.expect(7, as_client("frontend", "put web/title Other"))


def protect_ca_key(cluster, directory="out"):
    # gpg reads the passphrase from its configuration, because no terminal is attached.
    Path(".gnupg").mkdir(mode=0o700, exist_ok=True)
    Path(".gnupg/gpg.conf").write_text("batch\npinentry-mode loopback\npassphrase secret\n")
    commands = CERTIFICATES.block("gpg --symmetric")
    cluster.run(commands.replace(" out ", f" {directory} ").replace(" out/", f" {directory}/"))
    assert private_keys(directory) == ["admin/client.key"], private_keys(directory)
    Path("offline").mkdir(exist_ok=True)
    Path("raftkv-ca.tar.gz.gpg").replace("offline/raftkv-ca.tar.gz.gpg")


def private_keys(directory):
    return [str(it.relative_to(directory)) for it in Path(directory).rglob("*.key")]


def unpack_ca_key(cluster):
    shutil.copy("offline/raftkv-ca.tar.gz.gpg", ".")
    cluster.run(CERTIFICATES.block("tar -C out -xz"))
    Path("raftkv-ca.tar.gz.gpg").unlink()


@contextlib.contextmanager
def ca_key(cluster):
    unpack_ca_key(cluster)
    yield
    cluster.run(CERTIFICATES.code("shred"))
    assert private_keys("out/ca") == []


def restart_nodes(cluster, machines):
    status, _, restart, _ = UPGRADES.steps("systemctl restart raftkv", 4)
    for machine in machines:
        cluster.wait_for(0, f"{code(status, 'status')} 2>&1 | grep '1 more may fail'")
        cluster.run(for_machine(UPGRADES.block("raftkv check"), 1, machine))
        machine.run(code(restart, "systemctl"))
        wait_until_caught_up(cluster, machine)


def wait_until_caught_up(cluster, machine):
    def applied():
        return {it["name"]: it.get("applied") or 0 for it in cluster.objects("status")}

    goal = max(eventually("the status", applied).values())
    eventually(f"{machine.name} to catch up", lambda: applied()[machine.name] >= goal)


def install_package(cluster, machine):
    cluster.run(for_machine(MEMBERSHIP.block("apt-get install"), 4, machine))


def join(cluster, machine):
    cluster.run(for_machine(MEMBERSHIP.block("member add n4 --token"), 4, machine))


def wipe(cluster, machine):
    cluster.run(for_machine(MEMBERSHIP.block("-delete"), 4, machine))
    assert machine.run(f"find /etc/raftkv {DATA} -mindepth 1") == ""


def recover(cluster, survivor):
    commands = for_machine(RECOVERY.block("raftkv recover"), 1, survivor)
    cluster.run(commands, input=survivor.name)
    cluster.use_endpoints(survivor)
    cluster.wait_for_voters(survivor)
    assert survivor.path(f"{DATA}/recovery-1.txt").exists()


def add_log_disk(machine):
    """Mounts a new file system for the log of a node that has no data yet."""
    machine.run(f"""
        mkdir -p {LOG_DISK}/lost+found {DATA}/wal
        chmod 0700 {LOG_DISK}/lost+found
        mount --bind {LOG_DISK} {DATA}/wal
        chown raftkv: {DATA}/wal""")
