"""Full and hung disks, and the in-sync probe, on three nodes.

A node whose disk fails must let the others take over, log the reason, and recover without an operator. Producers,
groups and transactions continue meanwhile, and no acknowledged record is lost. `--long` uses the default stall timeout,
and adds more combinations and a frozen file system.
"""

from __future__ import annotations

import contextlib
import shutil
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import confluent_kafka
import probes
import pytest
from disk_faults import Fault, injected
from small_disk import SmallDisk
from workload import PARTITIONS, Member, Producer, read_all

import log_messages
import prerequisites
import wire
from checks import expect
from cluster import Cluster, Node, create_topics, delete_topics, eventually
from prerequisites import MissingPrerequisite

pytestmark = [
    pytest.mark.suite("cluster-disks", processes=2),
    pytest.mark.full,
    pytest.mark.needs("gcc", long=["e2fsprogs"]),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
    pytest.mark.failure_detection,
]

SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3",
    "CHRONIK_TRANSACTION_STATE_LOG_NUM_PARTITIONS": "3",
    "CHRONIK_LOG_SEGMENT_DELETE_DELAY_MS": "0",
}
SHORT_STALL_TIMEOUT_MS = 3_000
TOPIC, TRANSACTIONS_TOPIC = "orders", "payments"
# Clients must resume well before their request timeouts and the replica lag limit of 30 s would take effect.
TAKE_OVER_S = 25
# Longer than the interval of preferred leader elections, and longer than a node needs to recover.
STABLE_S = 6
# Longer than a broker's session, and shorter than the default stall timeout.
METADATA_STALL_S = 4
DELETE_RECORDS = 21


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
        """Commit until stopped. Every error is recorded."""
        producer = confluent_kafka.Producer(
            {"bootstrap.servers": self.bootstrap, "transactional.id": name, "log_level": 0}
        )
        try:
            producer.init_transactions(60)
            while not self.stopping.wait(0.1):
                number = len(self.committed[name])
                value = f"{name}{number}".encode()
                producer.begin_transaction()
                producer.produce(TRANSACTIONS_TOPIC, value, partition=number % PARTITIONS)
                producer.commit_transaction(60)
                self.committed[name].append(value)
        except confluent_kafka.KafkaException as error:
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
        bootstrap = ",".join(node.bootstrap for node in self.cluster.nodes if is_ready(node))
        for group in Transactions.IDS:
            consumer = confluent_kafka.Consumer({"bootstrap.servers": bootstrap, "group.id": group, "log_level": 0})
            commit = partial(
                consumer.commit, offsets=[confluent_kafka.TopicPartition(TOPIC, 0, sent)], asynchronous=False
            )
            eventually(f"group {group} commits", partial(succeeds, commit), timeout_s)
            consumer.close()

    def finish(self) -> None:
        """Stop the clients, and verify that every acknowledged record is stored once."""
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
    """Return whether a librdkafka call raises no error."""
    with contextlib.suppress(confluent_kafka.KafkaException):
        call()
        return True
    return False


def is_ready(node: Node) -> bool:
    """Return whether `/health/ready` responds with 200."""
    return probes.get(node, "/health/ready")[0] == 200


def unstarted_cluster(binary: Path, is_long: bool) -> Cluster:
    """Return three nodes with HTTP ports, not yet started."""
    timeout = {} if is_long else {"CHRONIK_DISK_STALL_TIMEOUT_MS": str(SHORT_STALL_TIMEOUT_MS)}
    cluster = Cluster(binary, settings=SETTINGS | timeout)
    probes.enable(cluster.nodes)
    return cluster


def start(cluster: Cluster, topics: dict[str, tuple[int, int]]) -> None:
    """Start the nodes and create topics, given as partition count and replication factor."""
    cluster.start()
    with cluster.nodes[0].connect() as connection:
        expect("created", {code for code, _ in create_topics(connection, topics).values()}, {0})
    cluster.catch_up()
    for node in cluster.nodes:
        probes.await_in_sync(node)


def roles(observer: Node, node: Node) -> list[str]:
    """Return the controller role and the ISR memberships of a node, ignoring partitions with one replica."""
    metadata = observer.metadata()
    held = ["controller"] if metadata.controller == node.node_id else []
    for topic, partitions in metadata.topics.items():
        held += [f"{topic}-{i}" for i, p in enumerate(partitions) if node.node_id in p.isr and len(p.replicas) > 1]
    return held


def await_withdrawal(cluster: Cluster, node: Node, reason: str) -> None:
    """Wait until a node reports its disk, and the others have taken over."""
    other = next(other for other in cluster.nodes if other is not node)
    eventually("the node is not ready", lambda: probes.health(node, "ready").get("reason") == reason, 30)
    eventually("the others take over", lambda: not roles(other, node), 15)
    expect("in sync", probes.health(node, "in-sync").get("reason"), reason)
    expect("live", probes.health(node, "live"), {"status": "live"})
    expect("metric", probes.metric(node, f"chronik_{reason}"), 1)


def await_return(cluster: Cluster, node: Node) -> None:
    """Wait until a node is back in every ISR, and leads again."""
    probes.await_in_sync(node)
    expect("metrics", [probes.metric(node, f"chronik_disk_{state}") for state in ("full", "stalled")], [0, 0])
    eventually("the node leads again", lambda: any(p.leader == node.node_id for p in cluster.nodes[0].describe(TOPIC)))


def assert_survives(cluster: Cluster, fault: Fault, reason: str, is_controller: bool) -> None:
    """Apply a fault to one node for a while, under load."""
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
        print(f"# clients resumed {time.monotonic() - began:.1f} s after the fault", flush=True)
        with other.connect() as connection:
            expect("a new topic", create_topics(connection, {"later": (3, 3)})["later"][0], 0)
        eventually("the node also leaves the ISRs of the new topic", lambda: not roles(other, node), 15)
        until = time.monotonic() + STABLE_S
        while time.monotonic() < until:
            expect("roles and readiness of the faulty node", (roles(other, node), is_ready(node)), ([], False))
            time.sleep(0.2)
    await_return(cluster, node)
    load.await_progress(60)
    load.finish()
    log = node.log_since(position)
    message = "the disk is full" if reason == "disk_full" else "the disk has stalled"
    expect("one failure and one recovery in the log", (log.count(message), log.count("accepts writes again")), (1, 1))
    expect("the same process", (node.alive(), node.pid()), (True, process))
    expect("fenced nodes", [n.node_id for n in cluster.nodes if n is not node and was_fenced(cluster, n)], [])


def was_fenced(cluster: Cluster, node: Node) -> bool:
    """Return whether any controller has fenced this node."""
    return any(f"Fencing broker {node.node_id}:" in other.log() for other in cluster.nodes)


@contextlib.contextmanager
def small_disks(cluster: Cluster, size_bytes: int) -> Iterator[dict[int, SmallDisk]]:
    """Mount a tmpfs for each node, and yield them by node id."""
    with contextlib.ExitStack() as stack:
        yield {node.node_id: stack.enter_context(SmallDisk(node.data_dir, size_bytes)) for node in cluster.nodes}


@contextlib.contextmanager
def filled(disk: SmallDisk) -> Iterator[None]:
    """Take all free space for the duration of the block, as another program might."""
    ballast = disk.directory / "ballast"
    with ballast.open("wb", buffering=0) as file, contextlib.suppress(OSError):
        while True:
            file.write(bytes(1 << 16))
    yield
    ballast.unlink()


def test_hung_writes_of_one_topic_delay_no_other_request(binary: Path) -> None:
    records, partitions = wire.batch(b"value").encode(), range(30)
    settings = {"CHRONIK_NUM_NETWORK_THREADS": "1", "CHRONIK_DISK_STALL_TIMEOUT_MS": "600000"}
    with Cluster(binary, ids=[1], settings=settings) as cluster, contextlib.ExitStack() as connections:
        hung, node = injected(cluster, "hang", "/hung-"), cluster.nodes[0]
        cluster.start()
        other, doomed, *writers = (connections.enter_context(node.connect()) for _ in range(2 + len(partitions)))
        for topic, count in {"hung": len(partitions), "hung-doomed": 1}.items():
            wire.new_topic(other, topic, count)
            expect("first", {wire.produce(other, topic, records, partition=it) for it in range(count)}, {(0, 0)})
        with hung(node):
            doomed.send(wire.PRODUCE, 7, wire.produce_body("hung-doomed", records))
            for index in partitions:
                writers[index].send(wire.PRODUCE, 7, wire.produce_body("hung", records, index, timeout_ms=600_000))
            expect("a parked fetch expires", wire.fetch(other, "hung", 0, 1, wait_ms=300), (0, 1, b""))
            expect("a deletion", wire.delete_topic(other, "hung-doomed"), 0)
            wire.new_topic(other, TOPIC)
            expect("another topic", [wire.produce(other, TOPIC, records) for _ in range(2)], [(0, 0), (0, 1)])
        for writer in writers:
            writer.receive()
        expect("end offsets", {wire.fetch(other, "hung", index)[1] for index in partitions}, {2})
        eventually("the log is deleted", lambda: not (node.data_dir / "hung-doomed-0").exists())


@pytest.mark.parametrize(
    "is_controller", [pytest.param(True, id="controller"), pytest.param(False, id="follower", marks=pytest.mark.long)]
)
@pytest.mark.privileged
def test_other_nodes_take_over_from_a_full_disk(binary: Path, is_long: bool, is_controller: bool) -> None:
    with unstarted_cluster(binary, is_long) as cluster, small_disks(cluster, 32 << 20) as disks:
        assert_survives(cluster, lambda node: filled(disks[node.node_id]), "disk_full", is_controller)


@pytest.mark.parametrize(
    ("fault", "path_contains", "is_controller"),
    [
        pytest.param("quota", "", False, id="quota-follower"),
        pytest.param("hang", "", False, id="hung_disk-follower"),
        pytest.param("hang", f"{TOPIC}-", True, id="hung_segments-controller"),
        pytest.param("quota", "", True, id="quota-controller", marks=pytest.mark.long),
        pytest.param("quota", f"{TOPIC}-", False, id="segment_quota-follower", marks=pytest.mark.long),
        pytest.param("hang", "", True, id="hung_disk-controller", marks=pytest.mark.long),
        pytest.param("hang", f"{TOPIC}-", False, id="hung_segments-follower", marks=pytest.mark.long),
    ],
)
def test_other_nodes_take_over_from_a_disk_fault(
    binary: Path, is_long: bool, fault: str, path_contains: str, is_controller: bool
) -> None:
    with unstarted_cluster(binary, is_long) as cluster:
        reason = "disk_full" if fault == "quota" else "disk_stalled"
        assert_survives(cluster, injected(cluster, fault, path_contains), reason, is_controller)


@pytest.mark.long
@pytest.mark.root
def test_other_nodes_take_over_from_a_frozen_file_system(binary: Path, is_long: bool) -> None:
    def run(*command: object) -> None:
        if subprocess.run([str(word) for word in command], capture_output=True, check=False).returncode:
            raise MissingPrerequisite(f"{command[0]} failed; this test needs root and loop devices")

    @contextlib.contextmanager
    def frozen(node: Node) -> Iterator[None]:
        run("fsfreeze", "--freeze", node.data_dir)
        try:
            yield
        finally:
            run("fsfreeze", "--unfreeze", node.data_dir)

    mkfs = prerequisites.program("mkfs.ext4", "e2fsprogs")
    prerequisites.program("fsfreeze", "util-linux")
    with unstarted_cluster(binary, is_long) as cluster, contextlib.ExitStack() as mounts:
        for node in cluster.nodes:
            image = cluster.directory / f"disk-{node.node_id}.img"
            node.data_dir.mkdir()
            run(mkfs, "-q", image, "64M")
            run("mount", "-o", "loop", image, node.data_dir)
            mounts.callback(run, "umount", "--lazy", node.data_dir)
        assert_survives(cluster, frozen, "disk_stalled", is_controller=False)


def test_node_with_a_slow_disk_keeps_its_partitions(binary: Path, is_long: bool) -> None:
    with unstarted_cluster(binary, is_long) as cluster:
        slow = injected(cluster, "slow", ".log")
        start(cluster, {TOPIC: (1, 3)})
        node = leader_of(cluster, TOPIC, 0)
        with slow(node), node.connect() as connection:
            for _ in range(100 if is_long else 30):
                expect("produce", wire.produce(connection, TOPIC, wire.batch(b"value").encode())[0], 0)
        expect("stalls", node.log().count(log_messages.DISK_STALLED), 0)


def on_metadata_volumes(cluster: Cluster, fault: str) -> Fault:
    """Give each node a `metadata.log.dir`, and return a fault that applies only there."""
    turned_on = injected(cluster, fault, "")
    for node in cluster.nodes:
        volume = str(cluster.directory.resolve() / f"metadata-{node.node_id}")
        node.settings |= {"CHRONIK_METADATA_LOG_DIR": volume, "DISK_FAULT_DIR": volume}
    return turned_on


def test_short_stall_of_metadata_disks_costs_no_write_and_no_leadership(binary: Path) -> None:
    def change_metadata(topic: str) -> None:
        with controller.connect() as connection:
            create_topics(connection, {topic: (1, 3)})

    with unstarted_cluster(binary, is_long=True) as cluster:
        hung = on_metadata_volumes(cluster, "hang")
        start(cluster, {TOPIC: (3, 3)})
        controller, before = cluster.leader(), cluster.nodes[0].describe(TOPIC)
        for name, nodes in {"follower": cluster.followers()[:1], "leader": [controller], "all": cluster.nodes}.items():
            change = threading.Thread(target=change_metadata, args=(name,))
            with contextlib.ExitStack() as stalls:
                for node in nodes:
                    stalls.enter_context(hung(node))
                change.start()
                until = time.monotonic() + METADATA_STALL_S
                while time.monotonic() < until:
                    for index in range(3):
                        write(cluster, TOPIC, index, wire.batch(b"value").encode())
                    # This needs a barrier on each node.
                    cluster.catch_up()
                    time.sleep(0.1)
                expect(f"{name}: committed during the stall", name in nodes[0].metadata().topics, len(nodes) == 1)
            change.join()
        eventually("the last change is committed", lambda: "all" in controller.metadata().topics)
        expect("leaders", (cluster.leader(), cluster.nodes[0].describe(TOPIC)), (controller, before))
        expect("fenced nodes", [node.node_id for node in cluster.nodes if was_fenced(cluster, node)], [])


def test_node_withdraws_if_only_the_syncs_of_its_metadata_volume_hang(binary: Path, is_long: bool) -> None:
    with unstarted_cluster(binary, is_long) as cluster:
        hung = on_metadata_volumes(cluster, "fsync-hang")
        start(cluster, {TOPIC: (3, 3)})
        node = cluster.leader()
        with hung(node), cluster.followers()[0].connect() as connection:
            expect("a new topic", create_topics(connection, {"later": (1, 3)})["later"][0], 0)
            await_withdrawal(cluster, node, "disk_stalled")
        await_return(cluster, node)


def leader_of(cluster: Cluster, topic: str, index: int) -> Node:
    """Return the leader of a partition according to the first node."""
    leader = cluster.nodes[0].describe(topic)[index].leader
    if leader < 0:
        raise AssertionError(f"{topic}-{index} has no leader")
    return next(node for node in cluster.nodes if node.node_id == leader)


def write(cluster: Cluster, topic: str, index: int, batch: bytes, count: int = 1) -> bool:
    """Write a batch `count` times with `acks=all`. Returns true, for `eventually`, or fails an assertion."""
    with leader_of(cluster, topic, index).connect() as connection:
        for _ in range(count):
            expect("produce", wire.produce(connection, topic, batch, partition=index)[0], 0)
    return True


def delete_records(cluster: Cluster, topic: str, index: int, offset: int) -> tuple[int, int]:
    """Send DeleteRecords v0 and return the low watermark and the error code."""
    body = wire.array(wire.string(topic) + wire.array(wire.i32(index) + wire.i64(offset))) + wire.i32(15_000)
    with leader_of(cluster, topic, index).connect() as connection:
        reader = connection.request(DELETE_RECORDS, 0, body)
    reader.i32(), reader.i32(), reader.string(), reader.i32(), reader.i32()
    return reader.i64(), reader.i16()


@pytest.mark.privileged
def test_node_with_a_full_disk_serves_its_sole_replicas_even_after_a_restart(binary: Path, is_long: bool) -> None:
    with unstarted_cluster(binary, is_long) as cluster, small_disks(cluster, 32 << 20) as disks:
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


@pytest.mark.privileged
def test_follower_with_a_full_disk_logs_a_summary(binary: Path, is_long: bool) -> None:
    with unstarted_cluster(binary, is_long) as cluster, small_disks(cluster, 32 << 20) as disks:
        start(cluster, {TOPIC: (100, 3)})
        node = cluster.followers()[0]
        with filled(disks[node.node_id]):
            await_withdrawal(cluster, node, "disk_full")
            for index in range(100):
                write(cluster, TOPIC, index, wire.batch(bytes(10_000)).encode())
            time.sleep(STABLE_S)
            assert node.log().count("will retry") < 50
        await_return(cluster, node)


@pytest.mark.privileged
def test_operators_can_free_space_if_all_disks_are_full(binary: Path, is_long: bool) -> None:
    with (
        unstarted_cluster(binary, is_long) as cluster,
        small_disks(cluster, 32 << 20) as disks,
        contextlib.ExitStack() as faults,
    ):
        start(cluster, {TOPIC: (3, 3), "large": (1, 3)})
        write(cluster, "large", 0, wire.batch(bytes(100_000)).encode(), 80)
        for index in range(3):
            write(cluster, TOPIC, index, wire.batch(b"value").encode(), 3)
        for node in cluster.nodes:
            faults.enter_context(filled(disks[node.node_id]))
        for node in cluster.nodes:
            eventually("the node reports a full disk", partial(probes.metric, node, "chronik_disk_full"), 30)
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


def test_node_with_an_empty_disk_is_ready_before_it_is_in_sync(binary: Path, is_long: bool) -> None:
    with unstarted_cluster(binary, is_long) as cluster:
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
            eventually("the node is in sync", is_in_sync)
            expect("it has every record", [node.segments(TOPIC, index) for index in range(3)] == wanted, True)
        expect("it was ready without its three partitions", max(out_of_sync_counts, default=0) >= 3, True)
        url = f"http://127.0.0.1:{node.settings['CHRONIK_HTTP_PORT']}"
        command = [str(node.binary), "health", "--in-sync", "--url", url]
        expect(
            "exit code of `health --in-sync`", subprocess.run(command, capture_output=True, check=False).returncode, 0
        )
        # Its own metadata still lists it in every ISR.
        for other in cluster.nodes:
            if other is not node:
                other.pause()
        expect("without a quorum", probes.health(node, "in-sync").get("reason"), "no_controller")
