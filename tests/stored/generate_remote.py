"""Generates the fixture of a node with a bucket and a link, from format 13 on.

    export PYTHONPATH=tests/lib
    .cache/venv/tests/bin/python tests/stored/generate_remote.py CHRONIK-SERVER tests/stored/format-13

`remote.tar.xz` holds `data`, the directory of a node that was killed, and `bucket`. Each topic has `VALUES`. Most
records of `tiered` are evicted, `plain` is only backed up, `mirror` is read-only, and `promoted` was a mirror.
`deleted` can be undeleted; the fixture of format 8 lacks it. From format 13 on, `plain` has an Iceberg table.
"""

from __future__ import annotations

import argparse
import sys
import tempfile
from pathlib import Path

from cli_tool import Tool
from generate import HOUR_MS, pack

from cluster import eventually
from daemon import Chronik

TOPICS = ("tiered", "plain", "mirror", "promoted")
VALUES = [f"value {number} {'x' * 1_000}" for number in range(3_000)]
GROUP, COMMITTED_OFFSET = "readers", 7
# No test listens here, so the stored link reaches nothing.
SOURCE_PORT = 7045
# A table has absolute paths. With this URL, they hold for any node whose working directory has the bucket.
PORTABLE_URL = "file:///proc/self/cwd/bucket"


def with_bucket(binary: Path, directory: Path, name: str = "data") -> Chronik:
    """Return an unstarted node that uses the directory's bucket, and in which nothing expires."""
    node = Chronik(binary, directory / name)
    node.configs = {
        "remote.storage.url": f"file://{directory}/bucket",
        "remote.log.manager.task.interval.ms": "500",
        "remote.checkpoint.retention.ms": str(1_000_000 * HOUR_MS),
        "log.retention.check.interval.ms": "500",
        "log.retention.ms": "-1",
        "offsets.retention.minutes": "2147483647",
        "offsets.topic.num.partitions": "1",
    }
    return node


def use_portable_url(node: Chronik, directory: Path) -> None:
    node.configs["remote.storage.url"] = PORTABLE_URL
    node.working_directory = directory


def fill(tool: Tool, topic: str, *configs: str) -> None:
    tool.text("topic", "create", topic, "-p", "1", "retention.ms=-1", *configs)
    for first in range(0, len(VALUES), 500):
        tool.text("produce", topic, given="\n".join(VALUES[first : first + 500]).encode())
    tool.text("group", "reset", GROUP, "--topic", topic, "--to-offset", str(COMMITTED_OFFSET), "--yes")


def await_rows(tool: Tool, count: int) -> None:
    def has_rows() -> bool:
        tables = tool.json("table", "list")["tables"]
        return [(it["topic"], it["state"], it["row_count"]) for it in tables] == [("plain", "active", count)]

    eventually(f"the table has {count} rows", has_rows)


def generate(binary: Path, directory: Path) -> None:
    (directory / "stored/bucket").mkdir(parents=True)
    source, node = Chronik(binary, directory / "source", SOURCE_PORT), with_bucket(binary, directory / "stored")
    try:
        source.start()
        use_portable_url(node, directory / "stored")
        node.start()
        at_source, tool = Tool(binary, source.bootstrap), Tool(binary, node.bootstrap)
        fill(at_source, "mirror")
        fill(at_source, "promoted")
        tool.text("link", "create", "move", "--source", source.bootstrap, "--yes")
        tool.text("link", "promote", "move", "promoted", "--yes")
        tool.text("link", "status", "move", "--wait", "1m")
        fill(tool, "plain", "deletion.protection=true", "iceberg.mode=text", "iceberg.commit.interval.ms=500")
        await_rows(tool, len(VALUES))
        fill(tool, "deleted")
        tool.text("topic", "delete", "deleted", "--yes")
        fill(tool, "tiered", "remote.storage.enable=true", "local.retention.bytes=1", "segment.bytes=1048576")
        tool.text("remote", "flush")
        first_segment = node.data_dir / "tiered-0" / f"{0:020}.log"
        eventually("the first segment is evicted", lambda: not first_segment.exists())
    finally:
        node.kill()
        source.kill()


def main() -> int:
    """Generate the archive."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("binary", type=Path, help="the chronik-server that writes the data")
    parser.add_argument("target", type=Path, help="the directory that generate.py has made")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="chronik-stored-") as directory:
        generate(options.binary.resolve(), Path(directory))
        pack(options.target / "remote.tar.xz", Path(directory) / "stored")
    return 0


if __name__ == "__main__":
    sys.exit(main())
