"""Checks every log file of a data directory with Kafka's DumpLogSegments tool."""

from __future__ import annotations

import re
from pathlib import Path

import kafka_tools
from prerequisites import kafka_libs

# One JVM reads this many files: a command line is limited, and starting a JVM is what costs.
FILES_PER_RUN = 400
SUFFIXES = [".log", ".index", ".timeindex", ".txnindex", ".snapshot"]
# The tool prints no payload, so a match is its own word. It calls every segment that does not begin at
# offset 0 non-consecutive ("-1 is followed by 20"): a gap counts only between two real offsets.
WRONG = re.compile(
    r"isvalid: false|timestamp mismatch|out of order|Mismatches in|^\s*\d+ is followed by|"
    r"Exception|corrupt|Unexpected|invalid bytes|does not match|not found",
    re.IGNORECASE,
)


def dump(files: list[Path]) -> str:
    """What the tool prints about these files, with errors."""
    asked = ["--deep-iteration", "--files", ",".join(map(str, files))]
    code, output, errors = kafka_tools.call(kafka_libs(), kafka_tools.DUMP_LOG, *asked)
    return output + errors if code == 0 else f"{output}{errors}\nException: exit code {code}"


def check(directories: list[Path]) -> list[str]:
    """Complaints of the tool, with the file that each is about."""
    complaints: list[str] = []
    groups = []
    for suffix in SUFFIXES:
        # Snapshots of the metadata log have names and contents of their own.
        files = sorted(
            path
            for directory in directories
            for path in directory.rglob(f"*{suffix}")
            if path.name.removesuffix(suffix).isdigit()
            and "cluster_metadata" not in str(path)
            # A deleted partition's files are on their way out, as they were when it was deleted.
            and not path.parent.name.endswith("-delete")
        )
        # An index is preallocated: an empty one has nothing to say and the tool stumbles over it.
        files = [path for path in files if path.stat().st_size > 0 or suffix == ".log"]
        print(f"{len(files)} files *{suffix}")
        groups += [files[first : first + FILES_PER_RUN] for first in range(0, len(files), FILES_PER_RUN)]
    for files in groups:
        about = "?"
        for line in dump(files).splitlines():
            if line.startswith("Dumping "):
                about = line.removeprefix("Dumping ")
            elif WRONG.search(line):
                complaints.append(f"{about}: {line[:300]}")
    if not any(group for group in groups):
        complaints.append(f"no log file under {', '.join(map(str, directories))}")
    return complaints
