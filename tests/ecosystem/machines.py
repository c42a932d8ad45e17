"""Debian machines that boot under systemd-nspawn in the test bed, and that are reached over SSH."""

import os
import platform
import uuid
from pathlib import Path

import bed
from processes import DEADLINE_SECONDS, Process, attempt, eventually, output_of, run

SYSTEM = (
    Path.home() / ".cache/raftkv/machines" / platform.freedesktop_os_release()["VERSION_CODENAME"]
)
ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
HOST_NAMES = ["etcd-1.test", "etcd-2.test", "etcd-3.test"]


def find_control_groups():
    """Yields the directory of this process in each hierarchy that systemd uses."""
    mounts = {"": ["", "unified"], "name=systemd": ["systemd"]}
    for entry in Path("/proc/self/cgroup").read_text().splitlines():
        _, controllers, path = entry.split(":", 2)
        for mount in mounts.get(controllers, []):
            if Path("/sys/fs/cgroup", mount, "cgroup.procs").exists():
                yield Path("/sys/fs/cgroup", mount, path.lstrip("/"))


def remove_control_groups(folder):
    """Removes the groups of the machines that ran in the folder, once their processes are gone."""
    for parent in find_control_groups():
        for group, _, _ in os.walk(parent / folder.name, topdown=False):
            eventually(f"{group} to be empty", lambda it=group: os.rmdir(it) is None)


def prepare_host():
    """Creates the host names and the SSH key of the administrator's machine."""
    hosts = zip(["127.0.0.1", *ADDRESSES], ["localhost", *HOST_NAMES])
    Path("hosts").write_text("".join(f"{address} {name}\n" for address, name in hosts))
    run("mount", "--bind", "hosts", "/etc/hosts")
    Path(".ssh").mkdir()
    run("ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", ".ssh/key")
    # ssh ignores $HOME, so a wrapper keeps it from using the real account's configuration.
    options = "-F none -i ~/.ssh/key -o UserKnownHostsFile=/dev/null -o StrictHostKeyChecking=no"
    options += " -o LogLevel=ERROR -o KexAlgorithms=curve25519-sha256"
    for program in [Path("bin/ssh"), Path("bin/scp")]:
        program.write_text(f'#!/bin/sh\nexec /usr/{program} {options} "$@"\n')
        program.chmod(0o755)


class Machine:
    def __init__(self, name, address, disk, programs=()):
        """The directory `disk` keeps the machine's files, and `programs` appear in its /usr/bin."""
        self.name, self.address, self.programs = name, address, programs
        self.root, changes, work = (Path(disk, it).resolve() for it in ["root", "changes", "work"])
        for folder in [self.root, changes, work]:
            folder.mkdir(parents=True)
        layers = f"lowerdir={SYSTEM},upperdir={changes},workdir={work}"
        run("mount", "-t", "overlay", "overlay", "-o", layers, self.root)
        self.write("etc/hostname", name)
        self.write("etc/machine-id", uuid.uuid4().hex)
        self.copy("hosts", "etc/hosts")
        self.copy(".ssh/key.pub", "root/.ssh/authorized_keys")
        self.boot()

    def path(self, path):
        """Returns the path at which the host sees a file of the machine."""
        return self.root / path.lstrip("/")

    def write(self, path, text):
        (self.root / path).parent.mkdir(parents=True, exist_ok=True)
        (self.root / path).write_text(text)

    def copy(self, source, path):
        self.write(path, Path(source).read_text())

    def boot(self):
        # systemd expects to own the control group in which it starts.
        groups = [it / Path.cwd().name / uuid.uuid4().hex for it in find_control_groups()]
        enter = "".join(f"mkdir -p '{it}'; echo 0 >'{it}/cgroup.procs'; " for it in groups)
        self.process = Process(
            self.name,
            *["sh", "-ec", f'{enter}exec systemd-nspawn "$@"', "sh", "--boot", "--console=pipe"],
            *[f"--directory={self.root}", f"--machine={self.name}"],
            f"--network-namespace-path={bed.network(self.address)}",
            # As on a real machine. Otherwise, newer kernels hide /proc/self/net from the unit.
            "--capability=CAP_NET_ADMIN",
            *["--register=no", "--keep-unit", "--link-journal=no", "--resolv-conf=off"],
            *[f"--bind-ro={it}:/usr/bin/{it.name}" for it in self.programs],
        )

    def wait_until_booted(self):
        eventually(
            f"{self.name} to boot", lambda: self.run("systemctl is-active multi-user.target")
        )

    def power_off(self):
        # With --boot, systemd-nspawn shuts the machine down gracefully.
        self.process.terminate()
        self.process.wait(DEADLINE_SECONDS)

    def reboot(self):
        self.power_off()
        self.boot()
        self.wait_until_booted()

    def attempt(self, commands):
        return attempt("ssh", f"root@{self.address}", f"set -e\n{commands}")

    def run(self, commands):
        return output_of(self.attempt(commands))

    def journal(self):
        """Returns the log of raftkv's units, even while the machine is off."""
        return run("journalctl", f"--root={self.root}", "--unit=raftkv*", "--output=cat")
