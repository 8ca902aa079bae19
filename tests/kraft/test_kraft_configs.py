"""Each configuration in `configs/` has the effect that it has on Kafka."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from confluent_kafka import KafkaError, Producer
from kraft_setups import NAMES, Setup

from cluster import eventually

pytestmark = [pytest.mark.suite("kraft"), pytest.mark.full, pytest.mark.needs("openssl")]


def assert_is_rejected(settings: dict[str, str]) -> None:
    """The broker closes the connection of a client with these settings, and stores none of its records."""
    errors: list[KafkaError] = []
    outcomes: list[KafkaError | None] = []
    producer = Producer({**settings, "message.timeout.ms": 1500, "error_cb": errors.append})
    producer.produce("orders", b"intruder", partition=0, on_delivery=lambda error, _: outcomes.append(error))
    producer.flush()
    assert outcomes and outcomes[0] is not None
    assert errors


@pytest.mark.parametrize("name", NAMES)
def test_configuration_has_the_effect_that_it_has_on_kafka(setup_of: Callable[[str], Setup], name: str) -> None:
    setup = setup_of(name)
    config, brokers = setup.config, setup.config["brokers"]
    setup.start()

    ids = {node.get("/health/ready")["cluster_id"] for node in setup.nodes.values()}
    assert len(ids) == 1
    for node in brokers:
        setup.await_brokers(node, *brokers)
        for listener in range(len(config["listeners"])):
            seen = setup.metadata(node, listener)
            assert {seen.cluster_id} == ids == {config.get("cluster_id", seen.cluster_id)}
            addresses = {broker.id: f"{broker.host}:{broker.port}" for broker in seen.brokers.values()}
            assert addresses == {broker: setup.address(broker, listener) for broker in brokers}
    if "client" not in config["listeners"][0]:
        assert setup.voters(brokers[0]) == set(config["voters"])

    for listener, definition in enumerate(config["listeners"]):
        if "intruder" in definition:
            assert_is_rejected(setup.client(brokers[0], listener, "intruder"))
    setup.produce(brokers[0], "orders", "first")
    assert setup.consume(brokers[-1], "orders", 1) == ["first"]
    partition = setup.metadata(brokers[0]).topics["orders"].partitions[0]
    assert len(partition.isrs) == len(partition.replicas) == config["replicas"]
    for node in partition.replicas:
        log = setup.nodes[node].data_dir / "orders-0" / f"{0:020}.log"
        eventually(f"node {node} has the record", lambda log=log: b"first" in log.read_bytes())  # type: ignore[misc]
    for node in set(setup.nodes) - set(brokers):
        assert not list(setup.nodes[node].data_dir.glob("*-0"))
