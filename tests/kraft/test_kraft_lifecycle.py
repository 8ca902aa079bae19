"""Start order, restarts, failover and cluster identity under Kafka's quorum settings."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest
from kraft_setups import Setup
from workload import await_group_commits, verified_producer

import kafka_tools
from cluster import eventually
from daemon import responds
from log_messages import QUORUM_LEASE_LOST

pytestmark = [
    pytest.mark.suite("kraft-lifecycle"),
    pytest.mark.long,
    pytest.mark.needs("openssl", "kafka"),
]

SetupOf = Callable[[str], Setup]
CLUSTER_ID, OTHER_ID = "c2hvcC1kZXYtY2x1c3Rlcg", "YW5vdGhlci1jbHVzdGVyIQ"


def controller_of(setup: Setup, node: int) -> int:
    return int(setup.nodes[node].get("/health/ready")["metadata"]["controller_id"] or -1)


@pytest.mark.default(failure="dedicated-controllers")
@pytest.mark.needs_only("openssl")
def test_brokers_serve_without_a_majority_of_the_controllers(setup_of: SetupOf) -> None:
    setup = setup_of("dedicated-controllers-file")
    for node in setup.nodes.values():
        node.text += "offsets.topic.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n"
    # The third controller is down from the start.
    setup.start(1, 2, 4, 5, 6)
    setup.await_brokers(4, 4, 5, 6)
    brokers = [setup.nodes[node] for node in (4, 5, 6)]
    with verified_producer(setup.address(4), "orders", 1) as producer:
        # Only a controller can create the offsets topic.
        await_group_commits(producer, "earlier")
        eventually(
            "all replicas are in sync",
            lambda: all(len(topic.partitions[0].isrs) == 3 for topic in setup.metadata(4).topics.values()),
        )
        setup.nodes[2].kill()
        for broker in brokers:
            broker.await_line(QUORUM_LEASE_LOST)
        producer.await_writes("without the quorum")
        await_group_commits(producer, "new")
        eventually("the leader is ready", lambda: any(broker.is_ready() for broker in brokers))


@pytest.mark.default(normal="dedicated-controllers", failure="dedicated-controllers")
@pytest.mark.needs_only("openssl")
def test_brokers_wait_for_controllers_and_survive_their_failover(setup_of: SetupOf) -> None:
    setup = setup_of("dedicated-controllers-file")
    setup.spawn(4, 5)
    setup.nodes[4].await_line("waiting to be admitted")
    assert not setup.nodes[4].is_ready()
    assert not responds("127.0.0.1", setup.places.port(4, 9092), 0.2)
    setup.start(3, 2, 4, 5)
    setup.start(1, 6)
    setup.await_brokers(4, 4, 5, 6)
    setup.produce(4, "orders", "0")

    for count, stop in enumerate(["kill", "stop"], 1):
        former = controller_of(setup, 4)
        getattr(setup.nodes[former], stop)()
        setup.produce(5, f"created-after-{stop}", "x")
        assert controller_of(setup, 5) in {1, 2, 3} - {former}
        setup.start(former)
        getattr(setup.nodes[4 + count], stop)()
        setup.produce(4, "orders", str(count))
        setup.start(4 + count)
        eventually(
            "in sync", lambda: all(node.get("/health/in-sync")["status"] == "in sync" for node in setup.nodes.values())
        )

    for node in setup.nodes.values():
        node.kill()
    setup.start()
    assert setup.consume(6, "orders", 3) == ["0", "1", "2"]
    assert setup.voters(4) == {1, 2, 3}


def test_tools_show_dedicated_controllers(setup_of: SetupOf) -> None:
    setup = setup_of("dedicated-controllers-file")
    setup.start(1, 2, 3)
    for node in (1, 2, 3):
        health = subprocess.run([setup.binary, "health"], env=setup.nodes[node].environment(), check=False)
        assert health.returncode == 0
    setup.start()
    setup.await_brokers(4, 4, 5, 6)
    members = setup.members(4)
    assert {node: member["is_in_service"] for node, member in members.items()} == dict.fromkeys(range(1, 7), True)
    assert [node for node, member in members.items() if member.get("is_controller_only")] == [1, 2, 3]
    assert members[2]["address"] == f"localhost:{setup.places.port(2, 9093)}"
    assert "All 6 nodes are ready" in setup.chronik(4, "status", "--wait", "60s").stdout
    assert setup.chronik(4, "status", "--without", "2").returncode == 0
    doctor = setup.chronik(4, "doctor", "--format", "json")
    assert json.loads(doctor.stdout)["is_well"], doctor.stdout

    setup.nodes[2].kill()
    eventually("status shows the controller", lambda: "node 2 is offline" in setup.chronik(4, "status").stdout)
    assert setup.chronik(4, "status", "--without", "3").returncode != 0
    assert setup.chronik(4, "node", "remove", "2", "--yes").returncode == 0
    assert setup.voters(4) == {1, 3}


def test_only_voter_is_a_single_node_until_a_broker_joins(setup_of: SetupOf) -> None:
    setup = setup_of("one-voter-two-brokers-file")
    setup.start(1)
    setup.produce(1, "orders", "alone")
    assert set(setup.metadata(1).topics) == {"orders"}
    assert setup.nodes[1].stop() == 0
    setup.start(1)
    assert not (setup.nodes[1].data_dir / "raft" / "members").exists()

    setup.start(2, 3)
    setup.await_brokers(3, 1, 2, 3)
    setup.produce(3, "payments", "together")
    assert len(setup.metadata(1).topics["payments"].partitions[0].isrs) == 3
    for node in (1, 2):
        setup.nodes[node].kill()
        setup.start(node)
    assert setup.consume(2, "orders", 1) == ["alone"]
    assert setup.voters(1) == {1}
    refusal = setup.chronik(2, "node", "remove", "1", "--yes")
    assert "no controller would remain" in refusal.stderr


def test_upgraded_only_voter_admits_brokers_and_rolls_back(setup_of: SetupOf, old_binary: Path) -> None:
    setup = setup_of("one-voter-two-brokers-file")
    for build, nodes in ((old_binary, [1]), (setup.binary, [1, 2, 3]), (old_binary, [1, 2, 3])):
        for node in setup.nodes.values():
            node.kill()
            node.binary = build
        setup.start(*nodes)
        setup.await_brokers(1, *nodes)
        if nodes == [1]:
            setup.produce(1, "orders", "kept")
        assert setup.consume(nodes[-1], "orders", 1) == ["kept"]


def test_finalization_waits_for_a_dedicated_controller(setup_of: SetupOf, release_3_binary: Path) -> None:
    setup = setup_of("dedicated-controllers-file")
    for node in setup.nodes.values():
        node.binary = release_3_binary
    setup.start()
    for number in (2, 3, 4, 5, 6, 1):
        if number == 1:
            assert "node 1 runs an older release" in setup.chronik(4, "upgrade", "finalize").stderr
        assert setup.nodes[number].stop() == 0
        setup.nodes[number].binary = setup.binary
        setup.start(number)
    eventually("it is finalized", lambda: "upgrade is finalized" in setup.chronik(4, "upgrade", "finalize").stdout)


def test_bootstrap_servers_start_one_cluster_only_together(setup_of: SetupOf) -> None:
    setup = setup_of("bootstrap-servers-file")
    setup.spawn(4, 3, 2)
    setup.nodes[2].await_line("cannot bootstrap one yet")
    assert not any(setup.nodes[node].is_ready() for node in (2, 3, 4))
    setup.start()
    setup.await_brokers(1, 1, 2, 3, 4)
    setup.produce(1, "orders", "kept")
    cluster_id = setup.metadata(1).cluster_id

    for node in (1, 4):
        setup.nodes[node].kill()
        shutil.rmtree(setup.nodes[node].data_dir)
        setup.start(node)
        assert setup.metadata(node).cluster_id == cluster_id
        eventually(
            "in sync", lambda: all(it.get("/health/in-sync")["status"] == "in sync" for it in setup.nodes.values())
        )
    for stopped in setup.nodes.values():
        stopped.stop()
    setup.start(2, 3, 4)
    setup.start(1)
    assert setup.consume(4, "orders", 1) == ["kept"]


def test_standalone_controller_is_joined_by_the_others(setup_of: SetupOf) -> None:
    setup = setup_of("bootstrap-servers-file")
    setup.nodes[2].text += "initial.controllers=standalone\n"
    setup.nodes[3].text += "initial.controllers=none\n"
    setup.spawn(3)
    setup.start(2, 3)
    setup.start()
    assert len({setup.metadata(node).cluster_id for node in setup.nodes}) == 1
    eventually("the controllers vote", lambda: setup.voters(1) == {1, 2, 3})


def test_another_cluster_id_is_refused(setup_of: SetupOf) -> None:
    setup = setup_of("three-nodes-file")
    setup.start(2, 3)
    first = setup.nodes[1]
    first.replace(CLUSTER_ID, OTHER_ID)
    first.spawn()
    first.await_refusal(CLUSTER_ID, OTHER_ID)
    first.replace(OTHER_ID, CLUSTER_ID)
    first.start()
    first.stop()
    first.replace(CLUSTER_ID, OTHER_ID)
    first.spawn()
    first.await_refusal(CLUSTER_ID, OTHER_ID, str(first.data_dir))


def test_broker_with_another_cluster_id_is_not_admitted(setup_of: SetupOf) -> None:
    setup = setup_of("one-voter-two-brokers-file")
    setup.start(1)
    setup.nodes[2].replace(CLUSTER_ID, OTHER_ID)
    setup.spawn(2)
    setup.nodes[2].await_refusal(CLUSTER_ID, OTHER_ID)
    assert set(setup.members(1)) == {1}


def test_emptied_voters_with_the_same_cluster_id_are_a_second_cluster(setup_of: SetupOf) -> None:
    setup = setup_of("three-nodes-file")
    setup.start()
    setup.await_brokers(1, 1, 2, 3)
    setup.produce(1, "orders", "kept")
    for node in setup.nodes.values():
        node.stop()
    for emptied in (1, 2):
        shutil.rmtree(setup.nodes[emptied].data_dir)
    setup.start(1, 2)
    setup.spawn(3)
    for emptied in (1, 2):
        eventually("the second cluster stops", lambda node=setup.nodes[emptied]: not node.alive())  # type: ignore[misc]
        assert "second cluster" in setup.nodes[emptied].log_path.read_text()
    assert b"kept" in (setup.nodes[3].data_dir / "orders-0" / f"{0:020}.log").read_bytes()


@pytest.mark.parametrize("name", ["three-nodes-file", "bootstrap-servers-file"])
def test_emptied_voter_that_may_not_bootstrap_waits_for_its_cluster(setup_of: SetupOf, name: str) -> None:
    setup = setup_of(name)
    setup.start()
    eventually("the controllers vote", lambda: setup.voters(1) == {1, 2, 3})
    cluster_id, emptied = setup.metadata(1).cluster_id, setup.nodes[1]
    for node in setup.nodes.values():
        node.stop()
        node.text += "cluster.bootstrap.enabled=false\n"
    shutil.rmtree(emptied.data_dir)
    setup.spawn(1)
    emptied.await_line("waiting to be admitted")
    setup.start(2, 3)
    eventually("the emptied node is ready", emptied.is_ready)
    assert setup.metadata(1).cluster_id == cluster_id


def test_emptied_only_voter_stops_when_its_brokers_find_it(setup_of: SetupOf) -> None:
    setup = setup_of("one-voter-two-brokers-file")
    setup.start()
    setup.await_brokers(2, 1, 2, 3)
    first = setup.nodes[1]
    first.kill()
    shutil.rmtree(first.data_dir)
    first.spawn()
    eventually("the second cluster stops", lambda: not first.alive())
    assert "second cluster" in first.log_path.read_text()
    assert setup.nodes[2].alive() and setup.nodes[3].alive()


def test_roles_that_would_strand_replicas_or_the_only_vote_are_refused(setup_of: SetupOf) -> None:
    setup = setup_of("one-voter-two-brokers-file")
    setup.start()
    setup.produce(1, "orders", "kept")
    first = setup.nodes[1]
    first.stop()
    first.replace("broker,controller", "controller")
    first.spawn()
    first.await_refusal("holds partition replicas")
    first.replace("roles=controller", "roles=broker")
    first.replace("voters=1@", "voters=9@")
    first.spawn()
    first.await_refusal("only voter")


def test_doctor_reports_separate_clusters(setup_of: SetupOf) -> None:
    setups = [setup_of("one-node-file") for _ in range(2)]
    for setup in setups:
        setup.start()
    report = setups[0].chronik(1, "doctor", "-b", ",".join(setup.address(1) for setup in setups))
    assert report.returncode != 0
    assert all(str(setup.metadata(1).cluster_id) in report.stdout for setup in setups)


@pytest.mark.parametrize("name", ["three-nodes-file", "bootstrap-servers-file", "one-voter-two-brokers-file"])
@pytest.mark.long
def test_single_nodes_of_an_earlier_release_open_whole_and_stay_separate(
    setup_of: SetupOf, release_2_binary: Path, name: str
) -> None:
    setup = setup_of(name)
    cluster_ids = {}
    for node in setup.nodes.values():
        node.binary = release_2_binary
        node.start()
        setup.produce(node.node_id, "orders", f"only on {node.node_id}")
        cluster_ids[node.node_id] = setup.metadata(node.node_id).cluster_id
        node.stop()
        node.binary = setup.binary
    for _ in range(2):
        setup.start()
        for node in setup.nodes.values():
            assert setup.metadata(node.node_id).cluster_id == cluster_ids[node.node_id]
            assert setup.consume(node.node_id, "orders", 1) == [f"only on {node.node_id}"]
        for node in setup.nodes.values():
            assert node.stop() == 0
    assert all("earlier release" in node.log_path.read_text() for node in setup.nodes.values())


@pytest.mark.long
def test_empty_nodes_join_the_single_node_of_an_earlier_release(setup_of: SetupOf, release_2_binary: Path) -> None:
    setup = setup_of("three-nodes-file")
    for node in setup.nodes.values():
        node.replace(f"cluster.id={CLUSTER_ID}\n", "")
    setup.nodes[2].binary = release_2_binary
    setup.start(2)
    setup.produce(2, "orders", "kept")
    setup.nodes[2].stop()
    setup.nodes[2].binary = setup.binary
    setup.start(2)
    setup.start()
    setup.await_brokers(1, 1, 2, 3)
    assert setup.consume(3, "orders", 1) == ["kept"]


@pytest.mark.long
def test_directory_of_a_release_that_ignored_the_variables_opens(setup_of: SetupOf, release_2_binary: Path) -> None:
    setup = setup_of("three-nodes-confluent")
    node = setup.nodes[3]
    node.binary = release_2_binary
    node.settings = {"CHRONIK_BIND": "127.0.0.1", "CHRONIK_KAFKA_PORT": str(setup.places.port(3, 19092))}
    node.start()
    setup.produce(3, "orders", "kept")
    node.stop()
    node.binary, node.settings = setup.binary, {}
    node.start()
    assert setup.consume(3, "orders", 1) == ["kept"]
    node.await_line("as single node 1")


@pytest.mark.parametrize(
    ("name", "old", "new", "cause"),
    [
        ("sasl-users-per-node-file", 'password="test-3"', 'password="guess"', "'node-3' was rejected"),
        ("sasl-users-per-node-file", "CONTROLLER:SASL_PLAINTEXT", "CONTROLLER:PLAINTEXT", "has not authenticated"),
        ("mutual-tls-file", "node-3.p12", "auditor.p12", "may not act as a node"),
    ],
)
def test_node_without_valid_credentials_cannot_join(
    setup_of: SetupOf, name: str, old: str, new: str, cause: str
) -> None:
    setup = setup_of(name)
    setup.start(1, 2)
    setup.nodes[3].replace(old, new)
    setup.spawn(3)
    setup.nodes[3].await_line(cause)
    assert "3@" not in (setup.nodes[1].data_dir / "raft" / "members").read_text()


def test_logs_do_not_show_the_whole_cluster_identity(setup_of: SetupOf) -> None:
    setup = setup_of("authorizer-plaintext-file")
    setup.start()
    setup.nodes[2].await_line(f"admitted to cluster {CLUSTER_ID}+")
    for process in setup.nodes.values():
        assert not re.search(rf"{CLUSTER_ID}\+[\w-]{{7}}", process.log_path.read_text())


def test_node_secret_replaces_missing_credentials(setup_of: SetupOf) -> None:
    setup = setup_of("sasl-users-per-node-file")
    for node in (2, 3):
        setup.nodes[node].replace(f'username="node-{node}" password="test-{node}"', "")
    setup.spawn(2)
    setup.nodes[2].await_refusal("CHRONIK_NODE_SECRET")
    for process in setup.nodes.values():
        process.settings["CHRONIK_NODE_SECRET"] = "a secret that is only used in this test"
    setup.start()
    setup.await_brokers(2, 2, 3)
    setup.produce(2, "orders", "kept")
    assert len(setup.metadata(3).topics["orders"].partitions[0].isrs) == 2


def test_restored_copy_at_new_addresses_leaves_the_original_alone(setup_of: SetupOf) -> None:
    original, copy = setup_of("dedicated-controllers-file"), setup_of("dedicated-controllers-file")
    original.start()
    original.await_brokers(4, 4, 5, 6)
    original.produce(4, "orders", "both")
    for node in original.nodes.values():
        node.stop()
        shutil.copytree(node.data_dir, copy.nodes[node.node_id].data_dir)
    original.start()
    copy.start()
    for setup, value in [(original, "original"), (copy, "copy")]:
        setup.await_brokers(4, 4, 5, 6)
        setup.produce(5, "orders", value)
    for setup, value in [(original, "original"), (copy, "copy")]:
        assert setup.consume(6, "orders", 2) == ["both", value]
        assert setup.metadata(4).brokers[5].port == setup.places.port(5, 9092)


def test_kafkas_quorum_tool_shows_voters_and_observers(setup_of: SetupOf, kafka_libs: Path) -> None:
    setup = setup_of("dedicated-controllers-file")
    setup.start()
    setup.await_brokers(4, 4, 5, 6)
    tool = "org.apache.kafka.tools.MetadataQuorumCommand"
    status = kafka_tools.run(kafka_libs, tool, setup.address(4), "describe", "--status")
    fields = dict(line.split(":", 1) for line in status.splitlines() if ":" in line)
    assert fields["ClusterId"].strip() == CLUSTER_ID
    assert [voter["id"] for voter in json.loads(fields["CurrentVoters"])] == [1, 2, 3]
    assert [observer["id"] for observer in json.loads(fields["CurrentObservers"])] == [4, 5, 6]
