"""Parses the code blocks of the manual, and attaches to each its rule from blocks.toml."""

from __future__ import annotations

import re
import textwrap
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RULES = tomllib.loads((ROOT / "tests/docs/blocks.toml").read_text())
FOR_DEVELOPERS = {"ARCHITECTURE.md", "performance.md", "reliability.md"}
PAGES = ["README.md", *sorted(f"docs/{it.name}" for it in ROOT.glob("docs/*.md") if it.name not in FOR_DEVELOPERS)]
SHELL = {"", "sh", "bash", "console"}
NO_COMMANDS = {"text", "toml", "yaml", "json", "properties", "ini", "nginx"}
# A fenced block, or an indented block after an empty line.
BLOCK = re.compile(r"^ *```(\w*)\n((?s:.*?))^ *```$|(?<=\n\n)((?:    .*\n)+)", re.M)
# Commands that would reach outside the test's directory and network, unless their rule prepares for them.
EXTERNAL_COMMAND = re.compile(
    r"\b(?:docker|ssh|sudo|systemctl|kubectl|cargo|pip|npm|scripts/test)\b|~/| /(?:usr|etc|var)/"
)


@dataclass
class Rule:
    """An entry of blocks.toml. That file documents the fields."""

    suite: str = ""
    file: str = ""
    before: str = ""
    after: str = ""
    background: bool = False
    long: bool = False
    beyond: bool = False
    replace: dict[str, str] = field(default_factory=dict)


@dataclass
class Block:
    """A code block, and the key of its rule if it has one."""

    place: str
    language: str
    text: str
    key: str | None
    rule: Rule

    def is_left_out(self) -> bool:
        """Whether this suite ignores the block."""
        return bool(self.rule.suite) or (self.language in NO_COMMANDS and not self.rule.file)

    def lacks_rule(self) -> bool:
        """Whether the block can neither run here nor is assigned to another suite."""
        can_run = self.language in SHELL and (self.rule.beyond or not EXTERNAL_COMMAND.search(self.text))
        return not (can_run or self.rule.file or self.is_left_out())

    def is_long(self) -> bool:
        """Whether the block is too slow for the full tier, for example because it starts a JVM."""
        return self.rule.long or bool(re.search(r"kafka-[a-z-]+\.sh", self.text))

    def commands(self) -> list[tuple[str, str]]:
        """Return each command with the output shown below it."""
        if self.language != "console":
            return [(self.text, "")]
        return re.findall(r"^\$ ((?:.*\\\n)*.*\n)((?:(?!\$ ).*\n)*)", self.text, re.M) or [(self.text, "")]


def blocks(page: str) -> list[Block]:
    """Return the blocks of a page, in order."""
    source, rules, found = (ROOT / page).read_text(), RULES.get(page, {}), []
    for match in BLOCK.finditer(source):
        text = textwrap.dedent(match[2] or match[3] or "")
        key = max((key for key in rules if key in f"\n{text}"), key=len, default=None)
        rule = Rule(**rules.get(key, {}))
        for old, new in rule.replace.items():
            text = text.replace(old, new)
        line = source.count("\n", 0, match.start()) + 1
        found.append(Block(f"{page}:{line}", match[1] or "", text, key, rule))
    return found


def prose(page: str) -> str:
    """A page without its blocks."""
    return BLOCK.sub("", (ROOT / page).read_text())


def is_as_shown(shown: str, printed: str) -> bool:
    """Whether the output matches, ignoring numbers, sizes, dates and column widths. `…` matches anything."""

    def plain(text: str) -> str:
        text = re.sub(r"(?:\d{4}-\d\d-\d\d )?\d+(?:[,.]\d+)*(?: [kMGT]?B\b|\*)?", "#", text)
        return "".join(" ".join(line.split()) + "\n" for line in text.splitlines() if line.strip())

    parts = re.split("…\n?", plain(shown))
    return bool(re.fullmatch(".*".join(map(re.escape, parts)), plain(printed), re.S))
