"""Takes commands from the pages of the manual, and finds the procedures that no test has taken.

A procedure is a shell block, a TOML block or a numbered list.
"""

import re
import textwrap
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
BLOCK = re.compile(r"^ *```(\w*)\n(.*?)^ *```$", re.MULTILINE | re.DOTALL)
NUMBERED_LIST = re.compile(r"^1\. .*\n(?:(?:\d+\. .*| +.*|)\n)*", re.MULTILINE)
# Every other language counts as a procedure, so that a block cannot hide behind a new name.
LANGUAGES_OF_OUTPUT = ["text", "json"]

# The descriptions of the procedures that this process has taken.
taken = set()


class Page:
    def __init__(self, path):
        """The path starts at the root of the repository."""
        self.path, self.text = path, (CHECKOUT / path).read_text()

    def block(self, text, language="sh"):
        """Returns the only code block that contains the text."""
        blocks = [code for name, code in self.blocks() if name == language]
        found = only(blocks, text, self.path)
        taken.add(self.describe(found))
        return found

    def steps(self, text, count):
        """Returns the steps of the only numbered list that contains the text.

        The count makes the test fail when the list gains a step that the test does not perform.
        """
        found = only(NUMBERED_LIST.findall(self.text), text, self.path)
        taken.add(self.describe(found))
        steps = re.split(r"^\d+\. ", found, flags=re.MULTILINE)[1:]
        assert len(steps) == count, f"the test performs {count} steps of {self.describe(found)}"
        return steps

    def code(self, text):
        """Returns the only inline code that contains the text."""
        return code(self.text, text)

    def blocks(self):
        return [(name, textwrap.dedent(it).strip()) for name, it in BLOCK.findall(self.text)]

    def left_out(self):
        """Describes the procedures that were not taken."""
        blocks = [it for name, it in self.blocks() if name not in LANGUAGES_OF_OUTPUT]
        descriptions = map(self.describe, blocks + NUMBERED_LIST.findall(self.text))
        return [it for it in descriptions if it not in taken]

    def describe(self, procedure):
        return f"{self.path}:\n{textwrap.indent(procedure.strip(), '    ')}"


def code(prose, text):
    """Returns the inline code that equals the text, or else the only one that contains it."""
    spans = {" ".join(it.split()) for it in re.findall(r"`([^`]+)`", BLOCK.sub("", prose))}
    return text if text in spans else only(spans, text, prose[:60])


def only(candidates, text, source):
    found = [it for it in candidates if text in it]
    assert len(found) == 1, f"{len(found)} places have `{text}` in: {source}"
    return found[0]
