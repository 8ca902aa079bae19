"""After a machine's crash, a broker does not read the records that it has synced in the background."""

from __future__ import annotations

from pathlib import Path

import pytest
from confluent_kafka import Producer
from namespaces import unshare

from cluster import eventually
from daemon import Chronik

pytestmark = [
    pytest.mark.suite("crash-reboot"),
    pytest.mark.full,
    pytest.mark.namespaces,
    pytest.mark.chronik_only,
]

RECORD_COUNT = 400
VALUE = bytes(100_000)


class Rebooted(Chronik):
    """A broker that sees another boot id."""

    def command(self) -> list[str]:
        script = 'echo another-boot > "$1" && mount --bind "$1" /proc/sys/kernel/random/boot_id && exec "$0"'
        return [*unshare(), "sh", "-c", script, str(self.binary), str(self.data_dir.parent / "boot_id")]


def produce(broker: Chronik, count: int) -> list[int | None]:
    """Send records to one partition, and return their offsets."""
    offsets: list[int | None] = []
    producer = Producer({"bootstrap.servers": broker.bootstrap, "enable.idempotence": True, "batch.num.messages": 1})
    for _ in range(count):
        producer.produce("orders", VALUE, partition=0, on_delivery=lambda _, message: offsets.append(message.offset()))
    assert producer.flush(120) == 0
    return offsets


def is_sync_checkpointed(data_dir: Path) -> bool:
    checkpointed_ns = max((path.stat().st_mtime_ns for path in data_dir.rglob("chronik-checkpoint*")), default=0)
    return any(path.stat().st_mtime_ns <= checkpointed_ns for path in data_dir.rglob(f"{RECORD_COUNT:020}.snapshot"))


def test_start_after_a_reboot_reads_only_the_recent_records(binary: Path, tmp_path: Path) -> None:
    broker = Chronik(binary, tmp_path / "data")
    broker.start()
    try:
        produce(broker, RECORD_COUNT)
        eventually("the background sync is checkpointed", lambda: is_sync_checkpointed(broker.data_dir), timeout_s=180)
        produce(broker, 10)
    finally:
        broker.kill()
    broker = Rebooted(binary, broker.data_dir)
    broker.settings["CHRONIK_LOG_SCRUB_MAX_BYTES_PER_SECOND"] = "1"
    broker.start()
    try:
        assert produce(broker, 1) == [RECORD_COUNT + 10]
        assert broker.process is not None
        counters = dict(line.split(": ") for line in Path(f"/proc/{broker.process.pid}/io").read_text().splitlines())
        assert int(counters["rchar"]) < RECORD_COUNT * len(VALUE) / 10
    finally:
        broker.kill()
