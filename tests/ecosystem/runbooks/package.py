"""The package and its unit: installation, crashes, restarts, an upgrade and a rollback."""

import json
import re
import shutil
import signal
from pathlib import Path

from pages import code
from processes import DEADLINE_SECONDS, Process, eventually

from .cluster import CONFIGURATION, DATA, Cluster, add_settings, status_page, unit
from .common import DEPLOY, UPGRADES, install_nodes, restart_nodes


def package():
    with Cluster(4) as cluster:
        *nodes, spare = cluster.machines
        install_and_purge(cluster, spare)
        run_from_tarball(cluster, spare)
        spare.power_off()

        cluster.run(DEPLOY.block("raftkv init"))
        # Both packages have the same format. `make test-upgrade` uses a real release.
        path = Path("out/n3/raftkv.toml")
        path.write_text(add_settings(path.read_text(), UPGRADES.block("format_max", "toml")))
        install_nodes(cluster)
        check_ports_and_sandbox(cluster, nodes[0])
        # Unlike the single writes, the benchmark keeps its connections and its session.
        command = "exec raftkv-cli -o json bench put --clients 1 --keys 100 --seconds 1h"
        bench = Process("bench", *cluster.shell.words(command))
        with cluster.without_failed_writes():
            interrupt_leader(cluster, "KILL")
            reload(nodes[0])
            restart_nodes(cluster, nodes)
            upgrade(cluster, nodes)
        bench.send_signal(signal.SIGINT)
        assert bench.wait(DEADLINE_SECONDS) == 0, bench.output()
        assert json.loads(bench.output().splitlines()[-1])["errors"] == 0, bench.output()
        with cluster.without_failed_writes():
            assert "Watchdog timeout" in interrupt_leader(cluster, "STOP").journal()
        cluster.wait_for_same_states()
        for node in nodes:
            errors = re.findall(
                r".*(?: ERROR |panic|not permitted|cannot notify).*", node.journal()
            )
            assert not errors, errors
        uninstall(nodes[0])


def install_and_purge(cluster, machine):
    """The machine stands in for the administrator's, on which a test must not install anything."""
    build, install = DEPLOY.block("make deb").splitlines()
    assert build == "make deb", "the packages of the scenarios replace only this command"
    machine.run("mkdir dist")
    cluster.run(f"scp dist/*.deb root@{machine.address}:dist")
    machine.run(f"{install}\nraftkv --version\nraftkv-cli --version\nrm -r dist")
    assert (unit(machine, "ActiveState"), unit(machine, "UnitFileState")) == (
        "inactive",
        "disabled",
    )
    for path in re.findall(r"(?m)^\| `(/.*?)`", DEPLOY.text):
        assert machine.path(path).exists(), f"the package lacks {path}"
    machine.run(f"touch /etc/raftkv/node.key {DATA}/data")
    machine.run(DEPLOY.code("apt-get purge") + " -y")
    left = machine.run('find /etc /usr /var/lib -name "*raftkv*"')
    assert left == "", f"purging the package has left {left}"


def run_from_tarball(cluster, machine):
    cluster.run(f"scp dist/*.tar.gz root@{machine.address}:")
    machine.run("userdel raftkv")
    machine.run(DEPLOY.block("--strip-components"))
    machine.run(f"""
        raftkv init --dir out --node n1={machine.address}
        install -m 0640 -g raftkv out/n1/*.* /etc/raftkv/
        install -m 0600 -o raftkv out/n1/data/FIRST_START {DATA}
        systemctl start raftkv
        . out/admin/env
        raftkv-cli --timeout 60s put greeting hello""")


def check_ports_and_sandbox(cluster, node):
    cluster.run("raftkv-cli put greeting hello")
    curl = 'curl -fsS --cacert "$RAFTKV_CA" --cert "$RAFTKV_CERT" --key "$RAFTKV_KEY"'
    assert cluster.run(f"{curl} https://{node.address}:7420/v1/kv/greeting") == "hello"
    assert "\nraftkv_dropped_datagrams_total " in node.run("curl -fsS localhost:7422/metrics")
    # curl exits with code 7 if it cannot connect.
    cluster.expect(7, f"curl http://{node.address}:7422/health")
    exposure = re.search(r"rates its exposure as (\d\.\d)", DEPLOY.text)[1]
    node.run(f"{DEPLOY.code('systemd-analyze')} --threshold={exposure.replace('.', '')}")


def interrupt_leader(cluster, signal_name):
    """Sends the signal to the leader, and waits until systemd has started that node again."""
    leader = cluster.leader()
    before = unit(leader, "MainPID")
    leader.run(f"systemctl kill --signal={signal_name} raftkv")
    eventually("a restart", lambda: unit(leader, "MainPID") not in [before, "0"])
    cluster.wait_for_voters(*cluster.machines[:3])
    return leader


def reload(node):
    before = unit(node, "MainPID")
    node.run(DEPLOY.code("systemctl reload"))
    eventually("the signal in the log", lambda: "SIGHUP" in node.journal())
    assert unit(node, "MainPID") == before


def upgrade(cluster, nodes):
    _, build, _ = UPGRADES.steps("changelog", 3)
    assert code(build, "make") == "make deb"
    held_format = int(re.search(r"format_max = (\d+)", UPGRADES.text)[1])
    packages = Path("dist").resolve()
    Path("dist").unlink()
    Path("dist").symlink_to(packages / "next")
    before = [(version(it), unit(it, "MainPID")) for it in nodes]
    cluster.run(UPGRADES.block("/readyz"))
    for node, (old_version, pid) in zip(nodes, before):
        assert version(node) != old_version and unit(node, "MainPID") != pid
        assert status_page(node)["format"] == held_format

    node, pid = nodes[0], unit(nodes[0], "MainPID")
    shutil.copy(*packages.glob("*.deb"), node.path("/root"))
    node.run(UPGRADES.code("--allow-downgrades"))
    assert version(node) == before[0][0] and unit(node, "MainPID") != pid
    cluster.wait_for_voters(*nodes)

    nodes[2].run(f"sed -i /^format_max/d {CONFIGURATION}")
    restart_nodes(cluster, nodes[2:])


def version(machine):
    return machine.run("dpkg-query --show raftkv")


def uninstall(node):
    node.run(DEPLOY.code("apt-get remove") + " -y")
    assert unit(node, "ActiveState") == "inactive"
    assert node.path(CONFIGURATION).exists() and node.path(f"{DATA}/IDENTITY").exists()
