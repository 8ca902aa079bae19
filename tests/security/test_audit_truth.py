"""The audit log invents no read, hides no read or reset, and tells accounts and clusters apart."""

from __future__ import annotations

import socket
import time

import pytest
from access_site import Site
from audit_events import AUTHENTICATION, SUCCESS
from brokers import Channel, Topic, error_code
from confluent_kafka import Producer
from identity_providers import person

import wire
from cluster import eventually
from data import topic_name
from security import PASSWORD

pytestmark = [pytest.mark.suite("access"), pytest.mark.full, pytest.mark.needs("openssl"), pytest.mark.chronik_only]

VALUE = b"the-value-of-a-record"


def operations(site: Site, topic: str) -> list[str | None]:
    """Return the logged reads of a topic."""
    return [operation for _, operation, _ in site.activity(topic) if "Fetch" in str(operation)]


def test_tools_count_records_exactly_without_a_read_and_hide_none(mock_site: Site) -> None:
    site = mock_site
    plain, paid = site.topic(), site.topic()
    plain.append(wire.batch(VALUE, VALUE, VALUE))
    eager = {"cleanup.policy": "compact,delete", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"}
    compacted, keys = Topic.create(site.admin, configs=eager), [b"a", b"b", b"b", b"c"]
    site.admin.configure(4, "", {"log.cleaner.backoff.ms": "100"})
    # Compaction leaves a gap within this batch, once a later one has closed its segment.
    earlier_ms = int(time.time() * 1000) - 1000
    batch = wire.batch(*keys, base_timestamp_ms=earlier_ms, max_timestamp_ms=earlier_ms)
    batch.records = b"".join(wire.record(delta, VALUE, key) for delta, key in enumerate(keys))
    compacted.append(batch)
    compacted.append(wire.batch(VALUE))
    settings = {"security.protocol": "SASL_PLAINTEXT", "sasl.mechanism": "PLAIN", "transactional.id": paid.name}
    producer = Producer(
        settings
        | {
            "bootstrap.servers": site.node.bootstrap,
            "sasl.username": "admin",
            "sasl.password": PASSWORD,
            "log_level": 0,
        }
    )
    producer.init_transactions(120)
    for end in (producer.commit_transaction, producer.abort_transaction, producer.commit_transaction):
        producer.begin_transaction()
        producer.produce(paid.name, VALUE, partition=0)
        assert producer.flush(120) == 0
        end(120)
    names = [it.name for it in (plain, paid, compacted)]

    def counts() -> list[int]:
        listed = {it["topic"]: it["record_count"] for it in site.tool.json("topic", "list")["topics"]}
        return [listed[plain.name], listed[paid.name]]

    eventually("the last marker is written", lambda: counts() == [3, 2])
    for name in names:
        site.tool.text("group", "reset", name, "--topic", name, "--to", "1", "--yes")
        for command in (f"topic describe {name}", f"group describe {name}", f"topic trim {name} --before 1 --dry-run"):
            site.tool.text(*command.split())
    eventually("the log is compacted", lambda: site.tool.json("group", "describe", compacted.name)["lag"] == 3)
    for command in ("status", "group list", "doctor"):
        site.tool.run(*command.split())
    assert [operations(site, name) for name in names] == [[]] * 3
    for name in names:
        assert VALUE in site.tool.raw("consume", name)
    assert [operations(site, name) for name in names] == [["Fetch"]] * 3


@pytest.mark.parametrize(
    ("rack", "events"), [("", ["Fetch"]), ("chronik-count", ["FetchSample"]), ("chronik-outline", [])]
)
def test_fetch_has_an_event_exactly_if_it_returns_records(mock_site: Site, rack: str, events: list[str]) -> None:
    topic = mock_site.topic("Group:marked")
    topic.append(wire.batch(VALUE))
    partitions = [{"Partition": 0, "FetchOffset": 0, "PartitionMaxBytes": 1 << 20}]
    with mock_site.connect(person("marked", "marked")) as channel:
        channel.send("Fetch", 12, {"RackId": rack, "Topics": [{"Topic": topic.name, "Partitions": partitions}]})
        records = channel.receive()["Responses"][0]["Partitions"][0]["Records"]
        assert records and (VALUE in records, operations(mock_site, topic.name)) == (bool(events), events)
        assert VALUE in wire.fetch(channel.connection, topic.name)[2]
    assert set(operations(mock_site, topic.name)) == {*events, "Fetch"}


def committed(site: Site, group: str) -> list[int]:
    """Return the offsets of a group's successful commits that have an event of their own."""
    events = [it for it in site.events() if it.operation == "OffsetCommit" and it.resources[0] == group]
    events = [it for it in events if it["status_id"] == SUCCESS and "count" not in it]
    return [it["resources"][1]["data"]["partitions"][0]["offset"] for it in events]


@pytest.mark.parametrize("tool", ["command", "console", "one connection"])
def test_each_reset_has_an_event_with_its_offsets(mock_site: Site, tool: str) -> None:
    site, topic = mock_site, mock_site.topic()
    topic.produce(20)
    name, browser = topic.name, site.sign_on(person("resetter", "operators"))
    offsets = [1, 20, 1] if tool == "one connection" else [1, 20, 1, 1, *range(2, 9)]
    site.tool.text("group", "reset", name, "--topic", name, "--to", "0", "--yes")
    with site.admin.connect() as channel:
        for offset in offsets:
            if tool == "command":
                site.tool.text("group", "reset", name, "--to", str(offset), "--yes")
            elif tool == "console":
                assert browser.post(site.api(f"groups/{name}/reset"), {"to": str(offset)}).status == 200
            else:
                commit(channel, name, offset)
    assert committed(site, name) == [0, *offsets]


def commit(channel: Channel, name: str, offset: int) -> None:
    """Commit an offset of a topic from outside the group of its name."""
    topics = [{"Name": name, "Partitions": [{"CommittedOffset": offset}]}]
    channel.send("OffsetCommit", 8, {"GroupId": name, "Topics": topics})
    assert error_code(channel.receive()) == 0


def test_consumer_with_assigned_partitions_does_not_flood_the_log(mock_site: Site) -> None:
    name = mock_site.topic().name
    mock_site.admin.call_coordinator(name, 0, "DescribeGroups", 5, {"Groups": [name]})
    with mock_site.admin.connect() as channel:
        for offset in [*range(100), 7]:
            commit(channel, name, offset)
    found = committed(mock_site, name)
    # A slow machine may take more than one minute.
    assert found[:5] == [0, 1, 2, 3, 4] and found[-1] == 7 and len(found) < 20


def test_events_tell_namesakes_apart_and_name_the_cluster_and_the_host(real_site: Site) -> None:
    site, claims = real_site, person("admin", "operators")
    built_in, by_token, in_console = site.topic().name, topic_name("token"), topic_name("console")
    browser = site.sign_on(claims)
    assert browser.post(site.api("topics", site.brokers[1]), {"topic": in_console}).status == 200
    with site.connect(claims) as channel:
        assert wire.create_topic(channel.connection, by_token) == 0
    events = site.events()

    def user_of(topic: str) -> dict[str, object]:
        (event,) = [it for it in events if it.operation == "CreateTopics" and topic in it.resources]
        return {key: value for key, value in event["actor"]["user"].items() if key != "groups"}

    assert user_of(built_in) == {"name": "admin", "type_id": 2, "type": "Admin"}
    logins = [it["user"].get("uid") for it in events if it["class_uid"] == AUTHENTICATION and it.user == "admin"]
    for user in (user_of(by_token), user_of(in_console)):
        assert user == {"name": "admin", "domain": site.provider.url, "uid": user.get("uid")} and user["uid"] in logins
    origin = (site.admin.call("DescribeCluster", 0, {})["ClusterId"], socket.gethostname())
    assert {(it["metadata"]["tenant_uid"], it["metadata"]["reporter"]["hostname"]) for it in events} == {origin}
