"""Keeps container runtimes from changing the machine on which the tests run.

Namespaces are not enough. The runtimes keep their state under /run, /var/lib and /var/log, and
create cgroups at the root of each hierarchy, outside the limits of the test. The kubelet also
sets kernel parameters that no namespace covers. A sandbox mounts a private replacement over each
of these. Its network has no default route, and its name server is an address of its own.

Only cgroup v1 is supported.

usage: unshare --net --mount --pid --fork --mount-proc python3 sandbox.py FOLDER COMMAND…
"""

import ctypes
import os
import signal
import subprocess
import sys
import time
import uuid
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

CGROUPS = Path("/sys/fs/cgroup")
CLONE_NEWCGROUP = 0x02000000
CLONE_NEWNET = 0x40000000
DEADLINE_SECONDS = 120
# Podman replaces a name server in 127.0.0.0/8 with public name servers.
NAME_SERVER = "10.243.0.1"
UNSHARE = "unshare --net --mount --pid --fork --mount-proc"

# The kubelet leaves a parameter alone if it already has the expected value.
KERNEL_PARAMETERS = {
    "kernel/keys/root_maxbytes": 25_000_000,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
}

# Podman's default limits are above the hard limits of some machines, and raising a hard limit
# needs CAP_SYS_RESOURCE.
PODMAN_CONFIG = """\
[containers]
default_ulimits = ["nofile=16384:16384", "nproc=16384:16384"]
http_proxy = false
log_driver = "k8s-file"

[engine]
cgroup_manager = "cgroupfs"
events_logger = "file"
runtime = "runc"

[network]
network_backend = "netavark"
network_config_dir = "/var/lib/containers/networks"
"""


@contextmanager
def sandbox(folder):
    """Moves this process into a sandbox, in which podman works without options.

    The directory must be new or empty. Podman starts without images. Leaving the block kills all
    processes that were started inside it.
    """
    require_namespaces()
    folder = Path(folder).resolve()
    folder.mkdir(parents=True, exist_ok=True)
    if any(folder.iterdir()):
        raise OSError(f"{folder} must be new or empty")
    with ExitStack() as stack:

        def replace(target, text=None):
            source = folder / "root" / target.lstrip("/")
            source.parent.mkdir(parents=True, exist_ok=True)
            if text is None:
                source.mkdir()
            else:
                source.write_text(text)
            stack.enter_context(mounted(target, "--bind", source))

        # Firewall rules outlive killed containers. Those of an earlier sandbox would divert its ports.
        call_libc("unshare", CLONE_NEWNET)
        run("ip", "link", "set", "lo", "up")
        run("ip", "address", "replace", f"{NAME_SERVER}/32", "dev", "lo")
        for target in ["/run", "/dev/shm"]:
            stack.enter_context(mounted(target, "-t", "tmpfs", "tmpfs"))
        replace("/var/lib")
        replace("/var/log")
        replace("/etc/resolv.conf", f"nameserver {NAME_SERVER}\n")
        for name, value in KERNEL_PARAMETERS.items():
            replace(f"/proc/sys/{name}", f"{value}\n")
        policy = Path("/etc/containers/policy.json").read_text()
        replace("/etc/containers")
        Path("/etc/containers/policy.json").write_text(policy)
        Path("/etc/containers/containers.conf").write_text(PODMAN_CONFIG)
        stack.enter_context(private_cgroups())
        yield


def run(*command, **options):
    """Runs a command, and returns its standard output."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, check=False, **options)
    if done.returncode != 0:
        raise OSError(f"{' '.join(words)} exited with code {done.returncode}:\n{done.stderr}")
    return done.stdout


def eventually(what, condition, seconds=DEADLINE_SECONDS):
    """Waits until the condition returns a true value without an I/O error."""
    deadline, error = time.monotonic() + seconds, None
    while time.monotonic() < deadline:
        try:
            if value := condition():
                return value
        except OSError as caught:
            error = caught
        time.sleep(0.2)
    raise AssertionError(f"still waiting for {what}: {error}")


def require_namespaces():
    # Kernel threads are visible only in the machine's own PID namespace.
    second = Path("/proc/2/comm")
    sees_kernel = second.exists() and second.read_text() == "kthreadd\n"
    if sees_kernel or run("ip", "-4", "route", "show", "default"):
        raise OSError(f"the test needs namespaces of its own; run it as root under: {UNSHARE}")
    if (CGROUPS / "cgroup.controllers").exists():
        raise OSError("the test needs cgroup v1, but this machine has only cgroup v2")


@contextmanager
def mounted(target, *arguments):
    run("mount", "--no-mtab", *arguments, target)
    try:
        yield
    finally:
        # A lazy unmount also detaches whatever the runtimes have mounted below the target.
        run("umount", "--no-mtab", "--lazy", target)


@contextmanager
def private_cgroups():
    """Makes a new child of this process's cgroup appear as the root of each hierarchy."""
    name = f"raftkv-test-{uuid.uuid4().hex[:8]}"
    lines = Path("/proc/self/cgroup").read_text().splitlines()
    paths = {kind: path for _, kind, path in (line.split(":", 2) for line in lines) if kind}
    with ExitStack() as stack:
        for kind, path in paths.items():
            stack.enter_context(child_cgroup(hierarchy(kind) / path.lstrip("/") / name))
        original = stack.enter_context(open("/proc/self/ns/cgroup", "rb"))
        call_libc("unshare", CLONE_NEWCGROUP)
        stack.callback(call_libc, "setns", original.fileno(), CLONE_NEWCGROUP)
        stack.enter_context(mounted(CGROUPS, "-t", "tmpfs", "tmpfs"))
        for kind in paths:
            hierarchy(kind).mkdir()
            options = f"none,{kind}" if kind.startswith("name=") else kind
            run("mount", "--no-mtab", "-t", "cgroup", "-o", options, "cgroup", hierarchy(kind))
        stack.callback(eventually, "the processes to exit", kill_other_processes)
        yield


def hierarchy(kind):
    return CGROUPS / kind.removeprefix("name=")


@contextmanager
def child_cgroup(path):
    path.mkdir()
    try:
        # A new cpuset has no CPUs and no memory nodes, and accepts no process until it has both.
        for name in ["cpuset.cpus", "cpuset.mems"]:
            if (path / name).exists():
                (path / name).write_text((path.parent / name).read_text())
        (path / "cgroup.procs").write_text("0")
        yield
    finally:
        (path.parent / "cgroup.procs").write_text("0")
        eventually(f"the removal of {path}", lambda: remove_cgroup(path), seconds=10)


def remove_cgroup(path):
    for folder, _, _ in os.walk(path, topdown=False):
        os.rmdir(folder)
    return True


def kill_other_processes():
    """Kills the other processes in the sandbox's cgroups. Returns whether there were none."""
    listings = (CGROUPS / "pids").rglob("cgroup.procs")
    pids = {int(pid) for it in listings for pid in it.read_text().split()} - {0, os.getpid()}
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    # A paused container does not exit until it is thawed.
    for state in (CGROUPS / "freezer").rglob("freezer.state"):
        state.write_text("THAWED")
    return not pids


def call_libc(name, *arguments):
    if getattr(ctypes.CDLL(None, use_errno=True), name)(*arguments) != 0:
        raise OSError(ctypes.get_errno(), f"{name}: {os.strerror(ctypes.get_errno())}")


def exit_on_sigterm():
    """Makes SIGTERM leave the `with` blocks, so that the cgroups are removed."""

    def on_signal(*_):
        signal.signal(signal.SIGTERM, signal.SIG_IGN)
        sys.exit(128 + signal.SIGTERM)

    signal.signal(signal.SIGTERM, on_signal)


if __name__ == "__main__":
    if len(sys.argv) < 3:
        sys.exit(__doc__.splitlines()[-1])
    exit_on_sigterm()
    with sandbox(sys.argv[1]):
        sys.exit(subprocess.call(sys.argv[2:]))
