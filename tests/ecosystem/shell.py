"""The shell on the administrator's machine, in which the manual's commands run."""

import time
from pathlib import Path

from processes import attempt, output_of


class Shell:
    """A shell that has sourced `admin/env`, once that file exists. It logs to `shell.log`."""

    def __init__(self, input=""):
        """Commands read `input` unless they are given another line."""
        self.env, self.input = Path("out/admin/env"), input

    def words(self, commands):
        source = f". {self.env}\n" if self.env.exists() else ""
        return ["bash", "-euo", "pipefail", "-c", source + commands]

    def attempt(self, commands, input=None):
        started = time.monotonic()
        done = attempt(*self.words(commands), input=f"{self.input if input is None else input}\n")
        result = f"exit code {done.returncode} after {time.monotonic() - started:.1f} s"
        with Path("shell.log").open("a") as log:
            log.write(f"$ {commands}\n{done.stderr}{done.stdout}{result}\n")
        return done

    def run(self, commands, input=None):
        return output_of(self.attempt(commands, input))
