"""Generates the fixture of a node with several log directories, from format 10 on.

    export PYTHONPATH=tests/lib
    .cache/venv/tests/bin/python tests/stored/generate_disks.py CHRONIK-SERVER tests/stored/format-10

`disks.tar.xz` holds the directories `a`, `b` and `c` of a node that was killed. Each has one partition of `TOPIC`, with
`VALUES`, and `c` is cordoned.
"""

from __future__ import annotations

import argparse
import tempfile
from pathlib import Path

from cli_tool import Tool
from generate import pack

from daemon import Chronik

TOPIC = "spread"
VALUES = ["first", "second", "third"]


def with_disks(binary: Path, directory: Path, names: str) -> Chronik:
    """Return an unstarted node whose log directories are in `directory`, and have one letter each as their names."""
    node = Chronik(binary, directory / "a")
    dirs = ",".join(str(directory / name) for name in names)
    # The flag overrides the node's variable for a single directory.
    node.command = lambda: [str(node.binary), "--override", f"log.dirs={dirs}"]  # type: ignore[method-assign]
    node.settings["CHRONIK_LOG_RETENTION_MS"] = "-1"
    return node


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("output", type=Path)
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as name:
        directory = Path(name)
        node = with_disks(options.binary, directory, "abc")
        node.start()
        try:
            tool = Tool(options.binary, node.bootstrap)
            tool.text("topic", "create", TOPIC, "--partitions", "3")
            for index in range(3):
                tool.raw("produce", TOPIC, "--partition", str(index), given="\n".join(VALUES).encode())
            tool.text("config", "set", "--node", "1", f"cordoned.log.dirs={directory / 'c'}", "--yes")
        finally:
            node.kill()
        node.log_path.unlink(missing_ok=True)
        pack(options.output / "disks.tar.xz", directory)


if __name__ == "__main__":
    main()
