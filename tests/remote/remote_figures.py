"""Measures tiered storage against its three targets.

    remote_figures.py --binary target/release/chronik-server [--figure join] [--mebibytes 1024] [--rounds 3]

- join: the time from the start of a fourth node until it has its share of 12 partitions with three replicas, without
  remote storage and with 90 % of the data remote. The balancer waits for a minute before it starts, so the time from
  the first reassignment is shown too. The reassignment throttle has its default. Target: 5 times as fast.
- latency: the rate of a librdkafka consumer that reads one remote partition from MinIO with a cold cache: directly,
  through the proxy, and through the proxy with 50 ms added to each GET. Target: 70 % of the rate through the proxy.
- cpu: a single broker's CPU time to upload and evict a partition, and to serve it from a local directory, for Chronik
  and for Apache Kafka with LocalTieredStorage. A first round is not counted, for the JIT. Target: half of Kafka's.

Records have 1 KiB and batches 128 KiB. Results are printed with their targets, and never fail the run.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import statistics
import struct
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import membership
import steady_load
from brokers import LATEST, Brokers
from confluent_kafka import Consumer, TopicPartition
from remote_site import Site, kafka_with_tiering
from remote_storage import Directory, S3Prefix
from remote_topic import EARLIEST_LOCAL, MIB, RemoteTopic, fetch
from s3_proxy import S3Proxy
from s3_server import S3Server, client_variables, forget_cloud_variables

from checks import expect, unwind_when_terminated
from cluster import eventually
from daemon import settings_of
from schema_codec import Schemas

TIMEOUT_S = 900
JOIN_PARTITIONS = 12
CONFIGS = {
    "remote.log.manager.task.interval.ms": "1000",
    "log.retention.check.interval.ms": "1000",
    "log.segment.delete.delay.ms": "0",
}
TIERING = {"remote.storage.enable": "true", "local.retention.bytes": "1"}


def report(what: str, values: list[float]) -> float:
    """Print the median and the range of a measurement, and return the median."""
    median = statistics.median(values)
    print(f"{what}: median {median:.3f}, from {min(values):.3f} to {max(values):.3f}", flush=True)
    return median


def await_slowly(label: str, check: Callable[[], object], pause_s: float) -> None:
    """Like `eventually`, but the checks add little to the measured CPU time."""

    def paused() -> object:
        time.sleep(pause_s)
        return check()

    eventually(label, paused, TIMEOUT_S)


def await_eviction(topic: RemoteTopic) -> int:
    """Wait until a single broker has only the active segment, and return its base offset."""
    await_slowly("the topic is evicted", lambda: len(topic.segment_files(topic.brokers.nodes[0])) == 1, 0.1)
    return topic.offset(EARLIEST_LOCAL)


def end_of_batches(data: bytes) -> tuple[int, int]:
    """Return the offset after the last whole batch, and the size up to there."""
    offset = position = 0
    while position + 27 <= len(data):
        base_offset, length, last_delta = struct.unpack_from(">qi11xi", data, position)
        if position + 12 + length > len(data):
            break
        offset, position = base_offset + last_delta + 1, position + 12 + length
    return offset, position


class Benchmark:
    """The measurements."""

    def __init__(self, options: argparse.Namespace) -> None:
        self.options, self.schemas = options, Schemas()
        self.segment_configs = {"segment.bytes": str(max(options.mebibytes // 16, 1) * MIB)}

    @contextlib.contextmanager
    def directory_site(self, count: int) -> Iterator[Site]:
        """Yield unstarted nodes that tier to a temporary directory."""
        with (
            tempfile.TemporaryDirectory(prefix="chronik-bucket-") as path,
            Site(self.options.binary, self.schemas, count, Directory(Path(path)), CONFIGS) as site,
        ):
            yield site

    def join_once(self, is_tiered: bool) -> tuple[float, float, float]:
        """Return the seconds that a join and its copying take, and the percentage of the data that is only remote."""
        each = max(self.options.mebibytes // JOIN_PARTITIONS, 4)
        with self.directory_site(3) as site:
            configs, variables = {"segment.bytes": str(MIB)}, site.storage.variables if is_tiered else {}
            if is_tiered:
                # Retention leaves half a segment more on average.
                configs |= TIERING | {"local.retention.bytes": str(max(each * MIB // 10 - MIB // 2, 1))}
            else:
                for node in site.cluster.nodes:
                    node.settings = {
                        name: it for name, it in node.settings.items() if name not in site.storage.variables
                    }
            site.start()
            created = {"Name": "joined", "NumPartitions": JOIN_PARTITIONS, "ReplicationFactor": 3}
            site.call(
                "CreateTopics",
                7,
                {"Topics": [created | {"Configs": [{"Name": k, "Value": v} for k, v in configs.items()]}]},
            )
            topic = RemoteTopic(site, "joined")
            for partition in topic.partitions:
                topic.offset(LATEST, partition)
                topic.write_bulk(each, partition)

            def local_share() -> float:
                files = [
                    it for node in site.nodes for index in topic.partitions for it in topic.segment_files(node, index)
                ]
                return sum(it.stat().st_size for it in files) / (3 * JOIN_PARTITIONS * each * MIB)

            if is_tiered:
                await_slowly("the topic is evicted", lambda: local_share() <= 0.1 + 1 / each, 0.5)
                site.storage.await_checkpoints()
            remote_percent = 100 * (1 - local_share())
            os.sync()
            joined = membership.add_node(site.cluster, 4)
            joined.settings |= variables | settings_of(CONFIGS)

            def is_assigned() -> bool:
                return any(4 in it["ReplicaNodes"] for it in site.metadata(topic.name)["Topics"][0]["Partitions"])

            def has_its_share() -> bool:
                partitions = site.metadata(topic.name)["Topics"][0]["Partitions"]
                if any(len(it["ReplicaNodes"]) != 3 for it in partitions):
                    return False
                count = sum(4 in it["IsrNodes"] for it in partitions)
                return (
                    count >= JOIN_PARTITIONS * 3 // 4 - 1
                    and not steady_load.overview(site.node(1))["moving_partitions"]
                )

            began = time.monotonic()
            joined.spawn()
            await_slowly("a reassignment has begun", is_assigned, 0.02)
            assigned = time.monotonic()
            await_slowly("the node has its share", has_its_share, 0.02)
            return time.monotonic() - began, time.monotonic() - assigned, remote_percent

    def join(self) -> None:
        rounds = range(self.options.rounds or 1)
        untiered, tiered = ([self.join_once(is_tiered) for _ in rounds] for is_tiered in (False, True))
        percent = statistics.mean(it[2] for it in tiered)
        for at, what in enumerate(["join", "copying"]):
            before = report(f"{what} without remote storage, s", [it[at] for it in untiered])
            after = report(f"{what} with {percent:.0f} % remote, s", [it[at] for it in tiered])
            print(f"{what}: {before / after:.1f} times as fast (target: at least 5)", flush=True)

    def consume(self, site: Site, topic: RemoteTopic, end_offset: int) -> float:
        """Return the MiB/s at which a consumer reads up to an offset."""
        # By default, librdkafka pauses for a second whenever its queue is full.
        settings = {"group.id": "unused", "enable.auto.commit": False, "fetch.queue.backoff.ms": 1}
        consumer = Consumer(settings | {"bootstrap.servers": site.bootstrap})
        consumer.list_topics(topic.name, TIMEOUT_S)
        began, count = time.monotonic(), 0
        consumer.assign([TopicPartition(topic.name, 0, 0)])
        while count < end_offset:
            messages = consumer.consume(min(1024, end_offset - count), TIMEOUT_S)
            count += len(messages)
            expect("the last offset", messages[-1].offset(), count - 1)
        took_s = time.monotonic() - began
        consumer.close()
        return count / 1024 / took_s

    def latency(self) -> None:
        with (
            tempfile.TemporaryDirectory() as logs,
            S3Server(Path(logs) / "minio.log") as s3,
            S3Proxy(s3.port) as proxy,
            Site(self.options.binary, self.schemas, 1, S3Prefix(s3, s3.port), CONFIGS) as site,
        ):
            topic = site.start().new_topic(self.segment_configs | TIERING)
            topic.write_bulk(self.options.mebibytes)
            end_offset = await_eviction(topic)
            os.sync()

            def rate(port: int, delay_s: float) -> float:
                site.stop()
                site.node(1).settings |= client_variables(port)
                site.start()
                with proxy.fault("delay", "GET", "/data/", delay_s):
                    return self.consume(site, topic, end_offset)

            paths = {
                "directly": (s3.port, 0.0),
                "proxy": (proxy.server_port, 0.0),
                "proxy, 50 ms": (proxy.server_port, 0.05),
            }
            rounds = [[rate(*path) for path in paths.values()] for _ in range(self.options.rounds or 3)]
            direct, plain, delayed = (
                report(f"consumer, {name}, MiB/s", [it[at] for it in rounds]) for at, name in enumerate(paths)
            )
            print(
                f"latency: {delayed / plain:.0%} of the rate (target: 70%), {delayed / direct:.0%} of the direct rate",
                flush=True,
            )

    def cpu_once(self, brokers: Brokers, configs: dict[str, str]) -> tuple[float, float]:
        """Return the CPU seconds per GiB for uploading, and for reading."""
        node, topic = brokers.nodes[0], RemoteTopic.create(brokers, configs=self.segment_configs | configs)
        topic.write_bulk(self.options.mebibytes)
        os.sync()
        before = node.cpu_s()
        topic.configure(dict(TIERING))
        end_offset = await_eviction(topic)
        upload_s, before = node.cpu_s() - before, node.cpu_s()
        offset = size_bytes = 0
        with brokers.connect() as channel:
            while offset < end_offset:
                (fetched,) = fetch(channel, {(topic.name, 0): offset}).values()
                expect("error of Fetch", fetched["ErrorCode"], 0)
                end, size = end_of_batches(fetched["Records"] or b"")
                offset, size_bytes = max(offset, end), size_bytes + size
        read_s, gibibytes = node.cpu_s() - before, size_bytes / (1024 * MIB)
        topic.delete()
        return upload_s / gibibytes, read_s / gibibytes

    def cpu_of(self, name: str, brokers: Brokers, configs: dict[str, str]) -> list[float]:
        """Return a broker's medians for uploading and for reading."""
        rounds = [self.cpu_once(brokers, configs) for _ in range(1 + (self.options.rounds or 2))][1:]
        return [
            report(f"{name}, {what}, CPU s/GiB", [it[at] for it in rounds])
            for at, what in enumerate(["upload", "read"])
        ]

    def cpu(self) -> None:
        with self.directory_site(1) as site:
            # Otherwise the upload would begin with the first write.
            own = self.cpu_of("chronik", site.start(), {"remote.backup.enable": "false"})
        with tempfile.TemporaryDirectory(prefix="kafka-tiered-") as path:
            kafka = kafka_with_tiering(Path(path))
            kafka.configs |= CONFIGS
            try:
                kafka.start()
                kafkas = self.cpu_of("kafka", Brokers(self.schemas, [kafka]), {})
            finally:
                kafka.kill()
        for what, ours, theirs in zip(["upload", "read"], own, kafkas, strict=True):
            print(f"cpu, {what}: {ours / theirs:.0%} of Kafka's (target: at most 50%)", flush=True)


FIGURES = {"join": Benchmark.join, "latency": Benchmark.latency, "cpu": Benchmark.cpu}


def main() -> int:
    """Parse the arguments and run the benchmarks."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--figure", choices=FIGURES, action="append", help="measure only this figure; repeatable")
    parser.add_argument("--mebibytes", type=int, default=1024, help="the size of the topic")
    parser.add_argument("--rounds", type=int, help="default: 1 for join, 3 for latency, 2 for cpu")
    options = parser.parse_args()
    unwind_when_terminated()
    # The tests start Kafka without its optimizing compiler. This variable overrides the command line.
    os.environ["_JAVA_OPTIONS"] = "-XX:TieredStopAtLevel=4"
    forget_cloud_variables()
    # The proxy shares the interpreter with the consumer, and would wait 5 ms for it at each step.
    sys.setswitchinterval(0.0005)
    benchmark = Benchmark(options)
    for figure in options.figure or FIGURES:
        FIGURES[figure](benchmark)
    return 0


if __name__ == "__main__":
    sys.exit(main())
