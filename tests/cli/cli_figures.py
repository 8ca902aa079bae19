"""How long the command line takes with 10,000 partitions and 1,000 groups on three nodes.

cli_figures.py --binary target/release/chronik-server
"""

from __future__ import annotations

import argparse
import statistics
import time
from pathlib import Path

from cli_tool import Tool
from confluent_kafka import ConsumerGroupTopicPartitions, TopicPartition
from confluent_kafka.admin import AdminClient

from checks import unwind_when_terminated
from cluster import Cluster, eventually

RUNS = 5


def measure(tool: Tool, command: str, code: int = 0, remark: str = "") -> None:
    """Print the median time of a command."""
    times = []
    for _ in range(RUNS):
        began = time.monotonic()
        tool.raw(*command.split(), code=code)
        times.append(time.monotonic() - began)
    print(f"# {command}{remark}: {statistics.median(times):.2f} s", flush=True)


def long_lists(binary: Path) -> None:
    with Cluster(binary) as cluster:
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        for topic in range(100):
            tool.text("topic", "create", f"t{topic}", "-p", "100", "-r", "1", "--timeout", "1m")
        tool.text("group", "reset", "g0", "--topic", "t0", "--to", "0", "--yes", "--timeout", "1m")
        admin = AdminClient({"bootstrap.servers": cluster.bootstrap})
        for group in range(1000):
            offsets = [TopicPartition(f"t{group % 100}", partition, 0) for partition in range(10)]
            commit = ConsumerGroupTopicPartitions(f"g{group}", offsets)
            admin.alter_consumer_group_offsets([commit])[f"g{group}"].result()
        tool.text("status", "--wait", "2m")
        eventually("all groups", lambda: [it["lag"] for it in tool.json("group", "list")["groups"]] == [0] * 1000)
        for command in ("status", "topic list", "group list", "node list", "topic describe t7", "group describe g7"):
            measure(tool, command)
        cluster.nodes[2].kill()
        measure(tool, "status", 10, " with a node killed")
        measure(Tool(binary, cluster.nodes[2].bootstrap), "status", 3, " at a closed port")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    unwind_when_terminated()
    long_lists(parser.parse_args().binary)
