"""Checks that the nodes log each leader change and ISR change once, with a cause."""

from __future__ import annotations

import re
from collections import defaultdict
from dataclasses import dataclass
from typing import TYPE_CHECKING

import log_messages

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

LINE = re.compile(
    r"(?P<what>(?:Leader of (?P<led>\S+) is now \d+|(?P<unled>\S+) has no leader)"
    r" \(leader epoch (?P<leader_epoch>\d+)\)"
    r"|ISR of (?P<in_sync>\S+) is now \[[\d, ]+\] \(partition epoch (?P<partition_epoch>\d+)\)): (?P<cause>.*?)"
    # A new controller marks changes that were in flight when its predecessor failed: it cannot know if they were
    # logged.
    r"(?P<again> \(written by the controller of term \d+, which may have logged it\))?"
    # The logger name.
    r"(?: \([\w:]+\))?\s*$"
)


@dataclass
class Line:
    """A change as one node logged it."""

    node: int
    # Identifies the change, for example "leader epoch 7 of orders-0".
    change: str
    # The partition.
    name: str
    what: str
    cause: str
    is_repeated: bool
    is_leader_change: bool
    # The leader epoch or the partition epoch.
    epoch: int


def logged_changes(logs: dict[int, Path]) -> Iterator[Line]:
    """Yield the changes in the nodes' logs."""
    for node, path in logs.items():
        with path.open(errors="replace") as log:
            for line in log:
                found = LINE.search(line)
                if found is None:
                    continue
                is_leader_change = found["in_sync"] is None
                name = found["led"] or found["unled"] or found["in_sync"]
                epoch = (
                    f"leader epoch {found['leader_epoch']}"
                    if is_leader_change
                    else f"partition epoch {found['partition_epoch']}"
                )
                yield Line(
                    node,
                    f"{epoch} of {name}",
                    name,
                    found["what"],
                    found["cause"],
                    found["again"] is not None,
                    is_leader_change,
                    int(found["leader_epoch"] if is_leader_change else found["partition_epoch"]),
                )


def wrongly_logged(logs: dict[int, Path], topics: list[str] | None = None) -> list[str]:
    """Report changes that are logged more than once, and leaderless partitions whose logged cause is an election.

    A controller may log a change of an earlier controller again, if it marks the line and the text is the same. This
    check is valid only for topics that are never recreated, because their epochs would restart.
    """
    changes: defaultdict[str, list[Line]] = defaultdict(list)
    errors = []
    for line in logged_changes(logs):
        if topics is not None and line.name.rpartition("-")[0] not in topics:
            continue
        changes[line.change].append(line)
        if "has no leader" in line.what and line.cause.startswith(log_messages.ELECTED):
            errors.append(f"node {line.node} logged an election as the reason why {line.name} has no leader")
    if not any(line.is_leader_change for lines in changes.values() for line in lines):
        # Without this check, a changed log format would make every other check pass.
        errors.append("no node logged any leader")
    for change, lines in sorted(changes.items()):
        nodes = [line.node for line in lines]
        if sum(not line.is_repeated for line in lines) > 1:
            errors.append(f"{change} is logged more than once")
        elif len(set(nodes)) < len(nodes):
            errors.append(f"{change} is logged more than once by one node")
        if len({(line.what, line.cause) for line in lines}) > 1:
            errors.append(f"{change} is logged in more than one way")
    return errors


def unlogged_changes(logs: dict[int, Path], leaders: dict[str, int]) -> list[str]:
    """Report gaps in the logged leader epochs, and partitions whose last logged leader is not their current leader.

    This check is valid only if the nodes were never all down at once, and for topics that are never recreated.
    `leaders` has the current leader of each partition, from Metadata.
    """
    seen: defaultdict[str, dict[int, str]] = defaultdict(dict)
    for line in logged_changes(logs):
        if line.is_leader_change:
            seen[line.name][line.epoch] = line.what
    errors = []
    for name, lines in sorted(seen.items()):
        missing = sorted(set(range(min(lines), max(lines))) - lines.keys())
        if missing:
            errors.append(f"no node logged the leader epochs {missing} of {name}")
        last = lines[max(lines)]
        if name in leaders and not last.startswith(f"Leader of {name} is now {leaders[name]} "):
            errors.append(f"broker {leaders[name]} leads {name}, but the last logged change is: {last}")
    return errors
