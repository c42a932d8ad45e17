"""Tests the image, the Compose file and the Helm chart. `make test-containers` runs this.

usage: run.py PROGRAMS [SCENARIO…]

PROGRAMS is the directory of raftkv-cli. The image is read from dist/raftkv-image.tar.
"""

import os
import shutil
import sys
import tempfile
import time
from pathlib import Path

import chart
import chart_input
import chart_values
import gitops
import with_podman
from manual import PAGE
from sandbox import exit_on_sigterm

SCENARIOS = {
    "single": with_podman.single_node,
    "compose": with_podman.three_nodes,
    "chart": chart.life_of_a_cluster,
    "chart-input": chart_input.other_input,
    "chart-mistakes": chart_input.mistakes,
    "chart-pods": chart_values.pods,
    "chart-ports": chart_values.ports,
    "argo-cd": gitops.argo_cd,
    "kubectl": gitops.with_kubectl,
}


def main(programs, *names):
    if unknown := set(names) - set(SCENARIOS):
        sys.exit(f"there is no scenario {', '.join(unknown)}; choose from {', '.join(SCENARIOS)}")
    os.environ["PATH"] = f"{Path(programs).resolve()}:{os.environ['PATH']}"
    exit_on_sigterm()
    for name in names or SCENARIOS:
        folder, began = Path(tempfile.mkdtemp(prefix="raftkv-")), time.monotonic()
        print(f"== {name}; after a failure, the logs stay in {folder}", flush=True)
        SCENARIOS[name](folder)
        shutil.rmtree(folder)
        print(f"{name} passed in {time.monotonic() - began:.0f} s", flush=True)
    if not names:
        # The Makefile has run this command.
        PAGE.block("make image")
        assert not PAGE.left_out(), "no scenario runs:\n" + "\n".join(PAGE.left_out())


if __name__ == "__main__":
    main(*sys.argv[1:])
