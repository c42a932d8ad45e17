"""Migrates under load while the command and both leaders are killed, and recovers by the manual.

The seed of a round selects the version of etcd, whether there is a stop command, the faults and the
remedies. It cannot repeat the timing of the processes. `rules.py` has the clients and the checks.
"""

import json
import os
import random
import subprocess
import time
from pathlib import Path

import bed
import certificates
import etcd
import manual
import rules
from machines import ADDRESSES
from processes import DEADLINE_SECONDS, TOOLS, Process, eventually, run

VERSIONS = ["etcd-3.4", "etcd-3.5", "etcd-3.6", "etcd"]
FAULTY_ATTEMPTS_MAX = 6
# What the command prints just before it fences etcd, and what the stop command prints first.
FENCING = "fencing etcd"
STOPPING = "stopping etcd"
# Until the command prints this, raftkv may not know that a cut-over has begun.
BEGUN = "compared "
UNSAFE = 8


def seeds():
    """Any eight consecutive seeds cover each version with and without a stop command."""
    first = int(os.environ.get("SEED") or random.randrange(1_000_000))
    return [str(first + it) for it in range(int(os.environ.get("ROUNDS") or 8))]


def one_round(seed):
    seed = int(seed)
    version, has_stop_command = VERSIONS[seed % 4], seed // 4 % 2 == 0
    name = run(TOOLS / version / "etcd", "--version").splitlines()[0]
    print(f"{name}, {'with' if has_stop_command else 'without'} --stop-etcd", flush=True)
    stores = Stores(TOOLS / version / "etcd")
    clients = rules.Clients()
    operator = Operator(stores, clients, random.Random(seed), has_stop_command)
    operator.copy()
    clients.start_at_raftkv()
    operator.migrate()
    if stores.is_etcd_running():
        # Whatever it reports, a late abort must leave the fence alone.
        operator.remedy("etcd is running, and you want to keep it")
        clients.outlast_leases()
        stores.stop_etcd()
    print(clients.check(), flush=True)


class Stores:
    """Both clusters as plain processes, on the machines of the test bed."""

    def __init__(self, etcd_program):
        self.etcd_program, self.etcd, self.raftkv = etcd_program, {}, {}
        self.shell = manual.Shell(ADDRESSES)
        certificates.create_for_etcd(ADDRESSES)
        run("sh", "-c", manual.DEPLOYMENT.block("raftkv init"))
        self.start_raftkv()
        self.start_etcd()
        self.etcd_leader()
        etcd.enable_access_control(ADDRESSES, rules.USERS)
        self.shell.use_access_control()

    def start_etcd(self):
        for number, address in enumerate(ADDRESSES, start=1):
            if address not in self.etcd or not self.etcd[address].is_running():
                flags = etcd.client_flags(address, address, ".") + etcd.peer_flags(address)
                name = f"etcd-{address}"
                flags += [f"--name=n{number}", f"--data-dir={name}", "--bcrypt-cost=4"]
                self.etcd[address] = Process(name, *bed.on(address), self.etcd_program, *flags)

    def start_raftkv(self):
        for number, address in enumerate(ADDRESSES, start=1):
            name = f"n{number}"
            if name not in self.raftkv or not self.raftkv[name].is_running():
                settings = {
                    "TLS_API_CERT": Path("server.crt").resolve(),
                    "TLS_API_KEY": Path("server.key").resolve(),
                    "TLS_API_CLIENT_CA": Path("ca.crt").resolve(),
                    "API_LISTEN_AFTER_MIGRATION": f"{address}:2379",
                }
                variables = [f"RAFTKV_{key}={value}" for key, value in settings.items()]
                self.raftkv[name] = Process(
                    name, *bed.on(address), "env", *variables, "raftkv", "start", f"--dir=out/{name}"
                )
        eventually(
            "raftkv's nodes", lambda: len([it for it in self.nodes() if it.get("role")]) == 3
        )

    def stop_etcd(self):
        for member in self.etcd.values():
            member.crash()

    def is_etcd_running(self):
        return any(member.is_running() for member in self.etcd.values())

    def is_raftkv_open(self):
        return self.shell.attempt("raftkv-cli put probe v").returncode == 0

    def nodes(self):
        return [json.loads(it) for it in self.shell.run("raftkv-cli -o json status").splitlines()]

    def raftkv_leader(self):
        def find():
            return [self.raftkv[it["name"]] for it in self.nodes() if it.get("role") == "leader"]

        return eventually("raftkv's leader", find)[0]

    def etcd_leader(self):
        def find():
            login = [f"--user=root:{manual.ROOT_PASSWORD}"] if self.shell.login else []
            listed = run(*etcd.etcdctl(ADDRESSES), *login, "endpoint", "status", "-w", "json")
            statuses = zip(ADDRESSES, [it["Status"] for it in json.loads(listed)])
            return [
                self.etcd[at]
                for at, it in statuses
                if it.get("leader") == it["header"]["member_id"]
            ]

        return eventually("etcd's leader", find)[0]


class Operator:
    def __init__(self, stores, clients, chance, has_stop_command):
        self.stores, self.clients, self.chance = stores, clients, chance
        self.shell, self.has_stop_command = stores.shell, has_stop_command
        self.has_begun = False

    def copy(self):
        """Closes raftkv and copies the users with their passwords, before clients try it."""
        words = self.shell.words(f"exec {manual.block('--follow')}")
        follower = Process("follow", *words, input=f"{manual.ROOT_PASSWORD}\n")
        eventually("the copy", lambda: "following etcd" in follower.output())
        follower.terminate()
        follower.wait()

    def migrate(self):
        for _ in range(FAULTY_ATTEMPTS_MAX):
            # Most faults include the command, which would otherwise finish at the first attempt.
            victims = [it for it in ["etcd", "raftkv"] if self.chance.random() < 0.4]
            victims += ["command"] * (not victims or self.chance.random() < 0.75)
            self.chance.shuffle(victims)
            code = self.cut_over(victims)
            if self.recover():
                # A new leader may never have seen etcd running, and then cannot tell that it has stopped.
                if code != 0 and "raftkv" in victims and not self.stores.is_etcd_running():
                    assert self.remedy("etcd has stopped") == 0
                return
            assert code != 0, "the command has succeeded, but raftkv is closed"
        assert self.cut_over([]) == 0, "a cut-over without faults has failed"
        assert self.stores.is_raftkv_open()

    def stop_option(self):
        """The members stop one after the other, so that a fault can fall between them."""
        steps = [
            f"sleep {self.chance.uniform(0, 0.1):.3f}; kill -KILL {member.pid}"
            for member in self.stores.etcd.values()
        ]
        command = "; ".join([f"echo {STOPPING}", *steps, "true"])
        return f" --stop-etcd '{command}'" if self.has_stop_command else ""

    def cut_over(self, victims):
        """Runs the cut-over, kills the victims meanwhile, and returns the exit code."""
        targets = {"etcd": self.stores.etcd_leader(), "raftkv": self.stores.raftkv_leader()}
        script = f"{manual.cut_over_without_stop_command()}{self.stop_option()}"
        # The stop command inherits the pipe, so the output ends only when that command has too.
        words = self.shell.words(f"exec {script} <<<{manual.ROOT_PASSWORD} 2>&1")
        command = targets["command"] = subprocess.Popen(words, stdout=subprocess.PIPE, text=True)
        cue = self.chance.choice(["", FENCING, FENCING, *[STOPPING] * 3 * self.has_stop_command])
        output = ""
        while cue not in output and (line := command.stdout.readline()):
            output += line
        story = []
        for victim in victims:
            delay = 10 ** self.chance.uniform(-3, -0.5) if cue else self.chance.uniform(0, 0.5)
            time.sleep(delay)
            targets[victim].kill()
            story.append(f"{victim} after {delay * 1000:.0f} ms")
        output += command.communicate(timeout=DEADLINE_SECONDS)[0]
        self.has_begun |= BEGUN in output
        # A command that continues a sealed attempt finds the fence in place.
        has_fence = FENCING in output or "continuing it" in output
        assert has_fence or command.returncode != 0, f"no `{FENCING}` in:\n{output}"
        for victim in victims:
            targets[victim].wait()
        with Path("shell.log").open("a") as log:
            log.write(f"$ {script}\n{output}exit code {command.returncode}\n")
        killed = ", ".join(story) or "nothing"
        print(f"  {cue or 'starting'}, killed {killed}: exit code {command.returncode}", flush=True)
        return command.returncode

    def recover(self):
        """Restarts what was killed, applies a remedy, and returns whether raftkv is open."""
        choice = self.chance.choice(["again", "abort", "stop"])
        self.stores.start_raftkv()
        if self.stores.is_raftkv_open():
            return True
        if (choice == "stop" and self.has_begun) or not self.stores.is_etcd_running():
            self.stores.stop_etcd()
            code = self.remedy("etcd has stopped")
            assert code in [0, UNSAFE], f"--finish has exited with {code}"
            if code == 0:
                return True
        self.stores.start_etcd()
        self.stores.etcd_leader()
        if choice == "abort":
            assert self.remedy("etcd is running, and you want to keep it") == 0
            self.clients.wait_for_writes(rules.ETCD_PORT)
        return False

    def remedy(self, situation):
        command = manual.remedy(situation)
        code = self.shell.attempt(command + self.shell.login).returncode
        print(f"  {command}: exit code {code}", flush=True)
        return code
