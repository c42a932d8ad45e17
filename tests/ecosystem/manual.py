"""Takes commands from the manual of the migration, and runs them in its administrator's shell."""

import shell
from machines import ADDRESSES
from pages import Page, only

MIGRATION = Page("docs/migration.md")
DEPLOYMENT = Page("docs/operations/deploy.md")
ROOT_PASSWORD = "root-secret"

block = MIGRATION.block


def line(text):
    """Returns the line of a code block that contains the text."""
    return only(block(text).splitlines(), text, MIGRATION.path)


def remedy(situation):
    """Returns the command that the table for a failed cut-over gives for the situation."""
    return only(MIGRATION.text.splitlines(), f"| {situation}", MIGRATION.path).split("`")[1]


def cut_over_without_stop_command():
    return block("--cut-over").partition(" --stop-etcd")[0]


class Shell(shell.Shell):
    """A shell that has also set `$ETCD`. `hosts` replace etcd's addresses."""

    def __init__(self, hosts):
        super().__init__(ROOT_PASSWORD)
        self.hosts, self.login = hosts, ""

    def use_access_control(self):
        self.login = " --etcd-user root"

    def words(self, commands):
        script = f'{line("ETCD=")}\nETCD+="{self.login}"\n{commands}'
        for address, host in zip(ADDRESSES, self.hosts):
            script = script.replace(f"{address}:", f"{host}:")
        return super().words(script)
