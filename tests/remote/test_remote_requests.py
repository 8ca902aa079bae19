"""The requests of many partitions with few records, and their restore."""

from __future__ import annotations

import json
import math
import time
from collections.abc import Callable

import pytest
from confluent_kafka import Producer
from remote_site import RETAINED, Site
from remote_storage import Directory, S3Prefix
from s3_proxy import S3Proxy

pytestmark = [
    pytest.mark.suite("remote-requests"),
    pytest.mark.full,
    pytest.mark.heavy,
    pytest.mark.needs("kafka", "minio"),
    pytest.mark.chronik_only,
]

QUIET = RETAINED | {"remote.log.manager.task.interval.ms": "5000", "log.retention.check.interval.ms": "300000"}
TOPIC = "sensors"
LATENCY_S = 0.03
# Each partition gets this many records in an upload interval.
RECORDS_PER_INTERVAL = 8


def produce_round(producer: Producer, partitions: int, number: int) -> None:
    """Send one record to each partition."""
    errors: list[object] = []
    for partition in range(partitions):
        producer.produce(
            TOPIC,
            b"%d-%d" % (partition, number),
            partition=partition,
            on_delivery=lambda error, _: errors.append(error),
        )
    assert producer.flush(300) == 0
    assert errors == [None] * partitions


def check_restore(new_site: Callable[..., Site], site: Site, partitions: int, rounds: int) -> None:
    """Flush and erase a node, and check that a restore returns all rounds."""
    cluster_id = site.cluster_id()
    site.report("flush", "-b", site.bootstrap, "--wait", "280s")
    site.erase()
    restored = new_site(1, site.storage, QUIET | {"restore": cluster_id}).start(1, timeout_s=280)
    assert restored.chronik("status", "--wait", "280s").returncode == 0
    expected = {(index, number): b"%d-%d" % (index, number) for index in range(partitions) for number in range(rounds)}
    done = restored.chronik("consume", TOPIC, "--from", "start", "--format", "json")
    records = [json.loads(line) for line in done.stdout.splitlines()]
    assert (done.returncode, len(records)) == (0, len(expected)), done.stderr
    assert {(it["partition"], it["offset"]): it["value"].encode() for it in records} == expected


@pytest.mark.parametrize(("partitions", "interval_s"), [(200, 4), pytest.param(1_000, 8, marks=pytest.mark.long)])
def test_each_partition_is_uploaded_once_per_interval(
    new_site: Callable[..., Site], prefix: S3Prefix, proxy: S3Proxy, partitions: int, interval_s: int
) -> None:
    site = new_site(1, prefix, QUIET | {"remote.upload.interval.ms": str(1000 * interval_s)}).start()
    assert site.chronik("topic", "create", TOPIC, "-p", str(partitions)).returncode == 0
    producer = Producer({"bootstrap.servers": site.bootstrap, "enable.idempotence": True})
    rounds, began = 2 * RECORDS_PER_INTERVAL - 1, time.monotonic()
    with proxy.fault("delay", ".*", prefix.name, delay_s=LATENCY_S):
        for number in range(rounds):
            produce_round(producer, partitions, number)
            time.sleep(max(0, began + (number + 1) * interval_s / RECORDS_PER_INTERVAL - time.monotonic()))
        put_count = len(proxy.seen("PUT", f"{prefix.name}/data/"))
        # A slow machine takes more intervals. An upload writes an object and a manifest.
        interval_count = math.floor((time.monotonic() - began) / interval_s)
    assert 0 < put_count <= 2 * partitions * interval_count
    del producer
    check_restore(new_site, site, partitions, rounds)


@pytest.mark.long
def test_ten_thousand_partitions_are_uploaded_and_restored(new_site: Callable[..., Site], directory: Directory) -> None:
    partitions = 10_000
    site = new_site(1, directory, QUIET | {"remote.upload.interval.ms": "1000"}).start()
    assert site.chronik("topic", "create", TOPIC, "-p", str(partitions)).returncode == 0
    produce_round(Producer({"bootstrap.servers": site.bootstrap, "enable.idempotence": True}), partitions, 0)
    check_restore(new_site, site, partitions, 1)
    assert len(directory.sizes("data/")) == 2 * partitions
