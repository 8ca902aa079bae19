"""Parses the code blocks of the manual, and attaches to each its rule. docs/contributing/manual.md has the rules."""

from __future__ import annotations

import re
import textwrap
import tomllib
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# For each page, NAME.toml has the rules of its blocks, and NAME.sh the shell functions that only those rules call.
SETUP = ROOT / "tests/docs/pages"
# The index, a page for contributors, and one whose commands run for hours.
NOT_RUN = {"README.md", "ARCHITECTURE.md", "performance.md"}
PAGES = ["README.md", *sorted(f"docs/{it.name}" for it in ROOT.glob("docs/*.md") if it.name not in NOT_RUN)]
SHELL = {"", "sh", "bash", "console"}
NO_COMMANDS = {"text", "toml", "yaml", "json", "properties", "ini", "nginx", "mermaid"}
# A fenced block, or an indented block after an empty line.
BLOCK = re.compile(r"^ *```(\w*)\n((?s:.*?))^ *```$|(?<=\n\n)((?:    .*\n)+)", re.M)
# A command of a `console` block, and the output below it.
COMMAND = re.compile(r"^\$ ((?:.*\\\n)*.*\n)((?:(?!\$ ).*\n)*)", re.M)
# Commands that would reach outside the test's directory and network, unless their rule prepares for them.
EXTERNAL_COMMAND = re.compile(
    r"\b(?:docker|ssh|sudo|systemctl|kubectl|cargo|pip|npm|scripts/test)\b|~/| /(?:usr|etc|var)/"
)
# The values that differ between any two runs, and the name that replaces each.
TIMES_SIZES_AND_IDS = {
    r"\b(?:\d{4}-\d\d-\d\d[ T])?\d\d:\d\d(?::\d\d(?:[.,]\d+)?)?(?:Z|[+-]\d\d:?\d\d)?|\b\d{4}-\d\d-\d\d\b": "<time>",
    r"\b\d{13}\b": "<time>",
    r"\b(?:\d[\d,.]* ?(?:µs|ms|s|min|m|h)\b(?: (?=\d))?)+": "<duration>",
    r"\b\d[\d,.]* ?(?:[kKMGT]i?)?B\b|\b[\d.]+ ?%": "<size>",
    # The commit after a version.
    r"\([\da-f]{10}\b[^)]*\)": "<id>",
    # A UUID in hex, and in Kafka's base64, which differs from a name of that length by its capital letters.
    r"\b[\da-f]{8}(?:-?[\da-f]{4}){3}-?[\da-f]{12}\b": "<id>",
    r"(?<![\w-])(?=[\w-]{1,21}[A-Z])(?=[\w-]{0,21}[a-z])[\w-]{21}[AQgw](?![\w-])": "<id>",
}


@dataclass
class Rule:
    """How a block runs."""

    suite: str = ""
    file: str = ""
    before: str = ""
    after: str = ""
    background: bool = False
    long: bool = False
    beyond: bool = False
    prints: str = ""
    exits: dict[str, int] = field(default_factory=dict)
    varies: list[str] = field(default_factory=list)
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
        commands = "".join(command for command, _ in self.commands())
        can_run = self.language in SHELL and (self.rule.beyond or not EXTERNAL_COMMAND.search(commands))
        return not (can_run or self.rule.file or self.is_left_out())

    def is_long(self) -> bool:
        """Whether the block is too slow for the full tier, for example because it starts a JVM."""
        return self.rule.long or bool(re.search(r"kafka-[a-z-]+\.sh", self.text))

    def commands(self) -> list[tuple[str, str]]:
        """Return each command with the output shown below it."""
        if self.language != "console":
            return [(self.text, "")]
        return COMMAND.findall(self.text) or [(self.text, "")]


def rules(page: str) -> dict[str, Rule]:
    """Return the rules of a page by their keys."""
    file = SETUP / f"{Path(page).stem}.toml"
    return {key: Rule(**it) for key, it in tomllib.loads(file.read_text() if file.exists() else "").items()}


def blocks(page: str) -> list[Block]:
    """Return the blocks of a page, in order."""
    source, by_key, found = (ROOT / page).read_text(), rules(page), []
    for match in BLOCK.finditer(source):
        text = textwrap.dedent(match[2] or match[3] or "")
        # Output may mention any command, so it selects no rule.
        commands = COMMAND.sub(r"$ \1", text) if match[1] == "console" else text
        keys = [key for key in by_key if key in f"\n{commands}" and (key or match[1] != "mermaid")]
        key = max(keys, key=len, default=None)
        rule = Rule() if key is None else by_key[key]
        for old, new in rule.replace.items():
            text = text.replace(old, new)
        line = source.count("\n", 0, match.start()) + 1
        found.append(Block(f"{page}:{line}", match[1] or "", text, key, rule))
    return found


def prose(page: str) -> str:
    """A page without its blocks."""
    return BLOCK.sub("", (ROOT / page).read_text())


def is_as_shown(shown: str, printed: str, varies: Sequence[str] = ()) -> bool:
    """Whether the output matches, apart from times, sizes, ids, column widths and matches of `varies`.

    `…` in the shown output matches anything. The progress lines of `--wait` depend on timing, and are ignored.
    """

    def plain(text: str) -> str:
        lines = [line for line in text.splitlines() if line.strip() and not line.startswith("waiting: ")]
        text = "".join(" ".join(line.split()) + "\n" for line in lines)
        for pattern, name in [*((it, "<varies>") for it in varies), *TIMES_SIZES_AND_IDS.items()]:
            text = re.sub(pattern, name, text, flags=re.M)
        return text

    parts = re.split("…\n?", plain(shown))
    return bool(re.fullmatch(".*".join(map(re.escape, parts)), plain(printed), re.S))


def with_output(source: str, line: int, index: int, printed: str) -> str:
    """Return a page with new output below the command `index` of the block that starts in `line`."""
    block = next(it for it in BLOCK.finditer(source) if source.count("\n", 0, it.start()) + 1 == line)
    text = textwrap.dedent(block[2])
    start, end = list(COMMAND.finditer(text))[index].span(2)
    output = "".join(f"{it.rstrip()}\n" for it in printed.strip("\r\n").splitlines())
    text = textwrap.indent(text[:start] + output + text[end:], block[0].partition("`")[0])
    return source[: block.start(2)] + text + source[block.end(2) :]
