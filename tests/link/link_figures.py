"""Measures a link from Apache Kafka against MirrorMaker 2, and the time of a promotion.

    link_figures.py --binary target/release/chronik-server [--megabytes 2000] [--compression lz4] [--nodes 3]

One Kafka node holds a backlog of 1 KB records. A link copies it to Chronik, and MirrorMaker 2 copies it to a second
Kafka cluster. Both targets have the same number of nodes and replicas.

- throughput: the backlog's size at the source, divided by the time from the first record at the target to the last.
- CPU: the user and system time in that period, of Chronik, or of MirrorMaker and its target. The source is not counted.
- promotion: the duration of `chronik link promote` for a caught-up topic. It includes the quiet period of 3 s.

Each copier first copies a smaller backlog that is not counted, for the JIT. MirrorMaker has one task per core, and
larger batches than its default.
"""

from __future__ import annotations

import argparse
import os
import random
import statistics
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from cli_tool import Tool
from confluent_kafka import Producer
from link_kafka import mirror_maker, single_kafka, three_kafkas
from link_site import TIMEOUT_S, Site
from link_tool import Link

from checks import expect, unwind_when_terminated
from cluster import Cluster
from daemon import process_cpu_s
from prerequisites import CACHE, kafka_libs
from schema_codec import Schemas

MB, RECORD_BYTES, PARTITIONS = 1_000_000, 1_000, 6
WARM_UP, BACKLOG = "warm-up", "backlog"
QUIET_PERIOD_S = 3.0
COPY_TIMEOUT_S = 1800.0
AUTHORIZER = {
    "authorizer.class.name": "org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "allow.everyone.if.no.acl.found": "true",
}
MIRROR_MAKER = """
clusters = source, target
source.bootstrap.servers = {source}
target.bootstrap.servers = {target}
source->target.enabled = true
source->target.topics = warm-up, backlog
replication.policy.class = org.apache.kafka.connect.mirror.IdentityReplicationPolicy
tasks.max = {cores}
refresh.topics.interval.seconds = 1
emit.heartbeats.enabled = false
sync.topic.acls.enabled = false
replication.factor = {nodes}
checkpoints.topic.replication.factor = 1
heartbeats.topic.replication.factor = 1
offset-syncs.topic.replication.factor = 1
offset.storage.replication.factor = 1
status.storage.replication.factor = 1
config.storage.replication.factor = 1
source.consumer.max.poll.records = 2000
target.producer.batch.size = 524288
target.producer.linger.ms = 20
target.producer.compression.type = {compression}
"""


@dataclass
class Copy:
    """The cost of copying a backlog."""

    time_s: float
    cpu_s: float


def fill(source: Site, topic: str, record_count: int, compression: str) -> None:
    """Create a topic with a backlog of text."""
    source.create_topic(topic, PARTITIONS)
    noise = random.Random(0)
    values = [noise.randbytes(RECORD_BYTES // 2).hex() for _ in range(1_000)]
    settings = {"enable.idempotence": True, "linger.ms": 50, "batch.size": 128_000, "compression.type": compression}
    producer = Producer({"bootstrap.servers": source.bootstrap, **settings})
    for number in range(record_count):
        producer.produce(topic, values[number % len(values)], partition=number % PARTITIONS)
        if number % 50_000 == 0:
            producer.flush(TIMEOUT_S)
    producer.flush(TIMEOUT_S)
    expect(f"records in {topic}", sum(source.ends(topic)), record_count)


def pids(site: Site) -> list[int]:
    return [node.process.pid for node in site.nodes if node.process]


def measure(target: Site, topic: str, ends: list[int], processes: list[int]) -> Copy:
    """Wait until the target's topic has these end offsets."""

    def now() -> tuple[float, float]:
        return time.monotonic(), sum(map(process_cpu_s, processes))

    def is_empty() -> bool:
        # This costs the target nothing, and sees a record before it is replicated.
        files = (file for node in target.nodes for file in node.data_dir.glob(f"{topic}-*/*.log"))
        return not any(file.stat().st_size for file in files)

    began, deadline = now(), time.monotonic() + COPY_TIMEOUT_S
    while is_empty():
        assert time.monotonic() < deadline, f"no record of {topic} was copied"
        began = now()
        time.sleep(0.005)
    for partition, end in enumerate(ends):
        while target.offset(topic, partition) < end:
            assert time.monotonic() < deadline, f"{topic}-{partition} was not copied"
            time.sleep(0.05)
    ended = now()
    expect(f"end offsets of {topic}", target.ends(topic), ends)
    return Copy(ended[0] - began[0], ended[1] - began[1])


@contextmanager
def chronik(schemas: Schemas, options: argparse.Namespace) -> Iterator[Site]:
    with Cluster(options.binary, ids=list(range(1, options.nodes + 1))) as cluster:
        cluster.start()
        yield Site(schemas, cluster.nodes)


def measure_link(source: Site, options: argparse.Namespace) -> tuple[Copy, list[float]]:
    """Return the cost of the copy, and the durations of the promotions."""
    with chronik(source.schemas, options) as target:
        link = Link(options.binary, source, target)
        link.mirror("--topics", WARM_UP)
        with ThreadPoolExecutor() as pool:
            # The copy may begin before the command returns.
            copy = pool.submit(measure, target, BACKLOG, source.ends(BACKLOG), pids(target))
            link.run("alter", "--topics", f"{WARM_UP}|{BACKLOG}|small-.*")
        durations_s = []
        for number in range(options.promotions):
            source.fill(f"small-{number}", PARTITIONS)
            source.commit("readers", f"small-{number}", [5] * PARTITIONS)
            link.sync()
            began = time.monotonic()
            link.promote(f"small-{number}")
            durations_s.append(time.monotonic() - began)
            link.expect_writable(f"small-{number}")
        return copy.result(), durations_s


def measure_mirror_maker(source: Site, logs: Path, options: argparse.Namespace) -> Copy:
    """Return the cost of the copy. An ACL hides the backlog from MirrorMaker until it has warmed up."""
    ends, tool = source.ends(BACKLOG), Tool(options.binary, source.bootstrap)
    deny = ("--deny-principal", "*", "--operation", "all", "--topic", BACKLOG)
    tool.text("acl", "create", *deny)
    schemas, libs = source.schemas, kafka_libs()
    kafka = single_kafka(schemas, libs, logs, {}, "target") if options.nodes == 1 else three_kafkas(schemas, libs, logs)
    with kafka as target:
        values = {"source": source.bootstrap, "target": target.bootstrap, "cores": os.cpu_count()}
        with mirror_maker(MIRROR_MAKER.format(**values, **vars(options)), logs) as process:
            measure(target, WARM_UP, source.ends(WARM_UP), [])
            tool.text("acl", "delete", *deny, "--yes")
            return measure(target, BACKLOG, ends, [process.pid, *pids(target)])


def main() -> int:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--megabytes", type=int, default=2_000, help="the backlog, before compression")
    parser.add_argument("--compression", choices=["none", "lz4", "zstd"], default="none")
    parser.add_argument("--nodes", type=int, choices=[1, 3], default=1, help="the nodes and replicas of each target")
    parser.add_argument("--promotions", type=int, default=5)
    parser.add_argument("--logs", type=Path, default=CACHE / "logs/link-figures")
    options = parser.parse_args()
    unwind_when_terminated()
    # The tests start Kafka without its optimizing compiler. This variable overrides the command line.
    os.environ["_JAVA_OPTIONS"] = "-XX:TieredStopAtLevel=4"
    options.logs.mkdir(parents=True, exist_ok=True)
    record_count = options.megabytes * MB // RECORD_BYTES
    with single_kafka(Schemas(), kafka_libs(), options.logs, AUTHORIZER, "source") as source:
        fill(source, WARM_UP, record_count // 5, options.compression)
        fill(source, BACKLOG, record_count, options.compression)
        size_mb = sum(file.stat().st_size for file in source.nodes[0].data_dir.glob(f"{BACKLOG}-*/*.log")) / MB
        print(f"{record_count} records, {size_mb:.0f} MB at the source; nodes per target: {options.nodes}")
        link, durations_s = measure_link(source, options)
        other = measure_mirror_maker(source, options.logs, options)
    print("copier | time, s | MB/s | CPU, s")
    for name, copy in (("link", link), ("MirrorMaker 2 and Kafka", other)):
        print(f"{name} | {copy.time_s:.2f} | {size_mb / copy.time_s:.0f} | {copy.cpu_s:.2f}")
    print(f"link / MirrorMaker: throughput {other.time_s / link.time_s:.1f}x, CPU {link.cpu_s / other.cpu_s:.0%}")
    median_s, worst_s = statistics.median(durations_s), max(durations_s)
    print(f"promotion: median {median_s:.2f} s, worst {worst_s:.2f} s, with a quiet period of {QUIET_PERIOD_S:.0f} s")
    return 0


if __name__ == "__main__":
    sys.exit(main())
