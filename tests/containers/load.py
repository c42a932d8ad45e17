"""Clients that read and write one key. No request may fail, and the history must be linearizable.

Each write has a unique value, and its revision gives the order of the writes. A read belongs right
after the write whose value it returns, so there is only one order to check.
"""

import itertools
import json
import threading
import time
import uuid
from typing import NamedTuple

CLIENTS = 2
PAUSE_SECONDS = 0.2


class Operation(NamedTuple):
    revision: int
    is_read: bool
    began: float
    ended: float
    value: str


class Load:
    """`cli` runs raftkv-cli with its arguments, and returns the output."""

    def __init__(self, cli, key="register"):
        self.cli, self.key, self.history, self.errors = cli, key, [], []
        self.stopped = threading.Event()
        self.threads = [threading.Thread(target=self.work) for _ in range(CLIENTS)]

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, failure, *_):
        self.stopped.set()
        for thread in self.threads:
            thread.join()
        if failure is None:
            self.check()

    def work(self):
        for is_read in itertools.cycle([False, True]):
            began, value = time.monotonic(), uuid.uuid4().hex
            try:
                request = ["get", self.key] if is_read else ["put", self.key, value]
                reply = json.loads(self.cli(*request, "-o", "json", "--timeout", "30s"))
            except OSError as error:
                self.errors.append(error)
                return
            revision, value = (reply["mod_revision"], reply["value"]) if is_read else (reply["revision"], value)
            self.history.append(Operation(revision, is_read, began, time.monotonic(), value))
            if self.stopped.wait(PAUSE_SECONDS):
                return

    def check(self):
        assert not self.errors, self.errors[0]
        written, latest_start = None, 0
        for operation in sorted(self.history):
            is_same = written is not None and written.revision == operation.revision
            is_legal = is_same and written.value == operation.value if operation.is_read else not is_same
            assert is_legal and operation.ended >= latest_start, f"{operation} after {written}"
            written, latest_start = written if is_same else operation, max(latest_start, operation.began)
        writes = sum(not operation.is_read for operation in self.history)
        version = json.loads(self.cli("get", self.key, "-o", "json"))["version"]
        assert version == writes > 0, f"{writes} writes were applied {version} times"
        slowest = max(operation.ended - operation.began for operation in self.history)
        print(f"{len(self.history)} requests succeeded and are linearizable; the slowest took {slowest:.1f} s")
