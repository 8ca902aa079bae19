"""A rolling upgrade: nodes of a released build and of today's in one cluster, each under the other's controller.

upgrade.py --old chronik-84b297c --binary target/release/chronik-server

Without `--old` it is skipped. Two nodes are of the released build and one is of today's. Topics are made and written
while each of the builds leads the metadata log, and each of them is killed while it does. Then the others are upgraded
too. Every record that was acknowledged is read back from the cluster in each of these states.

In a second upgrade the nodes get the cluster's secret too. If the released build would drop ACLs, they are refused
until the last node is new.
"""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from client import Client, Record, encode

import report
import wire
from cluster import Cluster, Node, create_topics, eventually
from report import expect
from security import CREATE_ACLS, PASSWORD, SECRET, create_acl, log_in

SETTINGS = {"CHRONIK_MIN_INSYNC_REPLICAS": "2", "CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
PARTITIONS = 6
# That one node loses so many in a row is no accident.
ELECTIONS_MAX = 30
UNSUPPORTED_VERSION = 35
OPTIONS: dict[str, Path] = {}


class World:
    """The cluster, and what it has acknowledged."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.acknowledged: dict[tuple[str, int], list[tuple[int, bytes]]] = {}

    def whole(self) -> None:
        """Start what does not run, and wait until every node sees all replicas in sync."""
        for node in self.cluster.nodes:
            if not node.alive():
                node.spawn()
        self.cluster.wait_until_ready()
        for node in self.cluster.nodes:

            def is_whole(node: Node = node) -> bool:
                topics = node.metadata().topics.values()
                return all(len(partition.isr) == 3 for partitions in topics for partition in partitions)

            eventually(f"node {node.node_id} sees all in sync", is_whole, 60)

    def create(self, topic: str) -> None:
        """Make a topic, which takes all nodes."""
        with self.cluster.nodes[0].connect() as connection:
            expect(f"create {topic}", create_topics(connection, {topic: (PARTITIONS, 3)})[topic][0], 0)
        for index in range(PARTITIONS):
            self.acknowledged[topic, index] = []

    def write(self) -> None:
        """A record for each partition of each topic, by their leaders, which are on all nodes that run."""
        with Client(next(self.cluster.running()).bootstrap) as client:
            for (topic, index), records in self.acknowledged.items():
                value = f"{topic}-{index} has {len(records)}".encode()
                records.append((client.produce(topic, index, encode([Record(None, value, 0)])), value))

    def check(self, when: str) -> None:
        """Read everything back."""
        with Client(next(self.cluster.running()).bootstrap) as client:
            for (topic, index), wanted in self.acknowledged.items():
                found = [(record.offset, record.value) for batch in client.batches(topic, index) for record in batch]
                expect(f"{topic}-{index} {when}", found, wanted)

    def make_controller(self, build: Path) -> Node:
        """Kill the node that leads the metadata log until it is one of this build: either of the others may be next."""
        for _ in range(ELECTIONS_MAX):
            leader = self.cluster.leader()
            if leader.binary == build:
                return leader
            leader.kill()
            self.whole()
        raise AssertionError(f"no node of {build} leads the metadata log after {ELECTIONS_MAX} elections")


def builds() -> tuple[Path, Path]:
    """The released build and today's."""
    if "old" not in OPTIONS:
        raise report.Skip("there is no released build to upgrade from: CHRONIK_OLD_BINARY names none")
    return OPTIONS["old"], OPTIONS["new"]


def builds_work_together_in_a_rolling_upgrade() -> None:
    old, new = builds()
    with Cluster(old, settings=SETTINGS) as cluster:
        world = World(cluster)
        cluster.start()
        world.create("before")
        world.write()
        upgraded, *others = cluster.nodes
        expect("the exit code", upgraded.stop(), 0)
        upgraded.binary = new
        world.whole()
        world.check("when one node is upgraded")
        for name, build in (("old", old), ("new", new)):
            controller = world.make_controller(build)
            world.create(f"under-{name}")
            world.write()
            controller.kill()
            eventually("another node leads", lambda killed=controller: cluster.leader() is not killed)  # type: ignore[misc]
            world.write()
            world.check(f"after the kill of a controller of the {name} build")
            world.whole()
        for node in others:
            expect("the exit code", node.stop(), 0)
            node.binary = new
            world.whole()
        world.create("upgraded")
        world.write()
        world.check("when all nodes are upgraded")


def acls_are_refused_until_the_last_node_is_new() -> None:
    old, new = builds()
    secured = {"CHRONIK_CLUSTER_SECRET": SECRET, "CHRONIK_SECURITY": "transition", "CHRONIK_ADMIN_PASSWORD": PASSWORD}

    def answers() -> set[int]:
        codes = set()
        for node in cluster.running():
            if node.binary == new:
                with node.connect() as connection:
                    expect("the log-in", log_in(connection, "admin", PASSWORD), 0)
                    codes.add(create_acl(connection, "alice", "before"))
        return codes

    with Cluster(old, settings=SETTINGS) as cluster:
        world = World(cluster)
        cluster.start()
        world.create("before")
        stores_acls = CREATE_ACLS in wire.advertised_keys(cluster.nodes[0].bootstrap)
        while_mixed = {0 if stores_acls else UNSUPPORTED_VERSION}
        for node in cluster.nodes:
            expect("the exit code", node.stop(), 0)
            is_last = node is cluster.nodes[-1]
            if is_last:
                expect("while the last old node is away", answers(), while_mixed)
            node.binary = new
            node.settings |= secured | {"CHRONIK_SASL_ENABLED_MECHANISMS": "PLAIN"}
            world.whole()
            if not is_last:
                # Only a controller of today's build could raise the format.
                world.make_controller(new)
                expect(f"when node {node.node_id} is upgraded", answers(), while_mixed)
            world.write()
            expect("nodes that run", len(list(cluster.running())), 3)
        eventually("all nodes take ACLs", lambda: answers() == {0})
        world.check("when all nodes are upgraded")


def main() -> int:
    """Run the cases."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--binary", default="target/release/chronik-server")
    parser.add_argument("--old", default="", help="the chronik-server of a release")
    options = parser.parse_args()
    OPTIONS["new"] = Path(options.binary).resolve()
    if options.old:
        OPTIONS["old"] = Path(options.old).resolve(strict=True)
    cases = [builds_work_together_in_a_rolling_upgrade, acls_are_refused_until_the_last_node_is_new]
    return report.run([(case.__name__.replace("_", " "), case) for case in cases])


if __name__ == "__main__":
    sys.exit(main())
