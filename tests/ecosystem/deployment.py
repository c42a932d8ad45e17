"""Three machines on which systemd runs etcd and raftkv, set up as the manual describes."""

import re

import certificates
import etcd
import machines
import manual
from gateway import Gateway
from load import Writer
from processes import TOOLS, eventually, run

PAUSE_SECONDS_MAX = 1


class Deployment:
    def __init__(self, hosts=machines.ADDRESSES, configure_etcd=None):
        """etcd advertises the hosts, and its certificate covers nothing else.

        `configure_etcd` receives each machine and the flags for its etcd.
        """
        self.hosts, self.etcdctl, self.shell = hosts, etcd.etcdctl(hosts), manual.Shell(hosts)
        self.pause_seconds = 0
        machines.prepare_host()
        certificates.create_for_etcd(hosts)
        self.shell.run(manual.DEPLOYMENT.block("raftkv init"))
        self.machines = [
            machines.Machine(f"n{number}", address, f"n{number}-disk", [etcd.PROGRAM])
            for number, address in enumerate(machines.ADDRESSES, start=1)
        ]
        for machine, host in zip(self.machines, hosts):
            machine.wait_until_booted()
            install_etcd(machine, host, configure_etcd or pass_flags)
        self.shell.run(manual.DEPLOYMENT.block("systemctl enable"))
        eventually(
            "etcd", lambda: run(*self.etcdctl, "endpoint", "health", "--cluster") is not None
        )
        eventually("raftkv", lambda: self.shell.run(manual.DEPLOYMENT.block("status")))
        self.shell.run(manual.block("[Service]"))
        self.shell.run(manual.block(">>out/admin/env"))
        eventually("raftkv", lambda: self.shell.run("raftkv-cli health --strict"))

    def cut_over(self, options=""):
        """Runs step 4 of the manual, and checks that systemd leaves etcd stopped."""
        self.shell.run(manual.block("ControlPersist"))
        done = self.shell.attempt(manual.block("--cut-over") + options)
        assert done.returncode == 0 and "Stop all its members" not in done.stderr, done.stderr
        print(*re.findall(r".* ms after .*", done.stdout), flush=True)
        for machine in self.machines:
            eventually("etcd to be disabled", lambda it=machine: is_etcd_off(it))

    def migrate_under(self, writers, options, indirect):
        direct, writers = writers, [*writers, *indirect]
        self.shell.run(manual.line("--dry-run") + options)
        for writer in writers:
            writer.wait_for_more()
        self.cut_over(options)
        for writer in writers:
            writer.wait_for_more()
            writer.stop()
        self.pause_seconds = max(writer.pause_seconds() for writer in direct)

    def migrate_under_puts(self, options="", indirect=(), **client):
        """Migrates while one client writes to the address of each member.

        `indirect` are more writers, which go through another program.
        """

        def start_writer(host):
            gateway = Gateway(host, **client)
            return Writer(lambda number: gateway.put(f"load/{host}/{number}"))

        writers = [start_writer(host) for host in self.hosts]
        self.migrate_under(writers, options, indirect)
        stored = Gateway(self.hosts[0], **client).revisions("load/")
        for host, writer in zip(self.hosts, writers):
            for number, response in writer.acknowledged.items():
                key = f"load/{host}/{number}"
                assert stored.get(key) == int(response["header"]["revision"]), f"{key} is lost"

    def check_pause(self):
        print(f"writes paused for {self.pause_seconds * 1000:.0f} ms", flush=True)
        assert self.pause_seconds <= PAUSE_SECONDS_MAX, "the pause is too long"


def pass_flags(machine, flags):
    machine.write("etc/default/etcd", f'DAEMON_ARGS="{" ".join(flags)}"\n')


def install_etcd(machine, host, configure):
    flags = etcd.client_flags(machine.address, host, "/etc/etcd") + etcd.peer_flags(machine.address)
    configure(machine, flags)
    machine.copy(TOOLS / "etcd-3.4/etcd.service", "usr/lib/systemd/system/etcd.service")
    for name in ["ca.crt", "server.crt", "server.key"]:
        machine.copy(name, f"etc/etcd/{name}")
    machine.run("""
        useradd --system --create-home --home-dir /var/lib/etcd etcd
        chown etcd /etc/etcd/server.key
        chmod 0600 /etc/etcd/server.key
        systemctl enable --now --no-block etcd""")


def is_etcd_off(machine):
    shown = machine.run("systemctl show --property=ActiveState,UnitFileState,NRestarts etcd")
    unit = dict(it.split("=") for it in shown.split())
    assert unit["NRestarts"] == "0", f"systemd has restarted etcd on {machine.name}"
    return unit["ActiveState"] in ["inactive", "failed"] and unit["UnitFileState"] == "disabled"
