"""The metrics of share groups on three nodes."""

from __future__ import annotations

import probes
import pytest
from brokers import TOPIC_RESOURCE, Brokers, Error, Topic, await_value
from prometheus_client.parser import text_string_to_metric_families
from share_group import DLQ_NAME, LOCK_DURATION, SHORT_LOCK_MS, ShareGroup, new_dlq
from share_session import ACCEPT, REJECT, RELEASE, RENEW, deliveries

from cluster import Node
from daemon import Daemon

pytestmark = [
    pytest.mark.suite("groups-share", processes=3),
    pytest.mark.full,
    pytest.mark.needs("kafka", "go"),
    pytest.mark.chronik_only,
]

PREFIX = "chronik_sharegroup_"


@pytest.fixture
def brokers(nodes: Brokers) -> Brokers:
    return nodes


def values(brokers: Brokers, name: str, **labels: str) -> dict[Daemon, float]:
    """Return the value of the series with exactly these labels, for each node that has it."""
    found: dict[Daemon, float] = {}
    for node in brokers.nodes:
        assert isinstance(node, Node)
        lines = [line for line in probes.get(node, "/metrics")[1].splitlines() if PREFIX in line]
        for family in text_string_to_metric_families("\n".join(lines)):
            for sample in family.samples:
                if (sample.name, sample.labels) == (PREFIX + name, labels):
                    found[node] = sample.value
    return found


def test_gauges_follow_the_members_and_records_of_a_group(group: ShareGroup, topic: Topic, nodes: Brokers) -> None:
    topic.produce(4, 6)
    group.start()
    assert (group.join("a"), group.join("b")) == (Error.NONE, Error.NONE)
    await_value("members", lambda: values(nodes, "members", group=group.name), {nodes.coordinator(group.name): 2})

    def gauges() -> list[dict[Daemon, float]]:
        return [values(nodes, name, group=group.name, topic=topic.name, partition="0") for name in ("lag", "in_flight")]

    session, leader, coordinator = group.session(), topic.leader(), group.share_coordinator()
    assert session.acquire(MaxRecords=4) == deliveries(0, 3)
    await_value("records in flight", lambda: gauges()[1], {leader: 4})
    assert session.acknowledge((0, 2, ACCEPT)) == Error.NONE
    await_value("lag and records in flight", gauges, [{coordinator: 7}, {leader: 1}])

    assert (session.close(), group.leave("a"), group.leave("b")) == (Error.NONE,) * 3
    session.disconnect()
    topic.produce(2)
    await_value("lag of a group without members", lambda: gauges()[0], {coordinator: 9})

    assert group.delete() == Error.NONE
    await_value("gauges of a deleted group", lambda: [values(nodes, "members", group=group.name), *gauges()], [{}] * 3)


def test_counters_count_records(group: ShareGroup, topic: Topic, nodes: Brokers) -> None:
    series = {kind: ("acknowledgements_total", {"type": kind}) for kind in ("accept", "release", "reject", "renew")}
    series |= {result: ("dead_letters_total", {"result": result}) for result in ("written", "failed")}
    series["waiting"] = ("waiting_dead_letters", {})
    series["timeouts"] = ("lock_timeouts_total", {})

    def totals() -> dict[str, float]:
        return {key: sum(values(nodes, name, **labels).values()) for key, (name, labels) in series.items()}

    before = totals()

    def await_increase(**expected: int) -> None:
        wanted = dict.fromkeys(series, 0) | expected
        await_value("increase", lambda: {key: total - before[key] for key, total in totals().items()}, wanted)

    dlq = new_dlq(nodes)
    topic.produce(12)
    session = group.start({DLQ_NAME: dlq.name}).session()
    assert session.acquire() == deliveries(0, 11)
    assert session.acknowledge((0, 3, ACCEPT), (4, 6, REJECT), (7, 7, RENEW), IsRenewAck=True) == Error.NONE
    assert session.acknowledge((11, 12, ACCEPT)) != Error.NONE
    await_increase(accept=4, reject=3, renew=1, written=3)

    nodes.configure(TOPIC_RESOURCE, dlq.name, {"errors.deadletterqueue.group.enable": "false"})
    group.configure({LOCK_DURATION: SHORT_LOCK_MS})
    assert session.acknowledge((7, 7, REJECT), (8, 9, RELEASE)) == Error.NONE
    assert session.acquire() == deliveries(8, 9, 2)
    await_increase(accept=4, reject=4, release=2, renew=1, written=3, waiting=1, timeouts=2)
    group.configure({DLQ_NAME: ""})
    await_increase(accept=4, reject=4, release=2, renew=1, written=3, failed=1, timeouts=2)
