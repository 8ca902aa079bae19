"""The requests of many partitions with few records, and their restore."""

from __future__ import annotations

import math
import time
from collections.abc import Callable

import pytest
from confluent_kafka import Producer
from remote_site import RETAINED, Site
from remote_storage import S3Prefix
from s3_proxy import S3Proxy
from workload import read_all

pytestmark = [
    pytest.mark.suite("remote-requests", area="remote"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

LATENCY_S = 0.03
# Each partition gets this many records in an upload interval.
RECORDS_PER_INTERVAL = 8


@pytest.mark.parametrize(
    ("partitions", "interval_s"),
    [(200, 4), pytest.param(10_000, 60, marks=[pytest.mark.long, pytest.mark.timeout(1500)])],
)
def test_each_partition_is_uploaded_once_per_interval_and_restored(
    new_site: Callable[..., Site], prefix: S3Prefix, proxy: S3Proxy, partitions: int, interval_s: int
) -> None:
    configs = RETAINED | {
        "remote.upload.interval.ms": str(1000 * interval_s),
        "remote.log.manager.task.interval.ms": str(100 * interval_s),
        "log.retention.check.interval.ms": "300000",
    }
    site = new_site(1, prefix, configs).start()
    topic, cluster_id = site.new_topic({}, partitions=partitions), site.cluster_id()
    producer = Producer({"bootstrap.servers": site.bootstrap, "enable.idempotence": True})
    rounds, began = 2 * RECORDS_PER_INTERVAL - 1, time.monotonic()
    with proxy.fault("delay", ".*", prefix.name, delay_s=LATENCY_S):
        for number in range(rounds):
            for partition in range(partitions):
                producer.produce(topic.name, b"%d-%d" % (partition, number), partition=partition)
            assert producer.flush(300) == 0
            time.sleep(max(0, began + (number + 1) * interval_s / RECORDS_PER_INTERVAL - time.monotonic()))
        put_count = len(proxy.seen("PUT", topic.prefix(None)))
        # A slow machine takes more intervals. An upload writes an object and a manifest.
        interval_count = math.floor((time.monotonic() - began) / interval_s)
    print(f"{put_count} PUTs for {partitions} partitions in {interval_count} intervals")
    assert 0 < put_count <= 2 * partitions * interval_count
    del producer
    site.report("flush", "-b", site.bootstrap, "--wait", "280s")
    site.erase()

    restored = new_site(1, prefix, configs | {"restore": cluster_id}).start()
    assert restored.chronik("status", "--wait", "280s").returncode == 0
    expected = {(index, number): b"%d-%d" % (index, number) for index in range(partitions) for number in range(rounds)}
    assert read_all(restored.bootstrap, topic.name, partitions, {}) == expected
