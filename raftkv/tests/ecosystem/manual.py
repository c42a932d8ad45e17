"""Takes commands from the manual, and runs them in the shell of its administrator."""

import re
import textwrap
from pathlib import Path

from processes import CHECKOUT, attempt, output_of

MIGRATION = CHECKOUT / "docs/migration.md"
DEPLOYMENT = CHECKOUT / "docs/operations/deploy.md"
ADDRESSES = ["10.0.0.1", "10.0.0.2", "10.0.0.3"]
ROOT_PASSWORD = "root-secret"


def only(candidates, text, page):
    found = [it for it in candidates if text in it]
    assert len(found) == 1, f"{page.name} has {len(found)} commands with `{text}`"
    return found[0]


def block(text, page=MIGRATION):
    """Returns the code block that contains the text."""
    blocks = re.findall(r"^ *```sh\n(.*?)^ *```$", page.read_text(), re.MULTILINE | re.DOTALL)
    return textwrap.dedent(only(blocks, text, page)).strip()


def line(text):
    """Returns the line of a code block that contains the text."""
    return only(block(text).splitlines(), text, MIGRATION)


def remedy(situation):
    """Returns the command that the table for a failed cut-over gives for the situation."""
    return only(MIGRATION.read_text().splitlines(), f"| {situation}", MIGRATION).split("`")[1]


def cut_over_without_stop_command():
    return block("--cut-over").partition(" --stop-etcd")[0]


class Shell:
    """A shell that has sourced `admin/env` and set `$ETCD`. `hosts` replace etcd's addresses."""

    def __init__(self, hosts):
        self.hosts = hosts
        self.login = ""

    def use_access_control(self):
        self.login = " --etcd-user root"

    def words(self, commands):
        script = f'. out/admin/env\n{line("ETCD=")}\nETCD+="{self.login}"\n{commands}'
        for address, host in zip(ADDRESSES, self.hosts):
            script = script.replace(f"{address}:", f"{host}:")
        return ["bash", "-euo", "pipefail", "-c", script]

    def attempt(self, commands, input=ROOT_PASSWORD):
        done = attempt(*self.words(commands), input=f"{input}\n")
        with Path("shell.log").open("a") as log:
            log.write(f"$ {commands}\n{done.stderr}{done.stdout}exit code {done.returncode}\n")
        return done

    def run(self, commands, input=ROOT_PASSWORD):
        return output_of(self.attempt(commands, input))
