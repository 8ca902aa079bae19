"""Trains an instrumented chronik-server for profile-guided optimization: train.py BINARY.

The compiler optimizes code for size if it has not run here, so each feature that handles every record needs a load.
The loads differ from those of `scripts/compare traffic` and `node`, which measure the result. A node writes its profile
when it exits, so each gets a graceful shutdown.
"""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
from pathlib import Path
from subprocess import DEVNULL, PIPE

from cli_tool import Tool
from compare_batches import CODECS
from compare_node import REPLICATED_TRANSACTION_LOG
from compare_tables import Pipeline, clicks
from compare_tools import Options, System
from compare_traffic import one_node, three_nodes

from checks import expect, unwind_when_terminated
from cluster import LONG_BROKER_SESSION, eventually
from prerequisites import go_share_member, go_suite

# The partitions, the bytes of each value, the records, and the producers' flags.
STREAMS = [
    (3, 250, 20_000, "-clients 5 -window 1"),
    (48, 600, 60_000, "-clients 3 -window 40 -spread"),
    (12, 40, 200_000, "-clients 2 -batch-bytes 8000"),
    (24, 4000, 30_000, "-clients 2 -spread"),
]
EVENTS, SECONDS, TIMEOUT_S = 10_000, 4.0, 300


def stream(system: System, options: Options) -> None:
    """Write small and large requests, read them as backlogs, and tail a topic."""
    replicas = f"-replicas {len(system.nodes)}"
    for partitions, size, records, flags in STREAMS:
        with system.topic(f"{replicas} -partitions {partitions} -size {size}") as topic:
            system.load("produce", topic, f"-size {size} -records {options.scaled(records)} {flags}")
            system.load("consume", topic, f"-size {size} -clients 2")
    with system.topic(f"{replicas} -partitions 32 -size 300") as topic:
        system.load("latency", topic, f"-size 300 -spread -rate 8000 -seconds {SECONDS * options.scale}")


def transact(system: System, options: Options) -> None:
    """Commit transactions, and read them."""
    with system.topic(f"-replicas {len(system.nodes)} -partitions 4") as topic:
        system.load("transact", topic, f"-partitions 4 -clients 8 -seconds {SECONDS * options.scale}")


def share(system: System, tool: Tool, topic: str, count: int) -> None:
    """Let a share group accept the records of a topic."""
    tool.text("config", "set", "--yes", f"--group=share-{topic}", "share.auto.offset.reset=earliest")
    command = [str(go_share_member()), system.nodes[0].bootstrap, topic, f"share-{topic}", "member", "accept"]
    # The member reports its own shutdown as an error.
    with subprocess.Popen(["timeout", str(TIMEOUT_S), *command], stdout=PIPE, stderr=DEVNULL) as member:
        for line in member.stdout or []:
            event, _, items = json.loads(line)
            count -= len(items) * (event == "delivered")
            if count <= 0:
                member.terminate()
    expect("records that the share group has not received", max(count, 0), 0)


def compress(system: System, options: Options) -> None:
    """Write each codec in large and small batches, read the records with groups, and compact them."""
    # Far fewer records would not fill a segment with every codec.
    node, values = system.nodes[0], clicks(EVENTS, 7)
    tool = Tool(options.binary, node.bootstrap)
    lines = [b"key-%d %s" % (number * 7 % 3001, value) for number, value in enumerate(values)]
    for codec in CODECS:
        tool.text("topic", "create", codec, "--partitions=1", "--config=segment.bytes=1048576")
        tool.raw("produce", codec, "--separator= ", f"--compression={codec}", given=b"\n".join(lines))
        command = [str(options.go_suite), "write-batches", "sarama", node.bootstrap, codec, codec, "5"]
        subprocess.run(command, input=b"\n".join(lines), check=True)
        tool.raw("consume", codec, "--group=readers")
        share(system, tool, codec, 2 * len(lines))
        tool.text("config", "set", "--yes", f"--topic={codec}", "cleanup.policy=compact")
    checkpoint = node.data_dir / "cleaner-offset-checkpoint"
    eventually("the topics are compacted", lambda: all(f"\n{it} 0 " in checkpoint.read_text() for it in CODECS))


def shut_down(system: System) -> None:
    """Stop the nodes, so that they write their profiles."""
    for node in system.nodes:
        expect("exit code of a node", node.stop(), 0)


def train(options: Options) -> None:
    """Run all loads."""
    with one_node("chronik", options.binary, options, {"group.initial.rebalance.delay.ms": "0"}) as system:
        for listener in filter(None, (system, system.over_tls)):
            stream(listener, options)
        compress(system, options)
        shut_down(system)
    with three_nodes("chronik", options.binary, options, LONG_BROKER_SESSION | REPLICATED_TRANSACTION_LOG) as system:
        stream(system, options)
        transact(system, options)
        shut_down(system)
    with contextlib.ExitStack() as stack:
        table = Pipeline(stack, "chronik", options, 1000)
        table.send(clicks(options.scaled(3 * EVENTS), 7))
        table.catch_up()
        shut_down(table.system)


if __name__ == "__main__":
    unwind_when_terminated()
    train(Options(Path(sys.argv[1]).resolve(), go_suite(), rounds=1, scale=1.0, warm_up_s=0))
