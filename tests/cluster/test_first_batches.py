"""A record that librdkafka reports as delivered exists, even if its producer's first batch did not fit on the disk."""

from __future__ import annotations

import re
import shutil
import time
from pathlib import Path

import confluent_kafka
import pytest
from small_disk import SmallDisk
from workload import read_all

import wire
from cluster import eventually
from daemon import Chronik

pytestmark = [pytest.mark.suite("cluster-disks"), pytest.mark.full, pytest.mark.privileged, pytest.mark.chronik_only]

TOPIC, PARTITIONS = "orders", 20
FREE_BYTES = 800_000
SIZES = [950_000, 1, 2, 3, 4]


@pytest.mark.parametrize("is_transactional", [False, True], ids=["idempotent", "transactional"])
def test_small_batches_do_not_overtake_a_large_one(binary: Path, tmp_path: Path, is_transactional: bool) -> None:
    node = Chronik(binary, tmp_path / "data")
    with SmallDisk(node.data_dir, 256 << 20) as disk:
        try:
            node.start()
            with wire.Connection(node.bootstrap) as connection:
                wire.new_topic(connection, TOPIC, PARTITIONS)
            settings = {"bootstrap.servers": node.bootstrap, "enable.idempotence": True, "log_level": 0}
            settings |= {"linger.ms": 0, "batch.num.messages": 1}
            producer = confluent_kafka.Producer(settings | ({"transactional.id": "id"} if is_transactional else {}))
            if is_transactional:
                producer.init_transactions(60)
                producer.begin_transaction()
            # The producer gets its id, and the partitions' leaders.
            producer.produce("other", b"")
            producer.list_topics(TOPIC, 60)
            assert producer.flush(60) == 0

            disk.resize(shutil.disk_usage(node.data_dir).used + FREE_BYTES)
            errors: list[object] = []
            for index in range(PARTITIONS):
                for size in SIZES:
                    producer.produce(TOPIC, bytes(size), partition=index, on_delivery=lambda it, _: errors.append(it))
                    # The next batch arrives during this one's write.
                    time.sleep(0.001)
            # A partition logs only its first failure, which may concern any of its files.
            failure = re.compile(rf"rejecting records until disk space is available: .* topic={TOPIC} partition=(\d+)")
            eventually(
                "each partition fails", lambda: len(set(failure.findall(node.log_path.read_text()))) == PARTITIONS
            )
            disk.empty()

            assert (producer.flush(120), errors) == (0, [None] * PARTITIONS * len(SIZES))
            if is_transactional:
                producer.commit_transaction(60)
            wanted = {(index, offset): size for index in range(PARTITIONS) for offset, size in enumerate(SIZES)}

            def has_all() -> bool:
                assert {key: len(it) for key, it in read_all(node.bootstrap, TOPIC, PARTITIONS).items()} == wanted
                return True

            # A transaction's markers are written after its commit.
            eventually("all records are stored in order", has_all)
        finally:
            node.kill()
