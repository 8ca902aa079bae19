"""Runs the code blocks of a page of the manual."""

from __future__ import annotations

import textwrap
from pathlib import Path

from cli_tool import Tool, printed
from pages import BLOCK, ROOT, Block, Rule, is_as_shown

from checks import expect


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
        """Run the next block, with more flags for its first change, and compare its output with the page."""
        for command, shown in self.take(key).commands():
            output = self.shell(command.replace("--yes", f"{flags} --yes", 1))
            assert not shown or is_as_shown(shown, output), f"{command}prints\n{output}and the page shows\n{shown}"
