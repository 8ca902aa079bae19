"""Rolling upgrades to the current build from the last release, or from `CHRONIK_OLD_BINARY`."""

from __future__ import annotations

from pathlib import Path

import pytest
from batch_client import Client, Record, encode
from cli_tool import Tool
from group_client import Member, feature_level, set_group_config

import wire
from checks import expect
from cluster import Cluster, Node, create_topics, eventually
from security import CREATE_ACLS, PASSWORD, SECRET, authenticate, await_ready, create_acl, start_cluster

pytestmark = [pytest.mark.suite("cluster-upgrade"), pytest.mark.full, pytest.mark.chronik_only]

SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
PARTITIONS = 6
# A node that loses this many elections in a row is not just unlucky.
ELECTIONS_MAX = 30
UNSUPPORTED_VERSION = 35


class Upgrade:
    """A cluster that is being upgraded, and its acknowledged records."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.acknowledged: dict[tuple[str, int], list[tuple[int, bytes]]] = {}

    def restore(self) -> None:
        """Start the stopped nodes, and wait until every node reports all replicas as in sync."""
        for node in self.cluster.nodes:
            if not node.alive():
                node.spawn()
        self.cluster.wait_until_ready()
        for node in self.cluster.nodes:

            def is_in_sync(node: Node = node) -> bool:
                topics = node.metadata().topics.values()
                return all(len(partition.isr) == 3 for partitions in topics for partition in partitions)

            eventually(f"node {node.node_id} reports all replicas in sync", is_in_sync, 60)

    def create(self, topic: str) -> None:
        """Create a topic with a replica on every node, so all nodes must be running."""
        with self.cluster.nodes[0].connect() as connection:
            expect(f"create {topic}", create_topics(connection, {topic: (PARTITIONS, 3)})[topic][0], 0)
        for index in range(PARTITIONS):
            self.acknowledged[topic, index] = []

    def write(self) -> None:
        """Write a record to each partition of each topic. The leaders are spread over all running nodes."""
        with Client(next(self.cluster.running()).bootstrap) as client:
            for (topic, index), records in self.acknowledged.items():
                value = f"{topic}-{index} has {len(records)}".encode()
                records.append((client.produce(topic, index, encode([Record(None, value, 0)])), value))

    def check(self, when: str) -> None:
        """Check that the topics hold exactly the acknowledged records."""
        with Client(next(self.cluster.running()).bootstrap) as client:
            for (topic, index), expected in self.acknowledged.items():
                found = [(record.offset, record.value) for batch in client.batches(topic, index) for record in batch]
                expect(f"{topic}-{index} {when}", found, expected)

    def elect_controller(self, build: Path) -> Node:
        """Kill the controller until a node of this build is elected, and return that node."""
        for _ in range(ELECTIONS_MAX):
            leader = self.cluster.leader()
            if leader.binary == build:
                return leader
            leader.kill()
            self.restore()
        raise AssertionError(f"no node of {build} leads the metadata log after {ELECTIONS_MAX} elections")


def test_old_and_new_builds_interoperate_during_a_rolling_upgrade(old_binary: Path, binary: Path) -> None:
    """One of three nodes is upgraded first, and the others at the end.

    In between, each build is the controller in turn: topics are created and written under it, and then it is killed.
    All acknowledged records are read back at each step.
    """
    old, new = old_binary, binary
    with Cluster(old, settings=SETTINGS) as cluster:
        upgrade = Upgrade(cluster)
        cluster.start()
        upgrade.create("before")
        upgrade.write()
        upgraded, *others = cluster.nodes
        expect("the exit code", upgraded.stop(), 0)
        upgraded.binary = new
        upgrade.restore()
        upgrade.check("when one node is upgraded")
        for name, build in (("old", old), ("new", new)):
            controller = upgrade.elect_controller(build)
            upgrade.create(f"under-{name}")
            upgrade.write()
            controller.kill()
            eventually("another node leads", lambda killed=controller: cluster.leader() is not killed)  # type: ignore[misc]
            upgrade.write()
            upgrade.check(f"after the kill of a controller of the {name} build")
            upgrade.restore()
        for node in others:
            expect("the exit code", node.stop(), 0)
            node.binary = new
            upgrade.restore()
        upgrade.create("upgraded")
        upgrade.write()
        upgrade.check("when all nodes are upgraded")


def test_acls_are_rejected_until_the_last_node_is_upgraded(old_binary: Path, binary: Path) -> None:
    """The upgrade also sets the cluster secret. ACLs are rejected only if the old build would drop them."""
    old, new = old_binary, binary
    secured = {"CHRONIK_CLUSTER_SECRET": SECRET, "CHRONIK_SECURITY": "transition", "CHRONIK_ADMIN_PASSWORD": PASSWORD}

    def create_acl_codes() -> set[int]:
        codes = set()
        for node in cluster.running():
            if node.binary == new:
                with node.connect() as connection:
                    expect("authentication", authenticate(connection, "admin", PASSWORD), 0)
                    codes.add(create_acl(connection, "alice", "before"))
        return codes

    with Cluster(old, settings=SETTINGS) as cluster:
        upgrade = Upgrade(cluster)
        cluster.start()
        upgrade.create("before")
        stores_acls = CREATE_ACLS in wire.advertised_keys(cluster.nodes[0].bootstrap)
        while_mixed = {0 if stores_acls else UNSUPPORTED_VERSION}
        for node in cluster.nodes:
            expect("the exit code", node.stop(), 0)
            is_last = node is cluster.nodes[-1]
            if is_last:
                expect("while the last old node is offline", create_acl_codes(), while_mixed)
            node.binary = new
            node.settings |= secured | {"CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN"}
            node.settings["CHRONIK_UPGRADE_AUTO_FINALIZE"] = "true"
            upgrade.restore()
            if not is_last:
                # Only a controller of the new build could raise the metadata format.
                upgrade.elect_controller(new)
                expect(f"when node {node.node_id} is upgraded", create_acl_codes(), while_mixed)
            upgrade.write()
            expect("running nodes", len(list(cluster.running())), 3)
        eventually("all nodes accept ACLs", lambda: create_acl_codes() == {0})
        upgrade.check("when all nodes are upgraded")


@pytest.mark.long
def test_consumer_groups_wait_for_finalization_so_that_nodes_can_roll_back(
    release_2_binary: Path, binary: Path
) -> None:
    """The old build is one before format 5."""
    old, new = release_2_binary, binary

    def set_config(node: Node) -> int:
        return set_group_config(node.bootstrap, "readers", "consumer.session.timeout.ms", "50000")

    with Cluster(old, settings=SETTINGS) as cluster:
        upgrade = Upgrade(cluster)

        def replace(node: Node, build: Path) -> None:
            expect("the exit code", node.stop(), 0)
            node.binary = build
            upgrade.restore()
            upgrade.write()

        cluster.start()
        upgrade.create("before")
        first, second, last = cluster.nodes
        replace(first, new)
        replace(second, new)
        # Only a controller of the new build could raise the metadata format.
        upgrade.elect_controller(new)
        for node in (first, second):
            expect("setting a group config", set_config(node), UNSUPPORTED_VERSION)
            for feature in ("group.version", "share.version", "streams.version"):
                expect(feature, feature_level(node.bootstrap, feature), 0)
        replace(first, old)
        upgrade.check("after a rollback")
        replace(last, new)
        expect("group.version while a node is rolled back", feature_level(last.bootstrap, "group.version"), 0)
        replace(first, new)
        replace(second, old)
        upgrade.check("after a rollback from a complete upgrade")
        replace(second, new)
        Tool(new, cluster.bootstrap).text("upgrade", "finalize")
        eventually(
            "share.version is 2",
            lambda: all(feature_level(node.bootstrap, "share.version") == 2 for node in cluster.nodes),
        )
        expect("setting a group config", set_config(last), 0)
        Member(first.bootstrap, "readers", "reader").join("before", PARTITIONS)
        upgrade.check("when all nodes are upgraded")


def test_secured_nodes_of_both_builds_form_a_quorum(old_binary: Path, binary: Path) -> None:
    """The builds may use different crypto libraries for TLS between nodes. A node needs a peer to become ready."""
    with Cluster(old_binary, settings=SETTINGS | {"CHRONIK_CLUSTER_SECRET": SECRET}) as cluster:
        start_cluster(cluster)
        upgraded, old, _ = cluster.nodes
        for node in cluster.nodes:
            node.kill()
        upgraded.binary = binary
        for node in (upgraded, old):
            node.spawn()
        for node in (upgraded, old):
            await_ready(node, 2)
