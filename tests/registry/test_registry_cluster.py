"""REG-1 and REG-2 on three nodes that race, die, pause, lag and have different settings."""

from __future__ import annotations

import signal
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from registry_nodes import (
    SKIPPED,
    TOPIC,
    call,
    call_once,
    demand,
    enable,
    record,
    register,
    schema_of,
    writer_and_others,
)
from workload import all_in_sync

from checks import expect
from cluster import Cluster, eventually, reassign

pytestmark = [pytest.mark.suite("registry-cluster"), pytest.mark.full, pytest.mark.chronik_only]

NewCluster = Callable[..., Cluster]
FIRST = record("First")


@pytest.fixture
def cluster(new_cluster: NewCluster) -> Cluster:
    """Three nodes with a registry that has `FIRST` under id 1."""
    started = new_cluster()
    enable(started.nodes)
    started.start()
    expect("the first id", register(started.nodes[0], "first", FIRST), 1)
    all_in_sync(started, [TOPIC])
    return started


@pytest.mark.default(normal="registry-cluster")
def test_concurrent_registrations_get_one_id_per_schema(cluster: Cluster) -> None:
    """Cases 1 and 2: every node registers the same 20 schemas, and then a version that conflicts with the others'."""
    schemas = [record(f"R{number}") for number in range(20)]

    def register_all(index: int) -> list[int]:
        node, other = cluster.nodes[index % 3], cluster.nodes[(index + 1) % 3]
        ids = [register(node, f"s{number}-{index % 2}", schema) for number, schema in enumerate(schemas)]
        expect("the schemas at another node", [schema_of(other, schema_id) for schema_id in ids], schemas)
        return ids

    def evolve(index: int) -> int:
        field = '{"name":"a","type":{"type":"fixed","name":"F","size":1},"default":"x"}'.replace("F", f"F{index}")
        body = {"schema": FIRST.replace("[]", f"[{field}]")}
        return call(cluster.nodes[index], "POST", "/subjects/first/versions", body).status

    with ThreadPoolExecutor(6) as pool:
        results = list(pool.map(register_all, range(6)))
        expect("the ids", results, [list(range(2, 22))] * 6)
        expect("the statuses of the race", sorted(pool.map(evolve, range(3))), [200, 409, 409])
    expect("the versions", demand(cluster.nodes[0], "GET", "/subjects/first/versions"), [1, 2])


@pytest.mark.default(failure="registry-cluster")
def test_retries_across_the_death_of_the_leader_add_no_version(cluster: Cluster) -> None:
    """Cases 3 and 4: the leader is killed under load. After its restart, it has every schema at its first response."""
    writer, (client, _) = writer_and_others(cluster)
    demand(client, "PUT", "/config", {"compatibility": "NONE"})
    schemas, ids = [record(f"R{number}") for number in range(60)], list[int]()

    def register_all() -> None:
        for schema in schemas:
            ids.append(register(client, "load", schema))

    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(register_all)
        eventually("the load runs", lambda: len(ids) >= 10)
        writer.kill()
        load.result()
    writer.spawn()
    expect("the last schema at the restarted node", schema_of(writer, ids[-1]), schemas[-1])
    expect("the schemas", [schema_of(writer, schema_id) for schema_id in ids], schemas)
    expect("the versions", demand(writer, "GET", "/subjects/load/versions"), list(range(1, 61)))


@pytest.mark.failure_detection
def test_paused_leader_assigns_no_id_twice_and_misses_no_schema(cluster: Cluster) -> None:
    """Cases 3 and 4: requests wait in the sockets of a leader that is deposed meanwhile."""
    writer, (other, _) = writer_and_others(cluster)
    writer.pause()
    expect("the id at the new leader", register(other, "second", record("Second")), 2)
    with ThreadPoolExecutor(2) as pool:
        late, read = pool.submit(register, writer, "third", record("Third")), pool.submit(schema_of, writer, 2)
        assert writer.process
        writer.process.send_signal(signal.SIGCONT)
        expect("the results at the former leader", (late.result(), read.result()), (3, record("Second")))


def test_node_without_a_quorum_serves_known_ids_and_no_404(cluster: Cluster) -> None:
    """Case 4: the other nodes may have more schemas."""
    last, *others = cluster.nodes
    expect("the schema", schema_of(last, 1), FIRST)
    for node in others:
        node.kill()
    eventually("the lease expires", lambda: call_once(last, "GET", "/schemas/ids/2").code == 50004)
    expect("the known schema", call_once(last, "GET", "/schemas/ids/1").body["schema"], FIRST)
    expect("a change", call_once(last, "POST", "/subjects/a/versions", {"schema": '"int"'}).code, 50004)


def test_ids_are_skipped_after_an_unclean_election(cluster: Cluster) -> None:
    """Case 7: the only replica with schema 2 is lost."""
    tool = Tool(cluster.nodes[0].binary, cluster.bootstrap)
    lost, stale, bystander = cluster.nodes
    tool.text("config", "set", "min.insync.replicas=1", "--topic", TOPIC, "--yes", *LONG_TIMEOUTS)
    with lost.connect() as connection:
        expect("the error of the reassignment", reassign(connection, TOPIC, 0, [1, 2]), 0)
    eventually("two replicas remain", lambda: lost.describe(TOPIC)[0].replicas == [1, 2])
    stale.stop()
    expect("the id that is lost", register(lost, "second", record("Second")), 2)
    lost.kill()
    stale.start()
    eventually("the topic has no leader", lambda: bystander.describe(TOPIC)[0].leader < 0)
    tool.text("leader", "elect", TOPIC, "--unclean", "--yes", *LONG_TIMEOUTS)
    assert register(bystander, "third", record("Third")) > SKIPPED
    assert register(bystander, ":.new:third", record("Third")) > SKIPPED
    expect("the schemas", [schema_of(node, it) for node in (stale, bystander) for it in (1, 2)], [FIRST, None] * 2)


def test_nodes_without_the_port_or_with_another_topic_share_the_registry(new_cluster: NewCluster) -> None:
    cluster = new_cluster()
    correct, mistaken, without = cluster.nodes
    enable([correct, mistaken])
    mistaken.settings["CHRONIK_SCHEMA_REGISTRY_TOPIC"] = "_shemas"
    cluster.start()
    register(correct, "first", FIRST)
    with correct.connect() as connection:
        expect("the error of the reassignment", reassign(connection, TOPIC, 0, [without.node_id]), 0)
    eventually("the node without the port leads", lambda: writer_and_others(cluster)[0] is without)
    expect("the ids", [register(node, "next", record("Next")) for node in (mistaken, correct)], [2, 2])
    assert "_shemas" in demand(mistaken, "GET", "/chronik/status")["problems"][0]
    assert "_shemas" not in correct.metadata().topics
