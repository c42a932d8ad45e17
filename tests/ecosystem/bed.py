"""The test bed, in which every scenario runs (docs/decisions/0039-test-bed.md)."""

from pathlib import Path

from processes import TOOLS

PROGRAM = TOOLS / "testbed/testbed"
DIRECTORY = Path("/run/testbed")
# The highest address in the manual is 10.0.0.23. No scenario needs faults of system calls.
RUN = [PROGRAM, "run", "-machines=23", "-calls="]


def on(address):
    """Returns the words that run a command on the machine with this address."""
    return [PROGRAM, "exec", number(address)]


def network(address):
    return f"/run/netns/m{number(address)}"


def disk(address):
    return DIRECTORY / f"disk{number(address)}"


def number(address):
    return address.removeprefix("10.0.0.")
