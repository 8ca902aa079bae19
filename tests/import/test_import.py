"""Chronik imports stored volumes that Kafka 3.9 and 4.4 wrote, and serves what they served. No test starts Kafka."""

from __future__ import annotations

import os
import shutil
import signal
import struct
from collections.abc import Callable
from pathlib import Path

import pytest
from batch_client import Client
from import_site import CLUSTER_ID, COPY, NODE_ID, Site
from import_workload import (
    BROKER,
    TIMEOUT_S,
    TIMESTAMP_LIMIT,
    assert_serves,
    begin,
    call,
    dynamic_configs,
    leader_epochs,
    read,
    set_config,
    state_of,
    write,
)
from share_client import ShareMember

from checks import expect
from cluster import eventually
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("import"),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

FIRST_SEGMENT = "00000000000000000000.log"


@pytest.mark.default(normal="import")
@pytest.mark.parametrize("ending", ["stopped", "killed"])
@pytest.mark.parametrize("site", ["3.9", "4.4"], indirect=True)
def test_node_leads_everything_and_serves_what_kafka_served(site: Site, schemas: Schemas, ending: str) -> None:
    """The description includes each user's access, under a DENY for a CIDR range in Kafka 4.4."""
    expected = site.load(ending)
    before = site.kafkas_files()
    site.chronik.start()
    assert_serves(site, schemas, expected)
    epochs = leader_epochs(site, schemas)
    expect("epochs that did not rise", [it for it, old in expected["leader epochs"].items() if epochs[it] <= old], [])
    limit = dynamic_configs(site, schemas, BROKER, "").get(TIMESTAMP_LIMIT)
    expect("the limit on timestamps", limit, str(2**63 - 1) if site.release == "3.9" else None)
    assert any(name.startswith("gone-0.") and name.endswith("-delete") for name in before)
    expect("copies of the deleted topic", list(site.copy.glob("gone*")), [])
    # Kafka has given out the first block of ids.
    assert call(site, schemas, "InitProducerId", 1, TransactionalId=None)["ProducerId"] >= 1000
    log = site.chronik.log_path.read_text()
    assert f"Importing node {NODE_ID} of Kafka cluster {CLUSTER_ID}" in log and "Imported Kafka's data" in log

    # The next producer with its id aborts the open transaction.
    begin(site, "open", ("open", 0, "new")).commit_transaction(TIMEOUT_S)
    site.chronik.kill()
    site.chronik.start()
    expect("the records after a restart", [it.split()[1] for it in read(site, ["open"])["open-0"]], ["new"])
    expect("imports", site.chronik.log_path.read_text().count("Importing node"), 1)
    expect("the exit code", site.chronik.stop(), 0)
    expect("Kafka's files", site.kafkas_files(), before)


def test_share_group_gets_only_its_unacknowledged_records(site: Site) -> None:
    site.load("killed")
    site.chronik.start()
    with Client(site.bootstrap) as client:
        member = ShareMember(client, "workers", "queue")
        member.join()
        expect("the offsets", sorted(member.fetch(3)), [2, 4, 5])


def remove_last_batch(segment: Path, containing: bytes = b"") -> bool:
    """Remove the last batch of a segment, if it contains these bytes."""
    data, start, end = segment.read_bytes(), 0, 0
    while end < len(data):
        start, end = end, end + 12 + struct.unpack_from(">i", data, end + 8)[0]
    if containing in data[start:]:
        os.truncate(segment, start)
    return containing in data[start:]


@pytest.mark.parametrize("site", ["3.9", "4.4"], indirect=True)
def test_transaction_in_prepare_commit_completes_in_all_partitions(site: Site, schemas: Schemas) -> None:
    """Kafka was killed after it had written one of the two markers."""
    expected = site.load("killed")
    states = site.volume.glob(f"__transaction_state-*/{FIRST_SEGMENT}")
    expect("completions", sum(remove_last_batch(segment, b"prepared") for segment in states), 1)
    remove_last_batch(site.volume / "prepared-1" / FIRST_SEGMENT)
    site.chronik.start()
    eventually("the transaction completes", lambda: state_of(site, schemas, "prepared") == "CompleteCommit")
    expect(
        "the records", read(site, ["prepared"]), {it: expected["records"][it] for it in ("prepared-0", "prepared-1")}
    )


def test_torn_ends_of_the_logs_are_dropped(site: Site, schemas: Schemas) -> None:
    expected = site.load("killed")
    for name in ("__cluster_metadata-0", "orders-0"):
        segment = max((site.volume / name).glob("*.log"))
        segment.write_bytes(segment.read_bytes() + segment.read_bytes()[:70])
    (site.volume / "replication-offset-checkpoint").write_text("")
    before = site.kafkas_files()
    site.chronik.start()
    assert_serves(site, schemas, expected)
    expect("Kafka's files", site.kafkas_files(), before)


STEPS: dict[str, Callable[[Path], bool]] = {
    "directory": Path.exists,
    "first log": lambda copy: any(copy.glob("*-0")),
    "half of the logs": lambda copy: len(list(copy.glob("*-?"))) > 8,
    "checkpoints": lambda copy: (copy / "replication-offset-checkpoint").exists(),
    "metadata log": lambda copy: any(copy.glob("raft/wal-*")),
    "marker": lambda copy: (copy / "kafka-import").exists(),
    "recovery": lambda copy: any(copy.glob("chronik-journal-*")),
}


@pytest.mark.parametrize("stop", [signal.SIGKILL, signal.SIGTERM], ids=["kill", "term"])
@pytest.mark.parametrize("step", STEPS)
def test_import_survives_a_signal_at_each_step(site: Site, schemas: Schemas, step: str, stop: signal.Signals) -> None:
    expected = site.load("stopped")
    before = site.kafkas_files()
    site.chronik.spawn()
    assert site.chronik.process is not None
    # The steps take milliseconds, so this loop does not sleep.
    while not STEPS[step](site.copy):
        assert site.chronik.alive(), site.chronik.log_tail()
    site.chronik.process.send_signal(stop)
    expect("the exit code", site.chronik.process.wait(TIMEOUT_S), 0 if stop == signal.SIGTERM else -stop)
    site.chronik.start()
    assert_serves(site, schemas, expected)
    expect("Kafka's files", site.kafkas_files(), before)
    warnings = [line for line in site.chronik.log_tail(1000).splitlines() if " WARN " in line]
    # The site's count of partitions differs on purpose.
    expect("warnings", [line for line in warnings if "offsets.topic.num.partitions" not in line], [])


def test_unfinished_copy_is_discarded_and_an_unmarked_one_is_kept(site: Site, schemas: Schemas) -> None:
    expected = site.load("stopped")
    site.chronik.start()
    write(site, "orders", ["only in the copy"])
    site.chronik.stop()
    (site.copy / "kafka-import").unlink()
    site.assert_refused("kafka-import is missing or corrupt", f"remove {site.copy}")
    (site.copy / "kafka-import.unfinished").touch()
    site.chronik.start()
    assert_serves(site, schemas, expected)


def test_retention_and_deletion_leave_kafkas_files_unchanged(site: Site, schemas: Schemas) -> None:
    site.load("stopped")
    before = site.kafkas_files()
    site.chronik.configs = {"log.retention.check.interval.ms": "100", "log.segment.delete.delay.ms": "0"}
    site.chronik.start()
    set_config(site, schemas, 2, "orders", "retention.ms", "1")
    call(site, schemas, "DeleteTopics", 4, TopicNames=["ledger"], TimeoutMs=60_000)
    eventually("the segment is deleted", lambda: not (site.copy / "orders-0" / FIRST_SEGMENT).exists())
    expect("Kafka's files", site.kafkas_files(), before)


def test_node_takes_kafkas_id_without_any_of_its_settings(site: Site, schemas: Schemas) -> None:
    """It keeps the id after Kafka's files are gone."""
    expected = site.load("stopped")
    site.chronik.configs = {line.partition("=")[0]: "" for line in site.kafka.text({}).splitlines()}
    site.chronik.configs |= {"log.dirs": str(site.volume), "listeners": f"PLAINTEXT://{site.bootstrap}"}
    site.chronik.configs["log.retention.ms"] = "-1"
    for _ in range(2):
        site.chronik.start()
        expect("the broker", call(site, schemas, "Metadata", 12, Topics=None)["Brokers"][0]["NodeId"], NODE_ID)
        expect("the records", read(site, ["trimmed"])["trimmed-0"], expected["records"]["trimmed-0"])
        site.chronik.stop()
        site.chronik.run("forget-kafka", "--yes")
    assert "Delegation tokens are not imported" in site.chronik.log_path.read_text()


def test_separate_metadata_directory_is_imported_and_must_stay_mounted(site: Site, schemas: Schemas) -> None:
    expected = site.load("stopped")
    metadata, away = site.volume.with_name("metadata"), site.volume.with_name("away")
    metadata.mkdir()
    shutil.move(site.volume / "__cluster_metadata-0", metadata)
    shutil.copy(site.volume / "meta.properties", metadata)
    site.assert_refused("has no metadata of this broker", "metadata.log.dir")
    site.chronik.configs["metadata.log.dir"] = str(metadata)
    site.chronik.start()
    site.chronik.stop()
    expect("the metadata log", (site.copy / "raft").resolve(), metadata / COPY / "raft")
    for disk, cause in ((metadata, "mount the metadata disk"), (site.volume, "mount the data disk")):
        disk.rename(away)
        disk.mkdir()
        site.assert_refused(cause)
        disk.rmdir()
        away.rename(disk)
    site.chronik.run("forget-kafka", "--yes")
    expect("the metadata directory", sorted(it.name for it in metadata.iterdir()), [".lock", COPY])
    site.chronik.start()
    assert_serves(site, schemas, expected)


def test_bucket_at_the_first_start_gets_the_imported_records(site: Site, schemas: Schemas, tmp_path: Path) -> None:
    expected = site.load("stopped")
    bucket = tmp_path / "bucket"
    bucket.mkdir()
    site.chronik.settings["CHRONIK_REMOTE_STORAGE_URL"] = f"file://{bucket}"
    site.chronik.start()
    assert_serves(site, schemas, expected)
    set_config(site, schemas, 2, "queue", "remote.storage.enable", "true")
    set_config(site, schemas, 2, "queue", "segment.ms", "1")
    write(site, "queue", ["closes the segment"])
    eventually(
        "the records are uploaded",
        lambda: any(b"record 5" in it.read_bytes() for it in bucket.rglob("*") if it.is_file()),
    )


def test_another_node_joins_and_replicates_an_imported_topic(site: Site, schemas: Schemas, tmp_path: Path) -> None:
    expected = site.load("stopped")
    site.chronik.start()
    with Site(site.chronik.binary, site.kafka.libs, tmp_path / "second", "4.4") as second:
        listeners = f"PLAINTEXT://{second.bootstrap}"
        second.chronik.configs = {"node.id": "8", "process.roles": "broker", "listeners": listeners}
        second.chronik.configs["advertised.listeners"] = listeners
        second.chronik.configs["controller.quorum.bootstrap.servers"] = f"127.0.0.1:{site.kafka.controller_port}"
        second.chronik.start()
        move = {"Name": "compacted", "Partitions": [{"PartitionIndex": 0, "Replicas": [8]}]}
        call(site, schemas, "AlterPartitionReassignments", 0, Topics=[move])
        eventually("the partition moves", lambda: not (site.copy / "compacted-0").exists())
        expect("the records", read(site, ["compacted"])["compacted-0"], expected["records"]["compacted-0"])
