"""Threads that keep a store or a program busy."""

import itertools
import threading
import time

from processes import eventually


class Writer(threading.Thread):
    """Calls `write` with increasing numbers, and records those that were acknowledged."""

    def __init__(self, write, interval_seconds=0.01):
        super().__init__(daemon=True)
        self.write, self.interval_seconds = write, interval_seconds
        self.acknowledged, self.times, self.error = {}, [], None
        self.stopping = threading.Event()
        self.start()

    def run(self):
        for number in itertools.count(1):
            if self.stopping.wait(self.interval_seconds):
                return
            try:
                self.acknowledged[number] = self.write(number)
                self.times.append(time.monotonic())
            except OSError as error:
                self.error = error

    def wait_for_more(self, count=50):
        goal = len(self.acknowledged) + count

        def has_more():
            if len(self.acknowledged) < goal:
                raise OSError(f"the last error was: {self.error}")
            return True

        eventually("more writes", has_more)

    def stop(self):
        assert self.is_alive(), "a writer has failed with the exception above"
        self.stopping.set()
        self.join()

    def pause_seconds(self):
        """Returns the longest time between two acknowledgements."""
        return max(after - before for before, after in itertools.pairwise(self.times))
