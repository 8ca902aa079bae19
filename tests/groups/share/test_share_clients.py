"""Share groups on three nodes under load, with Java, confluent-kafka and franz-go.

After each step, every member and every partition must make progress. At the end, the deliveries must satisfy the rules
of `share_history.py`, and the rejected records must be in the dead-letter queue. The default run mixes the clients.
"""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from brokers import Brokers, Topic, await_value
from share_clusters import start_stopped_nodes
from share_group import DELIVERY_LIMIT, DLQ_NAME, LOCK_DURATION, ShareGroup, context_of, new_dlq
from share_history import violations
from share_load import CLIENTS, PERIOD, REJECTED_REMAINDER, Load

from cluster import eventually

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
    pytest.mark.heavy,
]

GROUPS = [
    pytest.param(CLIENTS, id="mixed"),
    *(pytest.param((name,) * 3, id=name, marks=pytest.mark.long) for name in CLIENTS),
]
GROUP_CONFIGS: dict[str, object] = {LOCK_DURATION: 4_000, DELIVERY_LIMIT: 10, "share.session.timeout.ms": 6_000}


@contextmanager
def checked_load(nodes: Brokers, logs: Path, may_lose_dead_letters: bool = False) -> Iterator[Load]:
    """Yield a new group without members, whose topic is being written. Check its history afterwards."""
    dlq = new_dlq(nodes)
    group = ShareGroup(nodes, Topic.create(nodes, 3)).start(GROUP_CONFIGS | {DLQ_NAME: dlq.name})
    with Load(group, logs, "mixed") as load:
        with load.producing():
            yield load
        ends = load.catch_up()
        for member in list(load.members):
            load.remove(member)
    await_value("members", group.members, [])
    deliveries = load.deliveries()
    assert violations(deliveries, ends)[:5] == []
    print(f"# {sum(ends.values())} records, {len(deliveries)} deliveries, {len(load.started)} members", flush=True)

    rejected = {(index, offset) for index, end in ends.items() for offset in range(REJECTED_REMAINDER, end, PERIOD)}

    def has_dead_letters() -> bool:
        dead = {(int(it["partition"]), int(it["offset"])) for it in map(context_of, dlq.read().values())}
        assert dead - rejected == set()
        assert dead if may_lose_dead_letters else rejected - dead == set()
        return True

    eventually("the rejected records are dead letters", has_dead_letters)


@pytest.mark.parametrize("clients", GROUPS)
def test_history_is_valid_while_members_join_hang_die_and_leave(
    nodes: Brokers, share_logs: Path, clients: tuple[str, ...]
) -> None:
    with checked_load(nodes, share_logs) as load:

        def client_ids() -> list[str]:
            return sorted(member["ClientId"] for member in load.group.describe()["Members"])

        for client in clients:
            load.add(client)
            load.await_progress()
        for member in load.members:
            member.pause()
            # Its locks and its membership expire. It then has to join again.
            await_value("members", client_ids, sorted(it.name for it in load.members if it is not member))
            load.await_progress()
            member.resume()
            load.await_progress()
        dying, leaving = load.members[:2]
        load.remove(dying, signal.SIGKILL)
        # More members than partitions.
        for _ in range(2):
            load.add(clients[-1])
        load.await_progress()
        load.remove(leaving)
        load.await_progress()


@pytest.mark.parametrize("clients", GROUPS)
def test_history_is_valid_while_coordinators_and_leaders_are_killed(
    nodes: Brokers, share_logs: Path, is_kafka: bool, clients: tuple[str, ...]
) -> None:
    """A new leader must skip no record and lose no dead letter.

    Kafka gives up a dead letter after five attempts. On a busy machine, this test can time out on Kafka.
    """
    with checked_load(nodes, share_logs, may_lose_dead_letters=is_kafka) as load:
        group = load.group
        for client in clients:
            load.add(client)
        load.await_progress()
        for find_victim in (lambda: nodes.coordinator(group.name), group.share_coordinator, group.topic.leader):
            find_victim().kill()
            load.await_progress()
            start_stopped_nodes(nodes)
            # Return its leaderships to the restarted node. The members must follow a leader change without a crash too.
            nodes.call("ElectLeaders", 2, {"TopicPartitions": None})
            load.await_progress()


@pytest.mark.long
@pytest.mark.parametrize("clients", GROUPS)
def test_history_is_valid_after_all_nodes_are_killed(
    nodes: Brokers, share_logs: Path, is_kafka: bool, clients: tuple[str, ...]
) -> None:
    with checked_load(nodes, share_logs, may_lose_dead_letters=is_kafka) as load:
        for client in clients:
            load.add(client)
        load.await_progress()
        for node in nodes.nodes:
            node.kill()
        start_stopped_nodes(nodes)
        load.await_progress()
