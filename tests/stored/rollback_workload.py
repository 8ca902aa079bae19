"""A workload of transactions, all group types, a tiered topic, tables and a link, which checks that nothing is lost."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import stored_tables
import streams_client
from batch_client import Client, Record, encode
from cli_tool import LONG_TIMEOUTS, Tool
from confluent_kafka import Consumer, Producer, TopicPartition
from group_client import Member, set_group_config
from share_client import ACCEPT, ShareMember
from table_readers import Readers

from checks import expect
from cluster import Cluster, eventually

TIMEOUT_S = 90
LOAD_RECORDS_MAX = 20_000
TIERED = ("remote.storage.enable=true", "local.retention.bytes=1", "segment.bytes=1048576")


class Workload:
    """Each `step` continues from the state that the previous one has left, under whichever build runs now."""

    def __init__(self, cluster: Cluster, tool: Tool, source: Tool, readers: Readers | None) -> None:
        """Without `readers`, the workload has no tables."""
        self.cluster, self.tool, self.source, self.readers = cluster, tool, source, readers
        self.address = cluster.nodes[0].bootstrap
        self.values: dict[str, list[str]] = {topic: [] for topic in ("load", "ledger", "jobs", "tiered")}
        self.steps = 0
        self.first_format = int(tool.json("status", "--wait", "1m")["data_format"])
        self.mirrors: list[str] = []
        for topic in self.values:
            tool.text("topic", "create", topic, "-p", "1", *(TIERED if topic == "tiered" else ()), *LONG_TIMEOUTS)
        self._add_mirror()
        tool.text("link", "create", "move", "--source", source.environment["CHRONIK_BOOTSTRAP"], "--yes")
        self.member = Member(self.address, "consumers", "member")
        self.member.join("jobs", 1)
        streams_client.join(self.address, "streams", "jobs")
        self.streams_epoch = streams_client.describe_streams_group(self.address, "streams")["members"][0]["epoch"]
        expect("the error", set_group_config(self.address, "shares", "share.auto.offset.reset", "earliest"), 0)
        self.transactional = self._producer({"transactional.id": "ledger", "transaction.timeout.ms": "600000"})
        self.transactional.init_transactions(TIMEOUT_S)
        self._begin("open 0")

    def _producer(self, configs: dict[str, str]) -> Producer:
        common = {"bootstrap.servers": self.cluster.bootstrap, "reconnect.backoff.max.ms": "200", "log_level": "2"}
        return Producer({**common, **configs})

    def _begin(self, value: str) -> None:
        self.transactional.begin_transaction()
        self.transactional.produce("ledger", value)
        expect("unsent records", self.transactional.flush(TIMEOUT_S), 0)

    def _add_mirror(self) -> None:
        topic = f"mirror-{len(self.mirrors)}"
        self.source.text("topic", "create", topic, "-p", "1", *LONG_TIMEOUTS)
        self.mirrors.append(topic)
        self.values[topic] = []

    def _produce(self, tool: Tool, topic: str, value: str) -> None:
        with Client(tool.environment["CHRONIK_BOOTSTRAP"]) as client:
            client.produce(topic, 0, encode([Record(None, value.encode(), 1)]))
        self.values[topic].append(value)

    @contextmanager
    def load(self) -> Iterator[None]:
        """Keep an idempotent producer writing."""
        producer = self._producer({"enable.idempotence": "true", "message.timeout.ms": "0", "linger.ms": "100"})
        done, values = threading.Event(), self.values["load"]

        def write() -> None:
            while not done.wait(0.02) and len(values) < LOAD_RECORDS_MAX:
                values.append(str(len(values)))
                producer.produce("load", values[-1])
                producer.poll(0)

        with ThreadPoolExecutor() as pool:
            writing = pool.submit(write)
            try:
                yield
            finally:
                done.set()
        writing.result()
        expect("unsent records", producer.flush(TIMEOUT_S), 0)

    def step(self) -> None:
        """Use every feature once. A transaction stays open for the next step."""
        self.transactional.commit_transaction(TIMEOUT_S)
        self.values["ledger"].append(f"open {self.steps}")
        self._begin("aborted")
        self.transactional.abort_transaction(TIMEOUT_S)
        self._begin(f"open {self.steps + 1}")
        self._use_groups()
        self._add_mirror()
        for topic in self.mirrors:
            self._produce(self.source, topic, f"step {self.steps}")
        self.tool.text("link", "alter", "move", "--topics", "|".join(self.mirrors), "--yes", *LONG_TIMEOUTS)
        eventually("the mirrors catch up", lambda: self.check(self.tool, self.mirrors))
        for _ in range(2):
            self._produce(self.tool, "tiered", str(self.steps) * 600_000)
        evicted = f"{len(self.values['tiered']) - 2:020}.log"
        eventually(
            "all nodes evict",
            lambda: all(evicted < node.segment_files("tiered", 0)[0].name for node in self.cluster.nodes),
        )
        self.check(self.tool, ["tiered"])
        if self.readers:
            stored_tables.write(self.tool, self.steps)
            stored_tables.check(self.tool, self.readers, self.steps + 1, self.first_format)
        self.steps += 1

    def _use_groups(self) -> None:
        self._produce(self.tool, "jobs", f"job {self.steps}")
        configs = {"bootstrap.servers": self.cluster.bootstrap, "auto.offset.reset": "earliest"}
        classic, observer = (Consumer({**configs, "group.id": group}) for group in ("classic", "consumers"))
        try:
            classic.subscribe(["jobs"])
            record = classic.poll(TIMEOUT_S)
            assert record is not None and record.offset() == self.steps
            classic.commit(asynchronous=False)
            [committed] = observer.committed([TopicPartition("jobs", 0)], TIMEOUT_S)
            expect("the consumer group's offset", max(committed.offset, 0), self.steps)
        finally:
            classic.close()
            observer.close()
        self.member.heartbeat()
        self.member.commit("jobs", 0, self.steps + 1)
        self.streams_epoch = streams_client.heartbeat(self.address, "streams", self.streams_epoch)
        with Client(self.cluster.bootstrap) as client:
            member = ShareMember(client, "shares", "jobs")
            member.join()
            expect("the share group's deliveries", member.fetch(1), {self.steps: 1})
            member.leave({self.steps: ACCEPT})

    def check(self, tool: Tool, topics: list[str]) -> bool:
        """Check that the topics have exactly the committed records."""
        for topic in topics:
            found = tool.text("consume", topic, "--from", "start", *LONG_TIMEOUTS).splitlines()
            if found != self.values[topic]:
                raise AssertionError(f"{topic} differs: {len(found)} records for {len(self.values[topic])}")
        return True
