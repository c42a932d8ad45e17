"""Migrates from etcd to raftkv with the manual's commands. `make test-ecosystem` runs this.

usage: python3 run.py DIRECTORY_OF_THE_PROGRAMS [SCENARIO...]

Each scenario runs in its own directory and its own namespaces, from which no other machine can be
reached. All its processes exit with it. docs/testing.md describes the environment variables.
"""

import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
from pathlib import Path

import procedures
import programs
import torture
from machines import remove_control_groups
from processes import TOOLS, run

SCENARIOS = {
    "elect": programs.elect,
    "watch": programs.watch,
    "traefik": programs.traefik,
    "kubernetes": programs.kubernetes,
    "patroni": programs.patroni,
    "access": procedures.access,
    "recovery": procedures.recovery,
    "torture": torture.one_round,
}
UNSHARE = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]


def main(directory, *names):
    if unknown := set(names) - set(SCENARIOS):
        sys.exit(f"there is no scenario {min(unknown)}; choose from {', '.join(SCENARIOS)}")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    failed = []
    for name in names or SCENARIOS:
        runs = [[name, seed] for seed in torture.seeds()] if name == "torture" else [[name]]
        failed += [it for it in runs if not isolate(Path(directory).resolve(), it)]
    for name, *seed in failed:
        again = f" SEED={seed[0]} ROUNDS=1" if seed else ""
        print(f"FAILED: make test-ecosystem ONLY={name}{again}")
    sys.exit(1 if failed else 0)


def isolate(directory, scenario):
    """Runs a scenario in new namespaces, and returns whether it has passed."""
    folder = Path(tempfile.mkdtemp(prefix=f"raftkv-{scenario[0]}-"))
    print(f"== {' '.join(scenario)}; after a failure, the logs stay in {folder}", flush=True)
    (folder / "bin").mkdir()
    for program in [directory / "raftkv", directory / "raftkv-cli", TOOLS / "etcd/etcdctl"]:
        (folder / "bin" / program.name).symlink_to(program)
    command = [*UNSHARE, sys.executable, "-B", Path(__file__).resolve(), "--inside", *scenario]
    child = subprocess.Popen(command, cwd=folder)
    try:
        has_passed = child.wait() == 0
    finally:
        child.kill()
        remove_control_groups(folder)
    if has_passed:
        shutil.rmtree(folder)
    return has_passed


def inside(name, *arguments):
    # The manual's addresses may belong to somebody else outside.
    if os.getpid() != 1 or any(
        it.startswith(("en", "eth", "wl")) for _, it in socket.if_nameindex()
    ):
        sys.exit("a scenario must run in its own namespaces")
    path = f"{Path.cwd()}/bin:{os.environ['PATH']}:/usr/sbin"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(Path.cwd()), LANG="C.UTF-8")
    run("ip", "link", "set", "lo", "up")
    SCENARIOS[name](*arguments)


if __name__ == "__main__":
    if sys.argv[1] == "--inside":
        inside(*sys.argv[2:])
    else:
        main(*sys.argv[1:])
