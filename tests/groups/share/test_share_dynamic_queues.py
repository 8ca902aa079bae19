"""The broker configs of dead-letter queues take effect without a restart."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest
from brokers import Brokers, Error, Topic, await_value, until_successful
from share_group import DLQ_NAME, ShareGroup, dead_offsets
from share_session import REJECT, deliveries

from daemon import Chronik
from schema_codec import Schemas

pytestmark = [pytest.mark.suite("groups-share", processes=3), pytest.mark.full, pytest.mark.chronik_only]

BROKER_RESOURCE = 4


@pytest.fixture
def brokers(binary: Path, tmp_path: Path) -> Iterator[Brokers]:
    """A broker with the default configs of dead-letter queues."""
    node = Chronik(binary, tmp_path / "data")
    node.configs |= {"offsets.topic.num.partitions": "1", "share.coordinator.state.topic.num.partitions": "1"}
    try:
        node.start()
        brokers = Brokers(Schemas(), [node])
        brokers.await_share_groups()
        yield brokers
    finally:
        node.kill()


@pytest.mark.parametrize(("node", "prefix"), [("", "dead."), ("1", "")])
def test_queue_is_created_with_the_dynamic_prefix(
    brokers: Brokers, group: ShareGroup, topic: Topic, node: str, prefix: str
) -> None:
    configs: dict[str, object] = {
        "errors.deadletterqueue.auto.create.topics.enable": "true",
        "errors.deadletterqueue.topic.name.prefix": prefix,
    }
    brokers.configure(BROKER_RESOURCE, node, configs)
    topic.produce(2)
    session = group.start({DLQ_NAME: "dead.jobs"}).session()
    assert session.acquire() == deliveries(0, 1)
    assert session.acknowledge((1, 1, REJECT)) == Error.NONE
    queue = until_successful(lambda: Topic(brokers, "dead.jobs"))
    await_value("dead letters", lambda: set(dead_offsets(queue)), {1})
