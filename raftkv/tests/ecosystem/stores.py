"""Three members of etcd, and the three nodes of raftkv that take over their addresses."""

import json
import os
import signal
import subprocess
import threading
import time
from pathlib import Path

CACHE = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache"))
TOOLS = CACHE / "raftkv/tools"
ETCD = Path(os.environ.get("ETCD", TOOLS / "etcd/etcd"))
HOSTS = ["127.0.0.1", "127.0.0.2", "127.0.0.3"]
ENDPOINTS = [f"https://{host}:2379" for host in HOSTS]
DEADLINE_SECONDS = 120


def run(*command, **options):
    """Runs a command, and returns its standard output."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    if done.returncode != 0:
        raise OSError(f"{words[:3]} exited with {done.returncode}:\n{done.stderr}")
    return done.stdout


def eventually(what, condition):
    """Waits until the condition returns a true value without an I/O error."""
    deadline, error = time.monotonic() + DEADLINE_SECONDS, None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except OSError as caught:
            error = caught
        time.sleep(0.1)
    raise AssertionError(f"still waiting for {what}: {error}")


class Writer(threading.Thread):
    """Calls `write` with increasing numbers, and records those that were acknowledged."""

    def __init__(self, write):
        super().__init__(daemon=True)
        self.write, self.acknowledged, self.times = write, [], []
        self.stopping = threading.Event()
        self.start()

    def run(self):
        number = 0
        while not self.stopping.wait(0.01):
            number += 1
            try:
                self.write(number)
            except OSError:
                continue
            self.acknowledged.append(number)
            self.times.append(time.monotonic())

    def wait_for_more(self, count=50):
        goal = len(self.acknowledged) + count
        eventually("more writes", lambda: len(self.acknowledged) >= goal)

    def stop(self):
        """Returns the longest time between two acknowledgements, in seconds."""
        self.stopping.set()
        self.join()
        return max(after - before for before, after in zip(self.times, self.times[1:]))


class Stores:
    """Owns all processes of one scenario."""

    def __init__(self, folder, programs):
        self.folder, self.programs, self.processes = folder, programs, {}
        self.ca, self.certificate, self.key = (
            folder / name for name in ["ca.crt", "client.crt", "client.key"]
        )
        self.etcdctl = [
            ETCD.with_name("etcdctl"),
            f"--endpoints={','.join(ENDPOINTS)}",
            f"--cacert={self.ca}",
            f"--cert={self.certificate}",
            f"--key={self.key}",
        ]

    def start(self, name, *command):
        with self.log(name).open("w") as log:
            self.processes[name] = subprocess.Popen(
                [str(word) for word in command],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )
        return self.processes[name]

    def log(self, name):
        return self.folder / f"{name}.log"

    def assert_running(self, *names):
        for name in names:
            assert self.processes[name].poll() is None, f"{name} has exited"

    def stop_all(self):
        # The programs come first, because they need the store to shut down.
        for process in reversed(self.processes.values()):
            process.terminate()
            try:
                process.wait(timeout=10)
            except subprocess.TimeoutExpired:
                os.killpg(process.pid, signal.SIGKILL)
                process.wait()

    def start_both(self):
        self.create_certificates()
        peers = ",".join(f"{host}=http://{host}:2380" for host in HOSTS)
        for host, endpoint in zip(HOSTS, ENDPOINTS):
            self.start(
                f"etcd-{host}",
                ETCD,
                f"--name={host}",
                f"--data-dir={self.folder / host}",
                f"--listen-client-urls={endpoint}",
                f"--advertise-client-urls={endpoint}",
                f"--listen-peer-urls=http://{host}:2380",
                f"--initial-advertise-peer-urls=http://{host}:2380",
                f"--initial-cluster={peers}",
                f"--cert-file={self.folder / 'server.crt'}",
                f"--key-file={self.folder / 'server.key'}",
                f"--trusted-ca-file={self.ca}",
                "--client-cert-auth",
            )
        self.start_raftkv()
        eventually("etcd", lambda: run(*self.etcdctl, "member", "list"))
        eventually("raftkv", lambda: self.cli("status"))

    def create_certificates(self):
        def request(name, subject, *options):
            run(
                *["openssl", "req", "-x509", "-newkey", "rsa:2048", "-noenc"],
                *["-subj", subject, "-keyout", f"{name}.key", "-out", f"{name}.crt"],
                *options,
                cwd=self.folder,
            )

        request("ca", "/CN=etcd-ca")
        signed = ["-CA", "ca.crt", "-CAkey", "ca.key"]
        signed += ["-addext", "basicConstraints=CA:FALSE"]
        names = "subjectAltName=" + ",".join(f"IP:{host}" for host in HOSTS)
        request("server", "/CN=etcd", *signed, "-addext", names)
        request("client", "/CN=program/O=system:masters", *signed)

    def start_raftkv(self):
        out = self.folder / "raftkv"
        nodes = [f"--node=n{host[-1]}={host}" for host in HOSTS]
        run(self.programs / "raftkv", "init", "--dir", out, *nodes)
        for host in HOSTS:
            path = out / f"n{host[-1]}/raftkv.toml"
            replaced = ("listen_", "api_cert", "api_key")
            lines = path.read_text().splitlines(keepends=True)
            text = "".join(line for line in lines if not line.startswith(replaced))
            node = f"""[node]
listen_client = "{host}:7420"
listen_peer = "{host}:7421"
listen_api = "{host}:7420"
"""
            tls = f"""[tls]
api_cert = "{self.folder}/server.crt"
api_key = "{self.folder}/server.key"
api_client_ca = "{self.ca}"
"""
            text = text.replace("[node]\n", node).replace("[tls]\n", tls)
            path.write_text(f'{text}\n[api]\nlisten_after_migration = "{host}:2379"\n')
            self.start(f"raftkv-{host}", self.programs / "raftkv", "start", "--dir", path.parent)

    def cli(self, *arguments):
        admin = self.folder / "raftkv/admin"
        return run(
            self.programs / "raftkv-cli",
            f"--endpoints={','.join(f'{host}:7420' for host in HOSTS)}",
            f"--ca={admin / 'ca.crt'}",
            f"--cert={admin / 'client.crt'}",
            f"--key={admin / 'client.key'}",
            *arguments,
        )

    def migrate(self):
        """Runs the one command of the migration, and returns its report."""
        members = [self.processes[f"etcd-{host}"] for host in HOSTS]
        report = self.cli(
            *["migrate", "--from-etcd", ",".join(ENDPOINTS), "--cut-over", "-o", "json"],
            *["--etcd-ca", self.ca, "--etcd-cert", self.certificate, "--etcd-key", self.key],
            *["--stop-etcd", "kill -KILL " + " ".join(str(it.pid) for it in members)],
        )
        for member in members:
            member.wait(timeout=DEADLINE_SECONDS)
        return json.loads(report)
