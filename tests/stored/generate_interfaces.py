"""Records the interfaces of a release, which test_released_interfaces.py requires of every later build.

PYTHONPATH=tests/lib .cache/venv/tests/bin/python tests/stored/generate_interfaces.py BINARY COMMIT
"""

from __future__ import annotations

import argparse
import re
import subprocess
import tempfile
import time
from pathlib import Path

from interface_facts import Facts, alias_facts, command_facts, setting_facts, write_snapshot
from interface_tour import Queries, tour

# Only the facts of every tour are kept, because some depend on elections and timing.
TOUR_COUNT = 3
# Rates and histories appear only after several samples.
ROUND_COUNT, ROUND_PAUSE_S = 3, 2
# These depend on timing too, but a slow machine yields them in every tour.
UNSTABLE = re.compile(r"produce_p99_ms|warnings\[\]")


def settled(queries: Queries) -> Facts:
    facts: Facts = {}
    for _ in range(ROUND_COUNT):
        time.sleep(ROUND_PAUSE_S)
        facts = {subject: query() for subject, query in queries.items()}
    return facts


def worth_recording(facts: set[str]) -> set[str]:
    """Drop the unstable facts, and the path of each field whose type is a fact."""
    facts = {fact for fact in facts if not UNSTABLE.search(fact)}
    return facts - {fact.partition(" is ")[0] for fact in facts if " is " in fact}


def possible_aliases(commit: str, commands: Facts) -> set[str]:
    """Combine each group of commands with each alias in the release's source."""
    search = ["git", "grep", "-h", "command(.*alias", commit, "--", ":/crates/chronik-cli/src"]
    words = re.findall(r'"([a-z-]+)"', subprocess.check_output(search, text=True))
    parents = {name.rpartition(" ")[0] for name in commands if name.startswith("chronik ")}
    return {f"{parent} {word}" for parent in parents for word in words} - commands.keys()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path, help="the release's chronik-server")
    parser.add_argument("commit", help="the release's abbreviated commit")
    options = parser.parse_args()
    binary, into = options.binary.resolve(), Path(__file__).parent / f"interfaces-{options.commit}"
    into.mkdir(exist_ok=True)
    write_snapshot(into / "settings.txt", setting_facts(binary))
    commands = command_facts(binary)
    write_snapshot(into / "commands.txt", commands)
    write_snapshot(into / "aliases.txt", alias_facts(binary, possible_aliases(options.commit, commands)))
    tours = []
    for _ in range(TOUR_COUNT):
        with tempfile.TemporaryDirectory(prefix="chronik-interfaces-") as directory:
            tours.append(tour(binary, Path(directory), settled))
    common = {subject: worth_recording(set.intersection(*(it[subject] for it in tours))) for subject in tours[0]}
    write_snapshot(into / "responses.txt", common)


if __name__ == "__main__":
    main()
