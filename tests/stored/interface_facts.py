"""Reduces a binary's help, metrics and JSON to facts: short lines that every later release must also yield."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

from cli_tool import Tool

# Facts by subject, such as a command or a route.
Facts = dict[str, set[str]]

JSON_TYPES = {bool: "boolean", int: "number", float: "number", str: "string", list: "array", dict: "object"}
# The node's subcommands, of which its help lists only some.
NODE_COMMANDS = ("health", "quorum", "client-properties", "config-docs", "data-dir")
# Labels whose values are names that queries select by.
NAMING_LABELS = ("state", "cause", "protocol", "quantile")


def read_snapshot(path: Path) -> Facts:
    blocks = (block.splitlines() for block in path.read_text().split("\n\n"))
    return {subject: {line.strip() for line in lines} for subject, *lines in blocks}


def write_snapshot(path: Path, facts: Facts) -> None:
    blocks = ("\n  ".join([subject, *sorted(lines)]) for subject, lines in sorted(facts.items()))
    path.write_text("\n\n".join(blocks) + "\n")


def missing(released: Facts, current: Facts) -> list[str]:
    """Return what a release has, and the current build lacks."""
    lost = [
        f"{subject}: {fact}" for subject in released.keys() & current for fact in released[subject] - current[subject]
    ]
    return sorted([*(released.keys() - current), *lost])


def json_facts(value: object, path: str = "$") -> Iterator[str]:
    """Yield the path of each field, and its type unless it is null."""
    yield path
    if value is not None:
        yield f"{path} is {JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        for name, field in value.items():
            yield from json_facts(field, f"{path}.{'N' if name.isdigit() else name}")
    elif isinstance(value, list):
        for item in value:
            yield from json_facts(item, f"{path}[]")


def metric_facts(page: str) -> Iterator[str]:
    """Yield the type of each metric, and the labels of its samples."""
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", page, re.MULTILINE):
        yield f"{name} is {kind}"
    for name, labels in re.findall(r"^(\w+)(\{.*\})? ", page, re.MULTILINE):
        if not labels:
            yield f"{name} has a sample without labels"
        for label, value in re.findall(r'(\w+)="((?:[^"\\]|\\.)*)"', labels):
            yield f"{name} has {label}={value}" if label in NAMING_LABELS else f"{name} has {label}"


def audit_facts(log: str) -> Facts:
    """Return the fields, types and operations of each class of events."""
    facts: Facts = {}
    for event in map(json.loads, log.splitlines()):
        found = facts.setdefault(f"audit log: class {event['class_uid']}", set())
        # Only a repeat within a minute has a count.
        event.pop("count", None)
        found.update(json_facts(event))
        found.add(f"type {event['type_uid']} {event.get('api', {}).get('operation', '')}".strip())
    return facts


def setting_facts(binary: Path) -> Facts:
    """Return each setting's variable, flag, other names and words, and the Kafka settings that a node accepts."""
    facts: Facts = {}
    for name, text in _sections(_output(binary, "config-docs"), "###"):
        lines = re.findall(r"^- (?:Variable|Kafka's .*name|Value): (.*)", text, re.MULTILINE)
        facts[name.strip("`")] = set(re.findall(r"`([^`]+)`", " ".join(lines)))
    rows = re.findall(r"^\| `(\S+)` \| (\w+)", _output(binary, "config-docs", "--kafka"), re.MULTILINE)
    facts["honoured Kafka settings"] = {name for name, verdict in rows if verdict == "honoured"}
    facts["accepted Kafka settings"] = {name for name, verdict in rows if verdict != "refused"}
    return facts


def command_facts(binary: Path) -> Facts:
    """Return the commands of the node and the CLI, with their aliases, flags and variables."""
    facts = {"chronik-server": _help_facts(_output(binary, "--help"))}
    for name in NODE_COMMANDS:
        facts[f"chronik-server {name}"] = _help_facts(_output(binary, name, "--help"))
    tool = Tool(binary, "")
    for name, text in _sections(tool.text("commands-docs"), "##"):
        if name.startswith("`chronik") or name == "Common options":
            options = "\n".join(re.findall(r"^- `-[^`]*`|Also .*|\[env: \w+", text, re.MULTILINE))
            words = {word for choice in re.findall(r"[a-z-]+(?:\|[a-z-]+)+", options) for word in choice.split("|")}
            facts[name.strip("`")] = words | set(re.findall(r"(?<=[` ])-[\w.-]+|CHRONIK_\w+|(?<=`)\w[\w -]*", options))
    for parent in {name.rpartition(" ")[0] for name in facts if name.startswith("chronik ")}:
        facts[parent] = facts.get(parent, set()) | _help_facts(tool.text(*parent.split()[1:], "--help"))
    return facts


def alias_facts(binary: Path, spellings: Iterable[str]) -> Facts:
    """Return the command that each valid spelling selects. The help omits most aliases."""
    tool, facts = Tool(binary, ""), {}
    for spelling in spellings:
        text = tool.run(*spelling.split()[1:], "--help").stdout.decode().replace("{", "")
        if usage := re.search(r"^Usage: (chronik(?: [a-z][a-z-]*)+)", text, re.MULTILINE):
            facts[spelling] = {usage[1]}
    return facts


def _help_facts(text: str) -> set[str]:
    flags = re.findall(r"^ {2}(?: {4}|[\w-]+, )--[\w.-]+", text, re.MULTILINE)
    names = re.findall(r"\[(?:env|alias|aliases):([^]]+)", text)
    return set(re.findall(r"[\w.-]+", " ".join(flags + names)))


def _sections(markdown: str, level: str) -> list[tuple[str, str]]:
    return re.findall(rf"^{level} ([^\n]+)\n(.*?)(?=^##|\Z)", markdown, re.MULTILINE | re.DOTALL)


def _output(binary: Path, *arguments: str) -> str:
    return subprocess.run([binary, *arguments], env={}, capture_output=True, text=True, check=True).stdout
