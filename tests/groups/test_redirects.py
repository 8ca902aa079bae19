"""Clients leave a leader that is cut off from the quorum, and return to it if no other node is elected.

In a `Site`, each client library has a producer and a group member on its own topic. One node is their bootstrap server,
leader and coordinator, so they have no other connection. All clients keep their default metadata age of five minutes.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import group_driver
import pytest
from host_cluster import HostCluster
from network import Network
from workload import PARTITIONS, all_in_sync, read_all, verified_producer

import kafka_tools
import wire
from checks import expect
from cluster import Cluster, Node, await_leader, create_assigned_topic, eventually
from log_messages import QUORUM_LEASE_LOST
from prerequisites import go_suite, kafka_libs

pytestmark = [
    pytest.mark.suite("redirects"),
    pytest.mark.full,
    pytest.mark.needs("go", "kafka", "network"),
    pytest.mark.chronik_only,
    pytest.mark.heavy,
    pytest.mark.privileged,
]

ASSIGNORS = {"kafka-python": "range", "confluent": "range", "java": "Range", "franz": "range"}
TOPICS = [*ASSIGNORS, "__consumer_offsets"]
SETTINGS = {
    "CHRONIK_MIN_INSYNC_REPLICAS": "2",
    "CHRONIK_QUORUM_LEASE_MS": "1500",
    "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "1",
    "CHRONIK_CLUSTER_BALANCE_ENABLED": "false",
}
# Well below the metadata age, and below the producers' delivery timeout of two minutes.
MOVE_S = 90
PYTHON_PRODUCERS = {
    "kafka-python": """
import sys, time, kafka
producer = kafka.KafkaProducer(bootstrap_servers=sys.argv[1], acks="all", enable_idempotence=True)
for number in range(20_000):
    producer.send(sys.argv[2], b"%d" % number, b"%d" % number)
    time.sleep(0.05)
""",
    "confluent": """
import sys, time, confluent_kafka
producer = confluent_kafka.Producer({"bootstrap.servers": sys.argv[1], "enable.idempotence": True})
for number in range(20_000):
    producer.produce(sys.argv[2], b"%d" % number, b"%d" % number)
    time.sleep(0.05)
""",
}


def producer_command(library: str, bootstrap: str, topic: str, directory: Path) -> list[str]:
    """Return a command that writes 20 records per second. All but franz-go key and number them from 0."""
    if library == "franz":
        return [str(go_suite()), "load", "latency", bootstrap, topic, "-rate=20", "-seconds=1000", "-size=1"]
    if library == "java":
        # The tool would turn retries off.
        (settings := directory / "producer.properties").write_text(f"retries={2**31 - 1}\n")
        options = f"--bootstrap-server {bootstrap} --topic {topic} --throughput 20 --command-config {settings}"
        options += " --repeating-keys 100"
        return kafka_tools.command(kafka_libs(), kafka_tools.VERIFIABLE_PRODUCER, *options.split())
    return [sys.executable, "-c", PYTHON_PRODUCERS[library], bootstrap, topic]


@contextlib.contextmanager
def running_producer(library: str, bootstrap: str, topic: str, directory: Path) -> Iterator[None]:
    command = producer_command(library, bootstrap, topic, directory)
    with (
        (directory / f"{topic}-producer.log").open("wb") as output,
        subprocess.Popen(command, stdout=output, stderr=output) as process,
    ):
        try:
            yield
        finally:
            process.kill()


@dataclass
class Application:
    """The owner of one group member, and the member's progress."""

    bootstrap: str
    topic: str
    client: group_driver.Client
    assignor: str
    directory: Path
    session_ms: int = 45_000
    consumed: int = 0
    committed: int = 0

    def on_event(self, _member: str, _instance: str, event: dict) -> None:
        if event["name"] == "consumed":
            self.consumed = event["ranges"][-1][2] + 1
        elif event["name"] == "records_consumed":
            self.consumed = event["partitions"][0]["maxOffset"] + 1
        elif event["name"] == "committed":
            self.committed = event["offsets"][0][1]
        elif event["name"] == "offsets_committed" and event["success"] and event["offsets"]:
            self.committed = event["offsets"][0]["offset"]

    def gone(self, _member: str) -> None:
        pass


@dataclass
class Site:
    cluster: Cluster
    network: Network
    leader: Node
    applications: list[Application]

    def await_clients(self, witness: Node, label: str, timeout_s: float = MOVE_S) -> None:
        """Wait until each producer writes more records, and each member consumes and commits them."""
        began, ends = time.monotonic(), dict[str, int]()

        def knows_ends() -> bool:
            for topic in ASSIGNORS:
                with await_leader(self.cluster, witness, topic, 0).connect() as connection:
                    ends[topic] = wire.fetch(connection, topic)[1]
            return min(ends.values()) >= 0

        eventually("the leaders serve the topics", knows_ends)
        waiting = list(itertools.product(self.applications, ("consumed", "committed")))

        def are_served() -> bool:
            # The high watermark may lag behind that of an earlier leader by a few records.
            for application, step in [it for it in waiting if getattr(*it) >= ends[it[0].topic] + 20]:
                waiting.remove((application, step))
                print(f"# {application.topic} has {step} new records {label} after {time.monotonic() - began:.1f} s")
            assert not waiting, ", ".join(f"{application.topic} has not {step}" for application, step in waiting)
            return True

        eventually(f"all clients are served {label}", are_served, timeout_s)

    def await_leaders(self, witness: Node, is_moved: bool) -> None:
        others = {node.node_id for node in self.cluster.nodes if (node is not self.leader) == is_moved}
        eventually(f"one of {others} leads", lambda: all(witness.describe(it)[0].leader in others for it in TOPICS))


@pytest.fixture
def site(binary: Path, logs: Path, request: pytest.FixtureRequest) -> Iterator[Site]:
    (directory := logs / request.node.name).mkdir(exist_ok=True)
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network([1, 2, 3], 0))
        cluster = stack.enter_context(HostCluster(binary, network, SETTINGS))
        cluster.start()
        nodes = [*cluster.followers(), cluster.leader()]
        site = Site(cluster, network, nodes[0], [])
        with site.leader.connect() as connection:
            for topic in TOPICS:
                create_assigned_topic(connection, topic, [[node.node_id for node in nodes]])
        cluster.catch_up()
        clients = stack.enter_context(contextlib.ExitStack())
        for library, assignor in ASSIGNORS.items():
            client = group_driver.find_client(library, assignor)
            site.applications.append(Application(site.leader.bootstrap, library, client, assignor, directory))
            clients.callback(group_driver.Process(site.applications[-1], library, "").kill)
            clients.enter_context(running_producer(library, site.leader.bootstrap, library, directory))
        # A busy machine takes a minute to start the JVMs.
        site.await_clients(site.leader, "at first", 2 * MOVE_S)
        all_in_sync(cluster, TOPICS)
        site.await_leaders(site.leader, is_moved=False)
        yield site
        clients.close()
        network.heal()
        for topic in ASSIGNORS.keys() - {"franz"}:
            numbers = [int(value) for value in read_all(cluster.bootstrap, topic, 1, {"log_level": 0}).values()]
            expect(f"the records of {topic}", numbers, list(range(len(numbers))))


@pytest.mark.parametrize("lost", ["nodes", "controller"])
def test_clients_leave_an_isolated_leader(site: Site, lost: str) -> None:
    controller = site.cluster.leader()
    if lost == "nodes":
        site.network.isolate(site.leader.node_id)
    else:
        site.network.partition(site.leader.node_id, controller.node_id)
    site.await_leaders(controller, is_moved=True)
    site.await_clients(controller, "by the new leader")


def test_clients_return_if_the_quorum_returns_without_an_election(site: Site) -> None:
    position = site.leader.log_size()
    for node in site.cluster.nodes:
        site.network.isolate(node.node_id)
    eventually("the lease expires", lambda: QUORUM_LEASE_LOST in site.leader.log_since(position))
    # The clients try the other nodes meanwhile.
    time.sleep(8)
    site.network.heal()
    site.cluster.catch_up()
    site.await_clients(site.leader, "by the same leader")
    expect("the nodes that have logged an election", [it for it in site.cluster.nodes if "Leader of " in it.log()], [])


def await_records(cluster: Cluster, topics: list[str], label: str, timeout_s: float = MOVE_S) -> None:
    """Wait until the first partition of each topic gets new records at the leader that the last node names."""
    began, first_ends, waiting = time.monotonic(), dict[str, int](), set(topics)

    def have_grown() -> bool:
        for topic in sorted(waiting):
            with await_leader(cluster, cluster.nodes[-1], topic, 0).connect() as connection:
                code, end, _ = wire.fetch(connection, topic)
            # A few records from before a failure may be committed without their producer.
            if code == 0 and first_ends.setdefault(topic, end) + 20 <= end:
                waiting.remove(topic)
                print(f"# {topic} writes {label} after {time.monotonic() - began:.1f} s")
        assert not waiting, f"no new records in {sorted(waiting)}"
        return True

    eventually(f"all producers write {label}", have_grown, timeout_s)


@pytest.mark.parametrize("second", [[1, 2], [2, 4]], ids=["still-served", "at-another-isolated-node"])
def test_producers_leave_isolated_nodes_that_lead_their_second_partition(
    binary: Path, tmp_path: Path, second: list[int]
) -> None:
    """The second partition keeps a producer connected to a node that does not know the first one's new leader."""
    libraries, ids = ["kafka-python", "confluent", "java"], [1, 2, 3, 4, 5]
    programs = {f"{library}-{number}": library for library in libraries for number in range(3)}
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network(ids, 0))
        cluster = stack.enter_context(
            HostCluster(binary, network, SETTINGS | {"CHRONIK_MIN_INSYNC_REPLICAS": "1"}, ids)
        )
        cluster.start()
        first = cluster.nodes[0]
        with first.connect() as connection:
            for topic in programs:
                create_assigned_topic(connection, topic, [[1, 3], second])
        cluster.catch_up()
        for topic, library in programs.items():
            stack.enter_context(running_producer(library, first.bootstrap, topic, tmp_path))
        await_records(cluster, list(programs), "at first", 2 * MOVE_S)
        eventually("all replicas are in sync", lambda: all(len(first.describe(it)[0].isr) == 2 for it in programs))
        for inside, outside in itertools.product(ids[:2], ids[2:]):
            network.partition(inside, outside)
        eventually("node 3 leads", lambda: all(cluster.nodes[-1].describe(it)[0].leader == 3 for it in programs))
        await_records(cluster, list(programs), "to the new leader")


def test_all_producers_resume_after_the_network_between_all_nodes_fails(binary: Path, tmp_path: Path) -> None:
    """librdkafka can stay with a wrong broker if it sees two leaders in one epoch. That is a race."""
    programs = {f"{library}-{number}": library for library in ("java", "franz") for number in range(3)}
    verified = [f"confluent-{number}" for number in range(12)]
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(Network([1, 2, 3], 0))
        cluster = stack.enter_context(HostCluster(binary, network, SETTINGS))
        cluster.start()
        replicas = itertools.cycle([[1, 2, 3], [2, 3, 1], [3, 1, 2]])
        with cluster.nodes[0].connect() as connection:
            for topic, count in (dict.fromkeys(programs, 1) | dict.fromkeys(verified, PARTITIONS)).items():
                create_assigned_topic(connection, topic, list(itertools.islice(replicas, count)))
        cluster.catch_up()
        for topic, library in programs.items():
            stack.enter_context(running_producer(library, cluster.nodes[0].bootstrap, topic, tmp_path))
        await_records(cluster, list(programs), "at first", 2 * MOVE_S)
        producers = [stack.enter_context(verified_producer(cluster.bootstrap, topic)) for topic in verified]
        for failure_s in (40, 6, 6, 6):
            for node in cluster.nodes:
                network.isolate(node.node_id)
            time.sleep(failure_s)
            network.heal()
            began, label = time.monotonic(), f"after a failure of {failure_s} s"
            for producer, first in [(it, it.sent_count) for it in producers]:
                eventually(f"{producer.topic} is written {label}", functools.partial(producer.has_delivered, first))
            print(f"# the librdkafka producers write {label} within {time.monotonic() - began:.1f} s")
            await_records(cluster, list(programs), label)
