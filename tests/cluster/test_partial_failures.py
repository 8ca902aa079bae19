"""Writes continue while a rack, a name server or the quorum is down, and while the disks are slow."""

from __future__ import annotations

import contextlib
import ipaddress
import itertools
import subprocess
import time
from collections import Counter
from pathlib import Path

import probes
import pytest
from delay_proxy import DelayProxy
from disk_faults import injected
from host_cluster import RAFT_PORT
from membership import logged_quorum
from network import Network
from partial_failures import SETTINGS, TOPIC, on_hosts, under_load
from workload import Producer, all_in_sync, await_group_commits, verified_producer

import wire
from checks import expect
from cluster import LONG_BROKER_SESSION, Cluster, await_leader, create_assigned_topic, eventually
from daemon import settings_of
from log_messages import QUORUM_LEASE_LOST
from prerequisites import program

pytestmark = [pytest.mark.suite("cluster-partial-failures", processes=2), pytest.mark.full, pytest.mark.chronik_only]

RACKS = dict(enumerate("aaabbbccc", 1))
SHORT_LEASE = {"CHRONIK_QUORUM_LEASE_MS": "1500"}
NOT_LEADER_OR_FOLLOWER = 6


def nine_nodes(binary: Path) -> Cluster:
    cluster = Cluster(binary, list(RACKS), SETTINGS | settings_of(LONG_BROKER_SESSION))
    for node in cluster.nodes:
        node.settings["CHRONIK_RACK"] = RACKS[node.node_id]
    return cluster


def voters_by_rack(cluster: Cluster) -> list[int]:
    return sorted(Counter(RACKS[voter] for voter in logged_quorum(cluster.leader())[0]).values())


def fail_first_rack(cluster: Cluster, producer: Producer) -> None:
    eventually("no rack has a majority of the voters", lambda: voters_by_rack(cluster) == [1, 2, 2])
    all_in_sync(cluster, [TOPIC])
    for node in cluster.nodes[:3]:
        node.kill()
    producer.await_writes("without rack a")


@pytest.mark.heavy
def test_nine_nodes_survive_the_loss_of_a_rack(binary: Path) -> None:
    with nine_nodes(binary) as cluster, under_load(cluster) as producer:
        fail_first_rack(cluster, producer)


@pytest.mark.heavy
@pytest.mark.long
def test_voters_spread_over_the_racks_after_an_upgrade(binary: Path, release_5_binary: Path) -> None:
    with nine_nodes(release_5_binary) as cluster, under_load(cluster) as producer:
        eventually("the lowest ids vote", lambda: logged_quorum(cluster.leader())[0] == [1, 2, 3, 4, 5])
        for node in cluster.nodes:
            expect("exit code", node.stop(), 0)
            node.binary = binary
            node.start()
            cluster.wait_until_ready()
            all_in_sync(cluster, [TOPIC])
        fail_first_rack(cluster, producer)


@pytest.mark.privileged
@pytest.mark.needs("network", "gcc")
@pytest.mark.failure_detection
def test_nodes_reconnect_while_lookups_are_slow(binary: Path, tmp_path: Path) -> None:
    library, switch, source = tmp_path / "lookups.so", tmp_path / "slow", Path(__file__).with_name("slow_lookups.c")
    subprocess.run([program("gcc"), "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)
    with on_hosts(binary, {"LD_PRELOAD": str(library), "SLOW_LOOKUPS_FILE": str(switch)}) as (cluster, network):
        # A node takes a hexadecimal address for a host name, and the system resolves it without a name server.
        for node, peer in itertools.product(cluster.nodes, repeat=2):
            name = hex(int(ipaddress.ip_address(peer.host)))
            node.settings["CHRONIK_CLUSTER_PEERS"] = node.settings["CHRONIK_CLUSTER_PEERS"].replace(peer.host, name)
        with under_load(cluster) as producer:
            switch.touch()
            for node in cluster.nodes:
                network.reset(node.node_id)
            time.sleep(4)
            network.heal()
            producer.await_writes("after the network failure")
            eventually("the slow lookup is logged", lambda: "check the name servers" in cluster.nodes[0].log())
            # This node has no earlier result to use.
            restarted = cluster.leader()
            restarted.kill()
            producer.await_writes("after a crash")
            restarted.start()
            all_in_sync(cluster, [TOPIC])


@pytest.mark.needs("gcc")
@pytest.mark.failure_detection
def test_controller_is_elected_while_syncs_are_slow(binary: Path) -> None:
    with Cluster(binary, settings=SETTINGS) as cluster:
        slow_syncs = injected(cluster, "delayed-fsync", "", delay_ms=700)
        with under_load(cluster) as producer, contextlib.ExitStack() as faults:
            for node in cluster.nodes:
                faults.enter_context(slow_syncs(node))
            cluster.leader().kill()
            producer.await_writes("after the controller's crash")


@pytest.mark.default(failure="metadata-quorum")
@pytest.mark.failure_detection
def test_producer_leaves_a_leader_that_has_lost_the_quorum(binary: Path) -> None:
    """The producer is connected only to that leader. tests/groups/test_redirects.py has more clients and faults."""
    with Cluster(binary) as cluster, DelayProxy(cluster.raft_ports[0]) as proxy:
        leader, other, _ = cluster.nodes
        advertised = [proxy.server_address[1], *cluster.raft_ports[1:]]
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(advertised, 1))
        for node, port, advertised_port in zip(cluster.nodes, cluster.raft_ports, advertised, strict=True):
            listeners = f"PLAINTEXT://127.0.0.1:{node.port},CONTROLLER://127.0.0.1:"
            node.settings = {
                "CHRONIK_DATA_DIR": str(node.data_dir),
                "KAFKA_NODE_ID": str(node.node_id),
                "KAFKA_PROCESS_ROLES": "broker,controller",
                "KAFKA_CONTROLLER_QUORUM_VOTERS": voters,
                "KAFKA_CONTROLLER_LISTENER_NAMES": "CONTROLLER",
                "KAFKA_LISTENERS": f"{listeners}{port}",
                "KAFKA_ADVERTISED_LISTENERS": f"{listeners}{advertised_port}",
            }
        cluster.start()
        with leader.connect() as connection:
            create_assigned_topic(connection, TOPIC, [[1, 2, 3]])
        with verified_producer(leader.bootstrap, TOPIC, 1) as producer:
            proxy.is_open.clear()
            eventually("another node leads", lambda: await_leader(cluster, other, TOPIC, 0) is not leader)
            producer.await_writes("at the new leader")


@pytest.mark.failure_detection
def test_last_running_node_names_no_other_leader_for_its_epoch(binary: Path) -> None:
    with Cluster(binary, settings=SHORT_LEASE) as cluster:
        cluster.start()
        survivor, *others = cluster.nodes
        with survivor.connect() as connection:
            create_assigned_topic(connection, TOPIC, [[1, 2, 3]])
        cluster.catch_up()
        for node in others:
            node.kill()
        named: list[int] = []

        def has_stopped_leading() -> bool:
            named.append(survivor.metadata([TOPIC]).topics[TOPIC][0].leader)
            return len(named) - named.count(survivor.node_id) >= 100

        eventually("the node stops naming itself", has_stopped_leading)
        expect("the leaders", set(named) - {survivor.node_id}, {-1})


def block_raft_ports(cluster: Cluster, network: Network) -> None:
    positions = {node: node.log_size() for node in cluster.nodes}
    for node, other in itertools.permutations(cluster.nodes, 2):
        network.cut_port(node.node_id, RAFT_PORT, other.host)
    eventually("the leases expire", lambda: all(QUORUM_LEASE_LOST in it.log_since(positions[it]) for it in positions))


@pytest.mark.privileged
@pytest.mark.needs("network")
def test_leaders_serve_while_the_raft_ports_are_blocked(binary: Path) -> None:
    settings = SHORT_LEASE | {"CHRONIK_OFFSETS_TOPIC_NUM_PARTITIONS": "3"}
    with on_hosts(binary, settings) as (cluster, network), under_load(cluster) as producer:
        # Only the controller can create the offsets topic.
        await_group_commits(producer, "earlier")
        all_in_sync(cluster, ["__consumer_offsets"])
        block_raft_ports(cluster, network)
        producer.await_writes("without the quorum")
        for group in ("earlier", "new"):
            await_group_commits(producer, group)
        eventually("all are ready", lambda: all(probes.get(node, "/health/ready")[0] == 200 for node in cluster.nodes))
        network.heal()
        cluster.catch_up()
        producer.await_writes("with the quorum")


@pytest.mark.privileged
@pytest.mark.needs("network")
def test_leaders_refuse_writes_without_a_required_lease(binary: Path) -> None:
    settings = SHORT_LEASE | {"CHRONIK_QUORUM_LEASE_REQUIRED": "true"}
    with on_hosts(binary, settings) as (cluster, network), under_load(cluster) as producer:
        block_raft_ports(cluster, network)
        for node, index in itertools.product(cluster.nodes, range(producer.partitions)):
            with node.connect() as connection:
                code, _ = wire.produce(connection, TOPIC, wire.batch(b"refused").encode(), partition=index, acks=1)
            expect(f"the error of node {node.node_id} for partition {index}", code, NOT_LEADER_OR_FOLLOWER)
        expect("readiness", [probes.get(node, "/health/ready")[0] for node in cluster.nodes], [503] * 3)
        network.heal()
        producer.await_writes("with the quorum")


@pytest.mark.privileged
@pytest.mark.needs("network")
@pytest.mark.failure_detection
def test_isolated_learner_is_not_ready(binary: Path) -> None:
    with on_hosts(binary, {}, count=4) as (cluster, network), under_load(cluster) as producer:
        eventually("one node has no vote", lambda: len(logged_quorum(cluster.leader())[1]) == 1)
        learner = cluster.nodes[logged_quorum(cluster.leader())[1][0] - 1]
        eventually("the learner is ready", lambda: probes.get(learner, "/health/ready")[0] == 200)
        network.isolate(learner.node_id)
        eventually("the learner is not ready", lambda: probes.get(learner, "/health/ready")[0] == 503)
        producer.await_writes("without the learner")
        network.heal()
        eventually("the learner is ready again", lambda: probes.get(learner, "/health/ready")[0] == 200)
