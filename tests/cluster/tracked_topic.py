"""A topic with a replica on each node, whose acknowledged records are verified after a fault."""

from __future__ import annotations

from typing import Any

import confluent_kafka
from cli_tool import LONG_TIMEOUTS, Tool
from workload import read_all

from cluster import Cluster, Node, await_leader, await_same_segments, eventually

TOPIC = "orders"
MIN_ISR_2 = "min.insync.replicas=2"
# An election after a data loss may wait 30 s for an absent replica.
WRITE_TIMEOUT_S = 90


class TrackedTopic:
    """Creates `TOPIC` in a running cluster. Each config has the form `NAME=VALUE`."""

    def __init__(self, cluster: Cluster, *configs: str, partitions: int = 1) -> None:
        self.cluster, self.partitions = cluster, partitions
        # Partition, offset and value. An offset appears twice if it is reused after a loss.
        self._acknowledged: list[tuple[int, int, bytes]] = []
        sizes = (f"--partitions={partitions}", f"--replicas={len(cluster.nodes)}")
        Tool(cluster.nodes[0].binary, cluster.bootstrap).text(
            "topic", "create", TOPIC, *configs, *sizes, *LONG_TIMEOUTS
        )
        self.await_in_sync()

    def leader(self) -> Node:
        """Return the leader of the first partition."""
        return await_leader(self.cluster, next(self.cluster.running()), TOPIC, 0)

    def write(self, count: int, record_bytes: int = 100) -> None:
        """Write distinct records to each partition, with `acks=all`."""

        def on_delivery(error: Any, message: Any) -> None:
            assert error is None
            self._acknowledged.append((message.partition(), message.offset(), message.value()))

        settings = {"enable.idempotence": True, "batch.num.messages": 10, "log_level": 0}
        producer = confluent_kafka.Producer({"bootstrap.servers": self.cluster.bootstrap, **settings})
        first = len(self._acknowledged)
        for number in range(first, first + count * self.partitions):
            value = str(number).encode().ljust(record_bytes, b".")
            producer.produce(TOPIC, value, partition=number % self.partitions, on_delivery=on_delivery)
        waiting = producer.flush(WRITE_TIMEOUT_S)
        assert not waiting, f"{waiting} records are not acknowledged: {next(self.cluster.running()).describe(TOPIC)}"

    def await_in_sync(self) -> None:
        """Wait until each partition has a leader, and the running nodes as its ISR."""
        nodes = list(self.cluster.running())

        def is_in_sync() -> bool:
            for partition in (it for node in nodes for it in node.describe(TOPIC)):
                assert partition.leader >= 0 and set(partition.isr) == {node.node_id for node in nodes}, partition
            return True

        eventually("the running nodes are in sync", is_in_sync)

    def check(self, first_offset: int = 0) -> None:
        """Check that writes succeed, and that each acknowledged record from an offset on is served and replicated."""
        self.await_in_sync()
        # After this write, the high watermark covers all earlier records.
        self.write(1)
        settings = {"auto.offset.reset": "earliest", "log_level": 0}
        found = read_all(self.cluster.bootstrap, TOPIC, self.partitions, settings)
        wanted = [record for record in self._acknowledged if record[1] >= first_offset]
        lost = [(index, offset) for index, offset, value in wanted if found.get((index, offset)) != value]
        assert not lost, f"{len(lost)} of {len(wanted)} acknowledged records are lost, from {min(lost)} to {max(lost)}"
        for index in range(self.partitions):
            await_same_segments(list(self.cluster.running()), TOPIC, index)
