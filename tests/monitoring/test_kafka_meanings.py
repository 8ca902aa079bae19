"""Metrics with Kafka's names count what Kafka's count, on leaders and on followers."""

from __future__ import annotations

from pathlib import Path

import probes
import pytest

import wire
from cluster import Cluster, await_leader, create_topics, eventually

pytestmark = [pytest.mark.suite("metrics"), pytest.mark.full, pytest.mark.chronik_only]

TRAFFIC = "kafka_server_brokertopicmetrics"
PARTITION = '{topic="t",partition="0"}'


def test_traffic_errors_and_isr_changes_are_counted_where_kafka_counts_them(binary: Path) -> None:
    with Cluster(binary, settings={"CHRONIK_MIN_INSYNC_REPLICAS": "3", "CHRONIK_MESSAGE_MAX_BYTES": "2000"}) as cluster:
        probes.enable(cluster.nodes)
        cluster.start()
        with cluster.nodes[0].connect() as connection:
            assert create_topics(connection, {"t": (1, 3)})["t"][0] == 0
        cluster.catch_up()
        leader = await_leader(cluster, cluster.nodes[0], "t", 0)
        follower, third = (node for node in cluster.nodes if node is not leader)

        def values(series: str) -> list[float]:
            return [probes.metric(node, series) or 0 for node in (leader, follower)]

        def traffic(name: str) -> list[float]:
            return values(f'{TRAFFIC}_{name}_total{{topic="t"}}')

        def errors(request: str, error: str) -> list[float]:
            return values(f'kafka_network_requestmetrics_errors_total{{request="{request}",error="{error}"}}')

        batch, large = wire.batch(b"a", b"b").encode(), wire.batch(b"x" * 3000).encode()
        with leader.connect() as connection, follower.connect() as wrong:
            assert wire.produce(connection, "t", batch)[0] == 0
            assert traffic("bytesout") == [0, 0]
            wire.produce(connection, "t", large)
            wire.produce(wrong, "t", batch)
            wire.fetch(connection, "t")
            wire.fetch(connection, "t", offset=99)
            create_topics(connection, {"t": (1, 3)})
        assert traffic("bytesin") == traffic("bytesout") == [len(batch), 0]
        assert values(f"{TRAFFIC}_replicationbytesout_total")[0] >= 2 * len(batch)
        assert values(f"{TRAFFIC}_replicationbytesin_total")[1] >= len(batch)
        assert (traffic("totalproducerequests"), traffic("bytesrejected")) == ([2, 1], [len(large), 0])
        assert traffic("failedproducerequests") == traffic("failedfetchrequests") == [0, 0]
        assert errors("Produce", "NONE") == errors("Produce", "MESSAGE_TOO_LARGE") == [1, 0]
        assert errors("Fetch", "OFFSET_OUT_OF_RANGE") == errors("CreateTopics", "TOPIC_ALREADY_EXISTS") == [1, 0]
        assert errors("Produce", "NOT_LEADER_OR_FOLLOWER") == [0, 1]
        assert values('kafka_network_requestmetrics_requests_total{request="FetchConsumer"}') == [2, 0]
        assert probes.metric(follower, f"kafka_cluster_partition_replicascount{PARTITION}") == 0

        shrinks = "kafka_server_replicamanager_isrshrinks_total"
        before = values(shrinks)
        third.kill()
        eventually("the ISR shrinks", lambda: values(f"kafka_cluster_partition_underminisr{PARTITION}") == [1, 0])
        eventually(
            "each leader counts its own partitions",
            lambda: (
                [new - old for new, old in zip(values(shrinks), before, strict=True)]
                == values("kafka_server_replicamanager_underreplicatedpartitions")
            ),
        )
        with leader.connect() as connection:
            wire.produce(connection, "t", batch)
        assert traffic("failedproducerequests") == errors("Produce", "NOT_ENOUGH_REPLICAS") == [1, 0]
