"""Measures share groups and a large consumer group, on three nodes of Chronik and of Apache Kafka.

    share_figures.py --binary target/release/chronik-server [--only kafka] [--figure pause] [--client java] [--rounds 3]

- first-record: the time from the subscription of a new group's first member until its first record.
- acknowledge: the brokers' CPU time per record, while three members accept a backlog of records of 100 bytes.
- large-group: the brokers' CPU time for a group of the consumer protocol with as many partitions as members, from the
  first join until 30 s after the group is stable. The members are scripted, and obey the returned heartbeat interval.
- pause: the longest time without a confirmed acknowledgement of some partition, after the share coordinator of
  partition 0 is killed. That node also leads some of the consumed partitions.

The brokers have their default timeouts and intervals. CPU figures start with a round that is not counted, for the JIT.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import os
import resource
import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from brokers import GROUP_KEY, LATEST, Brokers, Topic, error_code
from confluent_kafka import Producer
from share_clusters import start_stopped_nodes, three_nodes
from share_group import RESET, ShareGroup, partitions_of
from share_load import CLIENTS, PROGRESS_TIMEOUT_S, Load

import wire
from checks import expect, unwind_when_terminated
from cluster import eventually
from data import topic_name
from schema_codec import Codec, Message

PARTITIONS = 3
CONSUMER_GROUP_HEARTBEAT = 68
wire.FIRST_FLEXIBLE[CONSUMER_GROUP_HEARTBEAT] = 0

# The results of one round, by their description and unit.
Results = dict[str, float]


def cpu_s(brokers: Brokers) -> float:
    """Return the user and system time of all nodes."""
    return sum(node.cpu_s() for node in brokers.nodes if node.process)


class ConsumerGroup:
    """A group of the consumer protocol (KIP-848) whose members each have a connection and only send heartbeats."""

    def __init__(self, brokers: Brokers, topic: Topic) -> None:
        self.brokers, self.topic = brokers, topic
        self.name = topic_name("large")
        self.request, self.response = (
            Codec(brokers.schemas.by_name[f"ConsumerGroupHeartbeat{kind}"], 1) for kind in ("Request", "Response")
        )
        self.owned: dict[int, list[int]] = {}
        self.heartbeat_count = 0
        self.stops = False

    async def run_member(self, number: int, port: int) -> None:
        """Join, confirm each assignment at once as clients do, and leave when the group stops."""
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        header = wire.i16(CONSUMER_GROUP_HEARTBEAT) + wire.i16(1) + wire.i32(0) + wire.string("member") + wire.NO_TAGS

        async def heartbeat(epoch: int, fields: Message) -> Message:
            request = {"GroupId": self.name, "MemberId": f"member-{number}", "MemberEpoch": epoch} | fields
            frame = header + self.request.encode(request)
            writer.write(wire.i32(len(frame)) + frame)
            size = int.from_bytes(await reader.readexactly(4))
            # The header is a correlation id and an empty list of tagged fields.
            response = self.response.decode(wire.Reader((await reader.readexactly(size))[5:]))
            expect(f"error of member {number}", response["ErrorCode"], 0)
            self.heartbeat_count += 1
            return response

        join = {"RebalanceTimeoutMs": 300_000, "SubscribedTopicNames": [self.topic.name], "TopicPartitions": []}
        response = await heartbeat(0, join)
        while not self.stops:
            fields = {}
            if (assignment := response["Assignment"]) and partitions_of(assignment) != self.owned.get(number, []):
                self.owned[number] = partitions_of(assignment)
                fields["TopicPartitions"] = assignment["TopicPartitions"]
            else:
                await asyncio.sleep(response["HeartbeatIntervalMs"] / 1000)
            response = await heartbeat(response["MemberEpoch"], fields)
        await heartbeat(-1, {})
        writer.close()

    async def measure(self, stable_s: float) -> Results:
        """Run one member for each partition."""
        count = len(self.topic.partitions)
        # This waits until the coordinator has loaded its partition.
        self.brokers.call_coordinator(self.name, GROUP_KEY, "ConsumerGroupDescribe", 1, {"GroupIds": [self.name]})
        port = self.brokers.coordinator(self.name).port
        began, cpu_before = time.monotonic(), cpu_s(self.brokers)
        async with asyncio.timeout(PROGRESS_TIMEOUT_S + stable_s), asyncio.TaskGroup() as members:
            for number in range(count):
                members.create_task(self.run_member(number, port))
                # Stay below the brokers' backlog of connections.
                await asyncio.sleep(0.001)
            while sum(len(owned) == 1 for owned in self.owned.values()) < count:
                await asyncio.sleep(0.05)
            results = {"time until stable, s": time.monotonic() - began}
            results["CPU until stable, s"] = cpu_s(self.brokers) - cpu_before
            await asyncio.sleep(stable_s)
            results |= {"CPU in total, s": cpu_s(self.brokers) - cpu_before, "heartbeats": self.heartbeat_count}
            self.stops = True
        return results


class Benchmark:
    """The measurements on one cluster. Each method runs one round."""

    def __init__(self, brokers: Brokers, logs: Path, options: argparse.Namespace) -> None:
        self.brokers, self.logs, self.options = brokers, logs, options
        self.large_topic: Topic | None = None
        # This creates the internal topics.
        self.new_group().initialize()

    def new_group(self) -> ShareGroup:
        """Return a group without members, for a new topic."""
        group = ShareGroup(self.brokers, Topic.create(self.brokers, PARTITIONS))
        group.configure({RESET: "earliest"})
        return group

    def first_record(self) -> Results:
        group = self.new_group()
        for partition in group.topic.partitions:
            group.topic.produce(1, partition=partition)
        with Load(group, self.logs, "accept") as load:
            member = load.add(self.options.client)
            eventually("the member gets a record", lambda: member.deliveries, PROGRESS_TIMEOUT_S)
            load.remove(member)
        return {"time, s": (member.deliveries[0].time_ms - member.subscribed_ms) / 1000}

    def acknowledge(self) -> Results:
        group, count = self.new_group(), self.options.records
        producer = Producer({"bootstrap.servers": self.brokers.bootstrap, "batch.size": 16_384})
        for number in range(count):
            producer.produce(group.topic.name, bytes(100), partition=number % PARTITIONS)
            if number % 50_000 == 0:
                producer.flush(PROGRESS_TIMEOUT_S)
        expect("records that are not written", producer.flush(PROGRESS_TIMEOUT_S), 0)
        group.initialize()
        with Load(group, self.logs, "accept") as load:
            members = [load.add(self.options.client) for _ in range(PARTITIONS)]
            eventually("a member subscribes", lambda: any(it.subscribed_ms for it in members), PROGRESS_TIMEOUT_S)
            before = cpu_s(self.brokers)
            eventually("all records are delivered", lambda: sum(len(it.deliveries) for it in members) >= count, 600)
            load.catch_up()
            return {"CPU per record, µs": (cpu_s(self.brokers) - before) / count * 1e6}

    def large_group(self) -> Results:
        if self.large_topic is None:
            # One replica, so that idle replication adds little to the figure.
            topic = {"Name": "large", "NumPartitions": self.options.members, "ReplicationFactor": 1}
            expect("error of CreateTopics", error_code(self.brokers.call("CreateTopics", 7, {"Topics": [topic]})), 0)
            self.large_topic = Topic(self.brokers, "large")
            for partition in self.large_topic.partitions[-len(self.brokers.nodes) :]:
                self.large_topic.offset(LATEST, partition)
        return asyncio.run(ConsumerGroup(self.brokers, self.large_topic).measure(self.options.stable_s))

    def pause(self) -> Results:
        group = self.new_group()
        with Load(group, self.logs, "accept") as load, load.producing():
            member = load.add(self.options.client)
            load.await_progress()
            victim = group.share_coordinator()
            killed_ms = time.time_ns() // 1_000_000
            victim.kill()
            # The first call may only see the responses that were in flight.
            load.await_progress()
            load.await_progress()
            load.remove(member)
        start_stopped_nodes(self.brokers)
        pauses = [
            later - earlier
            for partition in group.topic.partitions
            for earlier, later in itertools.pairwise(
                [killed_ms, *(at for at, index in member.confirmations if index == partition and at > killed_ms)]
            )
        ]
        return {"time, s": max(pauses) / 1000}


# Each figure's measurement, and its number of rounds that are not counted. The large topic would slow a failover.
FIGURES: dict[str, tuple[Callable[[Benchmark], Results], int]] = {
    "first-record": (Benchmark.first_record, 0),
    "acknowledge": (Benchmark.acknowledge, 1),
    "pause": (Benchmark.pause, 0),
    "large-group": (Benchmark.large_group, 1),
}


def main() -> int:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--only", choices=["chronik", "kafka"], help="measure only this broker")
    parser.add_argument("--figure", choices=FIGURES, action="append", help="measure only this figure; repeatable")
    parser.add_argument("--client", choices=CLIENTS, default="java", help="the client of the share groups")
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--no-warm-up", action="store_true", help="count the first round of the CPU figures")
    parser.add_argument("--records", type=int, default=300_000, help="the backlog of `acknowledge`")
    parser.add_argument("--members", type=int, default=1_000, help="the members and partitions of `large-group`")
    parser.add_argument("--stable-s", type=float, default=30, help="how long `large-group` runs once it is stable")
    options = parser.parse_args()
    unwind_when_terminated()
    # The tests start Kafka without its optimizing compiler. This variable overrides the command line.
    os.environ["_JAVA_OPTIONS"] = "-XX:TieredStopAtLevel=4"
    # Each member of the large group has a connection.
    resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
    print("broker | figure | result | median | worst", flush=True)
    for broker in [options.only] if options.only else ["chronik", "kafka"]:
        binary = options.binary if broker == "chronik" else None
        with tempfile.TemporaryDirectory() as logs, three_nodes(binary, {}, Path(logs)) as brokers:
            benchmark = Benchmark(brokers, Path(logs), options)
            for figure in (name for name in FIGURES if name in (options.figure or FIGURES)):
                measure, warm_up = FIGURES[figure]
                skipped = 0 if options.no_warm_up else warm_up
                rounds = [measure(benchmark) for _ in range(skipped + options.rounds)][skipped:]
                for result in rounds[0]:
                    values = [results[result] for results in rounds]
                    print(
                        f"{broker} | {figure} | {result} | {statistics.median(values):.2f} | {max(values):.2f}",
                        flush=True,
                    )
    return 0


if __name__ == "__main__":
    sys.exit(main())
