"""Volumes that Chronik must not import, and the commands that work on an imported one."""

from __future__ import annotations

import fcntl
import os
import shutil
import subprocess
from pathlib import Path

import pytest
from import_site import CLUSTER_ID, COPY, NODE_ID, Site
from import_workload import assert_serves
from small_disk import SmallDisk

from checks import expect
from cluster import eventually
from prerequisites import ROOT
from schema_codec import Schemas

pytestmark = [
    pytest.mark.suite("import"),
    pytest.mark.full,
    pytest.mark.chronik_only,
]


@pytest.mark.default(failure="import")
def test_other_node_and_cluster_ids_are_refused_with_all_other_reasons(site: Site) -> None:
    site.load("stopped")
    old_message = bytes(8) + (22).to_bytes(4) + bytes(4) + b"\x01" + bytes(17)
    (site.volume / "queue-0" / "00000000000000000000.log").write_bytes(old_message)
    site.chronik.configs = {"node.id": "8", "cluster.id": "another", "controller.quorum.bootstrap.servers": ""}
    site.chronik.configs["controller.quorum.voters"] = f"8@127.0.0.1:{site.kafka.controller_port},9@127.0.0.1:1"
    site.chronik.configs["inter.broker.listener.name"] = "PLAINTEXT"
    site.chronik.settings["CHRONIK_NODE_SECRET"] = "the-secret-that-all-the-nodes-share"
    site.assert_refused(
        "(1) the settings describe a cluster",
        f"set node.id to {NODE_ID}",
        f"set cluster.id to '{CLUSTER_ID}'",
        "(4) partitions have messages in the formats of Kafka 0.10 or older (queue-0)",
        "CHRONIK_DATA_DIR",
        "chronik link create",
    )


@pytest.mark.default
def test_locked_volume_is_refused_and_the_node_locks_it_in_turn(site: Site) -> None:
    """Java takes the same kind of lock as `lockf`."""
    site.load("killed")
    with (site.volume / ".lock").open("a") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        site.assert_refused(f"is in use by another process ({os.getpid()})")
        fcntl.lockf(lock, fcntl.LOCK_UN)
        site.chronik.start()
        with pytest.raises(BlockingIOError):
            fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)


@pytest.mark.default
def test_outdated_copy_is_refused_after_kafka_has_run(site: Site, schemas: Schemas) -> None:
    """The stopped volume is the killed one after another run of Kafka. Both remedies of the message work."""
    site.load("killed")
    site.chronik.start()
    site.chronik.stop()
    kept = site.volume.with_name("kept")
    site.copy.rename(kept)
    shutil.rmtree(site.volume)
    expected = site.load("stopped")
    shutil.copytree(kept, site.copy)
    site.assert_refused("Kafka has run since", f"remove {site.copy}", f"move everything except {COPY}")
    before = site.kafkas_files()
    assert "Kafka has run since" in site.chronik.run("forget-kafka", "--yes", code=1)
    expect("Kafka's files", site.kafkas_files(), before)

    shutil.rmtree(site.copy)
    site.chronik.start()
    assert_serves(site, schemas, expected)
    site.chronik.stop()
    shutil.rmtree(site.volume)
    shutil.copytree(kept, site.copy)
    site.chronik.start()
    assert_serves(site, schemas, expected)
    expect("imports", site.chronik.log_path.read_text().count("Importing node"), 2)


@pytest.mark.default
def test_forget_kafka_deletes_only_what_was_imported(site: Site, schemas: Schemas) -> None:
    expected = site.load("stopped")
    stray = f"other-0.{'0' * 32}-stray"
    shutil.copytree(site.volume / "orders-0", site.volume / stray)
    before = site.kafkas_files()
    assert "have not been imported" in site.chronik.run("forget-kafka", "--yes", code=1)
    site.chronik.start()
    assert "confirm with --yes" in site.chronik.run("forget-kafka", code=1)
    expect("Kafka's files", site.kafkas_files(), before)
    assert f"not imported, and are kept: {stray}" in site.chronik.run("forget-kafka", "--yes")
    expect("the volume", sorted(it.name for it in site.volume.iterdir()), [".lock", COPY, stray])
    site.chronik.stop()
    site.chronik.start()
    assert_serves(site, schemas, expected)
    assert "has none of Kafka's files" in site.chronik.run("forget-kafka")


def test_forget_kafka_needs_proof_and_resumes_after_an_interruption(site: Site) -> None:
    site.load("stopped")
    site.chronik.start()
    site.chronik.stop()
    before = site.kafkas_files()
    with (site.volume / ".lock").open("a") as lock:
        fcntl.lockf(lock, fcntl.LOCK_EX)
        assert f"another process ({os.getpid()})" in site.chronik.run("forget-kafka", "--yes", code=1)
    aside = site.volume.with_name("aside")
    for path, cause in ((site.copy / "raft", "start it first"), (site.volume / "meta.properties", "may have changed")):
        path.rename(aside)
        assert cause in site.chronik.run("forget-kafka", "--yes", code=1)
        aside.rename(path)
    expect("Kafka's files", site.kafkas_files(), before)

    marker = site.copy / "kafka-import"
    marker.write_text(marker.read_text().replace('"is_forgetting":false', '"is_forgetting":true'))
    (site.volume / "meta.properties").unlink()
    shutil.rmtree(site.volume / "__cluster_metadata-0")
    site.chronik.run("forget-kafka", "--yes")
    expect("Kafka's files", site.kafkas_files(), {})


def test_commands_and_kafkas_start_script_find_the_copy(site: Site, tmp_path: Path) -> None:
    """The start scripts of Kafka's images format at every start, some with a random cluster id."""
    site.load("stopped")
    (storage := tmp_path / "kafka-storage.sh").symlink_to(site.chronik.binary)
    assert "has no node metadata" in site.chronik.run("quorum", code=1)
    for _ in range(2):
        expect("the data directory", site.chronik.run("data-dir"), f"{site.volume}\n")
        command = [str(storage), "format", "--ignore-formatted", "-t", "random", "-c", str(site.chronik.properties)]
        assert "already formatted" in subprocess.run(command, capture_output=True, text=True, check=True).stdout
        site.chronik.start()
        eventually("the node is healthy", lambda: site.chronik.run("health"))
        site.chronik.stop()
        assert f"Node {NODE_ID} of cluster {CLUSTER_ID}" in site.chronik.run("quorum")
        site.chronik.run("forget-kafka", "--yes")


def test_image_runs_as_the_owner_of_kafkas_files_and_then_of_the_copy(site: Site) -> None:
    site.volume.mkdir()
    for name in ("meta.properties", COPY):
        (site.volume / name).touch()
        command = ["bash", "-c", '. docker/run-as-owner; deciding_path "$0"', str(site.volume)]
        found = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
        expect("the deciding path", found, f"{site.volume / name}\n")


@pytest.mark.privileged
def test_too_small_disk_is_refused_until_it_is_enlarged(site: Site, schemas: Schemas) -> None:
    with SmallDisk(site.volume, 32 << 20) as disk:
        expected = site.load("stopped")
        site.assert_refused("the copy needs 65 MiB, but the disk has", "enlarge it")
        disk.resize(256 << 20)
        site.chronik.start()
        assert_serves(site, schemas, expected)
        site.chronik.kill()


def test_check_plans_the_import_without_making_it(site: Site) -> None:
    site.load("stopped")
    before = sorted(site.volume.rglob("*"))
    assert "0 errors" in site.chronik.run("check")
    site.chronik.configs = {"cluster.id": "another"}
    assert f"set cluster.id to '{CLUSTER_ID}'" in site.chronik.run("check", code=1)
    assert sorted(site.volume.rglob("*")) == before
    site.chronik.configs = {}
    site.chronik.start()
    assert "0 errors" in site.chronik.run("check")
