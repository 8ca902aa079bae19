"""Checks every log file of a data directory with Kafka's DumpLogSegments tool."""

from __future__ import annotations

import re
from pathlib import Path

import kafka_tools
from prerequisites import kafka_libs

# Files per invocation: a command line has a limited length, and each invocation is expensive.
FILES_PER_RUN = 400
SUFFIXES = [".log", ".index", ".timeindex", ".txnindex", ".snapshot"]
# The tool prints no payloads, so any match is its own message.
ERROR_LINE = re.compile(
    r"isvalid: false|timestamp mismatch|out of order|Mismatches in|"
    r"Exception|corrupt|Unexpected|invalid bytes|does not match|not found",
    re.IGNORECASE,
)
# The tool reports every segment that does not start at offset 0 as non-consecutive ("-1 is followed by 20"), so only a
# gap between two real offsets counts.
GAP_LINE = re.compile(r"\s*\d+ is followed by")
# Gaps are listed after the last file, under headings of their own.
HEADING = re.compile(r"(?:Dumping|Non-consecutive offsets in) (.+)")


def is_compacted(partition: Path) -> bool:
    """Whether the cleaner has compacted the log in this directory, which leaves gaps between its offsets."""
    checkpoint = partition.with_name("cleaner-offset-checkpoint")
    entries = map(str.split, checkpoint.read_text().splitlines()[2:] if checkpoint.exists() else [])
    return any(f"{topic}-{index}" == partition.name for topic, index, _ in entries)


def dump(files: list[Path]) -> str:
    """Return the tool's standard output and standard error for these files."""
    arguments = ["--deep-iteration", "--files", ",".join(map(str, files))]
    code, output, errors = kafka_tools.call(kafka_libs(), kafka_tools.DUMP_LOG, *arguments)
    return output + errors if code == 0 else f"{output}{errors}\nException: exit code {code}"


def check(directories: list[Path]) -> list[str]:
    """Return the tool's complaints, each prefixed with its file."""
    complaints: list[str] = []
    groups = []
    for suffix in SUFFIXES:
        # Snapshots of the metadata log have their own names and format.
        files = sorted(
            path
            for directory in directories
            for path in directory.rglob(f"*{suffix}")
            if path.name.removesuffix(suffix).isdigit()
            and "cluster_metadata" not in str(path)
            # The files of a deleted partition are left as they were, awaiting removal.
            and not path.parent.name.endswith("-delete")
        )
        # Indexes are preallocated. An empty one has no entries, and the tool fails on it.
        files = [path for path in files if path.stat().st_size > 0 or suffix == ".log"]
        print(f"{len(files)} files *{suffix}")
        groups += [files[first : first + FILES_PER_RUN] for first in range(0, len(files), FILES_PER_RUN)]
    for files in groups:
        about = "?"
        for line in dump(files).splitlines():
            if heading := HEADING.match(line):
                about = heading[1]
            elif ERROR_LINE.search(line) or (GAP_LINE.match(line) and not is_compacted(Path(about).parent)):
                complaints.append(f"{about}: {line[:300]}")
    if not any(group for group in groups):
        complaints.append(f"no log file under {', '.join(map(str, directories))}")
    return complaints
