"""Measures two delays in groups of the consumer protocol (KIP-848), on three nodes of Chronik and of Apache Kafka.

    consumer_protocol_figures.py --binary target/release/chronik-server [--rounds 5] [--only kafka] [--client java]

- Join: the time from a second member's subscription until its first record.
- Pause: the longest time without an acknowledged commit of one member, after the coordinator is killed. That node also
  leads some of the consumed partitions.

The brokers have their default timeouts and intervals. The topic is written continuously.
"""

from __future__ import annotations

import argparse
import itertools
import random
import statistics
import sys
import tempfile
import time
from collections import defaultdict
from pathlib import Path

from consumer_protocol_group import CLIENT_NAMES, UNIFORM, ConsumerProtocolGroup, three_nodes

from checks import unwind_when_terminated
from cluster import Cluster
from kafka_cluster import KafkaCluster
from prerequisites import kafka_libs

# The default heartbeat interval. A second member starts at a random point of it.
HEARTBEAT_INTERVAL_S = 5.0


class TimedGroup(ConsumerProtocolGroup):
    """A group of one client that records when its members subscribe, consume and commit."""

    def __init__(self, cluster: Cluster | KafkaCluster, logs: Path, client: str, rounds: int) -> None:
        super().__init__(cluster, logs, (client,), UNIFORM)
        self.rounds = rounds
        self.subscribed: dict[str, float] = {}
        self.first_record: dict[str, float] = {}
        self.commit_times: dict[str, list[float]] = defaultdict(list)
        self.figures: dict[str, list[float]] = {"join": [], "pause": []}

    def on_event(self, member: str, instance: str, event: dict) -> None:
        at = event["time_ns"] / 1e9 if "time_ns" in event else event["timestamp"] / 1e3
        if event["name"] == "startup_complete":
            self.subscribed[member] = at
        elif event["name"] in ("consumed", "records_consumed"):
            self.first_record.setdefault(member, at)
        elif event["name"] == "committed" or (event["name"] == "offsets_committed" and event["success"]):
            self.commit_times[member].append(at)
        super().on_event(member, instance, event)

    def chaos(self) -> None:
        self.add(self.client.name)
        for _ in range(self.rounds):
            if len(self.members) > 1:
                self.leave(self.members[-1])
            self.await_progress()
            time.sleep(random.uniform(0, HEARTBEAT_INTERVAL_S))
            second = self.add(self.client.name).name
            self.await_progress()
            self.figures["join"].append(self.first_record[second] - self.subscribed[second])
        self.all_in_sync()
        for _ in range(self.rounds):
            self.figures["pause"].append(self.measure_pause())

    def measure_pause(self) -> float:
        """Kill and restart the coordinator, and return the longest pause of a member before the restart."""
        victim = self.coordinator()
        killed = time.time()
        victim.kill()
        self.coordinator()
        self.await_progress()
        times = [[killed, *(at for at in self.commit_times[member.name] if at > killed)] for member in self.members]
        victim.start()
        self.all_in_sync()
        return max(later - earlier for of_member in times for earlier, later in itertools.pairwise(of_member))


def main() -> int:
    """Parse the arguments and run the benchmark."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, default=Path("target/release/chronik-server"))
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--only", choices=["chronik", "kafka"], help="measure only this broker")
    parser.add_argument("--client", choices=CLIENT_NAMES, help="measure only this client")
    options = parser.parse_args()
    unwind_when_terminated()
    rows = ["broker | client | delay | median s | worst s"]
    for broker in [options.only] if options.only else ["chronik", "kafka"]:
        binary = options.binary if broker == "chronik" else None
        with three_nodes(binary, kafka_libs(), {}) as cluster, tempfile.TemporaryDirectory() as logs:
            for client in [options.client] if options.client else CLIENT_NAMES:
                group = TimedGroup(cluster, Path(logs), client, options.rounds)
                group.run()
                for delay, times in group.figures.items():
                    rows.append(f"{broker} | {client} | {delay} | {statistics.median(times):.2f} | {max(times):.2f}")
    print("\n".join(rows))
    return 0


if __name__ == "__main__":
    sys.exit(main())
