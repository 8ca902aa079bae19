"""Switches between a real Kafka and Chronik on one volume, in both directions."""

from __future__ import annotations

import shutil
import subprocess
from pathlib import Path

import pytest
from cli_tool import LONG_TIMEOUTS, Tool
from import_site import Site
from import_workload import TIMEOUT_S, assert_serves, call, commit, describe, fill, read, write
from link_site import keyed_batch
from ports import free_port
from schema_records import stored_version

import prerequisites
import wire
from checks import expect
from cluster import eventually
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("import-kafka"),
    pytest.mark.full,
    pytest.mark.needs("kafka", long=["kafka-3.9"]),
    pytest.mark.heavy,
    pytest.mark.chronik_only,
]


def produce(site: Site, batch: bytes) -> tuple[int, int]:
    """Send a batch to `queue`, and return the error code and the offset."""
    with wire.Connection(site.bootstrap) as connection:
        return wire.produce(connection, "queue", batch)


@pytest.mark.parametrize("release", ["4.4", pytest.param("3.9", marks=pytest.mark.long)])
def test_clients_continue_on_chronik_and_kafka_returns_to_the_state_at_the_import(
    binary: Path, schemas: Schemas, tmp_path: Path, release: str
) -> None:
    libs = prerequisites.kafka_libs() if release == "4.4" else prerequisites.jars("kafka-3.9")
    with Site(binary, libs, tmp_path, release) as site:
        site.kafka.start()
        open_transaction = fill(site, schemas)
        producer_id = call(site, schemas, "InitProducerId", 1, TransactionalId=None)["ProducerId"]
        batch = wire.batch(b"once", producer_id=producer_id, producer_epoch=0, base_sequence=0).encode()
        expect("the first attempt", produce(site, batch), (0, 6))
        at_import = describe(site, schemas)

        assert site.kafka.process is not None
        site.kafka.pause()
        site.assert_refused("Apache Kafka", f"is in use by another process ({site.kafka.process.pid})")
        site.kafka.kill()
        before = site.kafkas_files()
        site.chronik.start()
        assert_serves(site, schemas, at_import)
        expect("the retry", produce(site, batch), (0, 6))
        expect("the open transaction", read(site, ["open"]), {"open-0": []})
        open_transaction.commit_transaction(TIMEOUT_S)
        eventually("the transaction commits", lambda: read(site, ["open"]) == {"open-0": ["0 undecided"]})
        write(site, "orders", ["only on Chronik"])
        commit(site, 9)
        expect("the exit code", site.chronik.stop(), 0)
        expect("Kafka's files", site.kafkas_files(), before)

        # This includes the group's offset, at which restarted consumers resume.
        site.kafka.start()
        assert_serves(site, schemas, at_import)
        write(site, "orders", ["only on Kafka"])
        later = describe(site, schemas)
        site.kafka.stop()
        site.assert_refused("Kafka has run since")
        shutil.rmtree(site.copy)
        site.chronik.start()
        assert_serves(site, schemas, later)

        # Kafka's controller appends to its metadata log before the broker fails on the lock. That is not a run.
        intruder = Site(binary, libs, tmp_path, release).kafka
        intruder.prepare()
        done = subprocess.run(intruder.command(), capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
        assert "Failed to acquire lock on file .lock" in done.stdout + done.stderr
        site.chronik.stop()
        site.chronik.start()
        assert_serves(site, schemas, later)


def test_schemas_in_kafkas_volume_keep_their_ids(binary: Path, tmp_path: Path) -> None:
    with Site(binary, prerequisites.kafka_libs(), tmp_path, "4.4") as site:
        site.kafka.start()
        with wire.Connection(site.bootstrap) as connection:
            expect("the error", wire.create_topic(connection, "_schemas", 1, {"cleanup.policy": "compact"}), 0)
            records = keyed_batch([stored_version("orders-value", 7, '"string"')])
            eventually("Kafka stores the schema", lambda: wire.produce(connection, "_schemas", records)[0] == 0)
        site.kafka.stop()

        site.chronik.configs["schema.registry.port"] = str(free_port())
        site.chronik.start()
        tool = Tool(binary, site.bootstrap)
        expect("the imported id", tool.json("schema", "get", "orders-value", *LONG_TIMEOUTS)["id"], 7)
        tool.text("schema", "adopt", "--yes", *LONG_TIMEOUTS)
        expect("the next id", tool.json("schema", "create", "payments-value", "-", given=b'"long"')["id"], 8)
