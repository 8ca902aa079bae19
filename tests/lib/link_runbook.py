"""Runs the code blocks of a page of the manual."""

from __future__ import annotations

import re
import textwrap
from pathlib import Path

from cli_tool import Tool, printed
from pages import BLOCK, ROOT, Block, Rule, is_as_shown

from checks import expect

# Lines that the CLI prints to standard error, and warnings, which depend on the test's flags and offline nodes.
NOTES = re.compile(r"^(?:changes for cluster|warning:|[\d,]+ records? to) .*\n", re.M)


def with_bucket(directory: Path) -> dict[str, str]:
    """Return the broker configs for remote storage in a directory, with frequent uploads and cleanups."""
    directory.mkdir(exist_ok=True)
    return {
        "remote.storage.url": directory.as_uri(),
        "remote.upload.interval.ms": "500",
        "remote.log.manager.task.interval.ms": "500",
        "remote.checkpoint.retention.ms": "1000",
        "log.retention.check.interval.ms": "500",
    }


class Runbook:
    """The blocks of a page between two headings. They must be used in order."""

    def __init__(self, tool: Tool, page: str, between: tuple[str, str], replacements: dict[str, str]) -> None:
        self.tool, self.page = tool, page
        text = (ROOT / page).read_text().partition(between[0])[2]
        text = text.partition(between[1])[0] if between[1] else text
        for old, new in replacements.items():
            text = text.replace(old, new)
        self.remaining = [Block(page, it[1], textwrap.dedent(it[2]), None, Rule()) for it in BLOCK.finditer(text)]

    def take(self, key: str) -> Block:
        """Return the next block, which must contain `key`."""
        block = self.remaining.pop(0)
        assert key in block.text, f"the next block of {self.page} lacks {key!r}:\n{block.text}"
        return block

    def shell(self, commands: str) -> str:
        """Run commands that must all succeed, and return their standard output."""
        done = self.tool.shell("set -e\n" + commands)
        expect(f"exit code of {commands} ({printed(done)})", done.returncode, 0)
        return done.stdout.decode()

    def run(self, key: str, flags: str = "") -> None:
        """Run the next block, and compare its output with the page."""
        self.compare(self.take(key), flags)

    def compare(self, block: Block, flags: str = "") -> None:
        """Run a block, with more flags for its first command, and compare its output with the page."""
        for index, (command, shown) in enumerate(block.commands()):
            output = self.shell(command if index else command.replace("--yes", f"{flags} --yes", 1))
            is_same = is_as_shown(NOTES.sub("", shown), NOTES.sub("", output))
            assert is_same, f"{command}prints\n{output}and the page shows\n{shown}"

    def outputs(self, block: Block) -> list[str]:
        """Run a block whose records or offsets differ from the page's, and return each command's output."""
        return [self.shell(command) for command, _ in block.commands()]
