"""The audit log of real nodes: its events, its file, and a disk that fails."""

from __future__ import annotations

import base64
import json
import os
import select
import time
from pathlib import Path

import audit_events
import pytest
from access_site import SECRETS, Site
from audit_events import AUTHENTICATION, FAILURE, LIFECYCLE, SUCCESS, Event
from brokers import Error
from identity_providers import person
from pages import blocks
from registry_port import RegistryPort, basic
from sasl_client import is_accepted
from small_disk import SmallDisk
from web_client import WebClient

import wire
from cluster import delete_topics, eventually
from data import topic_name
from security import PASSWORD, metric

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

WRITTEN, DROPPED = "chronik_audit_events_total", "chronik_audit_events_dropped_total"
START, STOP = 3, 4
# Covers heartbeats, replica fetches, the registry's polling and several refreshes of the console.
IDLE_S = 12


@pytest.mark.no_server
def test_schema_accepts_the_manuals_event_and_rejects_wrong_ones() -> None:
    (example,) = [audit_events.parse(it.text) for it in blocks("docs/audit-log.md") if it.language == "json"]
    changes: list[dict[str, object]] = [{"time": "now"}, {"status_id": 7}, {"extra": 1}, {"actor": {}}, {"api": {}}]
    for change in changes:
        with pytest.raises(ValueError, match="not an event of OCSF"):
            audit_events.parse(json.dumps(example | change))


def test_idle_cluster_writes_no_events(real_site: Site) -> None:
    real_site.expect_access(person("ada", "idle"), real_site.topic("Group:idle"), True)
    before = real_site.events()
    time.sleep(IDLE_S)
    # The repeats of earlier requests are written up to a minute later.
    assert [it for it in real_site.events() if it not in before and "count" not in it] == []
    assert not {"ANONYMOUS", None} & {it.user for it in before if it.operation}


@pytest.mark.default(normal="audit-log")
def test_reads_resets_deletions_and_denials_name_their_user(mock_site: Site) -> None:
    site, name = mock_site, mock_site.topic("Group:billing").name
    with site.connect(person("reader", "billing", "in-no-acl")) as channel:
        assert [wire.fetch(channel.connection, name)[0] for _ in range(3)] == [0] * 3
    offsets = {"GroupId": name, "Topics": [{"Name": name, "Partitions": [{"CommittedOffset": 0}]}]}
    site.admin.call_coordinator(name, 0, "DescribeGroups", 5, {"Groups": [name]})
    assert site.call(person("resetter", "billing"), "OffsetCommit", 8, offsets) == 0
    assert site.call(person("deleter", "billing"), "DeleteGroups", 2, {"GroupsNames": [name]}) == 0
    with site.connect(person("outsider")) as channel:
        assert wire.delete_topic(channel.connection, name) == Error.TOPIC_AUTHORIZATION_FAILED
    assert site.activity(name) == [
        ("admin", "CreateTopics", SUCCESS),
        ("admin", "CreateAcls", SUCCESS),
        ("reader", "Fetch", SUCCESS),
        ("resetter", "OffsetCommit", SUCCESS),
        ("deleter", "DeleteGroups", SUCCESS),
        ("outsider", "DeleteTopics", FAILURE),
    ]
    events = {it.operation: it for it in site.events() if name in it.resources}
    assert events["Fetch"]["actor"]["user"]["groups"] == [{"name": "billing"}]
    assert events["Fetch"]["src_endpoint"]["ip"] == "127.0.0.1"
    assert events["DeleteTopics"]["status_code"] == "TOPIC_AUTHORIZATION_FAILED"


def test_console_and_registry_changes_have_one_event_with_the_persons_name(real_site: Site) -> None:
    site, claims = real_site, person("bea", "operators")
    browser = site.sign_on(claims)
    for node in site.brokers:
        name = topic_name("audited")
        site.tool.text("topic", "create", name, "--dry-run")
        assert browser.post(site.api("topics", node), {"topic": name}).status == 200
        assert site.activity(name) == [("bea", "CreateTopics", SUCCESS)]
        schema = {"subject": f"{name}-key", "type": "AVRO", "schema": '"int"'}
        assert browser.post(site.api("schemas", node), schema).status == 200
        with site.registry(claims, node) as registry:
            assert registry.register(f"{name}-value").status == 200
        for subject in (f"{name}-key", f"{name}-value"):
            ((user, operation, status),) = site.activity(subject)
            assert (user, status) == ("bea", SUCCESS) and str(operation).startswith("POST /subjects/")
        assert any(f"{name}-value" in it.resources for it in audit_events.read(node.audit_path))


def test_logins_on_every_port_are_logged_and_no_event_has_a_secret(mock_site: Site) -> None:
    site, wrong, value = mock_site, "a-mistyped-password", "the-value-of-a-record"
    for user in ("on-kafka", "on-registry", "on-console"):
        site.tool.text("user", "create", user, given=PASSWORD.encode())
    for password, status in ((wrong, 401), (PASSWORD, 200)):
        assert is_accepted(site.node.bootstrap, "PLAIN", "on-kafka", password) == (status == 200)
        with RegistryPort(site.node, basic("on-registry", password)) as registry:
            assert registry.get().status == status
        assert WebClient().post(site.api("login"), {"user": "on-console", "password": password}).status == status
    site.topic().append(wire.batch(value.encode()))
    hmac = site.admin.call("CreateDelegationToken", 2, {"MaxLifetimeMs": -1})["Hmac"]
    site.admin.call("ExpireDelegationToken", 2, {"Hmac": hmac, "ExpiryTimePeriodMs": -1})
    site.admin.alter_configs(4, "", {"ssl.keystore.password": wrong, "sasl.jaas.config": wrong})
    events = site.events()
    for user in ("on-kafka", "on-registry", "on-console"):
        logins = [it["status_id"] for it in events if (it["class_uid"], it.user) == (AUTHENTICATION, user)]
        assert logins == [FAILURE, SUCCESS], user
    operations = {"AlterUserScramCredentials", "Produce", "ExpireDelegationToken", "IncrementalAlterConfigs"}
    assert operations <= {it.operation for it in events}
    text = site.node.audit_path.read_text()
    assert [it for it in (*SECRETS, wrong, value, hmac.hex(), base64.b64encode(hmac).decode()) if it in text] == []


def test_rotation_loses_no_event_and_a_stop_writes_the_repeats(binary: Path, tmp_path: Path) -> None:
    with Site(binary, tmp_path).running() as site, site.connect(person("cleo")) as channel:
        path = site.node.audit_path
        rotated = path.rename(tmp_path / "rotated")
        eventually("the file is created again", lambda: site.topic() and path.exists())
        for _ in range(5):
            assert wire.fetch(channel.connection, "denied")[0] == Error.TOPIC_AUTHORIZATION_FAILED
    events = audit_events.read(rotated) + audit_events.read(path)
    numbers = [it["metadata"]["sequence"] for it in events]
    assert numbers == list(range(numbers[0], numbers[0] + len(events)))
    assert [it["type_uid"] for it in (events[0], events[-1])] == [100 * LIFECYCLE + it for it in (START, STOP)]
    assert [it.get("count", 1) for it in events if "denied" in it.resources] == [1, 4]
    assert [it.stat().st_mode & 0o777 for it in (rotated, path)] == [0o600] * 2


def test_deleted_file_is_created_again(mock_site: Site) -> None:
    mock_site.events()
    mock_site.node.audit_path.unlink()
    eventually("the file is created again", lambda: mock_site.topic() and mock_site.node.audit_path.exists())
    assert mock_site.activity(mock_site.topic().name) == [("admin", "CreateTopics", SUCCESS)]


def test_events_on_standard_output_are_whole_lines_among_the_log(binary: Path, tmp_path: Path) -> None:
    with Site(binary, tmp_path).running({"audit.log": "stdout"}) as site:
        name = site.topic().name
    events = [audit_events.parse(it) for it in site.node.log_path.read_text().splitlines() if "class_uid" in it]
    assert [it.operation for it in events if name in it.resources] == ["CreateTopics"]


def overflow(site: Site) -> None:
    """Cause large events until some are dropped, and check that all ports still serve requests."""
    with site.admin.connect() as channel:

        def has_dropped() -> bool:
            for _ in range(10):
                delete_topics(channel.connection, [topic_name("absent").ljust(249, "-") for _ in range(50)])
            return metric(site.node, DROPPED) > 0

        eventually("events are dropped", has_dropped)
    assert "audit events" in site.tool.text("doctor", "limits", "--strict", code=10)
    site.expect_access(person("dora", "operators"), site.topic(), True)


def is_accounted_for(site: Site, events: list[Event]) -> bool:
    """Whether the events agree with the counters, including the number of those that were dropped."""
    drops = [it for it in events if it["type_uid"] == 100 * LIFECYCLE + 99]
    assert {it["activity_name"] for it in drops} == {"Events dropped"}
    assert (len(events), sum(it["count"] for it in drops)) == (metric(site.node, WRITTEN), metric(site.node, DROPPED))
    return True


@pytest.mark.privileged
def test_full_disk_blocks_no_request_and_logging_resumes_with_the_count(binary: Path, tmp_path: Path) -> None:
    site = Site(binary, tmp_path)
    site.node.audit_path = tmp_path / "disk/audit.json"
    with SmallDisk(tmp_path / "disk", 64 << 20) as disk, site.running():
        disk.fill()
        overflow(site)
        disk.empty()
        eventually("the count is written", lambda: is_accounted_for(site, audit_events.read(site.node.audit_path)))
        assert site.activity(site.topic().name) == [("admin", "CreateTopics", SUCCESS)]


def test_frozen_file_blocks_no_request_and_logging_resumes_with_the_count(binary: Path, tmp_path: Path) -> None:
    """Writes to a pipe that is not read block like those to a frozen disk."""
    site, written = Site(binary, tmp_path), bytearray()
    os.mkfifo(site.node.audit_path)
    with os.fdopen(os.open(site.node.audit_path, os.O_RDWR | os.O_NONBLOCK), "rb", 0) as pipe, site.running():

        def events() -> list[Event]:
            while select.select([pipe], [], [], 0.1)[0]:
                written.extend(pipe.read())
            return audit_events.parse_all(bytes(written))

        overflow(site)
        eventually("the count is written", lambda: is_accounted_for(site, events()))
        name = site.topic().name
        eventually("logging resumes", lambda: any(name in it.resources for it in events()))
