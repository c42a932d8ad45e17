"""The machines of the manual's examples, and ways to observe the cluster on them."""

import contextlib
import json
import os
import re
from pathlib import Path

import bed
import machines
from load import Writer
from processes import eventually
from shell import Shell

CONFIGURATION = "/etc/raftkv/raftkv.toml"
DATA = "/var/lib/raftkv"


class Cluster:
    """Boots `n1` at 10.0.0.1 and so on. After a failure, it leaves their journals in files."""

    def __init__(self, count):
        machines.prepare_host()
        # Other programs may keep the machine busy.
        os.environ["RAFTKV_TIMEOUT"] = "20s"
        self.shell, self.machines = Shell(), []
        for number in range(1, count + 1):
            address = f"10.0.0.{number}"
            self.machines.append(machines.Machine(f"n{number}", address, bed.disk(address)))
        for machine in self.machines:
            machine.wait_until_booted()

    def __enter__(self):
        return self

    def __exit__(self, failure, *_):
        for machine in self.machines if failure else []:
            Path(f"{machine.name}.journal").write_text(machine.journal())

    def run(self, commands, input=None):
        return self.shell.run(commands, input)

    def expect(self, code, commands, input=None):
        """Runs commands that must exit with the code, and returns everything that they print."""
        done = self.shell.attempt(commands, input)
        assert done.returncode == code, f"the exit code is not {code}: {done}"
        return done.stdout + done.stderr

    def wait_for(self, code, commands):
        eventually(
            f"`{commands}` to exit with code {code}",
            lambda: self.shell.attempt(commands).returncode == code,
        )

    def objects(self, command):
        return [json.loads(it) for it in self.run(f"raftkv-cli -o json {command}").splitlines()]

    def members(self):
        return {it["name"]: it for it in self.objects("member list")}

    def leader(self):
        def find():
            names = [it["name"] for it in self.objects("status") if it.get("role") == "leader"]
            return next((it for it in self.machines if it.name in names), None)

        return eventually("a leader", find)

    def wait_for_voters(self, *voters):
        """Waits until exactly these machines are members, and all of them work as voters."""
        expected = {it.name: "voter" for it in voters}

        def work():
            self.run("raftkv-cli health --strict")
            return {name: it["kind"] for name, it in self.members().items()} == expected

        eventually(f"the voters {list(expected)}", work)

    def wait_for_same_states(self):
        def agree():
            return len({(it["applied"], it["state_hash"]) for it in self.objects("status")}) == 1

        eventually("the same state on all nodes", agree)

    def use_endpoints(self, *endpoints):
        addresses = ",".join(f"{it.address}:7420" for it in endpoints)
        line, text = f'RAFTKV_ENDPOINTS="{addresses}"', self.shell.env.read_text()
        # A writer may source the file at any moment.
        Path("env.new").write_text(re.sub(r"RAFTKV_ENDPOINTS=.*", line, text))
        Path("env.new").replace(self.shell.env)

    @contextlib.contextmanager
    def without_failed_writes(self):
        """Writes all the time. Every write must succeed, and must be stored in the end."""
        self.run("raftkv-cli del --prefix written/ || test $? = 3")
        writer = Writer(lambda it: self.run(f"raftkv-cli put written/{it} v"), interval_seconds=0.5)
        writer.wait_for_more(1)
        yield
        writer.wait_for_more(1)
        writer.stop()
        assert writer.error is None, f"a write has failed: {writer.error}"
        stored = {it["key"] for it in self.objects("scan --prefix written/")}
        assert stored == {f"written/{it}" for it in writer.acknowledged}


def as_client(directory, command):
    """Returns the command of `raftkv-cli` with the files of another client."""
    files = f"--ca {directory}/ca.crt --cert {directory}/client.crt --key {directory}/client.key"
    return f"raftkv-cli {files} {command}"


def for_machine(commands, number, machine):
    """Replaces the example's node, which has this number, with another machine."""
    commands = re.sub(rf"\bn{number}\b", machine.name, commands)
    return re.sub(rf"10\.0\.0\.{number}\b", machine.address, commands)


def add_settings(text, toml):
    """Returns a configuration with the settings of `toml`, which has one table."""
    table, *settings = toml.splitlines()
    for setting in settings:
        text = re.sub(rf"(?m)^{setting.split()[0]} = .*\n", "", text)
    if f"\n{table}\n" not in text:
        text += f"\n{table}\n"
    return text.replace(f"\n{table}\n", f"\n{toml}\n")


def configure(machine, toml):
    path = machine.path(CONFIGURATION)
    path.write_text(add_settings(path.read_text(), toml))


def unit(machine, name):
    """Returns a property of the node's unit."""
    return machine.run(f"systemctl show --value --property={name} raftkv").strip()


def wait_for_exit(machine, code):
    """Waits until the node has exited with the code, and systemd does not restart it."""
    eventually(f"{machine.name} to fail", lambda: unit(machine, "ActiveState") == "failed")
    assert unit(machine, "ExecMainStatus") == str(code), machine.journal()[-2000:]


def status_page(machine):
    return eventually(
        f"the status page of {machine.name}",
        lambda: json.loads(machine.run("curl -fsS localhost:7422/status")),
    )
