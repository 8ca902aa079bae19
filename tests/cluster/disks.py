"""Disks that fill or hang, and the in-sync probe, on three nodes.

disks.py --binary target/release/chronik-server [--long] [CASE]

A node whose disk fails must let the others take over, say why, and return by itself. Producers, groups and
transactions go on meanwhile, and no acknowledged record is lost. `--long` uses the default stall timeout, and adds
more combinations and a frozen file system.
"""

from __future__ import annotations

import argparse
import contextlib
import importlib
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path
from typing import Any

import probes
from rolling import PARTITIONS, Member, Producer, read_all
from small_disk import SmallDisk

import report
import wire
from cluster import Cluster, Node, create_topics, delete_topics, eventually
from report import expect

OPTIONS = argparse.Namespace(binary=Path(), long=False)
SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3",
    "CHRONIK_LOG_SEGMENT_DELETE_DELAY_MS": "0",
}
SHORT_STALL_TIMEOUT_MS = 3_000
TOPIC, TRANSACTIONS_TOPIC = "orders", "payments"
# Clients must go on well before their request timeouts and the lag limit of 30 s would have them do so.
TAKE_OVER_S = 25
# Longer than the interval of preferred leader elections, and than a node needs to recover.
STABLE_S = 6
DELETE_RECORDS = 21

Fault = Callable[[Node], contextlib.AbstractContextManager[None]]


class Transactions:
    """Producers that commit one record after the other, with ids that cover every transaction coordinator."""

    # By Java's string hash these fall into the three partitions of the transaction log.
    IDS = ("a", "b", "c")

    def __init__(self, bootstrap: str) -> None:
        self.bootstrap = bootstrap
        self.committed: dict[str, list[bytes]] = {name: [] for name in self.IDS}
        self.errors: list[str] = []
        self.stopping = threading.Event()
        self.threads = [threading.Thread(target=self.run, args=(name,), daemon=True) for name in self.IDS]

    def run(self, name: str) -> None:
        """Commit until told to stop. Any error counts."""
        kafka: Any = importlib.import_module("confluent_kafka")
        producer = kafka.Producer({"bootstrap.servers": self.bootstrap, "transactional.id": name, "log_level": 0})
        try:
            producer.init_transactions(60)
            while not self.stopping.wait(0.1):
                number = len(self.committed[name])
                value = f"{name}{number}".encode()
                producer.begin_transaction()
                producer.produce(TRANSACTIONS_TOPIC, value, partition=number % PARTITIONS)
                producer.commit_transaction(60)
                self.committed[name].append(value)
        except kafka.KafkaException as error:
            self.errors.append(f"{name}: {error}")


class Load:
    """An idempotent producer, groups at every coordinator, and transactions."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.producer = Producer(cluster.bootstrap, TOPIC, idempotent=True)
        self.producer.rest_s = 0.02
        self.producer.settings["log_level"] = 0
        self.member = Member(cluster, TOPIC)
        self.transactions = Transactions(cluster.bootstrap)
        self.threads = [self.producer.thread, self.member.thread, *self.transactions.threads]
        for thread in self.threads:
            thread.start()

    def await_progress(self, timeout_s: float) -> None:
        """Wait until every partition is written and read, and every transactional id and group commits."""
        sent = self.producer.sent_count
        wanted = {name: len(values) + PARTITIONS for name, values in self.transactions.committed.items()}

        def has_progressed() -> bool:
            expect("no transaction fails", self.transactions.errors, [])
            is_read = all(number in self.member.seen for number in range(sent + PARTITIONS))
            return is_read and all(len(self.transactions.committed[name]) >= wanted[name] for name in wanted)

        eventually("records and transactions make progress", has_progressed, timeout_s)
        kafka: Any = importlib.import_module("confluent_kafka")
        bootstrap = ",".join(node.bootstrap for node in self.cluster.nodes if is_ready(node))
        for group in Transactions.IDS:
            consumer = kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": group, "log_level": 0})
            commit = partial(consumer.commit, offsets=[kafka.TopicPartition(TOPIC, 0, sent)], asynchronous=False)
            eventually(f"group {group} commits", partial(succeeds, commit), timeout_s)
            consumer.close()

    def finish(self) -> None:
        """Stop, and verify that everything acknowledged is there once."""
        for client in (self.producer, self.transactions, self.member):
            client.stopping.set()
        for thread in self.threads:
            thread.join(90)
        expect("client errors", self.producer.errors + self.transactions.errors + self.member.errors, [])
        found = read_all(self.cluster.bootstrap, TOPIC)
        expect("lost records", self.producer.missing_from(found), {})
        expect("records", len(found), self.producer.sent_count)
        committed = [value for values in self.transactions.committed.values() for value in values]
        expect("transactions", sorted(read_all(self.cluster.bootstrap, TRANSACTIONS_TOPIC).values()), sorted(committed))


def succeeds(call: Callable[[], object]) -> bool:
    """Whether a call of librdkafka raises no error."""
    with contextlib.suppress(importlib.import_module("confluent_kafka").KafkaException):
        call()
        return True
    return False


def is_ready(node: Node) -> bool:
    """Whether `/health/ready` is 200."""
    return probes.get(node, "/health/ready")[0] == 200


def new_cluster() -> Cluster:
    """Three nodes with HTTP ports, not started yet."""
    timeout = {} if OPTIONS.long else {"CHRONIK_DISK_STALL_TIMEOUT_MS": str(SHORT_STALL_TIMEOUT_MS)}
    cluster = Cluster(OPTIONS.binary, settings=SETTINGS | timeout)
    probes.enable(cluster.nodes)
    return cluster


def start(cluster: Cluster, topics: dict[str, tuple[int, int]]) -> None:
    """Start the nodes and create topics, by their numbers of partitions and replicas."""
    cluster.start()
    with cluster.nodes[0].connect() as connection:
        expect("created", {code for code, _ in create_topics(connection, topics).values()}, {0})
    cluster.catch_up()
    for node in cluster.nodes:
        probes.await_in_sync(node)


def roles(asked: Node, node: Node) -> list[str]:
    """The controller role and the ISR memberships that a node has. Partitions with one replica do not count."""
    told = asked.metadata()
    held = ["controller"] if told.controller == node.node_id else []
    for topic, partitions in told.topics.items():
        held += [f"{topic}-{i}" for i, p in enumerate(partitions) if node.node_id in p.isr and len(p.replicas) > 1]
    return held


def await_withdrawal(cluster: Cluster, node: Node, reason: str) -> None:
    """Wait until a node reports its disk, and the others have taken over."""
    other = next(other for other in cluster.nodes if other is not node)
    eventually("it is not ready", lambda: probes.health(node, "ready").get("reason") == reason, 30)
    eventually("the others take over", lambda: not roles(other, node), 15)
    expect("in sync", probes.health(node, "in-sync").get("reason"), reason)
    expect("live", probes.health(node, "live"), {"status": "live"})
    expect("metric", probes.metric(node, f"chronik_{reason}"), 1)


def await_return(cluster: Cluster, node: Node) -> None:
    """Wait until a node is back in every ISR, and leads again."""
    probes.await_in_sync(node)
    expect("metrics", [probes.metric(node, f"chronik_disk_{state}") for state in ("full", "stalled")], [0, 0])
    eventually("it leads", lambda: any(p.leader == node.node_id for p in cluster.nodes[0].describe(TOPIC)))


def survives(cluster: Cluster, fault: Fault, reason: str, is_controller: bool) -> None:
    """One node has a fault for a while, under load."""
    start(cluster, {TOPIC: (PARTITIONS, 3), TRANSACTIONS_TOPIC: (PARTITIONS, 3)})
    load = Load(cluster)
    load.await_progress(60)
    node = cluster.leader() if is_controller else cluster.followers()[0]
    other, process = next(other for other in cluster.nodes if other is not node), node.pid()
    position = node.log_size()
    with fault(node):
        began = time.monotonic()
        # Probes must respond while scrapes wait for the disk.
        scrapes = [threading.Thread(target=probes.get, args=(node, "/metrics")) for _ in range(8)]
        for scrape in scrapes:
            time.sleep(0.1)
            scrape.start()
        await_withdrawal(cluster, node, reason)
        load.await_progress(TAKE_OVER_S)
        print(f"# clients went on {time.monotonic() - began:.1f} s after the fault", flush=True)
        with other.connect() as connection:
            expect("a new topic", create_topics(connection, {"later": (3, 3)})["later"][0], 0)
        eventually("it leaves the new topic too", lambda: not roles(other, node), 15)
        until = time.monotonic() + STABLE_S
        while time.monotonic() < until:
            expect("it stays out", (roles(other, node), is_ready(node)), ([], False))
            time.sleep(0.2)
    await_return(cluster, node)
    load.await_progress(60)
    load.finish()
    log = node.log_since(position)
    why = "the disk is full" if reason == "disk_full" else "the disk has stalled"
    expect("one failure and one recovery in the log", (log.count(why), log.count("accepts writes again")), (1, 1))
    expect("the same process", (node.alive(), node.pid()), (True, process))
    expect("fenced nodes", [n.node_id for n in cluster.nodes if n is not node and was_fenced(cluster, n)], [])


def was_fenced(cluster: Cluster, node: Node) -> bool:
    """Whether any controller has fenced this node."""
    return any(f"Fencing broker {node.node_id}:" in other.log() for other in cluster.nodes)


@contextlib.contextmanager
def small_disks(cluster: Cluster, size_bytes: int) -> Iterator[dict[int, SmallDisk]]:
    """A tmpfs for each node, by its id."""
    with contextlib.ExitStack() as stack:
        yield {node.node_id: stack.enter_context(SmallDisk(node.data_dir, size_bytes)) for node in cluster.nodes}


@contextlib.contextmanager
def filled(disk: SmallDisk) -> Iterator[None]:
    """Another program takes all free space for a while."""
    ballast = disk.directory / "ballast"
    with ballast.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 16))
    yield
    ballast.unlink()


def injected(cluster: Cluster, fault: str, path_contains: str) -> Fault:
    """Preload `disk_faults.c` into the nodes; the result turns a fault on at one of them for a while."""
    if shutil.which("cc") is None:
        raise report.Skip("there is no C compiler")
    library = cluster.directory / "disk_faults.so"
    source = Path(__file__).with_name("disk_faults.c")
    subprocess.run(["cc", "-shared", "-fPIC", "-o", str(library), str(source), "-ldl"], check=True)
    for node in cluster.nodes:
        node.settings |= {
            "LD_PRELOAD": str(library),
            "DISK_FAULT_DIR": str(node.data_dir.resolve()),
            "DISK_FAULT_FILE": str(cluster.directory / f"fault-{node.node_id}"),
        }

    @contextlib.contextmanager
    def turned_on(node: Node) -> Iterator[None]:
        control = Path(node.settings["DISK_FAULT_FILE"])
        control.write_text(f"{fault} {path_contains}")
        yield
        control.unlink()

    return turned_on


def a_full_disk(is_controller: bool) -> None:
    with new_cluster() as cluster, small_disks(cluster, 32 << 20) as disks:
        survives(cluster, lambda node: filled(disks[node.node_id]), "disk_full", is_controller)


def an_injected_fault(fault: str, path_contains: str, is_controller: bool) -> None:
    with new_cluster() as cluster:
        reason = "disk_full" if fault == "quota" else "disk_stalled"
        survives(cluster, injected(cluster, fault, path_contains), reason, is_controller)


def a_frozen_file_system() -> None:
    def run(*command: object) -> None:
        if subprocess.run([str(word) for word in command], capture_output=True, check=False).returncode:
            raise report.Skip(f"{command[0]} fails here")

    @contextlib.contextmanager
    def frozen(node: Node) -> Iterator[None]:
        run("fsfreeze", "--freeze", node.data_dir)
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", node.data_dir)

    if not all(shutil.which(tool) for tool in ("mkfs.ext4", "fsfreeze")):
        raise report.Skip("there is no mkfs.ext4 or no fsfreeze")
    with new_cluster() as cluster, contextlib.ExitStack() as mounts:
        for node in cluster.nodes:
            image = cluster.directory / f"disk-{node.node_id}.img"
            node.data_dir.mkdir()
            run("mkfs.ext4", "-q", image, "64M")
            run("mount", "-o", "loop", image, node.data_dir)
            mounts.callback(run, "umount", "--lazy", node.data_dir)
        survives(cluster, frozen, "disk_stalled", is_controller=False)


def a_slow_disk_keeps_its_partitions() -> None:
    with new_cluster() as cluster:
        slow = injected(cluster, "slow", ".log")
        start(cluster, {TOPIC: (1, 3)})
        node = leader_of(cluster, TOPIC, 0)
        with slow(node), node.connect() as connection:
            for _ in range(100 if OPTIONS.long else 30):
                expect("produce", wire.produce(connection, TOPIC, wire.batch(b"value").encode())[0], 0)
        expect("stalls", node.log().count("the disk has stalled"), 0)


def leader_of(cluster: Cluster, topic: str, index: int) -> Node:
    """The leader of a partition by the first node's metadata."""
    leader = cluster.nodes[0].describe(topic)[index].leader
    if leader < 0:
        raise AssertionError(f"{topic}-{index} has no leader")
    return next(node for node in cluster.nodes if node.node_id == leader)


def write(cluster: Cluster, topic: str, index: int, batch: bytes, count: int = 1) -> bool:
    """Write a batch so many times with `acks=all`; true, or an assertion fails."""
    with leader_of(cluster, topic, index).connect() as connection:
        for _ in range(count):
            expect("produce", wire.produce(connection, topic, batch, partition=index)[0], 0)
    return True


def delete_records(cluster: Cluster, topic: str, index: int, offset: int) -> tuple[int, int]:
    """DeleteRecords v0; the low watermark and the error code."""
    body = wire.array(wire.string(topic) + wire.array(wire.i32(index) + wire.i64(offset))) + wire.i32(15_000)
    with leader_of(cluster, topic, index).connect() as connection:
        reader = connection.ask(DELETE_RECORDS, 0, body)
    reader.i32(), reader.i32(), reader.string(), reader.i32(), reader.i32()
    return reader.i64(), reader.i16()


def a_full_node_serves_its_only_replicas_also_after_a_restart() -> None:
    with new_cluster() as cluster, small_disks(cluster, 32 << 20) as disks:
        start(cluster, {TOPIC: (3, 3), "single": (3, 1)})
        for topic in (TOPIC, "single"):
            for index in range(3):
                write(cluster, topic, index, wire.batch(b"value").encode(), 2)
        node = cluster.nodes[2]
        with filled(disks[node.node_id]):
            for deleted_count in (1, 2):
                await_withdrawal(cluster, node, "disk_full")
                expect("records with one replica", len(read_all(cluster.bootstrap, "single", 3)), 6)
                expect("DeleteRecords", delete_records(cluster, TOPIC, 0, deleted_count), (deleted_count, 0))
                if deleted_count == 1:
                    node.stop()
                    node.start()
        await_return(cluster, node)


def operators_can_free_space_if_all_disks_are_full() -> None:
    with new_cluster() as cluster, small_disks(cluster, 32 << 20) as disks, contextlib.ExitStack() as faults:
        start(cluster, {TOPIC: (3, 3), "large": (1, 3)})
        write(cluster, "large", 0, wire.batch(bytes(100_000)).encode(), 80)
        for index in range(3):
            write(cluster, TOPIC, index, wire.batch(b"value").encode(), 3)
        for node in cluster.nodes:
            faults.enter_context(filled(disks[node.node_id]))
        for node in cluster.nodes:
            eventually("it is full", partial(probes.metric, node, "chronik_disk_full"), 30)
        time.sleep(STABLE_S / 2)

        def unreadable() -> set[tuple[int, int]]:
            written = {(index, offset) for index in range(3) for offset in range(3)}
            settings = {"enable.auto.commit": False, "auto.offset.reset": "earliest"}
            return written - set(read_all(cluster.bootstrap, TOPIC, 3, settings))

        # A new leader may not know that the last record is committed, and cannot find out while its ISR is too small.
        expect("unreadable records before the last", {at for at in unreadable() if at[1] < 2}, set())
        expect("DeleteRecords", delete_records(cluster, TOPIC, 1, 1), (1, 0))
        # The reader has created an internal topic, from which the nodes withdraw too.
        time.sleep(STABLE_S)
        before = cluster.nodes[0].metadata([TOPIC])
        time.sleep(STABLE_S)
        expect("leaders and the controller are stable", cluster.nodes[0].metadata([TOPIC]), before)
        with cluster.nodes[1].connect() as connection:
            expect("DeleteTopics", delete_topics(connection, ["large"]), {"large": 0})
        for node in cluster.nodes:
            probes.await_in_sync(node)
        eventually("writes succeed", partial(write, cluster, TOPIC, 0, wire.batch(b"value").encode()))
        eventually("every record is readable, except the deleted one", lambda: unreadable() == {(1, 0)})


def a_node_with_an_empty_disk_is_ready_before_it_is_in_sync() -> None:
    with new_cluster() as cluster:
        blocked = injected(cluster, "slow", f"{TOPIC}-")
        start(cluster, {TOPIC: (3, 3)})
        for index in range(3):
            write(cluster, TOPIC, index, wire.batch(bytes(100_000)).encode(), 40)
        node = cluster.followers()[0]
        wanted = [node.segments(TOPIC, index) for index in range(3)]
        node.kill()
        shutil.rmtree(node.data_dir)
        out_of_sync_counts = set()

        def is_in_sync() -> bool:
            was_ready, body = is_ready(node), probes.health(node, "in-sync")
            if was_ready and body.get("reason") == "out_of_sync":
                out_of_sync_counts.add(body["partitions_out_of_sync"])
            return "reason" not in body

        with blocked(node):
            node.spawn()
            eventually("it is in sync", is_in_sync)
            expect("it has every record", [node.segments(TOPIC, index) for index in range(3)] == wanted, True)
        expect("it was ready without its three partitions", max(out_of_sync_counts, default=0) >= 3, True)
        url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}"
        command = [str(node.binary), "health", "--in-sync", "--url", url]
        expect("the command", subprocess.run(command, capture_output=True, check=False).returncode, 0)
        # Its own metadata still lists it in every ISR.
        for other in cluster.nodes:
            if other is not node:
                other.fall_asleep()
        expect("without a quorum", probes.health(node, "in-sync").get("reason"), "no_controller")


def main() -> int:
    """Run the cases."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", type=Path, required=True)
    parser.add_argument("--long", action="store_true")
    parser.add_argument("only", nargs="?", default="")
    parser.parse_args(namespace=OPTIONS)
    cases: list[tuple[str, Callable[[], None]]] = [
        ("a full disk at the controller", partial(a_full_disk, True)),
        ("an exceeded quota at a follower", partial(an_injected_fault, "quota", "", False)),
        ("a hung disk at a follower", partial(an_injected_fault, "hang", "", False)),
        ("hung segments at the controller", partial(an_injected_fault, "hang", f"{TOPIC}-", True)),
    ]
    named = [
        a_full_node_serves_its_only_replicas_also_after_a_restart,
        operators_can_free_space_if_all_disks_are_full,
        a_node_with_an_empty_disk_is_ready_before_it_is_in_sync,
        a_slow_disk_keeps_its_partitions,
    ]
    if OPTIONS.long:
        named.append(a_frozen_file_system)
        cases += [
            ("a full disk at a follower", partial(a_full_disk, False)),
            ("an exceeded quota at the controller", partial(an_injected_fault, "quota", "", True)),
            ("an exceeded quota for segments only", partial(an_injected_fault, "quota", f"{TOPIC}-", False)),
            ("a hung disk at the controller", partial(an_injected_fault, "hang", "", True)),
            ("hung segments at a follower", partial(an_injected_fault, "hang", f"{TOPIC}-", False)),
        ]
    cases += [(case.__name__.replace("_", " "), case) for case in named]
    return report.run(cases, OPTIONS.only, at_once=2)


if __name__ == "__main__":
    sys.exit(main())
