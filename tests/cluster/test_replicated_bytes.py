"""The bytes that leaders send to their followers."""

from __future__ import annotations

from pathlib import Path

import pytest
from ports import free_port

import security
import wire
from cluster import Cluster, await_leader, create_topics

pytestmark = [pytest.mark.suite("cluster-fetch-window"), pytest.mark.full, pytest.mark.chronik_only]

PARTITIONS = 30
BYTES_OUT = "kafka_server_brokertopicmetrics_replicationbytesout_total"


def test_first_write_to_a_new_topic_is_not_sent_to_followers_twice(binary: Path) -> None:
    batch = wire.batch(bytes(50_000)).encode()
    with Cluster(binary, settings={"CHRONIK_METRICS_TOKEN": security.METRICS_TOKEN}) as cluster:
        for node in cluster.nodes:
            node.settings["CHRONIK_HTTP_PORT"] = str(free_port())
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            assert create_topics(connection, {"new": (PARTITIONS, 3)})["new"][0] == 0
        cluster.catch_up()
        for index in range(PARTITIONS):
            with await_leader(cluster, cluster.nodes[0], "new", index).connect() as connection:
                assert wire.produce(connection, "new", batch, partition=index, acks=-1)[0] == 0
        copies = sum(security.metric(node, BYTES_OUT) for node in cluster.nodes) / (PARTITIONS * len(batch))
        print(f"# copies of each batch: {copies}")
        # A response is repeated if its partition moves to the main channel while it is in flight.
        assert 2 <= copies < 2.5
