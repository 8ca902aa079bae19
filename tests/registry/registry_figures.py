"""The schema registry's load time, memory, failover and CPU time, and the CPU time that id validation adds to produce.

registry_figures.py --binary target/release/chronik-server
"""

from __future__ import annotations

import argparse
import json
import os
import statistics
import tempfile
import time
import uuid
from collections.abc import Callable
from functools import partial
from pathlib import Path

from cli_tool import Tool
from registry_nodes import TOPIC, demand, enable, record, register, schema_of, writer_and_others
from registry_port import RegistryPort
from schema_records import stored_version
from workload import all_in_sync

import wire
from checks import expect, unwind_when_terminated
from cluster import Cluster, eventually
from daemon import Chronik

SCHEMA_COUNT, RUNS, REQUEST_COUNT = 10_000, 5, 1_000
# These make a schema of about 1 KB.
FIELDS = {f"field_number_{number}": "string" for number in range(24)}
# The size of a value, the values in a request, and the requests in a round.
TRAFFIC = [(1_000, 16, 200), (100, 160, 200), (100, 1, 500)]
ROUNDS = 40


def cpu_s(node: Chronik, action: Callable[[], object], count: int) -> float:
    """Return the node's CPU time for one of `count` repetitions."""
    before = node.cpu_s()
    for _ in range(count):
        action()
    return (node.cpu_s() - before) / count


def stored_schema(number: int) -> str:
    """Return a record of the registry's topic, for `chronik produce --format json`."""
    key, value = stored_version(f"s{number}", number, record(f"R{number}", **FIELDS))
    return json.dumps({"key": key, "value": value.decode()})


def fill(binary: Path, node: Chronik) -> None:
    """Write the schemas as another registry would, and adopt them."""
    tool = Tool(binary, node.bootstrap)
    tool.text("topic", "create", TOPIC, "-p", "1", "cleanup.policy=compact")
    lines = "\n".join(map(stored_schema, range(1, SCHEMA_COUNT + 1)))
    tool.text("produce", TOPIC, "--format", "json", given=lines.encode())
    demand(node, "POST", "/chronik/adopt")


def load(binary: Path, node: Chronik) -> None:
    """Restart a node, and read the last schema."""
    empty_bytes = node.memory_bytes("RssAnon")
    fill(binary, node)
    times, sizes = [], []
    for _ in range(RUNS):
        node.stop()
        began = time.monotonic()
        node.start()
        assert schema_of(node, SCHEMA_COUNT)
        times.append(time.monotonic() - began)
        sizes.append(node.memory_bytes("RssAnon") - empty_bytes)
    print(f"# from the start of the process to the last schema: {statistics.median(times):.2f} s")
    print(f"# memory of the schemas: {statistics.median(sizes) / 1e6:.0f} MB", flush=True)


def requests(node: Chronik) -> None:
    """Read and register schemas on one connection."""
    numbers = iter(range(2 * REQUEST_COUNT))
    with RegistryPort(node) as port:

        def read() -> None:
            expect("the status", port.get(f"/schemas/ids/{next(numbers) + 1}").status, 200)

        def add() -> None:
            name = f"New{next(numbers)}"
            expect("the status", port.register(name, record(name, **FIELDS)).status, 200)

        for name, action in (("read by id", read), ("registration", add)):
            print(f"# CPU for a {name}: {cpu_s(node, action, REQUEST_COUNT) * 1e3:.2f} ms", flush=True)


def produce(connection: wire.Connection, topic: str, records: bytes) -> None:
    expect("the error", wire.produce(connection, topic, records, acks=1)[0], 0)


def validation(node: Chronik) -> None:
    """Alternate between a plain and a validated topic, and compare each pair of rounds."""
    prefix = b"\0" + register(node, "checked-value", '"bytes"').to_bytes(4)
    with wire.Connection(node.bootstrap) as connection:
        for topic, switch in (("plain", "false"), ("checked", "true")):
            configs = {"confluent.value.schema.validation": switch}
            expect("the error", wire.create_topic(connection, topic, 1, configs), 0)
        first = wire.batch(prefix).encode()
        eventually("a leader", lambda: all(wire.produce(connection, it, first)[0] == 0 for it in ("plain", "checked")))
        for size, value_count, request_count in TRAFFIC:
            records = wire.batch(*[prefix + os.urandom(size - len(prefix))] * value_count).encode()
            growth = []
            for number in range(ROUNDS):
                topics = sorted(["plain", "checked"], reverse=number % 2 == 0)
                costs = {it: cpu_s(node, partial(produce, connection, it, records), request_count) for it in topics}
                growth.append(100 * (costs["checked"] / costs["plain"] - 1))
            low, median, high = statistics.quantiles(growth, n=4)
            quartiles = f"quartiles {low:+.1f} and {high:+.1f}"
            print(f"# id validation, {value_count} x {size} B a request: {median:+.1f} % CPU ({quartiles})", flush=True)


def kill_writers(cluster: Cluster, tool: Tool, label: str) -> None:
    """Kill the leader of the registry's topic, and register a schema on another node."""
    times = []
    for _ in range(RUNS):
        eventually("all nodes have loaded the schemas", lambda: all(schema_of(it, 1) for it in cluster.nodes))
        all_in_sync(cluster, [TOPIC])
        writer, others = writer_and_others(cluster)
        began = time.monotonic()
        writer.kill()
        register(others[0], f"after-{uuid.uuid4()}", '"string"')
        times.append(time.monotonic() - began)
        writer.start()
        tool.text("status", "--wait", "5m")
    print(f"# first write after a kill, {label}: {statistics.median(times):.2f} s, at most {max(times):.2f} s")


def main(binary: Path) -> None:
    with tempfile.TemporaryDirectory(prefix="chronik-registry-") as directory:
        node = Chronik(binary, Path(directory) / "node")
        enable([node])
        node.start()
        try:
            load(binary, node)
            requests(node)
            validation(node)
        finally:
            node.kill()
    with Cluster(binary) as cluster:
        enable(cluster.nodes)
        cluster.start()
        tool = Tool(binary, cluster.bootstrap)
        fill(binary, cluster.nodes[0])
        kill_writers(cluster, tool, "without other partitions")
        for number in range(100):
            tool.text("topic", "create", f"t{number}", "-p", "100", "--timeout", "1m")
        tool.text("status", "--wait", "5m")
        kill_writers(cluster, tool, "with 10,000 partitions")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--binary", type=Path, required=True)
    unwind_when_terminated()
    main(parser.parse_args().binary)
