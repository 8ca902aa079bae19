"""The code blocks of the manual, each with what blocks.toml says of it."""

from __future__ import annotations

import re
import textwrap
import tomllib
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
RULES = tomllib.loads(Path(__file__).with_name("blocks.toml").read_text())
FOR_DEVELOPERS = {"ARCHITECTURE.md", "performance.md", "reliability.md"}
PAGES = ["README.md", *sorted(f"docs/{it.name}" for it in ROOT.glob("docs/*.md") if it.name not in FOR_DEVELOPERS)]
SHELL = {"", "sh", "bash", "console"}
NO_COMMANDS = {"text", "toml", "yaml", "json", "properties", "ini", "nginx"}
# Fenced, or indented behind an empty line.
BLOCK = re.compile(r"^ *```(\w*)\n((?s:.*?))^ *```$|(?<=\n\n)((?:    .*\n)+)", re.M)
# These would reach beyond the directory and the network of the test, unless the rule has prepared for them.
BEYOND = re.compile(r"\b(?:docker|ssh|sudo|systemctl|kubectl|cargo|pip|npm|scripts/test)\b|~/| /(?:usr|etc|var)/")


@dataclass
class Rule:
    """An entry of blocks.toml, which explains the fields."""

    unit: str = ""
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
        """Whether the suite has nothing to do with it."""
        return bool(self.rule.unit) or (self.language in NO_COMMANDS and not self.rule.file)

    def lacks_rule(self) -> bool:
        """Whether it cannot be run, and no other unit stands in."""
        can_run = self.language in SHELL and (self.rule.beyond or not BEYOND.search(self.text))
        return not (can_run or self.rule.file or self.is_left_out())

    def is_long(self) -> bool:
        """Whether it is too slow for the gate, as the start of a JVM is."""
        return self.rule.long or bool(re.search(r"kafka-[a-z-]+\.sh", self.text))

    def commands(self) -> list[tuple[str, str]]:
        """Its commands, each with the output that is shown below it."""
        if self.language != "console":
            return [(self.text, "")]
        return re.findall(r"^\$ ((?:.*\\\n)*.*\n)((?:(?!\$ ).*\n)*)", self.text, re.M) or [(self.text, "")]


def blocks(page: str) -> list[Block]:
    """The blocks of a page, in their order."""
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
    """Whether output is the same but for numbers, sizes, dates and the width of columns. `…` stands for anything."""

    def plain(text: str) -> str:
        text = re.sub(r"(?:\d{4}-\d\d-\d\d )?\d+(?:[,.]\d+)*(?: [kMGT]?B\b|\*)?", "#", text)
        return "".join(" ".join(line.split()) + "\n" for line in text.splitlines() if line.strip())

    parts = re.split("…\n?", plain(shown))
    return bool(re.fullmatch(".*".join(map(re.escape, parts)), plain(printed), re.S))
