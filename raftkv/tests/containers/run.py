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
import with_podman
from sandbox import exit_on_sigterm

SCENARIOS = {
    "single": with_podman.single_node,
    "compose": with_podman.three_nodes,
    "chart": chart.life_of_a_cluster,
    "chart-input": chart_input.other_input,
    "chart-mistakes": chart_input.mistakes,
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


if __name__ == "__main__":
    main(*sys.argv[1:])
