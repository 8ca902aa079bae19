"""What Kafka 3.3 and 3.6 have stored is imported, altered and undeleted, even if it would be invalid as new input."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest
from import_site import COPY, NODE_ID, OLD_CLUSTER_IDS, Site
from import_workload import (
    BROKER,
    REMOVED_CONFIGS,
    TIMEOUT_S,
    TOPIC,
    call,
    old_state,
    read,
    set_config,
    topic_configs,
)

from checks import expect
from cluster import eventually
from schema_codec import Schemas, error_codes

pytestmark = [
    pytest.mark.suite("import"),
    pytest.mark.full,
    pytest.mark.chronik_only,
]

PADDED_ID = OLD_CLUSTER_IDS["3.6"]
ESCAPED_ID = PADDED_ID.replace("=", "\\=")
DAY_MS = 86_400_000


def chronik(site: Site, *words: str) -> subprocess.CompletedProcess[str]:
    """Run a command that must succeed."""
    command = [str(site.chronik.binary), *words, "-b", site.bootstrap]
    done = subprocess.run(command, env={}, capture_output=True, text=True, timeout=TIMEOUT_S, check=False)
    expect(f"the exit code of {words}: {done.stdout}{done.stderr}", done.returncode, 0)
    return done


def start_with_bucket(site: Site) -> None:
    bucket = site.volume.with_name("bucket")
    bucket.mkdir()
    site.chronik.settings["CHRONIK_REMOTE_STORAGE_URL"] = f"file://{bucket}"
    site.chronik.start()
    command = [str(site.chronik.binary), "topic", "undelete", "--list", "-b", site.bootstrap]
    eventually(
        "deletions can be undone", lambda: subprocess.run(command, capture_output=True, check=False).returncode == 0
    )


def undelete(site: Site, topic: str) -> list[str]:
    """Undelete a topic, and return the warnings. A dry run must print the same."""
    dry_run = chronik(site, "topic", "undelete", topic, "--dry-run")
    warnings: list[str] = json.loads(chronik(site, "topic", "undelete", topic, "--format", "json").stdout)["warnings"]
    expect("the warnings of the dry run", dry_run.stderr.splitlines(), [f"warning: {it}" for it in warnings])
    return warnings


def escape_cluster_id(site: Site) -> None:
    """Store the padded id as Kafka 3.7 and later do."""
    path = site.volume / "meta.properties"
    path.write_text(path.read_text().replace(PADDED_ID.rstrip("="), ESCAPED_ID))


@pytest.mark.parametrize("site", ["3.3", "3.6"], indirect=True)
def test_volume_is_imported_under_its_configured_id_and_can_be_altered(site: Site, schemas: Schemas) -> None:
    expected = site.load("stopped")
    expected.update(configs={"segment.bytes": "1024"}, quotas=["::1"])
    expected["acls"] = [it for it in expected["acls"] if it != "queue User:"]
    site.chronik.configs["cluster.id"] = OLD_CLUSTER_IDS[site.release]
    site.chronik.start()
    expect("the state", old_state(site, schemas), expected)
    warnings = "".join(line for line in site.chronik.log_path.open() if "not imported" in line)
    named = [*REMOVED_CONFIGS, "ip localhost", *["'User:'"] * (site.release == "3.3")]
    expect(f"what {warnings} does not name", [it for it in named if it not in warnings], [])
    set_config(site, schemas, TOPIC, "queue", "retention.ms", "-1")
    site.chronik.stop()
    site.chronik.start()
    expected["configs"]["retention.ms"] = "-1"
    expect("the state after a restart", old_state(site, schemas), expected)


@pytest.mark.parametrize("site", ["3.3"], indirect=True)
def test_skipped_acl_does_not_open_its_topic(site: Site, schemas: Schemas) -> None:
    site.load("stopped")
    site.chronik.configs = {"allow.everyone.if.no.acl.found": "true", "super.users": "User:owner"}
    site.chronik.start()
    request = {"Topics": [{"Name": "queue"}, {"Name": "new"}], "AllowAutoTopicCreation": False}
    topics = schemas.call(site.bootstrap, "Metadata", 9, request)["Topics"]
    # TOPIC_AUTHORIZATION_FAILED and UNKNOWN_TOPIC_OR_PARTITION
    expect("the errors", {it["Name"]: it["ErrorCode"] for it in topics}, {"queue": 29, "new": 3})


@pytest.mark.parametrize("site", ["3.6"], indirect=True)
def test_escaped_cluster_id_is_reported_without_backslashes(site: Site, schemas: Schemas) -> None:
    site.load("stopped")
    escape_cluster_id(site)
    site.chronik.start()
    expect("the cluster id", old_state(site, schemas)["cluster id"], PADDED_ID)


@pytest.mark.parametrize("site", ["3.6"], indirect=True)
def test_topics_are_undeleted_although_new_ones_could_not_have_their_configs(site: Site, schemas: Schemas) -> None:
    records = site.load("stopped")["records"]
    start_with_bucket(site)
    chronik(site, "topic", "delete", "queue", "--yes")
    chronik(site, "topic", "undelete", "queue")
    state = old_state(site, schemas)
    expect("the topic", (state["configs"], state["records"]), ({"segment.bytes": "1024"}, records))

    tiered = {"remote.storage.enable": "true", "local.retention.ms": str(DAY_MS)}
    configs = [{"Name": name, "Value": value} for name, value in tiered.items()]
    topic = {"Name": "ledger", "NumPartitions": 1, "ReplicationFactor": 1, "Configs": configs}
    call(site, schemas, "CreateTopics", 5, Topics=[topic], timeoutMs=60_000)
    set_config(site, schemas, BROKER, "", "log.retention.ms", str(DAY_MS // 2))
    set_config(site, schemas, TOPIC, "ledger", "remote.lost.objects.skip", "true")
    chronik(site, "topic", "delete", "ledger", "--yes")
    set_config(site, schemas, BROKER, "", "log.cleanup.policy", "compact")
    dropped, changed = undelete(site, "ledger")
    assert "remote.lost.objects.skip is not kept" in dropped and "cleanup.policy=delete" in changed
    expect("the configs", topic_configs(site, schemas, "ledger"), tiered | {"cleanup.policy": "delete"})


@pytest.mark.long
@pytest.mark.parametrize("site", ["3.6"], indirect=True)
def test_volume_that_release_4_imported_starts_and_accepts_changes(
    site: Site, schemas: Schemas, release_4_binary: Path
) -> None:
    site.load("stopped")
    escape_cluster_id(site)
    current, site.chronik.binary = site.chronik.binary, release_4_binary
    site.chronik.start()
    imported = old_state(site, schemas)
    site.chronik.stop()
    site.chronik.binary, site.chronik.configs["cluster.id"] = current, PADDED_ID
    start_with_bucket(site)
    expect("the state", old_state(site, schemas), imported)
    set_config(site, schemas, TOPIC, "queue", "retention.ms", "-1")
    removal = [{"Key": "connection_creation_rate", "Remove": True}]
    entries = [{"Entity": [{"EntityType": "ip", "EntityName": it}], "Ops": removal} for it in imported["quotas"]]
    call(site, schemas, "AlterClientQuotas", 0, Entries=entries)
    chronik(site, "topic", "delete", "queue", "--yes")
    expect("the dropped configs", [it.split()[2] for it in undelete(site, "queue")], sorted(REMOVED_CONFIGS))
    changed = {"configs": {"retention.ms": "-1", "segment.bytes": "1024"}, "quotas": []}
    expect("the state in the end", old_state(site, schemas), imported | changed)


def test_path_in_log_dirs_names_the_imported_directory(site: Site, schemas: Schemas) -> None:
    site.load("stopped")
    site.chronik.start()
    records = read(site, ["queue"])
    site.chronik.stop()
    first, second = str(site.volume), str(site.volume.with_name("second"))
    site.chronik.configs = {"log.dirs": f"{first},{second}", "cordoned.log.dirs": first}
    site.chronik.start()

    def move(path: str) -> set[int]:
        request = {"Dirs": [{"Path": path, "Topics": [{"Name": "queue", "Partitions": [0]}]}]}
        return error_codes(schemas.call(site.bootstrap, "AlterReplicaLogDirs", 2, request)) - {0}

    def dirs() -> dict[str, bool]:
        """Return the directories that have the partition, and whether each is cordoned."""
        results = call(site, schemas, "DescribeLogDirs", 5, Topics=[{"Topic": "queue", "Partitions": [0]}])["Results"]
        return {it["LogDir"]: it["IsCordoned"] for it in results if it["Topics"]}

    expect("the directories", dirs(), {first: True})
    expect("the errors of a move", move(second), set())
    eventually("the partition has moved", lambda: dirs() == {second: False})
    # INVALID_REPLICA_ASSIGNMENT and LOG_DIR_NOT_FOUND
    expect("the errors", [move(it) for it in (first, f"{first}/{COPY}", f"{first}/other")], [{39}, {39}, {57}])
    set_config(site, schemas, BROKER, str(NODE_ID), "cordoned.log.dirs", second)
    eventually("the partition may move back", lambda: not move(first))
    eventually("the partition has moved back", lambda: dirs() == {first: False})
    set_config(site, schemas, BROKER, str(NODE_ID), "cordoned.log.dirs", first)
    eventually("the directory is cordoned", lambda: dirs() == {first: True})
    expect("the records", read(site, ["queue"]), records)
