"""Runs commands, and waits for conditions."""

import os
import subprocess
import time
from pathlib import Path

TOOLS = Path(os.environ.get("XDG_CACHE_HOME", Path.home() / ".cache")) / "raftkv/tools"
DEADLINE_SECONDS = 120


def attempt(*command, input=""):
    """Runs a command that may fail."""
    words = [str(word) for word in command]
    return subprocess.run(
        words, input=input, capture_output=True, text=True, check=False, timeout=DEADLINE_SECONDS
    )


def output_of(done):
    if done.returncode != 0:
        raise OSError(f"{done.args} exited with {done.returncode}:\n{done.stdout}{done.stderr}")
    return done.stdout


def run(*command, input=""):
    """Runs a command that must succeed, and returns its standard output."""
    return output_of(attempt(*command, input=input))


def assert_fails(done, *reasons):
    said = done.stdout + done.stderr
    assert done.returncode != 0 and any(it in said for it in reasons), done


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


class Process(subprocess.Popen):
    """A background process, which exits with the scenario's PID namespace at the latest."""

    def __init__(self, name, *command, input=""):
        self.name, self.log = name, Path(f"{name}.log")
        with self.log.open("a") as log:
            words = [str(word) for word in command]
            super().__init__(words, stdin=subprocess.PIPE, stdout=log, stderr=log, text=True)
        with self.stdin:
            self.stdin.write(input)

    def output(self):
        return self.log.read_text()

    def is_running(self):
        return self.poll() is None

    def assert_running(self):
        assert self.is_running(), f"{self.name} has exited:\n{self.output()[-2000:]}"

    def crash(self):
        self.kill()
        self.wait()
