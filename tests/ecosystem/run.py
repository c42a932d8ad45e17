"""Runs scenarios that follow the manual.

usage: python3 run.py ecosystem|runbooks DIRECTORY_OF_THE_PROGRAMS [SCENARIO...]

`ecosystem` migrates from etcd, and `runbooks` performs the procedures of the operations manual.
Each scenario runs in its own directory and its own test bed, from which no other machine can be
reached. All its processes exit with it. docs/testing.md describes the environment variables.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import bed
import pages
import procedures
import programs
import runbooks
import snapshots
import torture
import variables
from machines import remove_control_groups
from processes import TOOLS, run

SUITES = {
    "ecosystem": {
        "elect": programs.elect,
        "watch": programs.watch,
        "traefik": programs.traefik,
        "kubernetes": programs.kubernetes,
        "patroni": programs.patroni,
        "access": procedures.access,
        "variables": variables.variables,
        "recovery": procedures.recovery,
        "snapshots": snapshots.each_version,
        "kubernetes-snapshot": snapshots.kubernetes,
        "torture": torture.one_round,
    },
    "runbooks": runbooks.SCENARIOS,
}
# The migrations measure pauses, so they run alone. The runbooks mostly wait.
CONCURRENT_SCENARIOS = {"ecosystem": 1, "runbooks": 2}


def main(suite, directory, *names):
    if unknown := set(names) - set(SUITES[suite]):
        sys.exit(f"there is no scenario {min(unknown)}; choose from {', '.join(SUITES[suite])}")
    if os.geteuid() != 0:
        sys.exit("only root can boot machines; run this after: sudo --preserve-env=HOME,PATH")
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    scenarios = []
    for name in names or SUITES[suite]:
        scenarios += [[name, seed] for seed in torture.seeds()] if name == "torture" else [[name]]
    with tempfile.TemporaryDirectory(prefix="raftkv-packages-") as packages:
        make_packages(Path(directory).resolve(), Path(packages))
        results = run_all(suite, scenarios, Path(packages))
    if suite == "runbooks" and not names and all(results):
        left_out = runbooks.left_out()
        for procedure in left_out:
            print(f"No scenario in tests/ecosystem/runbooks/ performs {procedure}")
        results.append(report("every_procedure_is_performed", not left_out))
    # scripts/test reads the same format from Rust's tests.
    verdict, passed = "ok" if all(results) else "FAILED", sum(results)
    print(f"test result: {verdict}. {passed} passed; {len(results) - passed} failed")
    sys.exit(0 if all(results) else 1)


def make_packages(directory, packages):
    """Packages the programs, and unpacks the package for the administrator's machine."""
    script = pages.CHECKOUT / "scripts/package"
    subprocess.run([script, "test", directory, packages], check=True, stdout=subprocess.DEVNULL)
    run("dpkg-deb", "--extract", *packages.glob("*.deb"), packages)


def run_all(suite, scenarios, packages):
    """Returns for each scenario whether it has passed."""
    running, results = [], []
    try:
        while scenarios or running:
            while scenarios and len(running) < CONCURRENT_SCENARIOS[suite]:
                running.append(Scenario(suite, scenarios.pop(0), packages))
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOWAIT)
            for finished in [it for it in running if it.child.poll() is not None]:
                running.remove(finished)
                results.append(finished.finish())
    finally:
        for interrupted in running:
            interrupted.stop()
    return results


def report(name, has_passed, note=""):
    print(f"test {name} ... {'ok' if has_passed else 'FAILED'}\n{note}".strip(), flush=True)
    return has_passed


class Scenario:
    """A scenario that runs in a new test bed."""

    def __init__(self, suite, scenario, packages):
        self.suite, self.scenario, self.started = suite, scenario, time.monotonic()
        self.folder = Path(tempfile.mkdtemp(prefix=f"raftkv-{scenario[0]}-"))
        print(
            f"== {' '.join(scenario)}; after a failure, the logs stay in {self.folder}", flush=True
        )
        (self.folder / "dist").symlink_to(packages)
        (self.folder / "bin").mkdir()
        for program in [*(packages / "usr/bin").iterdir(), TOOLS / "etcd/etcdctl"]:
            (self.folder / "bin" / program.name).symlink_to(program)
        command = [*bed.RUN, sys.executable, "-B", Path(__file__).resolve(), "--inside", suite]
        self.child = subprocess.Popen([*command, *scenario], cwd=self.folder)

    def stop(self):
        self.child.terminate()
        self.child.wait()
        remove_control_groups(self.folder)

    def finish(self):
        self.stop()
        name, *seed = self.scenario
        note = f"   {name} took {time.monotonic() - self.started:.0f} s"
        if self.child.returncode == 0:
            pages.taken.update(json.loads((self.folder / "taken.json").read_text()))
            shutil.rmtree(self.folder)
        else:
            note += f"; to repeat it: make test-{self.suite} ONLY={name}"
            note += f" SEED={seed[0]} ROUNDS=1" if seed else ""
        return report(" ".join(self.scenario), self.child.returncode == 0, note)


def inside(suite, name, *arguments):
    # The manual's addresses may belong to somebody else outside.
    if not bed.DIRECTORY.exists():
        sys.exit("a scenario must run in the test bed")
    path = f"{Path.cwd()}/bin:{os.environ['PATH']}:/usr/sbin"
    os.environ.clear()
    os.environ.update(PATH=path, HOME=str(Path.cwd()), LANG="C.UTF-8")
    SUITES[suite][name](*arguments)
    Path("taken.json").write_text(json.dumps(sorted(pages.taken)))


if __name__ == "__main__":
    if sys.argv[1:2] == ["--inside"]:
        inside(*sys.argv[2:])
    elif len(sys.argv) < 3 or sys.argv[1] not in SUITES:
        sys.exit(__doc__)
    else:
        main(*sys.argv[1:])
