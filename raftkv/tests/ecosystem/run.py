"""Migrates real programs from etcd to raftkv. `make test-ecosystem` runs this.

usage: unshare --net python3 run.py DIRECTORY_OF_THE_PROGRAMS [SCENARIO...]

The variable ETCD selects another etcd, whose directory must also have etcdctl.
"""

import shutil
import socket
import sys
import tempfile
from pathlib import Path

from scenarios import SCENARIOS
from stores import Stores, run


def main():
    programs, names = Path(sys.argv[1]).resolve(), sys.argv[2:] or list(SCENARIOS)
    if unknown := set(names) - set(SCENARIOS):
        sys.exit(f"there is no scenario {min(unknown)}; choose from {', '.join(SCENARIOS)}")
    if [name for _, name in socket.if_nameindex() if name.startswith(("en", "eth", "wl"))]:
        sys.exit("this test uses fixed ports, so run it under `unshare --net`")
    run("ip", "link", "set", "lo", "up")
    for name in names:
        folder = Path(tempfile.mkdtemp(prefix=f"raftkv-{name}-"))
        print(f"{name}: the logs are in {folder} until the scenario has passed", flush=True)
        stores = Stores(folder, programs)
        try:
            stores.start_both()
            report, pause = SCENARIOS[name](stores)
        finally:
            stores.stop_all()
        shutil.rmtree(folder)
        print(
            f"{name}: passed; raftkv opened {report['pause_ms']} ms after the fence, "
            f"and writes paused for {pause * 1000:.0f} ms",
            flush=True,
        )


if __name__ == "__main__":
    main()
