"""Measures the time from starting `chronik dev` until a group has read its first record.

    .cache/venv/tests/bin/python tests/cli/start_times.py target/release/chronik-server

Run it on a quiet machine, with a release build or with the `chronik` of an installed wheel. It exits with 1 if a median
misses its target.
"""

from __future__ import annotations

import argparse
import json
import statistics
import subprocess
import sys
import time

from confluent_kafka import Consumer, Producer

# The targets in seconds, by the number of nodes.
TARGETS = {1: 0.5, 3: 1.5}
WAIT_S = 60


def measure(program: str, nodes: int) -> tuple[float, float, float]:
    """Return the seconds until the ready line, the first acknowledged record, and the group's first record."""
    command = [program, "dev", "--any-port", "--format=json", f"--nodes={nodes}"]
    start = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL) as process:
        try:
            assert process.stdout
            line = process.stdout.readline()
            assert line, f"{' '.join(command)} failed; run it to see the cause"
            settings = {"bootstrap.servers": json.loads(line)["bootstrap_servers"]}
            ready = time.monotonic()
            producer = Producer(settings)
            producer.produce("orders", b"first")
            assert producer.flush(WAIT_S) == 0
            acknowledged = time.monotonic()
            consumer = Consumer(settings | {"group.id": "billing", "auto.offset.reset": "earliest"})
            consumer.subscribe(["orders"])
            record = consumer.poll(WAIT_S)
            read = time.monotonic()
            assert record and record.value() == b"first"
            consumer.close()
            del producer
        finally:
            process.terminate()
    return ready - start, acknowledged - start, read - start


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program", help="The path of chronik-server or chronik")
    parser.add_argument("--rounds", type=int, default=9, help="The number of starts for each size (default: 9)")
    arguments = parser.parse_args()
    is_missed = False
    for nodes, target in TARGETS.items():
        rounds = [measure(arguments.program, nodes) for _ in range(arguments.rounds)]
        ready, acknowledged, read = map(statistics.median, zip(*rounds, strict=True))
        print(
            f"--nodes {nodes}: ready {ready:.2f} s, acknowledged {acknowledged:.2f} s, read by a group {read:.2f} s "
            f"(slowest {max(each[2] for each in rounds):.2f} s, target {target} s)"
        )
        is_missed |= read > target
    return int(is_missed)


if __name__ == "__main__":
    sys.exit(main())
